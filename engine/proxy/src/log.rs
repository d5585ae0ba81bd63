//! The log: standard error, which is the journal for a service.

use std::io::{self, IsTerminal};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, Registry, fmt, reload};

const LEVELS: [&str; 5] = ["error", "warn", "info", "debug", "trace"];

/// Changes how much is said.
pub struct Level(reload::Handle<EnvFilter, Registry>);

impl Level {
    /// Goes over to one of [`LEVELS`].
    ///
    /// # Errors
    /// It is none.
    pub fn set(&self, level: &str) -> Result<(), String> {
        if !LEVELS.contains(&level) {
            return Err(format!("invalid log level '{level}'; expected one of: {}", LEVELS.join(", ")));
        }
        self.0.reload(EnvFilter::new(level)).map_err(|e| e.to_string())
    }
}

/// Starts the log. `RUST_LOG` filters.
pub fn start() -> Level {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let (filter, handle) = reload::Layer::new(filter);
    let lines = fmt::layer().with_writer(io::stderr).with_target(false).with_ansi(io::stderr().is_terminal());
    // The journal has a time of its own.
    let is_journal = std::env::var_os("JOURNAL_STREAM").is_some();
    let lines = if is_journal { lines.without_time().boxed() } else { lines.boxed() };
    tracing_subscriber::registry().with(filter).with(lines).init();
    Level(handle)
}
