//! Reads that do not pass the core, while it grants that.
//!
//! The loop starts those of ublk, guests and NBD clients here. The threads of the other devices read the disk themselves.

use super::limits::{Kind, largest_piece};
use super::{Origin, SECTOR};
use crate::core_api::{IoId, Time, VolumeNr};
use crate::disk::Outcome;
use crate::engine::{Engine, Token};
use palisade_export::{BlockRequest, Bypass, Op, Reply, Ticket};
use std::collections::BTreeMap;

/// The loop's grants, and its reads under them.
#[derive(Default)]
pub(crate) struct Bypasses {
    grants: BTreeMap<VolumeNr, Bypass>,
    /// By a number that grows, so the oldest comes first.
    reads: BTreeMap<u64, Read>,
}

struct Read {
    origin: Origin,
    vnr: VolumeNr,
    request: BlockRequest,
    ticket: Ticket,
    deadline: Time,
}

impl Bypasses {
    /// When the oldest read times out.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.reads.values().next().map(|read| read.deadline)
    }
}

impl Engine {
    /// The core has served a read, so more may follow.
    pub(super) fn ask_for_grant(&mut self, origin: Origin, vnr: VolumeNr) {
        let (Some(backing), Some(volume)) = (self.backings.get(&vnr), self.local.volumes.get(&vnr.0)) else {
            return;
        };
        let Some(granted) = self.core.as_mut().and_then(|core| core.grant_reads(vnr)) else { return };
        let grant = backing.grant(granted, largest_piece(&volume.device));
        // A thread neither obeys `max-io-depth`, nor tells that the device is no longer quiet.
        let has_room = self.front.depth_max.is_none_or(|max| max >= Bypass::READS_MAX);
        if origin == Origin::Device(vnr)
            && has_room
            && let Some(node) = self.front.nodes.get(&vnr).filter(|node| !node.quiet)
        {
            node.export.bypass().grant(grant.clone());
        }
        self.front.bypasses.grants.entry(vnr).or_default().grant(grant);
    }

    pub(crate) fn revoke_reads(&mut self, vnr: VolumeNr) {
        self.bypasses_of(vnr).for_each(Bypass::revoke);
    }

    fn bypasses_of(&self, vnr: VolumeNr) -> impl Iterator<Item = &Bypass> {
        let of_device = self.front.nodes.get(&vnr).map(|node| node.export.bypass());
        self.front.bypasses.grants.get(&vnr).into_iter().chain(of_device)
    }

    /// Starts a read if it is granted.
    pub(super) fn bypass(&mut self, origin: Origin, vnr: VolumeNr, request: &BlockRequest) -> Option<()> {
        let Op::Read { offset, len } = request.op else { return None };
        let ticket = self.front.bypasses.grants.get(&vnr)?.start(offset, len)?;
        let (key, deadline) = (self.id(), self.now() + Bypass::TIMEOUT);
        let backing = self.backings.get(&vnr)?;
        // Only here: such a read cannot be aborted, so in the core it would keep a hung disk from being detached.
        let pages = match origin {
            Origin::Device(_) => {
                self.front.nodes.get_mut(&vnr).and_then(|node| node.export.pages(request.id))
            }
            Origin::Guest(_) => self.front.guests.pages(vnr, request.id),
            Origin::Nbd(_) => None,
        };
        let (job, op) = backing.read(IoId(key), offset / SECTOR, len, pages);
        self.ring.push(Token::Bypass(job), op);
        self.front
            .bypasses
            .reads
            .insert(key, Read { origin, vnr, request: request.clone(), ticket, deadline });
        Some(())
    }

    pub(crate) fn bypass_done(&mut self, outcome: Outcome) {
        let (key, result) = match outcome {
            Outcome::More(job, op) => {
                self.ring.push(Token::Bypass(job), op);
                return;
            }
            Outcome::Done(IoId(key), result) => (key, result),
        };
        let Some(Read { origin, vnr, request, ticket, .. }) = self.front.bypasses.reads.remove(&key) else {
            return;
        };
        match result {
            Ok(data) if self.front.bypasses.grants.get(&vnr).is_some_and(|grant| grant.finish(&ticket)) => {
                self.front.leave(vnr, Some(Kind::Read));
                self.front_reply(origin, request.id, Reply::Data(data));
            }
            _ => self.pass_to_core(origin, vnr, request),
        }
    }

    /// Passes the reads that have timed out to the core.
    pub(crate) fn bypass_timers(&mut self, now: Time) {
        while let Some(oldest) = self.front.bypasses.reads.first_entry().filter(|e| e.get().deadline <= now) {
            let Read { origin, vnr, request, .. } = oldest.remove();
            self.pass_to_core(origin, vnr, request);
        }
    }

    /// Adds what has bypassed the core to its statistics.
    pub(crate) fn count_bypassed(&mut self) {
        let Some(core) = &mut self.core else { return };
        for (vnr, bypass) in &self.front.bypasses.grants {
            let of_device =
                self.front.nodes.get(vnr).map_or(0, |node| node.export.bypass().take_bytes_read());
            match (bypass.take_bytes_read() + of_device) / SECTOR {
                0 => {}
                sectors => core.count_reads(*vnr, sectors),
            }
        }
    }
}
