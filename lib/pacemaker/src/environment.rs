//! The variables that a program of this family is called with. What Pacemaker says is read in [`crate::ocf`], what the
//! replication engine says in [`crate::handler`].

use std::collections::BTreeMap;
use std::ffi::OsString;

/// Beginnings of the names of all variables that Pacemaker and the engine set.
const PREFIXES: [&str; 5] = ["OCF_", "HA_", "PCMK_", "DRBD_", "UP_TO_DATE_NODES"];

/// A snapshot of what Pacemaker (`OCF_*`, `HA_*`, `PCMK_*`) and the replication engine (`DRBD_*`, `UP_TO_DATE_NODES`)
/// told the program.
#[derive(Debug, Clone, Default)]
pub struct Environment {
    variables: BTreeMap<String, String>,
}

impl Environment {
    /// Takes the snapshot from this process's environment.
    #[must_use]
    pub fn from_process() -> Self {
        Self::from_vars(std::env::vars_os())
    }

    /// Takes the snapshot from any list of variables. Values that are not UTF-8 are kept with replacement characters,
    /// so that a check of allowed characters refuses them.
    pub fn from_vars<I, K, V>(vars: I) -> Self
    where
        I: IntoIterator<Item = (K, V)>,
        K: Into<OsString>,
        V: Into<OsString>,
    {
        let ours = |name: &String| PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let variables = vars.into_iter().filter_map(|(name, value)| {
            let name = name.into().into_string().ok().filter(ours)?;
            Some((name, value.into().to_string_lossy().into_owned()))
        });
        Self { variables: variables.collect() }
    }

    /// The same with this variable.
    #[must_use]
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.variables.insert(name.to_owned(), value.to_owned());
        self
    }

    /// A variable by its full name; set to nothing is `Some("")`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// All variables, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.variables.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_variables_are_left_out() {
        let env = Environment::from_vars([("PATH", "/bin"), ("OCF_ROOT", "/x"), ("HA_debug", "")]);
        assert_eq!(env.iter().collect::<Vec<_>>(), [("HA_debug", ""), ("OCF_ROOT", "/x")]);
    }
}
