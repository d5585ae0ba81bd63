//! Virtual machines that use a volume by vhost-user-blk: one socket for each volume, and one guest at a time.
//!
//! A guest counts as a writer of the volume's device. It survives an engine exactly if that device does
//! ([`super::takeover`]).

use super::Origin;
use super::nbd::bind_unix;
use crate::core_api::{Time, VolumeNr};
use crate::engine::{Engine, Token};
use crate::ring::{Fd, Key, Op};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use palisade_control::vhost;
use palisade_export::{Pages, Reply, takeover_timeout};
use palisade_vhost::{Disk, Guest, Phase};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Any user can connect, and must not be able to flood the log.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Guests {
    /// `None` if the socket cannot be created.
    listeners: BTreeMap<VolumeNr, Option<Listener>>,
    connections: BTreeMap<VolumeNr, Connection>,
    /// The ID of the previous engine's guest, and until when it may reconnect.
    expected: BTreeMap<VolumeNr, (u64, Time)>,
    /// The process that has connected in that time, until it makes a handshake.
    reconnecting: BTreeMap<VolumeNr, i32>,
    refusal_logged: Option<Time>,
}

struct Listener {
    fd: Fd,
    accept: Key,
    path: PathBuf,
}

impl Drop for Listener {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

struct Connection {
    guest: Guest,
    pid: i32,
    events: Fd,
    poll: Key,
    /// It may have requests, or wait for an interrupt.
    is_ready: bool,
    /// The phase in which it has last caused a promotion.
    promoted_in: Option<Phase>,
    /// Its phase, ID and [`Engine::has_guest`], as the status, the record and the core know them.
    reported: Option<(Phase, Option<u64>, bool)>,
}

impl Guests {
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.expected.values().map(|(_, until)| *until).min()
    }

    /// The ID of the guest that may continue with the next engine.
    pub(super) fn id(&self, vnr: VolumeNr) -> Option<u64> {
        self.expected.get(&vnr).map(|(id, _)| *id).or_else(|| self.connections.get(&vnr)?.guest.id())
    }

    /// Whether a guest might not reconnect to the next engine in time.
    pub(crate) fn is_stopped(&self, vnr: VolumeNr) -> bool {
        self.expected.contains_key(&vnr)
            || self.connections.get(&vnr).is_some_and(|c| {
                c.guest.phase() < Phase::Stale
                    && (c.guest.is_stopped() || c.pid.try_into().is_ok_and(palisade_export::is_stopped))
            })
    }

    /// See [`palisade_control::Obstacles::stale_guests`].
    pub(crate) fn stale(&self) -> Vec<i32> {
        let is_stuck = |vnr, pid| self.reconnecting.get(vnr) == Some(pid) && !self.expected.contains_key(vnr);
        let stale = self
            .connections
            .iter()
            .filter(|(vnr, c)| c.guest.phase() == Phase::Stale || is_stuck(*vnr, &c.pid));
        stale.map(|(_, c)| c.pid).collect()
    }

    /// Names the guest in a message.
    pub(crate) fn describe(&self, vnr: VolumeNr) -> String {
        self.connections.get(&vnr).map_or_else(
            || "a virtual machine that may reconnect".into(),
            |c| format!("a virtual machine (pid {})", c.pid),
        )
    }

    pub(super) fn expect(&mut self, vnr: VolumeNr, id: u64, now: Time) {
        self.expected.insert(vnr, (id, now + takeover_timeout()));
    }

    pub(super) fn pages(&self, vnr: VolumeNr, id: u64) -> Option<Arc<Pages>> {
        self.connections.get(&vnr)?.guest.pages(id)
    }

    pub(super) fn complete(&mut self, vnr: VolumeNr, id: u64, reply: Reply) {
        if let Some(connection) = self.connections.get_mut(&vnr) {
            connection.guest.complete(id, reply);
            connection.is_ready = true;
        }
    }

    pub(super) fn set_size(&self, vnr: VolumeNr, size: u64) {
        if let Some(connection) = self.connections.get(&vnr).filter(|_| size > 0) {
            connection.guest.set_size(size);
        }
    }

    /// This node is no longer Primary.
    pub(super) fn invalidate(&mut self, vnr: VolumeNr) {
        self.expected.remove(&vnr);
        if let Some(connection) = self.connections.get(&vnr) {
            connection.guest.invalidate("this node was demoted");
        }
    }

    pub(super) fn notify(&self) {
        self.connections.values().for_each(|connection| connection.guest.notify());
    }
}

impl Engine {
    /// Whether a guest keeps this node Primary.
    pub(crate) fn has_guest(&self, vnr: VolumeNr) -> bool {
        let guests = &self.front.guests;
        let is_connected = guests.connections.get(&vnr).is_some_and(|c| c.guest.phase() < Phase::Stale);
        (is_connected || guests.expected.contains_key(&vnr)) && self.front.present
    }

    /// Creates and removes sockets. A guest that reconnects during a takeover has to retry until that is decided.
    pub(crate) fn update_guest_sockets(&mut self) {
        let has_socket = |(vnr, size): &(&VolumeNr, &u64)| {
            **size > 0 && self.local.volumes.contains_key(&vnr.0) && !self.awaits_decision(**vnr)
        };
        let wanted: SmallVec<_, 8> =
            self.front.sizes.iter().filter(has_socket).map(|(vnr, _)| *vnr).collect();
        self.close_guest_sockets(&wanted);
        for vnr in wanted {
            if self.front.guests.listeners.contains_key(&vnr) {
                continue;
            }
            let path = vhost::socket_in(&self.runtime, &self.name, vnr.0);
            let bound = bind_unix(&path, true)
                .inspect_err(|e| tracing::warn!("cannot serve vhost-user on {}: {e}", path.display()));
            let listener = bound.ok().map(Rc::new).map(|fd| {
                let accept = self.ring.push(Token::GuestAccept(vnr), Op::Accept { fd: Rc::clone(&fd) });
                Listener { fd, accept, path }
            });
            self.front.guests.listeners.insert(vnr, listener);
        }
    }

    pub(crate) fn close_guest_sockets(&mut self, except: &[VolumeNr]) {
        let closed = self.front.guests.listeners.extract_if(.., |vnr, _| !except.contains(vnr));
        for listener in closed.filter_map(|(_, listener)| listener) {
            self.ring.push(Token::Nobody, Op::Cancel { key: listener.accept });
        }
    }

    pub(crate) fn guest_accepted(&mut self, vnr: VolumeNr, op: Op, socket: Option<Fd>) {
        let Some(Some(listener)) = self.front.guests.listeners.get_mut(&vnr) else { return };
        if matches!(&op, Op::Accept { fd } if Rc::ptr_eq(fd, &listener.fd)) {
            listener.accept = self.ring.push(Token::GuestAccept(vnr), op);
        }
        let Some(Err(why)) = socket.map(|socket| self.connect_guest(vnr, &socket)) else { return };
        let now = self.now();
        if self.front.guests.refusal_logged.is_none_or(|at| now.since(at) > REFUSAL_LOG_INTERVAL) {
            self.front.guests.refusal_logged = Some(now);
            tracing::warn!("{}/{vnr}: rejected a guest: {why}", self.name);
        }
    }

    fn connect_guest(&mut self, vnr: VolumeNr, socket: &Fd) -> io::Result<()> {
        let peer = getsockopt(socket, PeerCredentials)?;
        let (user, pid) = (peer.uid(), peer.pid());
        if user != rustix::process::geteuid().as_raw() {
            vhost::check_user(&self.name, user)?;
        }
        self.continue_guest(vnr);
        if self.front.guests.connections.contains_key(&vnr) {
            return Err(io::Error::other(format!(
                "the volume is in use by {}",
                self.front.guests.describe(vnr)
            )));
        }
        if !self.serves_devices() || self.is_vanishing() {
            return Err(io::Error::other("this node is not Primary"));
        }
        let (offer, size) = (self.offer(vnr), self.front.sizes.get(&vnr).copied().unwrap_or(0));
        let disk =
            Disk { name: format!("{}/{vnr}", self.name), size, block: offer.block, discard: offer.discard };
        let guest =
            Guest::serve(socket.try_clone()?.into(), disk, self.front.guests.id(vnr), self.pool.clone())?;
        let events = Rc::new(guest.event_fd().try_clone_to_owned()?);
        let poll = self.ring.push(Token::Guest(vnr), Op::Poll { fd: Rc::clone(&events) });
        let connection =
            Connection { guest, pid, events, poll, is_ready: true, promoted_in: None, reported: None };
        if self.front.guests.expected.contains_key(&vnr) {
            self.front.guests.reconnecting.insert(vnr, pid);
        }
        self.front.guests.connections.insert(vnr, connection);
        tracing::info!("{}/{vnr}: a guest has connected (pid {pid})", self.name);
        Ok(())
    }

    pub(crate) fn guest_ready(&mut self, vnr: VolumeNr, op: Op) {
        let Some(connection) = self.front.guests.connections.get_mut(&vnr) else { return };
        if matches!(&op, Op::Poll { fd } if Rc::ptr_eq(fd, &connection.events)) {
            connection.guest.clear_event();
            connection.is_ready = true;
            connection.poll = self.ring.push(Token::Guest(vnr), op);
        }
    }

    /// Called once per turn.
    pub(crate) fn continue_guests(&mut self) {
        if self.front.guests.connections.is_empty() && self.front.guests.expected.is_empty() {
            return;
        }
        let now = self.now();
        let late: Vec<_> = self.front.guests.expected.extract_if(.., |_, (_, until)| *until <= now).collect();
        for (vnr, _) in late {
            tracing::warn!("{}/{vnr}: the guest of the previous engine has not reconnected", self.name);
            self.guest_changed(vnr);
        }
        for vnr in self.front.guests.connections.keys().copied().collect::<SmallVec<_, 8>>() {
            self.continue_guest(vnr);
        }
    }

    fn continue_guest(&mut self, vnr: VolumeNr) {
        let is_open = self.has_guest(vnr);
        let Some(connection) = self.front.guests.connections.get_mut(&vnr) else { return };
        if connection.guest.is_finished() {
            self.ring.push(Token::Nobody, Op::Cancel { key: connection.poll });
            self.front.guests.connections.remove(&vnr);
            return self.guest_changed(vnr);
        }
        let phase = connection.guest.phase();
        let has_returned =
            self.front.guests.reconnecting.contains_key(&vnr) && connection.guest.has_handshake();
        if has_returned {
            self.front.guests.reconnecting.remove(&vnr);
            self.front.guests.expected.remove(&vnr);
        }
        let state = Some((phase, connection.guest.id(), is_open));
        if std::mem::replace(&mut connection.reported, state) != state || has_returned {
            self.guest_changed(vnr);
        }
        if phase >= Phase::Stale || is_open && !self.keeps_devices() && !self.net.is_congested() {
            self.take_guest_requests(vnr);
        } else if !self.front.present {
            self.promote_for_guest(vnr, phase);
        }
    }

    fn take_guest_requests(&mut self, vnr: VolumeNr) {
        while let Some(connection) = self.front.guests.connections.get_mut(&vnr).filter(|c| c.is_ready) {
            match connection.guest.next_request() {
                Some(request) => self.front_request(Origin::Guest(vnr), vnr, request),
                None => connection.is_ready = false,
            }
            // What the core completes at once makes room for more, and no event would follow.
            self.feed();
        }
    }

    /// A guest that has only connected may turn out to be stale, and must not depose or fence a peer. Beside a connected
    /// Primary it cannot, and may be the target of a migration, which should not wait for a promotion when it switches over.
    fn promote_for_guest(&mut self, vnr: VolumeNr, phase: Phase) {
        let sees_primary = self.core.as_ref().is_some_and(|core| !core.state().primary_peers().is_empty());
        if self.is_changing_role() || phase == Phase::Connected && !sees_primary {
            return;
        }
        let may_promote = self.auto_promotes();
        let Some(connection) = self.front.guests.connections.get_mut(&vnr) else { return };
        if may_promote && connection.promoted_in.replace(phase) != Some(phase) {
            self.rise();
        } else if phase == Phase::Running {
            connection.guest.invalidate("this node cannot become Primary");
        }
    }

    fn guest_changed(&mut self, vnr: VolumeNr) {
        (self.record.due, self.status_changed) = (true, true);
        self.openers_changed(vnr);
    }
}
