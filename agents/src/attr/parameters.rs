//! The parameters and the meta-data of the agent (`spec/ocf-agents.md` §3).

use anyhow::bail;
use palisade_pacemaker::Environment;
use palisade_pacemaker::ocf::is_true;

use crate::description::{Definition, Description, Kind, Operation, once, optional};

const DELAY: Definition = optional(
    "dampening_delay",
    Kind::Integer,
    "5",
    "Seconds before a change reaches the CIB",
    "How many seconds Pacemaker's attribute daemon waits for further changes before it writes a changed score to the \
     CIB. The initial scores are written immediately by the start action.",
);
const PREFIX: Definition = optional(
    "attr_name_prefix",
    Kind::String,
    "drbd-promotion-score",
    "Prefix of the attribute names",
    "The attribute of a resource is named PREFIX-RESOURCE.",
);
const DETAILS: Definition = optional(
    "record_event_details",
    Kind::Boolean,
    "false",
    "Also record the event behind each score",
    "Keep the events2 line that set the current score in the attribute PREFIX:event-details-RESOURCE.",
);

/// What `meta-data` prints.
pub const DESCRIPTION: Description<'static> = Description {
    name: "drbd-attr",
    short: "Publishes DRBD promotion scores as node attributes",
    long: "Follows drbdsetup events2 and keeps the promotion score of each DRBD resource in a transient node attribute. \
           A resource whose score is 0 has no attribute. Run it as a clone on all nodes when DRBD is started outside \
           Pacemaker with auto-promote, and place the users of a device with location rules on its attribute.",
    parameters: &[&DELAY, &PREFIX, &DETAILS],
    operations: &[
        once("start", 20),
        once("stop", 20),
        Operation { name: "monitor", timeout_s: 20, recurring: Some((60, None)) },
        once("meta-data", 5),
        once("validate-all", 20),
    ],
};

/// The values of one instance.
#[derive(Debug, Clone)]
pub struct Parameters {
    /// `dampening_delay`, as `attrd_updater` takes it.
    pub delay: String,
    /// `attr_name_prefix`.
    pub prefix: String,
    /// `record_event_details`.
    pub details: bool,
}

impl Parameters {
    /// Reads them. The error names the invalid one.
    pub fn read(env: &Environment) -> anyhow::Result<Self> {
        let value = |definition: &Definition| {
            let given = env.parameter(definition.name).filter(|text| !text.is_empty());
            given.or(definition.default).unwrap_or_default()
        };
        let (delay, prefix) = (value(&DELAY), value(&PREFIX));
        let number = delay.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let unit = delay.strip_prefix(number).unwrap_or_default();
        if number.parse::<u32>().is_err() || !["", "s", "sec", "ms", "msec", "m", "min"].contains(&unit) {
            bail!("dampening_delay must be a number of seconds, got \"{delay}\".");
        }
        if !super::is_attribute_name(prefix) {
            bail!(
                "attr_name_prefix must consist of letters, digits and -_.: and not start with '-', got \"{prefix}\"."
            );
        }
        Ok(Self { delay: delay.to_owned(), prefix: prefix.to_owned(), details: is_true(value(&DETAILS)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_values_are_refused_by_name() {
        let read = |name: &str, value: &str| {
            Parameters::read(&Environment::from_vars([(format!("OCF_RESKEY_{name}").as_str(), value)]))
        };
        assert_eq!(read("dampening_delay", "").unwrap().delay, "5");
        assert_eq!(read("dampening_delay", "500ms").unwrap().delay, "500ms");
        for (name, value) in [
            ("dampening_delay", "-1"),
            ("dampening_delay", "5x"),
            ("attr_name_prefix", "a b"),
            ("attr_name_prefix", "-a"),
        ] {
            assert!(read(name, value).unwrap_err().to_string().starts_with(name), "{name}={value}");
        }
    }
}
