//! What is reported: the kinds of events, their subjects and texts, and one event as it travels from
//! the handler through the spool to the sinks.
//!
//! [`KINDS`] and [`Event::subject_and_body`] are the table of `spec/handlers.md` §1; mail filters know these subjects.
//! No value from the environment holds a line end, so none can add a header.

use std::collections::BTreeMap;

use palisade_os::clock::unix_time;
use palisade_os::log::syslog::{Severity, one_line};
use palisade_pacemaker::Environment;
use serde::{Deserialize, Serialize};

use crate::environment::sanitized;

/// Most recipients taken from a handler's arguments.
pub const RECIPIENTS_MAX: usize = 64;

/// Most bytes of one recipient; an address has at most 254.
const RECIPIENT_BYTES_MAX: usize = 254;

/// What happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "the names are those of the handlers")]
pub enum Kind {
    SplitBrain,
    OutOfSync,
    IoError,
    PriLost,
    PriLostAfterSb,
    PriOnInconDegr,
    QuorumLost,
    EmergencyReboot,
    EmergencyShutdown,
    /// The handler's name does not say what happened.
    Unspecified,
    /// Asked for by `palisade-notify test`.
    Test,
}

/// How a kind is written and recognised.
struct KindRow {
    kind: Kind,
    /// In configuration, payloads and metrics.
    name: &'static str,
    /// End of the called name, tested in this order.
    suffix: &'static str,
    severity: Severity,
}

const fn row(kind: Kind, name: &'static str, suffix: &'static str, severity: Severity) -> KindRow {
    KindRow { kind, name, suffix, severity }
}

const KINDS: [KindRow; 11] = [
    row(Kind::SplitBrain, "split-brain", "split-brain.sh", Severity::Critical),
    row(Kind::OutOfSync, "out-of-sync", "out-of-sync.sh", Severity::Error),
    row(Kind::IoError, "io-error", "io-error.sh", Severity::Error),
    row(Kind::PriLost, "pri-lost", "pri-lost.sh", Severity::Critical),
    row(Kind::PriLostAfterSb, "pri-lost-after-sb", "pri-lost-after-sb.sh", Severity::Critical),
    row(Kind::PriOnInconDegr, "pri-on-incon-degr", "pri-on-incon-degr.sh", Severity::Critical),
    row(Kind::QuorumLost, "quorum-lost", "quorum-lost.sh", Severity::Critical),
    row(Kind::EmergencyReboot, "emergency-reboot", "emergency-reboot.sh", Severity::Emergency),
    row(Kind::EmergencyShutdown, "emergency-shutdown", "emergency-shutdown.sh", Severity::Emergency),
    row(Kind::Unspecified, "unspecified", "", Severity::Warning),
    row(Kind::Test, "test", "", Severity::Info),
];

impl Kind {
    /// The kind a handler of this name reports.
    pub fn of_handler(called: &str) -> Self {
        KINDS
            .iter()
            .find(|row| !row.suffix.is_empty() && called.ends_with(row.suffix))
            .map_or(Self::Unspecified, |row| row.kind)
    }

    /// The kind with this name in the configuration.
    pub fn named(name: &str) -> Option<Self> {
        KINDS.iter().find(|row| row.name == name).map(|row| row.kind)
    }

    /// All names, for messages.
    pub fn names() -> Vec<&'static str> {
        KINDS.iter().map(|row| row.name).collect()
    }

    fn row(self) -> &'static KindRow {
        // Every kind has its row (tested). The first row is for a case that does not occur.
        KINDS.iter().find(|row| row.kind == self).unwrap_or(&KINDS[0])
    }

    /// Its name in configuration, payloads and metrics.
    pub fn name(self) -> &'static str {
        self.row().name
    }

    /// How serious it is.
    pub fn severity(self) -> Severity {
        self.row().severity
    }

    /// Whether the node is about to go down.
    pub const fn is_emergency(self) -> bool {
        matches!(self, Self::EmergencyReboot | Self::EmergencyShutdown)
    }
}

/// One event, complete: what the sinks get.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Unique on this host; orders events by time.
    pub id: String,
    /// What happened.
    pub event: Kind,
    /// Seconds since 1970.
    pub time: u64,
    /// This host.
    pub host: String,
    /// The name the handler was called by.
    pub handler: String,
    /// The resource; empty only for a test or an emergency whose caller did not name it.
    pub resource: String,
    /// Volume numbers.
    pub volumes: Vec<String>,
    /// Minor numbers, in the same order.
    pub minors: Vec<String>,
    /// The peer as a text, if the caller named one.
    pub peer: Option<String>,
    /// First line of a mail.
    pub subject: String,
    /// The text of a mail, without the empty line it opens with.
    pub body: String,
    /// Mail recipients named as arguments of the handler.
    pub recipients: Vec<String>,
    /// Syslog facility the handler was told to use.
    pub facility: String,
    /// How many of the same kind were kept back since the last one that was sent.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub suppressed: u64,
    /// The variables of the handler.
    pub environment: BTreeMap<String, String>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "the signature serde asks for")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Event {
    /// An event of now, on this host.
    pub fn new(kind: Kind, handler: &str, env: &Environment, host: &str) -> Self {
        let since = unix_time();
        let env = sanitized(env);
        let mut event = Self {
            id: format!("{:020}-{}", since.as_nanos(), std::process::id()),
            event: kind,
            time: since.as_secs(),
            host: one_line(host, 255),
            handler: one_line(handler, 255),
            resource: env.resource().unwrap_or_default().to_owned(),
            volumes: env.volumes().iter().map(ToString::to_string).collect(),
            minors: env.minors().iter().map(ToString::to_string).collect(),
            peer: peer(&env),
            subject: String::new(),
            body: String::new(),
            recipients: Vec::new(),
            facility: "local5".to_owned(),
            suppressed: 0,
            environment: env.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        };
        (event.subject, event.body) = event.subject_and_body();
        event
    }

    /// Takes the arguments of a handler as recipients. Each argument may be a list; each recipient is kept once.
    pub fn add_recipients(&mut self, argument: &str) {
        for word in argument.split(|c: char| c.is_whitespace() || c == ',') {
            let word = one_line(word, RECIPIENT_BYTES_MAX);
            let known = word.is_empty() || self.recipients.contains(&word);
            if !known && self.recipients.len() < RECIPIENTS_MAX {
                self.recipients.push(word);
            }
        }
    }

    /// `r0/0 (drbd0)`; of several volumes `r0 volumes 0, 1 (drbd0, drbd1)`; without any the resource.
    pub fn pretty(&self) -> String {
        let devices: Vec<String> = self.minors.iter().map(|minor| format!("drbd{minor}")).collect();
        let devices = if devices.is_empty() { String::new() } else { format!(" ({})", devices.join(", ")) };
        let resource = if self.resource.is_empty() { "(unknown)" } else { &self.resource };
        match self.volumes.as_slice() {
            [] => resource.to_owned(),
            [volume] => format!("{resource}/{volume}{devices}"),
            several => format!("{resource} volumes {}{devices}", several.join(", ")),
        }
    }

    /// The rows of `spec/handlers.md` §1. Mail filters match the first words of a subject.
    fn subject_and_body(&self) -> (String, String) {
        let (p, host) = (self.pretty(), &self.host);
        let peer = self.peer.as_deref().unwrap_or("an unknown peer");
        let conf = self.environment.get("DRBD_CONF").filter(|path| !path.is_empty());
        let conf = conf.map_or("usually /etc/drbd.conf", String::as_str);
        let logs = "Please see the system logs for details.";
        match self.event {
            Kind::SplitBrain => (
                format!("DRBD split brain on resource {p}"),
                format!(
                    "DRBD has detected a split brain on resource {p}\nbetween {host} and {peer}.\n\
                     Please rectify this immediately.\n\
                     See \"Manual Split-Brain Recovery\" in the DRBD User's Guide for how to do so."
                ),
            ),
            Kind::OutOfSync => (
                format!("DRBD resource {p} has out-of-sync blocks"),
                format!(
                    "DRBD has found blocks of resource {p}\nthat differ between {host} and {peer}.\n{logs}"
                ),
            ),
            Kind::IoError => (
                format!("DRBD resource {p} detected a local I/O error"),
                format!(
                    "DRBD has detected an I/O error on the backing device of resource {p}\non {host}.\n{logs}"
                ),
            ),
            Kind::PriLost => (
                format!("DRBD resource {p} is currently Primary, but is to become SyncTarget on {host}"),
                format!(
                    "Resource {p} is currently in the Primary role on {host},\nbut lost the SyncSource \
                     election and is to become SyncTarget.\n{logs}"
                ),
            ),
            Kind::PriLostAfterSb => (
                format!(
                    "DRBD resource {p} is currently Primary, but lost split brain auto recovery on {host}"
                ),
                format!(
                    "Resource {p} is currently in the Primary role on {host},\nbut was chosen as the victim \
                     by automatic split-brain recovery.\n{logs}"
                ),
            ),
            Kind::PriOnInconDegr => (
                format!("DRBD resource {p} no longer has access to valid data on {host}"),
                format!(
                    "Resource {p} is Primary on {host},\n\
                     but lost its backing device and the connection to every peer with valid data.\n{logs}"
                ),
            ),
            Kind::QuorumLost => (
                format!("DRBD resource {p} lost quorum on {host}"),
                format!(
                    "Resource {p} is Primary on {host},\nbut can no longer reach a majority of its nodes. \
                     Depending on its\nconfiguration, I/O is suspended or fails until quorum \
                     is restored.\n{logs}"
                ),
            ),
            Kind::EmergencyReboot => (
                format!("DRBD initiating emergency reboot of node {host}"),
                format!(
                    "{host} is about to reboot because of resource {p}.\nIf this was not intended, check the handlers in its configuration\n({conf})."
                ),
            ),
            Kind::EmergencyShutdown => (
                format!("DRBD initiating emergency shutdown of node {host}"),
                format!(
                    "{host} is about to shut down because of resource {p}.\nIf this was not intended, check the handlers in its configuration\n({conf})."
                ),
            ),
            Kind::Unspecified => (
                "Unspecified DRBD notification".to_owned(),
                format!(
                    "DRBD on {host} called the notification handler \"{}\"\nfor resource {p}, but that name \
                     does not identify an event.\nThis is most likely a misconfiguration: check the handlers \
                     in the configuration\n({conf}).",
                    self.handler
                ),
            ),
            Kind::Test => (
                format!("DRBD test notification from {host}"),
                format!("This is a test notification from {host}. No action is required."),
            ),
        }
    }

    /// The text of a mail, which opens with an empty line (`spec/handlers.md` §1).
    pub fn mail_body(&self) -> String {
        let suppressed = self.suppressed_line().map_or_default(|line| format!("\n{line}\n"));
        format!("\n{}\n{suppressed}", self.body)
    }

    /// Says how many events were kept back, if any were.
    pub fn suppressed_line(&self) -> Option<String> {
        (self.suppressed > 0).then(|| {
            format!(
                "{} more notifications of this kind for resource {} were suppressed by the rate limit.",
                self.suppressed, self.resource
            )
        })
    }
}

/// The peer, if the caller named it: 8.4 gives its host name, 9 its node id and a list of names.
fn peer(env: &Environment) -> Option<String> {
    if let Some(peer) = env.engine_variable("DRBD_PEER") {
        return Some(peer.to_owned());
    }
    let id = env.peer_node_id().ok()??;
    let name = env.nodes().remove(&id).map_or_default(|name| format!(" ({name})"));
    Some(format!("peer node ID {id}{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(called: &str, variables: &[(&str, &str)]) -> Event {
        let env = Environment::from_vars(variables.iter().copied());
        Event::new(Kind::of_handler(called), called, &env, "alpha")
    }

    #[test]
    fn every_kind_has_its_row() {
        for row in &KINDS {
            assert_eq!(Kind::named(row.name), Some(row.kind));
            assert_eq!(row.kind.name(), row.name);
            assert_eq!(serde_json::to_string(&row.kind).unwrap(), format!("\"{}\"", row.name));
        }
    }

    #[test]
    fn the_end_of_the_called_name_chooses() {
        assert_eq!(Kind::of_handler("notify-pri-lost-after-sb.sh"), Kind::PriLostAfterSb);
        assert_eq!(Kind::of_handler("notify-pri-lost.sh"), Kind::PriLost);
        assert_eq!(Kind::of_handler("our-initial-split-brain.sh"), Kind::SplitBrain);
        assert_eq!(Kind::of_handler("notify.sh"), Kind::Unspecified);
    }

    #[test]
    fn subjects_are_those_that_mail_filters_know() {
        let volume = [("DRBD_RESOURCE", "r0"), ("DRBD_VOLUME", "0"), ("DRBD_MINOR", "7")];
        for (called, subject) in [
            ("notify-split-brain.sh", "DRBD split brain on resource r0/0 (drbd7)"),
            ("notify-out-of-sync.sh", "DRBD resource r0/0 (drbd7) has out-of-sync blocks"),
            ("notify-io-error.sh", "DRBD resource r0/0 (drbd7) detected a local I/O error"),
            (
                "notify-pri-lost.sh",
                "DRBD resource r0/0 (drbd7) is currently Primary, but is to become SyncTarget on alpha",
            ),
            (
                "notify-pri-lost-after-sb.sh",
                "DRBD resource r0/0 (drbd7) is currently Primary, but lost split brain auto recovery on alpha",
            ),
            (
                "notify-pri-on-incon-degr.sh",
                "DRBD resource r0/0 (drbd7) no longer has access to valid data on alpha",
            ),
            ("notify-quorum-lost.sh", "DRBD resource r0/0 (drbd7) lost quorum on alpha"),
            ("notify-emergency-reboot.sh", "DRBD initiating emergency reboot of node alpha"),
            ("notify-emergency-shutdown.sh", "DRBD initiating emergency shutdown of node alpha"),
            ("notify.sh", "Unspecified DRBD notification"),
        ] {
            assert_eq!(event(called, &volume).subject, subject);
        }
    }

    #[test]
    fn weakness_4_1_peers_of_both_generations_are_named() {
        assert_eq!(event("x", &[("DRBD_PEER", "beta")]).peer.as_deref(), Some("beta"));
        let nine = [("DRBD_PEER_NODE_ID", "1"), ("DRBD_NODE_ID_1", "beta")];
        assert_eq!(event("x", &nine).peer.as_deref(), Some("peer node ID 1 (beta)"));
        assert_eq!(event("x", &nine[..1]).peer.as_deref(), Some("peer node ID 1"));
        assert_eq!(event("x", &[("DRBD_PEER_NODE_ID", "x")]).peer, None);
        assert!(
            event("notify-split-brain.sh", &nine).body.contains("between alpha and peer node ID 1 (beta)")
        );
    }

    #[test]
    fn weakness_4_4_lists_of_volumes_read_like_lists() {
        let env = [("DRBD_RESOURCE", "r0"), ("DRBD_VOLUME", "0 1"), ("DRBD_MINOR", "10 11")];
        let event = event("notify-split-brain.sh", &env);
        assert_eq!(event.subject, "DRBD split brain on resource r0 volumes 0, 1 (drbd10, drbd11)");
    }

    #[test]
    fn weakness_4_4_every_recipient_is_kept_once() {
        let mut event = event("notify.sh", &[]);
        for argument in ["root ops@example.com", "", "a,b", "root"] {
            event.add_recipients(argument);
        }
        assert_eq!(event.recipients, ["root", "ops@example.com", "a", "b"]);
        (0..1000).for_each(|n| event.add_recipients(&format!("user{n}")));
        assert_eq!(event.recipients.len(), RECIPIENTS_MAX);
    }
}
