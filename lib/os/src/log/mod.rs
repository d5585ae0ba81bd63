//! The log. Code logs with the macros of `tracing`; each `main` installs one destination:
//!
//! | program | calls |
//! | --- | --- |
//! | a service: engine, tiebreaker, proxy | [`service::start`] |
//! | a handler | [`HandlerLog::install`] |
//! | a resource agent | [`install`], with the [`Sink`] of `palisade-pacemaker` |
//!
//! A log that cannot be written never fails the program. Errors of interactive commands are not logged: they go to
//! standard error.

use std::fmt::{self, Write as _};

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

mod handler;
pub mod service;
pub mod syslog;

pub use handler::{HandlerLog, Stderr};
use syslog::Severity;

/// A destination for lines. An error event with the field `crit = true` has [`Severity::Critical`].
pub trait Sink: Send + Sync + 'static {
    /// The most verbose level that is written.
    fn level_max(&self) -> Level;

    /// Writes one line.
    fn write(&self, severity: Severity, text: &str);
}

/// Makes `sink` the log of this process, unless it has one already.
pub fn install(sink: impl Sink) {
    set_global(subscriber(sink));
}

/// A subscriber that writes to `sink`, for `tracing::subscriber::with_default`.
pub fn subscriber(sink: impl Sink) -> impl Subscriber {
    tracing_subscriber::registry().with(SinkLayer(sink))
}

#[expect(clippy::disallowed_methods, reason = "the one place")]
fn set_global(subscriber: impl Subscriber + Send + Sync) {
    let _ = tracing::subscriber::set_global_default(subscriber);
}

struct SinkLayer<K>(K);

impl<S: Subscriber, K: Sink> Layer<S> for SinkLayer<K> {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        *metadata.level() <= self.0.level_max()
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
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
