//! A replica's side of the comparison of one chunk: reads and digests its copy, and then sends, replaces or records it.
//!
//! It does none of that once a write has touched the chunk, or while it sees another coordinator than the one that asks.

use super::range_of;
use super::state::{Cause, Examined};
use crate::auth::DigestAlg;
use crate::core::Core;
use crate::core::tags::Purpose;
use crate::types::{NodeId, VolumeNr};
use bytes::Bytes;
use palisade_metadata::scrub::{Digest, Record, truncate};
use palisade_wire::{Scrub, ScrubStep};

const ALGORITHM: Option<DigestAlg> = Some(DigestAlg::Sha256);

impl Core {
    pub(super) fn examine(&mut self, n: NodeId, v: VolumeNr, packet: Scrub) {
        self.decline(v, ScrubStep::NotReady);
        let (id, range) = (self.id(), range_of(&packet));
        let chunk = self.scrub_chunk.map_or(0, |sectors| packet.sector / sectors);
        let is_chunk = self.inside(v, packet.sector, packet.len) && self.chunk_range(v, chunk) == Some(range);
        let copy =
            Examined { packet, written: false, coordinator: n, id, chunk, data: Bytes::new(), digest: None };
        self.update_device(v, |d| d.scrub.copy = Some(copy));
        if !is_chunk {
            self.decline(v, ScrubStep::NotReady);
        } else if self.valid_copy(v, id).is_some() {
            self.sample(v, Purpose::Scrub { id }, packet.sector, packet.len, ALGORITHM);
        }
    }

    /// The copy that a step may continue with. If there is a reason not to, the coordinator is told.
    fn valid_copy(&mut self, v: VolumeNr, id: u64) -> Option<&mut Examined> {
        let copy = self.devs.get(&v)?.scrub.copy.as_ref().filter(|copy| copy.id == id)?;
        let range = range_of(&copy.packet);
        let team = self.settled_team(v);
        let team = team.filter(|team| team.coordinator == copy.coordinator && team.replicas.has(self.me));
        // Dirty bits that no verify has set are writes that a resync has yet to copy.
        let awaits_resync = |n| {
            self.bits_towards(n, v) > self.verify_found(n, v)
                && self.attached(v).is_some_and(|l| l.differs(n, range.clone()) == Some(true))
        };
        match team {
            None => self.decline(v, ScrubStep::NotReady),
            Some(team)
                if copy.written
                    || self.being_written(v, &range)
                    || team.replicas.without(self.me).iter().any(awaits_resync) =>
            {
                self.decline(v, ScrubStep::Busy);
            }
            Some(_) => {}
        }
        self.scrubber(v)?.copy.as_mut()
    }

    /// Forgets the copy, if there is one, and tells the coordinator why.
    pub(super) fn decline(&mut self, v: VolumeNr, step: ScrubStep) {
        if let Some(copy) = self.scrubber(v).and_then(|s| s.copy.take()) {
            self.scrub_send(copy.coordinator, v, Scrub { step, ..copy.packet }, Bytes::new());
        }
    }

    pub(crate) fn copy_is_unreadable(&mut self, v: VolumeNr, id: u64) {
        let Some(copy) = self.valid_copy(v, id) else { return };
        let range = range_of(&copy.packet);
        if self.tolerates_read_error(v) {
            self.report_copy(v, id, None);
        } else {
            self.unreadable(v, range);
            self.decline(v, ScrubStep::NotReady);
        }
    }

    pub(crate) fn copy_sampled(&mut self, v: VolumeNr, id: u64, data: Bytes, sha256: Option<Bytes>) {
        let Some(copy) = self.valid_copy(v, id) else { return };
        copy.data = data;
        match sha256.and_then(|sha256| truncate(&sha256)) {
            Some(digest) => self.report_copy(v, id, Some(digest)),
            None => self.decline(v, ScrubStep::NotReady),
        }
    }

    fn report_copy(&mut self, v: VolumeNr, id: u64, digest: Option<Digest>) {
        let Some(copy) = self.valid_copy(v, id) else { return };
        copy.digest = digest;
        let (n, packet, chunk) = (copy.coordinator, copy.packet, copy.chunk);
        let record = self.scrubber(v).map_or(Record::UNKNOWN, |s| s.records.get(chunk)).0;
        let step = if digest.is_some() { ScrubStep::Digest } else { ScrubStep::Unreadable };
        self.scrub_send(
            n,
            v,
            Scrub { step, digest: digest.unwrap_or_default(), record, ..packet },
            Bytes::new(),
        );
    }

    /// The requests that follow `Examine`.
    pub(super) fn follow_coordinator(&mut self, n: NodeId, v: VolumeNr, request: Scrub, data: Bytes) {
        let is_meant = |copy: &&Examined| (copy.coordinator, copy.packet.round) == (n, request.round);
        let id = self.scrubber(v).and_then(|s| s.copy.as_ref().filter(is_meant).map(|copy| copy.id));
        let Some(id) = id else {
            if matches!(request.step, ScrubStep::Fetch | ScrubStep::Repair) {
                self.scrub_send(n, v, Scrub { step: ScrubStep::NotReady, ..request }, Bytes::new());
            }
            return;
        };
        let Some(copy) = self.valid_copy(v, id) else { return };
        let (is_right, chunk) = (copy.digest == Some(request.digest), copy.chunk);
        match request.step {
            ScrubStep::Fetch if is_right => {
                let (content, data) = (Scrub { step: ScrubStep::Content, ..copy.packet }, copy.data.clone());
                self.scrub_send(n, v, content, data);
            }
            ScrubStep::Repair if data.len() == copy.packet.len as usize => {
                (copy.packet.digest, copy.data) = (request.digest, data.clone());
                self.sample_data(v, Purpose::Repair { id }, Ok(data), ALGORITHM);
            }
            ScrubStep::Record if is_right => {
                let range = range_of(&copy.packet);
                self.update_device(v, |d| {
                    d.scrub.records.set(d.size, chunk..chunk + 1, Record::of(request.digest));
                    d.scrub.copy = None;
                });
                self.clear_verify_marks(v, &range);
            }
            ScrubStep::Record | ScrubStep::Release => self.update_device(v, |d| d.scrub.copy = None),
            _ => self.decline(v, ScrubStep::NotReady),
        }
    }

    /// Writes a repair if its data is what the coordinator has chosen.
    pub(crate) fn repair_digested(&mut self, v: VolumeNr, id: u64, sha256: Option<Bytes>) {
        let Some(copy) = self.valid_copy(v, id) else { return };
        let (packet, data) = (copy.packet, copy.data.clone());
        let cause = Cause::Scrub(copy.coordinator, packet);
        if sha256.and_then(|sha256| truncate(&sha256)) != Some(packet.digest) {
            self.decline(v, ScrubStep::NotReady);
        } else if self.rewrite(v, packet.sector, data, cause) {
            self.update_device(v, |d| d.scrub.copy = None);
        } else {
            self.decline(v, ScrubStep::Busy);
        }
    }
}
