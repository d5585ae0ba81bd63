//! Whether a node was fenced lately. Only the words of the verdict depend on it, never the verdict.

use std::time::Duration;

use jiff::Timestamp;
use palisade_pacemaker::cib::xml::Element;

use crate::host::Host;

const TOOL: &str = "stonith_admin";

/// Whether `stonith_admin` knows a fencing of `node` within the window; no answer, and an empty history, is no.
pub fn fenced_lately(host: &Host, node: &str, window: Duration, limit: Duration) -> bool {
    let last = format!("--last={node}");
    let Ok(output) = host.run(TOOL, &[&last, "--output-as=xml"], limit) else { return false };
    let when = output.success().then(|| last_in(&output.stdout)).flatten();
    when.is_some_and(|when| when.saturating_add(window).is_ok_and(|end| Timestamp::now() <= end))
}

/// The time in `<last-fenced when="2026-11-21 01:36:00 +01:00"/>`.
fn last_in(xml: &str) -> Option<Timestamp> {
    let root = Element::parse(xml).ok()?;
    let text = root.walk().find(|element| element.name == "last-fenced")?.get("when")?.to_owned();
    // ISO 8601 but for the blanks.
    text.replacen(' ', "T", 1).replace(' ', "").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn when(text: &str) -> Option<i64> {
        let text =
            format!(r#"<pacemaker-result><last-fenced target="bob" when="{text}"/></pacemaker-result>"#);
        last_in(&text).map(Timestamp::as_second)
    }

    #[test]
    fn times_are_understood() {
        assert_eq!(when("1970-01-01 00:00:00Z"), Some(0));
        assert_eq!(when("2000-02-29 12:00:01 +00:00"), Some(951_825_601));
        assert_eq!(when("2026-11-21 02:36:00 +01:00"), when("2026-11-20 20:36:00 -05:00"));
        assert_eq!(when("2026-11-21 01:36:00 +00:00"), Some(1_795_224_960));
    }

    /// An empty history is an answer like any other (`spec/fence-peer.md` §12).
    #[test]
    fn an_empty_history_is_no_fencing() {
        for text in ["", "0", "never", "2026-13-01 00:00:00Z"] {
            assert_eq!(when(text), None, "{text}");
        }
        assert_eq!(last_in("<pacemaker-result/>"), None);
        assert_eq!(last_in(""), None);
    }
}
