//! How a change of states is reported: log lines, and events for whoever follows them.

use crate::core::Core;
use crate::io::{Event, LogLevel, Output};
use crate::state::State;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::ReplState;
use std::fmt::Display;

/// What a line of the log is about: a peer, a volume, a volume and a peer, or the resource.
pub(crate) struct About(Option<NodeId>, Option<VolumeNr>);

impl From<NodeId> for About {
    fn from(n: NodeId) -> Self {
        Self(Some(n), None)
    }
}

impl From<VolumeNr> for About {
    fn from(v: VolumeNr) -> Self {
        Self(None, Some(v))
    }
}

impl From<Option<VolumeNr>> for About {
    fn from(v: Option<VolumeNr>) -> Self {
        Self(None, v)
    }
}

impl<N: Into<Option<NodeId>>, V: Into<Option<VolumeNr>>> From<(N, V)> for About {
    fn from((n, v): (N, V)) -> Self {
        Self(n.into(), v.into())
    }
}

impl Core {
    pub(crate) fn log(&mut self, level: LogLevel, about: impl Into<About>, text: impl Into<String>) {
        let About(n, v) = about.into();
        let volume = v.map_or_default(|v| format!("/{v}"));
        let peer = n.and_then(|n| self.conns.get(&n)).map_or_default(|c| format!(" {}", c.name));
        let scope = format!("{}{volume}{peer}", self.cfg.name);
        self.emit(Output::Log { level, scope, text: text.into() });
    }

    pub(crate) fn info(&mut self, about: impl Into<About>, text: impl Into<String>) {
        self.log(LogLevel::Info, about, text);
    }

    pub(crate) fn warn(&mut self, about: impl Into<About>, text: impl Into<String>) {
        self.log(LogLevel::Warn, about, text);
    }

    pub(crate) fn error(&mut self, about: impl Into<About>, text: impl Into<String>) {
        self.log(LogLevel::Error, about, text);
    }

    pub(crate) fn log_change(&mut self, old: &State, tag: &str) {
        // Readers take the end of a verify for the end of its findings.
        let is_verifying = |repl| matches!(repl, ReplState::VerifyS | ReplState::VerifyT);
        for (&(n, v), _) in old.pds.iter().filter(|(_, p)| is_verifying(p.repl)) {
            if !is_verifying(self.st.repl(n, v)) {
                self.log_difference(n, v);
            }
        }
        let st = &self.st;
        let mut lines: Vec<(Option<NodeId>, Option<VolumeNr>, String)> = Vec::new();
        let of_resource = [
            change("role", old.role, st.role),
            change("susp-io(user)", yes(old.susp_user), yes(st.susp_user)),
            change("susp-io(no-disk)", yes(old.susp_nod), yes(st.susp_nod)),
            change("susp-io(fencing)", yes(old.susp_fen), yes(st.susp_fen)),
            change("susp-io(quorum)", yes(old.susp_quorum), yes(st.susp_quorum)),
            change("force-io-failures", yes(old.fail_io), yes(st.fail_io)),
        ];
        lines.extend(of_resource.into_iter().flatten().map(|text| (None, None, text)));
        for (n, c) in &st.conns {
            let Some(o) = old.conns.get(n) else { continue };
            let changes = [change("conn", o.cstate, c.cstate), change("peer", o.peer_role, c.peer_role)];
            lines.extend(one_line(changes).map(|text| (Some(*n), None, text)));
        }
        for (v, d) in &st.devs {
            let Some(o) = old.devs.get(v) else { continue };
            let changes = [change("disk", o.disk, d.disk), change("quorum", yes(o.quorum), yes(d.quorum))];
            lines.extend(one_line(changes).map(|text| (None, Some(*v), text)));
        }
        for ((n, v), p) in &st.pds {
            let Some(o) = old.pds.get(&(*n, *v)) else { continue };
            let changes = [change("pdsk", o.pdsk, p.pdsk), change("repl", o.repl, p.repl)];
            lines.extend(one_line(changes).map(|text| (Some(*n), Some(*v), text)));
        }
        for (n, v, text) in lines {
            self.info((n, v), format!("{text} [{tag}]"));
        }
    }

    pub(crate) fn emit_events(&mut self, old: &State) {
        let susp = |s: &State| (s.role, s.susp_user, s.susp_nod, s.susp_fen, s.susp_quorum, s.fail_io);
        if susp(old) != susp(&self.st) {
            self.event(Event::Resource);
        }
        let devices = self.st.devs.iter().filter(|(v, d)| old.devs.get(*v) != Some(*d));
        self.events.extend(devices.map(|(v, _)| Event::Device(*v)));
        let connections = self.st.conns.iter().filter(|(n, c)| old.conns.get(*n) != Some(*c));
        self.events.extend(connections.map(|(n, _)| Event::Connection(*n)));
        let peer_devices = self.st.pds.iter().filter(|(k, p)| old.pds.get(*k) != Some(*p));
        self.events.extend(peer_devices.map(|((n, v), _)| Event::PeerDevice(*n, *v)));
    }
}

/// What became of a state, if it changed.
fn change<T: Copy + PartialEq + Display>(name: &str, was: T, is: T) -> Option<String> {
    (was != is).then(|| format!("{name}( {was} -> {is} )"))
}

fn yes(set: bool) -> &'static str {
    if set { "yes" } else { "no" }
}

fn one_line(changes: [Option<String>; 2]) -> Option<String> {
    changes.into_iter().flatten().reduce(|line, next| format!("{line} {next}"))
}
