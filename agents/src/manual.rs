//! The manual page of an agent, from the same table as its meta-data.

use roff::{Roff, bold, roman};

use crate::description::Description;

/// Renders `ocf_palisade_NAME(7)`.
pub fn render(agent: &Description<'_>, unsupported: &str) -> String {
    let title = format!("ocf_palisade_{}", agent.name);
    let mut page = Roff::new();
    page.control("TH", [&title.to_uppercase(), "7", "\"\"", "Palisade"]);
    page.control("SH", ["NAME"]).text([roman(format!("{title} - {}", agent.short))]);
    page.control("SH", ["DESCRIPTION"]).text([roman(agent.long)]);
    page.control("SH", ["PARAMETERS"]);
    for parameter in agent.parameters {
        let note = match parameter.default {
            None => " (required)".to_owned(),
            Some("") => String::new(),
            Some(default) => format!(" (default: {default})"),
        };
        page.control("TP", []).text([bold(parameter.name), roman(note)]).text([roman(parameter.long)]);
    }
    if !unsupported.is_empty() {
        let list = unsupported.split_whitespace().collect::<Vec<_>>().join(", ");
        page.control("PP", []).control("na", []).text([roman(format!(
            "These parameters of ocf:heartbeat:{} are refused, except with the value shown: {list}.",
            agent.name
        ))]);
    }
    page.control("SH", ["SEE ALSO"]).text([roman("/usr/share/doc/palisade-agents/agents.md")]);
    page.render()
}
