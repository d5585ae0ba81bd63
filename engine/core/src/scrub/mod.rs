//! Scrub: compares one chunk on all replicas, decides which copy is right, and rewrites the others (`docs/scrub.md`).
//! The caller chooses the chunks and the pace.
//!
//! A repair must never overwrite a newer write, or bring back old data. Three things ensure that:
//!
//! 1. The Primary coordinates, and its requests travel in the stream of its writes. So every replica examines the chunk after
//!    the same writes, and gets a repair before any later write. Without a Primary nothing writes.
//! 2. A round ends without a repair if a write touches the chunk, on the coordinator or on the replica concerned. The repair
//!    itself holds the range and its activity-log extents, as any write does.
//! 3. Any change of state, and any cluster-wide transaction, ends all rounds on the node that sees it.
//!
//! | module | job |
//! | --- | --- |
//! | [`round`] | the coordinator's side |
//! | [`replica`] | the side of each replica, the coordinator's own included |
//! | [`palisade_metadata::scrub`] | which copy is right |
//! | [`records`] | the digests that earlier rounds have recorded |
//! | [`rewrite`] | writes a repair to the local disk |
//! | [`read_error`] | the same for a block that the application could not read |

pub(crate) mod messages;
mod read_error;
mod records;
mod replica;
mod rewrite;
mod round;
pub(crate) mod state;

pub use messages::{CHUNK, Event, Obstacle, Outcome, Request, Team};
pub use records::Records;

use crate::core::Core;
use crate::core::tags::{IoTag, Purpose};
use crate::intervals::overlap;
use crate::io::{IoError, IoId, Output, Stream};
use crate::types::{NodeId, NodeMask, SECTOR, VolumeNr};
use bytes::Bytes;
use palisade_metadata::scrub::Record;
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{Packet, Scrub, ScrubStep};
use state::{ScrubIo, Scrubber};
use std::ops::Range;

impl Core {
    /// A core that offers scrubs to its peers, and rewrites blocks that it cannot read. All nodes need the same `chunk`:
    /// [`CHUNK`], or less in a simulation.
    #[must_use]
    pub fn with_scrub(self, chunk: u32) -> Self {
        Self {
            scrub_chunk: Some(u64::from(chunk.min(CHUNK)) / SECTOR).filter(|sectors| *sectors > 0),
            ..self
        }
    }

    /// Who would scrub a volume now.
    ///
    /// # Errors
    /// What keeps it from being scrubbed.
    pub fn scrub_team(&self, v: VolumeNr) -> Result<Team, Obstacle> {
        let peers: NodeMask = self.conns.values().filter(|c| c.diskful).map(|c| c.peer).collect();
        let has_disk = self.devs.get(&v).is_some_and(|d| !d.client);
        let replicas = if has_disk { peers.with(self.me) } else { peers };
        let first = replicas
            .iter()
            .min_by_key(|n| self.is_learner(*n, v))
            .filter(|_| replicas.len() > 1)
            .ok_or(Obstacle::SingleReplica)?;
        if has_disk && self.st.disk(v) != DiskState::UpToDate {
            return Err(Obstacle::Replica(self.me));
        }
        // A learner passes for UpToDate for a moment after it has missed a write.
        let is_left_out = |n| self.is_primary() && self.is_fed_asynchronously(n, v) && !self.is_fed(n, v);
        if let Some(n) = peers.iter().find(|n| !self.is_at_rest(*n, v) || is_left_out(*n)) {
            return Err(Obstacle::Replica(n));
        }
        let others = self.st.primary_peers();
        if let Some(n) = peers.or(others).and(self.scrub_peers(v).not()).iter().next() {
            return Err(Obstacle::Unsupported(n));
        }
        let primaries = if self.is_primary() { others.with(self.me) } else { others };
        if primaries.len() > 1 {
            return Err(Obstacle::TwoPrimaries);
        }
        if self.st.suspended() {
            return Err(Obstacle::Suspended);
        }
        Ok(Team { coordinator: primaries.iter().next().unwrap_or(first), replicas })
    }

    /// The connected peers that have the volume and understand scrubs.
    #[must_use]
    pub fn scrub_peers(&self, v: VolumeNr) -> NodeMask {
        let understands = |n| self.conns.get(&n).is_some_and(|c| c.link.scrub);
        self.st.connected_mask().filter(|n| understands(n) && self.st.repl(n, v) >= ReplState::Established)
    }

    /// The number of chunks of a volume.
    #[must_use]
    pub fn scrub_chunks(&self, v: VolumeNr) -> u64 {
        self.devs.get(&v).zip(self.scrub_chunk).map_or(0, |(d, chunk)| d.size.div_ceil(chunk))
    }

    /// Increases with each read and write of the application, on this node or through it.
    #[must_use]
    pub fn application_sectors(&self, v: VolumeNr) -> u64 {
        self.devs.get(&v).map_or(0, |d| d.application_sectors)
    }

    /// Whether a digest that is being computed belongs to a scrub.
    #[must_use]
    pub fn is_scrub_digest(&self, id: IoId) -> bool {
        self.ios
            .get(&id.0)
            .is_some_and(|io| matches!(io.tag, IoTag::Digest(Purpose::Scrub { .. } | Purpose::Repair { .. })))
    }

    /// Whether it is the read by which a scrub examines a chunk.
    #[must_use]
    pub fn is_scrub_read(&self, id: IoId) -> bool {
        self.ios
            .get(&id.0)
            .is_some_and(|io| matches!(io.tag, IoTag::Sample { purpose: Purpose::Scrub { .. }, .. }))
    }

    /// The records of a volume, as in [`Records::words`].
    #[must_use]
    pub fn scrub_records(&self, v: VolumeNr) -> &[u64] {
        self.devs.get(&v).map_or(&[], |d| &d.scrub.records.words)
    }

    /// Exchanges the records of a volume. Take them after [`Output::DropBacking`], and return them before the next attach
    /// only if nothing has written to the disk in between.
    pub fn swap_scrub_records(&mut self, v: VolumeNr, records: Records) -> Records {
        self.scrubber(v).map_or_default(|s| std::mem::replace(&mut s.records, records))
    }

    pub(crate) fn scrub_request(&mut self, v: VolumeNr, request: Request) {
        match request {
            Request::Compare { chunk, trusted, disputed } => self.begin_round(v, chunk, trusted, disputed),
            Request::Note { peer, text } if self.scrub_peers(v).has(peer) && text.len() < CHUNK as usize => {
                let mut padded = text.to_vec();
                padded.resize((text.len() + 1).next_multiple_of(SECTOR as usize), b' ');
                self.scrub_send(peer, v, Scrub { step: ScrubStep::Note, ..Scrub::default() }, padded.into());
            }
            Request::Note { .. } => {}
        }
    }

    /// A packet of a peer. One for a volume that is not here changes nothing.
    pub(crate) fn got_scrub(&mut self, n: NodeId, volume: Option<u16>, packet: Scrub, data: Bytes) {
        if !self.conns.get(&n).is_some_and(|c| c.link.scrub) {
            return self.drop_link(n, ConnState::ProtocolError, "scrub packet that was not negotiated");
        }
        if let Some(v) = volume.map(VolumeNr).filter(|v| self.devs.contains_key(v)) {
            self.scrub_step(n, v, packet, data);
        }
    }

    fn scrub_step(&mut self, n: NodeId, v: VolumeNr, packet: Scrub, data: Bytes) {
        use ScrubStep as S;
        match packet.step {
            S::Note => self.emit(Output::Scrub { vnr: v, event: Event::Note(data) }),
            S::Examine => self.examine(n, v, packet),
            S::Fetch | S::Repair | S::Record | S::Release => self.follow_coordinator(n, v, packet, data),
            S::Digest | S::Unreadable | S::Busy | S::NotReady | S::Content | S::Repaired => {
                self.replica_answered(n, v, packet, &data);
            }
        }
    }

    /// A step for this node itself is carried out at once, so the caller's state must be ready for the answer.
    fn scrub_send(&mut self, n: NodeId, v: VolumeNr, packet: Scrub, data: Bytes) {
        if n == self.me {
            self.scrub_step(n, v, packet, data);
        } else if !self.st.connected(n) {
            // The peer ends its round when it notices the loss.
        } else if data.is_empty() {
            self.send_data(n, Some(v), Packet::Scrub(packet));
        } else {
            let digest = self.integrity_digest(n, &data);
            self.send(n, Stream::Data, Some(v.0), Packet::ScrubData(packet), digest, data);
        }
    }

    pub(crate) fn scrub_io_done(
        &mut self,
        v: VolumeNr,
        id: u64,
        io: ScrubIo,
        result: Result<Bytes, IoError>,
    ) {
        match io {
            ScrubIo::Write if result.is_ok() => self.read_back(v, id),
            ScrubIo::Write | ScrubIo::ReadBack => self.rewrite_ended(v, id, result),
        }
    }

    /// A write is submitted or has arrived, from any source but a repair.
    pub(crate) fn scrub_meets_write(&mut self, v: VolumeNr, range: &Range<u64>) {
        let (Some(chunk), Some(s)) = (self.scrub_chunk, self.scrubber(v)) else { return };
        s.records.mark_written(range.start / chunk..range.end.div_ceil(chunk));
        if !s.healing.is_empty() {
            s.healing.retain(|_, read| !overlap(read, range));
        }
        if let Some(round) = &mut s.round {
            round.written |= overlap(&range_of(&round.packet), range);
        }
        if let Some(copy) = &mut s.copy {
            copy.written |= overlap(&range_of(&copy.packet), range);
        }
    }

    /// A resync writes to these sectors.
    pub(crate) fn scrub_meets_resync(&mut self, v: VolumeNr, range: &Range<u64>) {
        self.scrub_meets_write(v, range);
        if let Some(chunk) = self.scrub_chunk {
            let chunks = range.start / chunk..range.end.div_ceil(chunk);
            self.update_device(v, |d| d.scrub.records.set(d.size, chunks, Record::COPIED));
        }
    }

    /// The states have changed, or a transaction may change them: nothing that was compared so far counts.
    pub(crate) fn interrupt_scrubs(&mut self) {
        if self.scrub_chunk.is_none() {
            return;
        }
        for v in self.vnrs() {
            self.update_device(v, |d| d.scrub.healing.clear());
            self.end_round(v, Outcome::Interrupted);
            self.decline(v, ScrubStep::NotReady);
        }
    }

    /// The size of a volume is set. Space that is removed and added again may have any content.
    pub(crate) fn scrub_sees_size(&mut self, v: VolumeNr, sectors: u64) {
        if let Some(s) = self.scrubber(v).filter(|s| sectors > 0 && s.records.sectors != sectors) {
            s.records = Records::default();
        }
    }

    fn scrubber(&mut self, v: VolumeNr) -> Option<&mut Scrubber> {
        self.devs.get_mut(&v).map(|d| &mut d.scrub)
    }

    /// A peer is UpToDate, and nothing is pending between the two disks.
    fn is_at_rest(&self, n: NodeId, v: VolumeNr) -> bool {
        self.st.connected(n)
            && (self.st.repl(n, v), self.st.pdsk(n, v)) == (ReplState::Established, DiskState::UpToDate)
    }

    /// The team, unless a transaction runs, or the survivors of a Primary may still differ in its last writes.
    fn settled_team(&self, v: VolumeNr) -> Option<Team> {
        let reconciles = self.reconcile_until.is_some()
            || self.reconcile_flushes.is_some()
            || self.pds.iter().any(|((_, pv), p)| *pv == v && p.link.reconciliation);
        self.scrub_team(v).ok().filter(|_| self.transaction.is_none() && !reconciles)
    }

    /// The sectors of a chunk; `None` beyond the end of the volume.
    fn chunk_range(&self, v: VolumeNr, number: u64) -> Option<Range<u64>> {
        let (size, chunk) = (self.devs.get(&v)?.size, self.scrub_chunk?);
        let start = number.checked_mul(chunk).filter(|start| *start < size)?;
        Some(start..(start + chunk).min(size))
    }
}

fn range_of(packet: &Scrub) -> Range<u64> {
    packet.sector..packet.sector.saturating_add(u64::from(packet.len) / SECTOR)
}
