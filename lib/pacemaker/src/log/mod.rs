//! `tracing` events as lines of a log: [`OcfLog`] is that of a resource agent, [`HandlerLog`] that of a handler.
//!
//! A log that cannot be written never fails the program.

use std::fmt::{self, Write as _};

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::syslog::Severity;

mod handler;
mod ocf;

pub use handler::HandlerLog;
pub use ocf::OcfLog;

/// Where the lines go.
trait Log: Send + Sync + 'static {
    /// The least serious level that is written.
    fn level_max(&self) -> Level;

    /// Writes one line.
    fn write(&self, severity: Severity, text: &str);
}

/// Makes this the log of the process; one that is already there stays.
fn install(log: impl Log) {
    let _ = tracing::subscriber::set_global_default(Events(log));
}

/// Gives events to a log; spans are not used. An error with the field `crit = true` is critical.
struct Events<L>(L);

impl<L: Log> Subscriber for Events<L> {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= self.0.level_max()
    }

    fn new_span(&self, _attributes: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _span: &span::Id, _values: &span::Record<'_>) {}

    fn record_follows_from(&self, _span: &span::Id, _follows: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut message = Message::default();
        event.record(&mut message);
        let severity = match *event.metadata().level() {
            Level::ERROR if message.crit => Severity::Critical,
            Level::ERROR => Severity::Error,
            Level::WARN => Severity::Warning,
            Level::INFO => Severity::Info,
            _ => Severity::Debug,
        };
        self.0.write(severity, &message.text);
    }

    fn enter(&self, _span: &span::Id) {}

    fn exit(&self, _span: &span::Id) {}
}

#[derive(Default)]
struct Message {
    text: String,
    crit: bool,
}

impl Visit for Message {
    fn record_bool(&mut self, field: &Field, value: bool) {
        if field.name() == "crit" {
            self.crit = value;
        } else {
            self.record_debug(field, &value);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.text, "{value:?}"),
            name => write!(self.text, " {name}={value:?}"),
        };
    }
}
