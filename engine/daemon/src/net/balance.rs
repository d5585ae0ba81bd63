//! `load-balance-paths`: all paths of a peer carry its link (`spec/wire-protocol.md` §2.10).
//!
//! The link begins with the first path that is complete. The others join, and are looked for as long as they are missing. A
//! path that ends in an orderly way leaves the link alone. When a path takes a part of a stream with it, nothing behind that
//! can be read any more: then the link ends, and the search begins with all paths.

use super::dial::{Path, resolves_conflicts};
use super::link::{Link, LinkId};
use super::secure::Sockets;
use crate::core_api::{Command, LinkError, NodeId, Time};
use crate::engine::Engine;
use palisade_wire::Packet;
use palisade_wire::chunks::APV_SOUND;

impl Engine {
    /// Looks for each path of a peer that neither carries the link nor is looked for.
    pub(super) fn search_paths(&mut self, peer: u8) {
        let Some(p) = self.net.peers.get(&peer) else { return };
        let link = p.link.and_then(|id| self.net.links.get(&id));
        let is_there = |path: &Path| {
            link.is_some_and(|link| link.is_on(*path)) || p.dialers.iter().any(|(_, d)| d.is_for(*path))
        };
        let missing: Vec<Path> = p.paths.iter().filter(|path| !is_there(path)).copied().collect();
        for path in missing {
            self.search(peer, vec![path]);
        }
    }

    /// Both sockets of a path are there: it joins the link, or begins it.
    pub(super) fn path_up(&mut self, peer: u8, sockets: Sockets) {
        let id = self.id();
        let Some(p) = self.net.peers.get_mut(&peer) else { return };
        let Some(path) = sockets.path else { return };
        let ping_int = p.transport.ping_int;
        tracing::info!("{}: the path {} - {} to node {peer} is up", self.name, path.local, path.remote);
        self.status_changed = true;
        if let Some((link_id, link)) = p.link.and_then(|id| Some((id, self.net.links.get_mut(&id)?))) {
            link.join(id, path, sockets.data, sockets.control, ping_int);
            p.others.push(path);
            self.listen();
            return self.receive_more(link_id);
        }
        let resolve_conflicts = resolves_conflicts(&p.paths);
        p.established = Some(path);
        p.is_encrypted = false;
        let mut link = Link::balanced(peer, &self.pool);
        link.join(id, path, sockets.data, sockets.control, ping_int);
        let link_id = self.id();
        self.begin_link(link_id, link, resolve_conflicts);
    }

    /// Lets paths leave their links, and looks for those that are missing.
    pub(super) fn tend_paths(&mut self) {
        let now = self.now();
        let is_open = |(_, link): &(&LinkId, &Link)| link.is_balanced() && link.closing.is_none();
        let open: Vec<(LinkId, u8)> =
            self.net.links.iter().filter(is_open).map(|(id, link)| (*id, link.peer)).collect();
        for (id, peer) in open {
            let (Some(link), Some(p)) = (self.net.links.get_mut(&id), self.net.peers.get_mut(&peer)) else {
                continue;
            };
            if !link.settle(now, &p.paths) {
                self.link_failed(id, LinkError::BrokenPipe);
                continue;
            }
            if !link.paths().eq(p.established.iter().chain(&p.others).copied()) {
                let mut up = link.paths();
                p.established = up.next().or(p.established);
                p.others = up.collect();
                self.status_changed = true;
            }
            let searched = p.dialers.len();
            p.dialers.retain(|(_, dialer)| p.paths.iter().any(|path| dialer.is_for(*path)));
            let gone = searched - p.dialers.len();
            self.search_paths(peer);
            if gone > 0 || self.net.peers.get(&peer).is_some_and(|p| p.dialers.len() != searched) {
                self.listen();
            }
        }
    }

    /// Sees whether the peer still confirms what was sent on each path of a link. `true`: the link has ended.
    pub(super) fn listens(&mut self, id: LinkId, now: Time) -> bool {
        let is_due = |link: &&mut Link| link.listen_at().is_some_and(|at| at <= now);
        let Some(link) = self.net.links.get_mut(&id).filter(is_due) else { return false };
        let Some(limit) = self.net.peers.get(&link.peer).map(|p| p.transport.ping_timeout) else {
            return false;
        };
        let Some(path) = link.listen(now, limit) else { return false };
        tracing::warn!(
            "{}: the path {} - {} to node {} is not responding; reconnecting over the remaining paths",
            self.name,
            path.local,
            path.remote,
            link.peer
        );
        self.link_failed(id, LinkError::BrokenPipe);
        true
    }

    /// Refuses a peer whose lb-tcp can change data on their way.
    pub(super) fn refuses_paths(&mut self, peer: u8, packet: &Packet) -> bool {
        let Packet::ConnectionFeatures(features) = packet else { return false };
        let (newest, Some(node)) = (features.effective_max(), NodeId::new(peer)) else { return false };
        if newest >= APV_SOUND {
            return false;
        }
        tracing::error!(
            "{}: refusing to connect to {}: its DRBD uses protocol version {newest}, and \
             'load-balance-paths' can corrupt data on peers older than version {APV_SOUND}; upgrade it to \
             9.2.17, 9.3.1 or later, or remove 'load-balance-paths' on both nodes",
            self.name,
            self.peer_name(peer)
        );
        self.admin(Command::Disconnect { peer: node, force: true }, |_, _| {});
        true
    }
}
