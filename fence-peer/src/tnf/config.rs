//! `/etc/default/tnf-drbd-fence`: assignments, one per line. They are read, never executed.

use std::path::{Path, PathBuf};
use std::time::Duration;

const BYTES_MAX: u64 = 64 << 10;
const SECONDS_MAX: f64 = 86_400.0;

/// What may be set.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// A fencing that is not older than this explains why a peer is down; for the log.
    pub window: Duration,
    /// Pause between two looks.
    pub poll: Duration,
    /// Bound of the whole run.
    pub timeout: Duration,
    /// Log every look.
    pub debug: bool,
    /// Where instances share a verdict; in the run-time directory if absent.
    pub lock_file: Option<PathBuf>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            window: Duration::from_secs(5 * 60),
            poll: Duration::from_millis(500),
            timeout: Duration::from_secs(300),
            debug: false,
            lock_file: None,
        }
    }
}

impl Config {
    /// Reads the file, if there is one; what is not understood is a complaint and changes nothing.
    pub fn load(path: &Path) -> (Self, Vec<String>) {
        match palisade_control::text::read_text(path, BYTES_MAX) {
            Ok(text) => Self::parse(&text),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => (Self::default(), Vec::new()),
            Err(error) => (Self::default(), vec![format!("Cannot read {}: {error}.", path.display())]),
        }
    }

    fn parse(text: &str) -> (Self, Vec<String>) {
        let mut config = Self::default();
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let complaints = lines
            .filter(|line| config.set(line).is_none())
            .map(|line| format!("Ignoring invalid line '{line}' in the defaults file."))
            .collect();
        (config, complaints)
    }

    fn set(&mut self, line: &str) -> Option<()> {
        let (key, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
        let value = value.trim();
        let unquoted = |q| value.strip_prefix(q).and_then(|v| v.strip_suffix(q));
        let value = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value);
        match key.trim() {
            "FENCING_WINDOW_MINUTES" => self.window = seconds(value, 60.0)?,
            "POLL_INTERVAL_SECONDS" => self.poll = seconds(value, 1.0)?,
            "TIMEOUT_SECONDS" => self.timeout = seconds(value, 1.0)?,
            "DEBUG" => self.debug = !["", "0", "false", "no"].contains(&value.to_ascii_lowercase().as_str()),
            "LOCK_FILE" => self.lock_file = Some(PathBuf::from(value)).filter(|path| path.is_absolute()),
            _ => return None,
        }
        Some(())
    }
}

/// A positive number of units, at most a day.
fn seconds(text: &str, unit: f64) -> Option<Duration> {
    let number: f64 = text.parse().ok()?;
    let seconds = number * unit;
    (seconds > 0.0 && seconds <= SECONDS_MAX).then(|| Duration::from_secs_f64(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_are_read() {
        let text = "# defaults\nFENCING_WINDOW_MINUTES = 10\nPOLL_INTERVAL_SECONDS=0.25\n\
            export DEBUG='True'\nLOCK_FILE=\"/run/x.lock\"\n";
        let (config, complaints) = Config::parse(text);
        assert_eq!((config.window.as_secs(), config.poll.as_millis(), config.debug), (600, 250, true));
        assert_eq!(config.lock_file, Some(PathBuf::from("/run/x.lock")));
        assert!(complaints.is_empty(), "{complaints:?}");
    }

    /// The reference script executes the file.
    #[test]
    fn weakness_1_19_nothing_is_executed_and_nonsense_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("defaults");
        let touched = dir.path().join("touched");
        let text = format!(
            "import os; os.system('touch {0}')\nDEBUG=$(touch {0})\nPOLL_INTERVAL_SECONDS=0\n\
             POLL_INTERVAL_SECONDS=-1\nTIMEOUT_SECONDS=inf\nTIMEOUT_SECONDS=NaN\nFOO=1\ntrue\n",
            touched.display()
        );
        std::fs::write(&path, text).unwrap();
        let (config, complaints) = Config::load(&path);
        assert!(!touched.exists());
        assert_eq!(Config { debug: false, ..config }, Config::default());
        assert_eq!(complaints.len(), 7, "{complaints:?}");
        assert_eq!(Config::load(&dir.path().join("none")), (Config::default(), Vec::new()));
    }
}
