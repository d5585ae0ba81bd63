//! The addresses of all resources, and who calls there. Only configured peers are accepted.
//!
//! A resource listens for as long as it is served, also while its peers are connected. So a second process for the same
//! resource finds the port taken, and says so.

use crate::plan::Plan;
use crate::sources::{Loop, Source, VoterId};
use mio::{Interest, Token};
use palisade_core::types::{NodeId, Time};
use palisade_host::dial::{Greeting, greeting, other_paths};
use palisade_wire::Stream;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Another process listens on an address of a resource.
#[derive(Debug, thiserror::Error)]
#[error(
    "{address} is in use: resource {name} is probably already served on this machine by another \
     palisade-tiebreaker, palisaded or kernel DRBD. Only one of them can vote: stop the other one \
     ('drbdadm down {}'), or remove the resource from this configuration.",
    name.resource
)]
pub struct AddressInUse {
    address: SocketAddr,
    name: crate::plan::Name,
}

/// How often an address that is not there is tried again: it may come later than this process.
const RETRY: Duration = Duration::from_secs(1);
/// Callers of one peer that have not said yet what they are.
const CALLERS_MAX: usize = 4;
/// How long they may take for it.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of the first packet.
const FIRST_LEN: usize = 8;

#[derive(Debug)]
struct ListenSlot {
    listener: Option<TcpListener>,
    token: Option<Token>,
    /// The resource, for messages.
    name: String,
}

/// Somebody from the address of a peer.
#[derive(Debug)]
struct Caller {
    socket: TcpStream,
    token: Token,
    whom: (VoterId, NodeId),
    /// The peer uses all paths at once.
    balanced: bool,
    local: SocketAddr,
    remote: IpAddr,
    /// The first packet is in a chunk, whose header has come.
    has_begun: bool,
    first: [u8; FIRST_LEN],
    got: usize,
    until: Time,
}

/// A peer that said which stream it opened.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// Resource and peer.
    pub whom: (VoterId, NodeId),
    /// Where it called.
    pub local: SocketAddr,
    /// Where it called from.
    pub remote: IpAddr,
    /// What it opened.
    pub stream: Stream,
}

/// All listeners and callers.
#[derive(Debug, Default)]
pub struct Listeners {
    listeners: BTreeMap<SocketAddr, ListenSlot>,
    /// Whose call it is that comes from there to here, and whether that peer uses all paths at once.
    routes: HashMap<(SocketAddr, IpAddr), ((VoterId, NodeId), bool)>,
    /// Peers that use their paths in another way, as the log says.
    told: BTreeSet<IpAddr>,
    callers: BTreeMap<u64, Caller>,
    next: u64,
    /// When to try again what did not work.
    again: Option<Time>,
}

impl Listeners {
    /// Opens the addresses of these plans that are not open yet.
    ///
    /// # Errors
    /// Another process has one of them. Nothing has changed then.
    pub fn open<'a>(
        &mut self,
        plans: impl Iterator<Item = &'a Plan>,
        io: &mut Loop<'_>,
    ) -> Result<(), AddressInUse> {
        let mut fresh = BTreeMap::new();
        for plan in plans {
            let locals = plan.peers.iter().flat_map(|peer| &peer.paths).map(|path| path.local);
            for address in locals.filter(|address| !self.listeners.contains_key(address)) {
                if fresh.contains_key(&address) {
                    continue;
                }
                let name = plan.name.to_string();
                let listener = match TcpListener::bind(address) {
                    Ok(listener) => Some(listener),
                    Err(e) if e.kind() == ErrorKind::AddrInUse => {
                        return Err(AddressInUse { address, name: plan.name.clone() });
                    }
                    Err(e) => {
                        tracing::warn!(
                            "{name}: cannot listen on {address}: {e}; retrying. The address must be \
                             configured on this machine."
                        );
                        None
                    }
                };
                fresh.insert(address, ListenSlot { listener, token: None, name });
            }
        }
        for (address, slot) in fresh {
            self.begin(address, slot, io);
        }
        Ok(())
    }

    fn begin(&mut self, address: SocketAddr, mut slot: ListenSlot, io: &mut Loop<'_>) {
        if let Some(listener) = &slot.listener {
            let watched = listener
                .set_nonblocking(true)
                .and_then(|()| io.watch(listener, Source::Listener(address), Interest::READABLE));
            match watched {
                Ok(token) => slot.token = Some(token),
                Err(e) => {
                    tracing::warn!("{}: cannot listen on {address}: {e}; retrying", slot.name);
                    slot.listener = None;
                }
            }
        }
        if slot.listener.is_none() {
            self.again.get_or_insert(io.now + RETRY);
        }
        self.listeners.insert(address, slot);
    }

    /// These are the plans from now on: their peers may call, and addresses of others are closed.
    pub fn follow<'a>(&mut self, plans: impl Iterator<Item = (VoterId, &'a Plan)>, io: &mut Loop<'_>) {
        self.routes.clear();
        self.told.clear();
        for (id, plan) in plans {
            for peer in &plan.peers {
                let pairs = peer.paths.iter().map(|path| (path.local, path.remote.ip()));
                self.routes.extend(pairs.map(|pair| (pair, ((id, peer.id), peer.is_balanced()))));
            }
        }
        let open: BTreeSet<SocketAddr> = self.routes.keys().map(|(local, _)| *local).collect();
        self.listeners.retain(|address, slot| {
            let stays = open.contains(address);
            if !stays && let (Some(listener), Some(token)) = (&slot.listener, slot.token) {
                io.forget(listener, token);
            }
            stays
        });
    }

    /// Somebody connects. `expected` says whether a peer's call is awaited now.
    pub fn knock(
        &mut self,
        address: SocketAddr,
        expected: impl Fn((VoterId, NodeId)) -> bool,
        io: &mut Loop<'_>,
    ) {
        let Some(listener) = self.listeners.get(&address).and_then(|slot| slot.listener.as_ref()) else {
            return;
        };
        loop {
            let (socket, remote) = match listener.accept() {
                Ok(accepted) => accepted,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::ConnectionAborted) => {
                    continue;
                }
                Err(e) => {
                    tracing::warn!("cannot accept connections on {address}: {e}; retrying");
                    self.again.get_or_insert(io.now + RETRY);
                    return;
                }
            };
            let remote = remote.ip();
            let Some((whom, balanced)) = self.routes.get(&(address, remote)).copied() else {
                tracing::warn!("rejected connection from {remote} to {address}: not a configured peer");
                continue;
            };
            // A peer that is connected calls again when it noticed a loss first. It will repeat that.
            if !expected(whom) {
                continue;
            }
            let same = || self.callers.iter().filter(|(_, caller)| caller.whom == whom);
            if same().count() >= CALLERS_MAX
                && let Some(oldest) = same().next().map(|(id, _)| *id)
            {
                dismiss(&mut self.callers, oldest, io);
            }
            self.next += 1;
            let watched = socket
                .set_nonblocking(true)
                .and_then(|()| io.watch(&socket, Source::Caller(self.next), Interest::READABLE));
            let Ok(token) = watched else { continue };
            let until = io.now + GREETING_TIMEOUT;
            let caller = Caller {
                socket,
                token,
                whom,
                balanced,
                local: address,
                remote,
                has_begun: false,
                first: [0; FIRST_LEN],
                got: 0,
                until,
            };
            self.callers.insert(self.next, caller);
        }
    }

    /// Bytes of a caller: gives it away when it said which stream it is.
    pub fn heard(&mut self, id: u64, io: &mut Loop<'_>) -> Option<(Call, OwnedFd)> {
        loop {
            let caller = self.callers.get_mut(&id)?;
            while caller.got < FIRST_LEN {
                let rest = caller.first.get_mut(caller.got..).unwrap_or_default();
                match (&caller.socket).read(rest) {
                    Ok(count @ 1..) => caller.got += count,
                    Err(e) if e.kind() == ErrorKind::Interrupted => {}
                    Err(e) if e.kind() == ErrorKind::WouldBlock => return None,
                    Ok(0) | Err(_) => {
                        dismiss(&mut self.callers, id, io);
                        return None;
                    }
                }
            }
            let greeting = greeting(&caller.first, caller.balanced, caller.has_begun);
            if greeting == Greeting::Chunk {
                (caller.has_begun, caller.got) = (true, 0);
                continue;
            }
            let Caller { whom, balanced, local, remote, socket, .. } = dismiss(&mut self.callers, id, io)?;
            match greeting {
                Greeting::Stream(stream) => {
                    return Some((Call { whom, local, remote, stream }, socket.into()));
                }
                Greeting::OtherPaths if self.told.insert(remote) => {
                    tracing::warn!("{}", other_paths(&remote.to_string(), balanced));
                }
                Greeting::OtherPaths | Greeting::Chunk => {}
                Greeting::Unknown => {
                    tracing::warn!("rejected connection from {remote}: not the DRBD protocol");
                }
            }
            return None;
        }
    }

    /// When to call [`Self::turn`].
    pub fn deadline(&self) -> Option<Time> {
        self.callers.values().map(|caller| caller.until).chain(self.again).min()
    }

    /// Callers that say nothing are closed. Addresses that are due to be tried again.
    pub fn turn(&mut self, io: &mut Loop<'_>) -> Vec<SocketAddr> {
        let late = self.callers.iter().filter(|(_, caller)| caller.until <= io.now).map(|(id, _)| *id);
        for id in late.collect::<Vec<_>>() {
            dismiss(&mut self.callers, id, io);
        }
        if self.again.is_none_or(|at| at > io.now) {
            return Vec::new();
        }
        self.again = None;
        let absent =
            self.listeners.iter().filter(|(_, slot)| slot.listener.is_none()).map(|(address, _)| *address);
        for address in absent.collect::<Vec<_>>() {
            match TcpListener::bind(address) {
                Ok(listener) => {
                    let Some(slot) = self.listeners.remove(&address) else { continue };
                    self.begin(address, ListenSlot { listener: Some(listener), ..slot }, io);
                }
                Err(_) => {
                    self.again.get_or_insert(io.now + RETRY);
                }
            }
        }
        self.listeners.keys().copied().collect()
    }
}

fn dismiss(callers: &mut BTreeMap<u64, Caller>, id: u64, io: &mut Loop<'_>) -> Option<Caller> {
    let caller = callers.remove(&id)?;
    io.forget(&caller.socket, caller.token);
    Some(caller)
}
