//! Handlers: what the administrator wants run on events (`spec/state-machine.md` §14.1).
//!
//! The [launcher](crate::launcher) passes the configured text to `/bin/sh -c` as it is; everything about the event travels
//! in the environment only.

use crate::core_api::{HandlerCall, HandlerId, Input, Time};
use crate::engine::{Engine, Token};
use crate::launcher::Launcher;
use crate::launcher::server::HANDLER_TIMEOUT;
use crate::ring::Op;
use palisade_control::launcher::{self, Answer, Request};
use palisade_control::{Event, HelperPhase};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::rc::Rc;
use std::time::Duration;

/// How long after a handler's timeout the engine stops waiting for the launcher's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Handlers at a time.
const RUNNING_MAX: usize = 64;

struct Run {
    id: HandlerId,
    call: HandlerCall,
    /// The connection on which the launcher answers.
    stream: UnixStream,
    until: Time,
    is_retry: bool,
}

/// Handlers that run.
pub(crate) struct Handlers {
    /// Peers whose connection was given up for a split brain, until somebody connects them.
    pub(crate) split_brains: BTreeSet<u8>,
    pub(crate) launcher: Launcher,
    running: BTreeMap<u64, Run>,
}

impl Handlers {
    pub(crate) fn new(launcher: Launcher) -> Self {
        Self { split_brains: BTreeSet::new(), launcher, running: BTreeMap::new() }
    }

    /// Whether none runs.
    pub(crate) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// When the next one has run too long.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.running.values().map(|r| r.until).min()
    }
}

impl Engine {
    pub(crate) fn run_handler(&mut self, id: HandlerId, call: &HandlerCall) {
        if call.name == "split-brain" {
            self.split_brain_found(call);
        }
        if !self.local.handlers.contains_key(call.name) {
            if call.name == "fence-peer" {
                tracing::error!(
                    "{}: fencing is configured, but there is no fence-peer handler; set one in the \
                     'handlers' section",
                    self.name
                );
            }
            // The kernel runs `drbdadm` for every handler. Without a configured text that succeeds, and subscribers are
            // told of the call all the same.
            self.publish_event(&self.helper_event(call, HelperPhase::Call));
            self.publish_event(&self.helper_event(call, HelperPhase::Response { status: 0 }));
            self.inbox.push_back(Input::HandlerDone { id, exit: Some(0) });
            return;
        }
        if self.handlers.running.len() >= RUNNING_MAX {
            tracing::error!("{}: too many handlers are running; not starting {}", self.name, call.name);
            self.inbox.push_back(Input::HandlerDone { id, exit: None });
            return;
        }
        tracing::info!("{}: helper command: {}", self.name, call.name);
        self.publish_event(&self.helper_event(call, HelperPhase::Call));
        if let Err(e) = self.launch(id, call, false) {
            tracing::error!("{}: cannot start handler {}: {e}", self.name, call.name);
            self.handler_done(id, call, None);
        }
    }

    fn launch(&mut self, id: HandlerId, call: &HandlerCall, is_retry: bool) -> io::Result<()> {
        let command = self.local.handlers.get(call.name).ok_or_else(|| io::Error::other("it was removed"))?;
        let request = Request::Run {
            handler: call.name.to_owned(),
            command: command.clone(),
            environment: self.handler_environment(call),
        };
        let stream = self.handlers.launcher.submit(&request, &self.local.handlers)?;
        let (key, until) = (self.id(), self.now() + HANDLER_TIMEOUT + ANSWER_TIMEOUT);
        self.ring.push(Token::Handler(key), Op::Poll { fd: Rc::new(stream.try_clone()?.into()) });
        self.handlers.running.insert(key, Run { id, call: call.clone(), stream, until, is_retry });
        Ok(())
    }

    pub(crate) fn handler_ended(&mut self, key: u64) {
        let Some(run) = self.handlers.running.remove(&key) else { return };
        let (resource, name) = (self.name.clone(), run.call.name);
        // An answer is short and sent at once, so all of it has arrived.
        let status = match launcher::receive(&run.stream) {
            Ok(Answer::Exited(raw)) => Ok(ExitStatus::from_raw(raw)),
            Ok(Answer::TimedOut) => {
                tracing::error!("handler {name} timed out after {} s; killed it", HANDLER_TIMEOUT.as_secs());
                Ok(ExitStatus::from_raw(libc::SIGKILL))
            }
            Ok(Answer::NotConfigured) if !run.is_retry => {
                tracing::error!(
                    "{resource}: the launcher does not know handler {name}, which an older drbdadm may have set; \
                     starting a new launcher"
                );
                let started = self.handlers.launcher.start(&self.local.handlers);
                match started.and_then(|()| self.launch(run.id, &run.call, true)) {
                    Ok(()) => return,
                    Err(e) => Err(format!("cannot start it: {e}")),
                }
            }
            Ok(Answer::Failed(why)) => Err(format!("cannot start it: {why}")),
            Ok(Answer::NotConfigured | Answer::Done) => Err("the launcher did not run it".to_owned()),
            // It may still be running, so it is not started again.
            Err(e) => Err(format!("exit status unknown, because the launcher did not answer: {e}")),
        };
        match &status {
            Ok(status) => match status.code() {
                Some(code) => tracing::info!("{resource}: helper command: {name} exit code {code}"),
                None => tracing::warn!("{resource}: helper command: {name}: {status}"),
            },
            Err(why) => tracing::error!("{resource}: helper command: {name}: {why}"),
        }
        self.handler_done(run.id, &run.call, status.ok());
    }

    fn handler_done(&mut self, id: HandlerId, call: &HandlerCall, status: Option<ExitStatus>) {
        let raw = status.map_or(-1, ExitStatusExt::into_raw);
        self.publish_event(&self.helper_event(call, HelperPhase::Response { status: raw }));
        self.inbox.push_back(Input::HandlerDone { id, exit: status.and_then(|status| status.code()) });
    }

    /// Stops waiting for a launcher that hangs, or for a handler that cannot be killed.
    pub(crate) fn handler_timers(&mut self, now: Time) {
        for run in self.handlers.running.values_mut().filter(|r| r.until <= now) {
            // That makes the socket readable.
            let _ = run.stream.shutdown(Shutdown::Both);
            run.until = now + ANSWER_TIMEOUT;
        }
    }

    fn helper_event(&self, call: &HandlerCall, phase: HelperPhase) -> Event {
        let name_of = |peer: u8| self.local.peers.get(&peer).map_or_default(|p| p.name.clone());
        let minor_of = |volume: u16| self.local.volumes.get(&volume).map_or(0, |v| v.minor);
        Event::Helper {
            phase,
            resource: self.name.clone(),
            peer: call.peer.map(|p| (i32::from(p.get()), name_of(p.get()))),
            device: call.vnr.map(|v| (v.0, minor_of(v.0))),
            helper: call.name.to_owned(),
        }
    }

    fn handler_environment(&self, call: &HandlerCall) -> BTreeMap<String, String> {
        let mut env = BTreeMap::new();
        let mut set = |name: &str, value: String| drop(env.insert(name.to_owned(), value));
        set("DRBD_RESOURCE", self.name.clone());
        set("DRBD_CONF", self.local.config_file.clone());
        if let Some(node) = self.local.node_id {
            set("DRBD_MY_NODE_ID", node.to_string());
        }
        for (node, name) in &self.local.node_names {
            set(&format!("DRBD_NODE_ID_{node}"), name.clone());
        }
        let disks: Vec<(u16, String, String)> = self
            .local
            .volumes
            .iter()
            .filter(|(nr, _)| call.vnr.is_none_or(|v| v.0 == **nr))
            .map(|(nr, v)| {
                let disk = v.backing.as_ref().map_or_else(|| "none".to_owned(), |b| b.disk.clone());
                (*nr, v.minor.to_string(), disk)
            })
            .collect();
        let list =
            |part: fn(&(u16, String, String)) -> String| disks.iter().map(part).collect::<Vec<_>>().join(" ");
        set("DRBD_VOLUME", list(|d| d.0.to_string()));
        set("DRBD_MINOR", list(|d| d.1.clone()));
        set("DRBD_LL_DISK", list(|d| d.2.clone()));
        for (volume, minor, disk) in &disks {
            if call.vnr.is_some() {
                // `local-io-error` is told of no disk: the volume's has failed by then.
                if call.name != "local-io-error" {
                    set("DRBD_BACKING_DEV", disk.clone());
                }
            } else {
                set(&format!("DRBD_MINOR_{volume}"), minor.clone());
                set(&format!("DRBD_BACKING_DEV_{volume}"), disk.clone());
            }
        }
        if let Some(peer) = call.peer {
            set("DRBD_PEER_NODE_ID", peer.get().to_string());
            let local = self.local.peers.get(&peer.get());
            if let Some(path) = local.and_then(|p| p.paths.first()) {
                set("DRBD_MY_AF", path.local.family.as_str().to_owned());
                set("DRBD_MY_ADDRESS", path.local.address.to_string());
                set("DRBD_PEER_AF", path.remote.family.as_str().to_owned());
                set("DRBD_PEER_ADDRESS", path.remote.address.to_string());
            }
        }
        if let Some(cstate) = call.cstate {
            set("DRBD_CSTATE", cstate.to_owned());
        }
        if let Some(mask) = call.up_to_date_nodes {
            set("UP_TO_DATE_NODES", format!("0x{mask:08X}"));
        }
        env
    }
}
