//! drbd.conf(5), out of the table of options.

use std::fmt::Write as _;

use palisade_conf::options::engine::{Support, default_is_a_choice};
use palisade_conf::options::{self, Canonical, Class, Kind, OptionSpec};

use super::describe::escaped;
use super::man::SOURCE;
use crate::help::texts;

const SECTIONS: &[(&str, &[Class])] = &[
    ("global", &[Class::Global]),
    ("net", &[Class::Net]),
    ("disk", &[Class::Attach, Class::Device, Class::PeerDevice]),
    ("options", &[Class::Resource]),
    ("startup", &[Class::Startup]),
    ("handlers", &[Class::Handler]),
    ("proxy", &[Class::Proxy]),
];

/// The page.
pub fn page() -> String {
    let mut text = format!(".TH drbd.conf 5 \"\" \"{SOURCE}\" \"Palisade\"\n");
    text.push_str(texts::CONF_INTRODUCTION);
    for (section, classes) in SECTIONS {
        let _ = writeln!(text, ".SH SECTION {}", escaped(&section.to_uppercase()));
        for spec in classes.iter().flat_map(|class| options::of(*class)) {
            if spec.name.starts_with('_') {
                continue;
            }
            let _ = writeln!(text, ".TP\n\\fB{}\\fR \\fI{}\\fR", escaped(spec.name), escaped(&spec.values()));
            let _ = writeln!(text, "{}{}", escaped(spec.about), escaped(&(default(spec) + &support(spec))));
        }
    }
    text.push_str(texts::SEE_ALSO);
    text
}

fn default(spec: &OptionSpec) -> String {
    match (spec.default(), spec.kind) {
        (Canonical::Text(text), _) if text.is_empty() => String::new(),
        // A number outside the range stands for "unset".
        (Canonical::Number(default), Kind::Number { max, .. }) if default > max => String::new(),
        (default, _) if default_is_a_choice(spec.name) => {
            format!(
                " Default with kernel DRBD: {default}; between Palisade engines, it applies only if it is set."
            )
        }
        (default, _) => format!(" Default: {default}."),
    }
}

fn support(spec: &OptionSpec) -> String {
    match spec.support {
        Support::Full => String::new(),
        Support::Only(values) => format!(" Palisade's engine accepts only {}.", values.join(" and ")),
        Support::Without { then, but: [] } => {
            format!(" Palisade's engine does not support this option, so {then}.")
        }
        Support::Without { but, .. } => format!(" Palisade's engine supports only {}.", but.join(", ")),
    }
}
