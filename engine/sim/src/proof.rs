//! What shows that a rule of the core is needed: something that is right with all rules, and goes wrong without that one.
//!
//! That is a scenario with a line `# Rule: NAME`, or a plan in `proofs/NAME.ron`.

use crate::plan::Plan;
use crate::scenario;
use crate::seeds::{run_caught, smallest};
use palisade_core::{Rule, RuleSet};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// What is wrong with a run, if anything.
#[must_use]
pub fn fault(plan: &Plan) -> Option<String> {
    run_caught(plan).fault()
}

fn fails_without(plan: &Plan, rule: Rule) -> bool {
    fault(&plan.clone().without(rule.into())).is_some()
}

/// Those of the `open` rules that the plan shows to be needed.
#[must_use]
pub fn shown(plan: &Plan, open: RuleSet) -> Vec<Rule> {
    let outcome = run_caught(plan);
    // The others have no say in this run.
    let rules = if outcome.fault().is_none() { outcome.asked & open } else { RuleSet::empty() };
    // What holds without all of them holds without each, as a rule.
    if rules.is_empty() || fault(&plan.clone().without(rules)).is_none() {
        return Vec::new();
    }
    rules.into_iter().filter(|rule| fails_without(plan, *rule)).collect()
}

/// The smallest plan found in that time that still shows the rule.
#[must_use]
pub fn small(plan: &Plan, rule: Rule, budget: Duration) -> Plan {
    smallest(plan, budget, |less| fails_without(less, rule) && fault(less).is_none())
}

/// All proofs there are.
pub struct Proofs {
    plans: PathBuf,
    /// The scenarios that name a rule, by its name: where they are, and their text.
    scenarios: BTreeMap<String, (PathBuf, String)>,
}

impl Proofs {
    /// Looks in the folders `scenarios` and `proofs` of this one.
    ///
    /// # Errors
    /// A folder or a file cannot be read.
    pub fn read(top: &Path) -> std::io::Result<Self> {
        let mut scenarios = BTreeMap::new();
        for entry in std::fs::read_dir(top.join("scenarios"))? {
            let path = entry?.path();
            let text = std::fs::read_to_string(&path)?;
            for name in text.lines().filter_map(|line| line.strip_prefix("# Rule: ")) {
                scenarios.insert(name.to_owned(), (path.clone(), text.clone()));
            }
        }
        Ok(Self { plans: top.join("proofs"), scenarios })
    }

    /// Where the plan of a rule belongs.
    #[must_use]
    pub fn plan(&self, rule: Rule) -> PathBuf {
        self.plans.join(format!("{}.ron", <&str>::from(rule)))
    }

    /// Names after `# Rule:` that no rule has.
    #[must_use]
    pub fn strangers(&self) -> Vec<&str> {
        self.scenarios.keys().map(String::as_str).filter(|name| name.parse::<Rule>().is_err()).collect()
    }

    /// Why nothing shows that the rule is needed; `None` if something does.
    #[must_use]
    pub fn objection(&self, rule: Rule) -> Option<String> {
        let name = <&str>::from(rule);
        if let Some((path, text)) = self.scenarios.get(name) {
            let same =
                scenario::run(text, false, rule.into()).is_ok_and(|got| got.trim_end() == text.trim_end());
            return same.then(|| format!("{name}: {} has the same outcome without the rule", path.display()));
        }
        let text = std::fs::read_to_string(self.plan(rule)).map_err(anyhow::Error::new);
        match text.and_then(|text| Plan::read(&text)) {
            Err(why) => Some(format!("{name}: no scenario names it, and it has no plan in proofs/: {why}")),
            Ok(plan) => match fault(&plan) {
                Some(fault) => Some(format!("{name}: its plan fails with all rules: {fault}")),
                None if fails_without(&plan, rule) => None,
                None => Some(format!("{name}: its plan holds without the rule")),
            },
        }
    }
}
