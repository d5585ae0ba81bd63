//! drbd.conf(5), out of the table of options.

use std::fmt::Write as _;

use palisade_conf::options::{self, Canonical, Class};

use super::describe::escaped;
use super::man::SOURCE;
use super::texts;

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
            let default = match spec.default() {
                Canonical::Text(text) if text.is_empty() => String::new(),
                default => format!(" Default: {default}."),
            };
            let _ = writeln!(text, ".TP\n\\fB{}\\fR \\fI{}\\fR", escaped(spec.name), escaped(&spec.values()));
            let _ = writeln!(text, "{}{}", escaped(spec.about), escaped(&default));
        }
    }
    text.push_str(texts::SEE_ALSO);
    text
}
