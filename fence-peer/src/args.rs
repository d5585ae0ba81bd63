//! The few options of the small handlers: `--name value` or `--name=value`. As in the scripts, an option
//! that is not known is reported and left out: a typing error must not keep a peer from being fenced.

use std::time::Duration;

use palisade_os::deadline::DURATION_MAX;

/// The parsed command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Args {
    options: Vec<(&'static str, String)>,
    /// Everything else, in order.
    pub plain: Vec<String>,
    /// Complaints, as sentences.
    pub complaints: Vec<String>,
}

impl Args {
    /// Sorts arguments into the `known` options, which all take a value, and the rest.
    #[must_use]
    pub fn new(args: &[String], known: &[&'static str]) -> Self {
        let mut words = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let Some(option) = arg.strip_prefix("--") else {
                words.plain.push(arg.clone());
                continue;
            };
            let (name, value) = option.split_once('=').map_or((option, None), |(n, v)| (n, Some(v)));
            match known.iter().find(|known| **known == name) {
                None => words.complaints.push(format!("Ignoring unknown option '{arg}'.")),
                Some(name) => match value.map(str::to_owned).or_else(|| args.next().cloned()) {
                    Some(value) => words.options.push((*name, value)),
                    None => words.complaints.push(format!("Ignoring option '{arg}': it requires a value.")),
                },
            }
        }
        words
    }

    /// The last value given for an option.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.options.iter().rev().find(|(known, _)| *known == name).map(|(_, value)| value.as_str())
    }

    /// A duration in seconds, at least one second. Another text is reported, and `default` is used.
    pub fn seconds(&mut self, name: &str, default: Duration) -> Duration {
        let Some(text) = self.get(name) else { return default };
        match text.parse().map(Duration::from_secs) {
            Ok(duration) if !duration.is_zero() => duration.min(DURATION_MAX),
            _ => {
                let text = format!(
                    "Invalid --{name} '{text}': expected a positive number of seconds; using {}.",
                    default.as_secs()
                );
                self.complaints.push(text);
                default
            }
        }
    }

    /// Writes the complaints to the log.
    pub fn report(&self) {
        for complaint in &self.complaints {
            tracing::warn!("{complaint}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_and_complaints() {
        let args = ["on", "--timeout", "7", "a", "--via=ssh", "--foo", "--timeout=x", "--via"];
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let mut words = Args::new(&args[..5], &["timeout", "via"]);
        assert_eq!((words.get("via"), words.plain.len()), (Some("ssh"), 2));
        assert_eq!(words.seconds("timeout", Duration::ZERO), Duration::from_secs(7));
        assert!(words.complaints.is_empty());
        let mut words = Args::new(&args, &["timeout", "via"]);
        assert_eq!(words.seconds("timeout", Duration::from_secs(6)), Duration::from_secs(6));
        assert_eq!(words.complaints.len(), 3, "{:?}", words.complaints);
    }
}
