//! Derives the node attributes from the lines of `drbdsetup events2` (`spec/cli.md` §13).

use std::collections::BTreeMap;

use super::parameters::Parameters;

/// Values by attribute name.
pub type Attributes = BTreeMap<String, String>;

/// The resources that have a score above 0.
#[derive(Debug, Default)]
pub struct Scores(BTreeMap<String, Score>);

#[derive(Debug)]
struct Score {
    value: u32,
    /// The line that set it.
    event: String,
}

impl Scores {
    /// Applies one line. `may_promote` is ignored: it is `no` on the Primary and beside it, where the score still has
    /// to keep a service in place or let it move.
    pub fn apply(&mut self, line: &str) {
        let mut words = line.split_ascii_whitespace();
        let (Some(action), Some("resource")) = (words.next(), words.next()) else { return };
        let field = |key: &str| words.clone().find_map(|word| word.strip_prefix(key)?.strip_prefix(':'));
        let Some(name) = field("name") else { return };
        match (action, field("promotion_score").and_then(|text| text.parse().ok())) {
            ("rename", _) => {
                let renamed = field("new_name").map(str::to_owned).zip(self.0.remove(name));
                self.0.extend(renamed);
            }
            ("destroy", _) | (_, Some(0)) => drop(self.0.remove(name)),
            // An unchanged score keeps its event: every write of an attribute aborts Pacemaker's transition.
            (_, Some(value)) if self.0.get(name).is_none_or(|known| known.value != value) => {
                self.0.insert(name.to_owned(), Score { value, event: line.to_owned() });
            }
            _ => {}
        }
    }

    /// The attributes that the node should have.
    pub fn attributes(&self, parameters: &Parameters) -> Attributes {
        let prefix = &parameters.prefix;
        let mut all = Attributes::new();
        for (name, score) in &self.0 {
            all.insert(format!("{prefix}-{name}"), score.value.to_string());
            if parameters.details {
                all.insert(format!("{prefix}:event-details-{name}"), score.event.clone());
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(lines: &[&str], details: bool) -> Vec<String> {
        let mut scores = Scores::default();
        lines.iter().for_each(|line| scores.apply(line));
        let parameters = Parameters { delay: "5".into(), prefix: "p".into(), details };
        scores.attributes(&parameters).iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    const UP: &str = "exists resource name:r0 role:Secondary may_promote:yes promotion_score:10102";

    #[test]
    fn the_attribute_follows_the_score() {
        for (line, expected) in [
            (
                "change resource name:r0 role:Primary may_promote:no promotion_score:10102",
                &["p-r0=10102"][..],
            ),
            ("change resource name:r0 suspended:user", &["p-r0=10102"]),
            ("change resource name:r0 may_promote:yes promotion_score:1", &["p-r0=1"]),
            ("change resource name:r0 may_promote:no promotion_score:0", &[]),
            ("destroy resource name:r0", &[]),
            ("destroy device name:r0 volume:0", &["p-r0=10102"]),
            ("rename resource name:r0 new_name:r1", &["p-r1=10102"]),
        ] {
            assert_eq!(after(&[UP, line], false), expected, "{line}");
        }
    }

    #[test]
    fn details_name_the_event_that_changed_the_score() {
        let same = "change resource name:r0 may_promote:no promotion_score:10102";
        assert_eq!(after(&[UP, same], true), ["p-r0=10102".to_owned(), format!("p:event-details-r0={UP}")]);
    }
}
