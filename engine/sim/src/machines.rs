//! What happens to machines: start, power loss, kill, restart; and the requests of their front ends.

use crate::bypass::Grants;
use crate::disk::to_bytes;
use crate::drive::Drive;
use crate::history::{LEFTOVER, stamp};
use crate::link::Parcel;
use crate::node::{PendingIo, Request, RequestKind};
use crate::plan::Outage;
use crate::world::{FrontOp, MS, What, World, end_of, node_id, pair};
use palisade_core::io::{AdminId, BlockId, BlockOp, Command, Input};
use palisade_core::tables::refusal::Refusal;
use palisade_core::types::VolumeNr;
use palisade_wire::enums::{ConnState, Role};
use std::fmt::Write as _;

impl World {
    /// Starts a node: resource, volume, peers; then, if wanted, disk and connections.
    pub fn start(&mut self, n: usize, attach: bool, connect: bool) {
        if self.nodes[n].core.is_some() {
            return;
        }
        self.say(|| format!("start {}", self.name(n)));
        // Each start is a reason for all nodes to log the same lines again.
        self.repeated.clear();
        let seed = self.rng.seed();
        let node = &mut self.nodes[n];
        node.life += 1;
        node.joined = false;
        node.core = Some(Box::new(node.boot(node_id(n), seed)));
        for vnr in self.volumes() {
            self.command(n, Command::NewVolume { vnr, minor: n as u32 + 100 * u32::from(vnr.0) });
            if self.nodes[n].config.roster {
                self.command(
                    n,
                    Command::RestoreVote { vnr, ledger: self.nodes[n].drive(vnr).vote.map(Box::new) },
                );
            }
            if !self.nodes[n].diskful() {
                self.command(n, Command::SetClient(vnr));
            }
        }
        for m in (0..self.nodes.len()).filter(|m| *m != n) {
            if self.nodes[n].config.unconfigured.contains(&m) {
                continue;
            }
            let spec = self.nodes[n].peer_spec(node_id(m), &self.nodes[m]);
            self.command(n, Command::NewPeer(spec));
            for vnr in self.volumes() {
                let opts = self.nodes[n].config.peer_device.clone();
                self.command(n, Command::SetPeerDevice { vnr, peer: node_id(m), opts });
            }
        }
        for vnr in self.volumes() {
            if attach {
                self.attach(n, vnr);
            } else {
                self.note_missing_disk(n, vnr);
            }
        }
        if connect {
            for m in (0..self.nodes.len()).filter(|m| *m != n) {
                if self.nodes[n].config.unconfigured.contains(&m) {
                    continue;
                }
                self.connect(n, m, false);
            }
        }
    }

    /// Attaches the backing device. Returns the command's number, 0 when it could not be issued.
    pub fn attach(&mut self, n: usize, vnr: VolumeNr) -> u64 {
        if self.outage == Some(Outage::Disks(n)) {
            return 0;
        }
        let node = &mut self.nodes[n];
        if !node.diskful() || node.drive(vnr).attached || node.ios.values().any(|(v, _)| *v == vnr) {
            return 0;
        }
        let disk = node.config.disk.clone();
        match node.drive_mut(vnr).attach(vnr, disk) {
            Ok(c) => self.command(n, c),
            Err(e) => {
                let name = self.name(n).to_string();
                self.fail(format!("{name}: the metadata cannot be attached: {e}"));
                0
            }
        }
    }

    /// Replaces a disk that is not attached by a new one, with fresh metadata and arbitrary data.
    pub fn replace_disk(&mut self, n: usize, vnr: VolumeNr) {
        // Requests to a disk that was given up must not reach the new one.
        if self.nodes[n].drive(vnr).attached || self.nodes[n].ios.values().any(|(v, _)| *v == vnr) {
            return;
        }
        self.disk_discarded(n, vnr);
        self.note_missing_disk(n, vnr);
        let node = &mut self.nodes[n];
        let mut drive = Drive::new(&node.config);
        drive.data.damage(0, node.config.sectors);
        let leftovers =
            (0..).zip(&node.drive(vnr).data.current).filter(|(_, stamp)| **stamp == LEFTOVER + n as u64);
        leftovers.for_each(|(sector, stamp)| drive.data.write(sector, &[*stamp], true));
        (drive.size, drive.vote) = (node.drive(vnr).size, node.drive(vnr).vote);
        let created = drive.create_md(node.config.max_peers);
        *node.drive_mut(vnr) = drive;
        if let Err(e) = created {
            self.fail(format!("create-md: {e}"));
        }
    }

    /// Extends the backing devices of a node with space that differs from that of every other node.
    pub fn grow_unzeroed(&mut self, n: usize, sectors: u64) {
        let node = &mut self.nodes[n];
        let before = node.config.sectors;
        node.grow(sectors);
        let leftovers = vec![LEFTOVER + n as u64; (node.config.sectors - before) as usize];
        node.drives.iter_mut().for_each(|drive| drive.data.write(before, &leftovers, true));
    }

    /// Starts connecting.
    pub fn connect(&mut self, n: usize, peer: usize, discard_my_data: bool) -> u64 {
        self.command(n, Command::Connect { peer: node_id(peer), discard_my_data, tentative: false })
    }

    /// Issues a command; its answer appears in the node's `answers` under the number returned.
    pub fn command(&mut self, n: usize, c: Command) -> u64 {
        self.next += 1;
        let id = self.next;
        let text = match &c {
            Command::Attach { .. } => "Attach".to_string(),
            c => format!("{c:?}"),
        };
        if self.nodes[n].core.is_none() {
            return 0;
        }
        self.nodes[n].commands.insert(id, text);
        self.note_command(&c);
        self.input(n, Input::Admin(AdminId(id), c));
        id
    }

    /// Ends a node: power loss, or only the process dies.
    pub fn stop(&mut self, n: usize, power: bool) {
        if self.nodes[n].core.is_none() {
            return;
        }
        self.say(|| format!("{} {}", if power { "power loss" } else { "kill" }, self.name(n)));
        let mut rng = self.rng.clone();
        self.rng.draw();
        let now = self.now;
        let left_behind = self.left_behind(n);
        let node = &mut self.nodes[n];
        node.core = None;
        node.likeness = None;
        node.life += 1;
        node.timer = None;
        node.front_end = false;
        node.openers = 0;
        node.reader = false;
        node.readings.clear();
        node.resynced_as_deposed = false;
        node.commands.clear();
        for drive in &mut node.drives {
            (drive.attached, drive.hot) = (false, None);
        }
        node.writing.clear();
        node.grants.iter_mut().for_each(Grants::revoke);
        for (vnr, io) in std::mem::take(&mut node.ios).into_values() {
            let Drive { data, meta, vote, .. } = node.drive_mut(vnr);
            match io {
                PendingIo::Write { sector, stamps, .. } => data.arrived_partly(&mut rng, sector, &stamps),
                PendingIo::Meta { pos, data: blocks, flush } => {
                    // Metadata is written after the flush.
                    if meta.as_ref().is_some_and(|m| m.torn(&mut rng, pos, &blocks)) {
                        data.flushed(flush);
                    }
                }
                PendingIo::Vote(ledger) if rng.chance(50) => *vote = ledger.as_deref().copied(),
                PendingIo::Read { .. } | PendingIo::Digest(_) | PendingIo::Flush(_) | PendingIo::Vote(_) => {}
            }
        }
        for (id, r) in std::mem::take(&mut node.requests) {
            if matches!(r.kind, RequestKind::Write { .. }) {
                self.histories[usize::from(r.vnr.0)].orphan(id, (r.sector, r.count), now);
            }
        }
        if power {
            for drive in &mut self.nodes[n].drives {
                drive.data.power_loss(&mut rng);
                drive.lost_power_at = self.next;
            }
        }
        // A killed node keeps its disk's contents. But as after a power loss, a peer that comes back may be the
        // one to go by.
        self.lost_a_copy(left_behind);
        for m in (0..self.nodes.len()).filter(|m| *m != n) {
            let (key, end) = (pair(n, m), end_of(n, m));
            let Some(l) = self.links.get_mut(&key) else { continue };
            l.want[end] = false;
            l.connecting = false;
            let Some(s) = l.session.as_mut() else { continue };
            if s.open[end] {
                if power {
                    s.open[end] = false;
                    s.dead[end] = true;
                } else {
                    self.post(key, end, Parcel::End);
                    if let Some(s) = self.links.get_mut(&key).and_then(|l| l.session.as_mut()) {
                        s.open[end] = false;
                    }
                }
            }
            self.forget_session(key);
        }
        self.dirty = true;
    }

    /// Starts a node that was stopped; peers that still believe in its old connections get resets.
    pub fn restart(&mut self, n: usize) {
        self.boot(n, true);
    }

    /// Like [`Self::restart`]; without `disks` they are late, and have to be attached afterwards.
    pub fn boot(&mut self, n: usize, disks: bool) {
        if self.nodes[n].core.is_some() || self.outage == Some(Outage::Node(n)) {
            return;
        }
        for m in (0..self.nodes.len()).filter(|m| *m != n) {
            let (key, end) = (pair(n, m), end_of(n, m));
            let d = self.now + self.delay((MS, 100 * MS));
            let Some(s) = self.links.get_mut(&key).and_then(|l| l.session.as_ref()) else { continue };
            if !s.open[end] {
                let (session, cut) = (s.id, self.links[&key].cut != [false; 2]);
                if !cut {
                    self.schedule(d, What::Reset { link: key, session, end: 1 - end });
                }
            }
        }
        self.start(n, disks, true);
    }

    /// Number of writers that hold the device open.
    pub fn openers(&mut self, n: usize, rw: u32) {
        self.nodes[n].openers = rw;
        self.nodes[n].reader = false;
        self.nodes[n].readings.clear();
        for vnr in self.volumes() {
            self.input(n, Input::Openers { vnr, rw, ro: 0, only_probes: false });
        }
    }

    /// A front end opens the volume to read if the core allows it.
    ///
    /// # Errors
    /// Why it may not.
    pub fn open_to_read(&mut self, n: usize) -> Result<(), Refusal> {
        if let Some(core) = self.core(n) {
            self.volumes().try_for_each(|vnr| core.may_read(vnr))?;
        }
        self.nodes[n].reader = true;
        for vnr in self.volumes() {
            self.input(n, Input::Openers { vnr, rw: 0, ro: 1, only_probes: false });
        }
        Ok(())
    }

    /// Issues a front-end request. Returns its number.
    pub fn request(&mut self, n: usize, vnr: VolumeNr, op: FrontOp) -> u64 {
        self.next += 1;
        let (id, era, on_primary) = (self.next, self.nodes[n].era, self.nodes[n].front_end);
        let history = &mut self.histories[usize::from(vnr.0)];
        let (kind, sector, count, op) = match op {
            FrontOp::Read { sector, count } => {
                (RequestKind::Read, sector, count, BlockOp::Read { sector, len: count as u32 * 512 })
            }
            FrontOp::Write { sector, count, fua } => {
                let stamps: Vec<u64> = (sector..sector + count).map(|s| stamp(id, s)).collect();
                history.issue(id, era, sector, &stamps, self.now);
                let data = to_bytes(&stamps);
                (RequestKind::Write { fua }, sector, count, BlockOp::Write { sector, data, fua })
            }
            FrontOp::Zero { sector, count, discard } => {
                history.issue(id, era, sector, &vec![0; count as usize], self.now);
                let len = count as u32 * 512;
                let op = if discard {
                    BlockOp::Discard { sector, len }
                } else {
                    BlockOp::WriteZeroes { sector, len, unmap: false }
                };
                (RequestKind::Write { fua: false }, sector, count, op)
            }
            FrontOp::Flush => (RequestKind::Flush, 0, 0, BlockOp::Flush),
        };
        self.nodes[n]
            .requests
            .insert(id, Request { kind, vnr, sector, count, issued: self.now, era, on_primary });
        if !self.bypasses(n, id, vnr, &op) {
            self.input(n, Input::Block { id: BlockId(id), vnr, op });
        }
        id
    }

    /// Nodes which are Primary and serve front ends.
    #[must_use]
    pub fn primaries(&self) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|n| {
                self.nodes[*n].front_end && self.core(*n).is_some_and(|c| c.state().role == Role::Primary)
            })
            .collect()
    }

    /// The states of all nodes, one line per node and connection.
    #[must_use]
    pub fn status(&self) -> String {
        let mut out = String::new();
        for node in &self.nodes {
            let name = &node.config.name;
            let Some(core) = &node.core else {
                let _ = writeln!(out, "{name} down");
                continue;
            };
            let st = core.state();
            let s = core.status();
            let _ = write!(out, "{name} {}", st.role);
            for d in &s.devices {
                let _ = write!(out, " {}", d.disk);
                if !d.quorum {
                    out.push_str(" no-quorum");
                }
            }
            let reasons = [
                (st.susp_user, "user"),
                (st.susp_nod, "no-data"),
                (st.susp_fen, "fencing"),
                (st.susp_quorum, "quorum"),
            ];
            let suspended: Vec<&str> = reasons.iter().filter(|r| r.0).map(|r| r.1).collect();
            if !suspended.is_empty() {
                let _ = write!(out, " suspended:{}", suspended.join(","));
            }
            out.push('\n');
            for c in &s.connections {
                let _ = write!(out, "  {} {}", c.name, c.cstate);
                if let Some(waits_for) = c.waits_for {
                    let _ = write!(out, " waits-for:{}", waits_for.as_str());
                }
                if c.cstate == ConnState::Connected {
                    let _ = write!(out, " {}", c.peer_role);
                }
                for p in &c.peer_devices {
                    let _ = write!(out, " {} {}", p.repl, p.pdsk);
                    if p.out_of_sync_kib > 0 {
                        let _ = write!(out, " oos:{}", p.out_of_sync_kib);
                    }
                }
                out.push('\n');
            }
        }
        out
    }
}
