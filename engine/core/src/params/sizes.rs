//! P_SIZES and the size of a volume (`spec/wire-protocol.md` §4.7, `spec/state-machine.md` §7.9).
//!
//! Data in use must never shrink because of what a peer says; a peer that is too small is refused.

use crate::connection::{PeerDevice, Veto};
use crate::core::Core;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{DdsFlags, Packet, QueueLimits, Sizes};

impl Core {
    pub(crate) fn send_sizes(&mut self, n: NodeId, v: VolumeNr) {
        let Some(d) = self.devs.get(&v) else { return };
        // A peer would refuse the connection if the volume has outgrown a disk that is only waiting to be released.
        let is_leaving = matches!(self.st.disk(v), DiskState::Failed | DiskState::Detaching);
        let d_size = d.ldev.as_ref().filter(|_| !is_leaving).map_or(0, |l| l.layout.usable_sectors);
        let sizes = Sizes {
            d_size,
            u_size: d.cfg.size_sectors,
            c_size: if d.size > 0 { d.size } else { d_size.min(nonzero_or_max(d.cfg.size_sectors)) },
            max_bio_size: crate::types::BIO_SIZE_MAX,
            queue_order_type: 0,
            dds_flags: DdsFlags::empty(),
            limits: Some(QueueLimits {
                bm_block_shift: self.announced_block_shift(n, v),
                ..d.queue_limits()
            }),
        };
        self.send_data(n, Some(v), Packet::Sizes(sizes));
    }

    pub(crate) fn got_sizes(&mut self, n: NodeId, v: VolumeNr, s: &Sizes) {
        let Some(size) = self.devs.get(&v).map(|d| d.size) else { return };
        let handshaking = !self.st.connected(n);
        if s.c_size > nonzero_or_max(s.d_size).min(nonzero_or_max(s.u_size)) {
            let why = "the peer sent invalid sizes";
            if handshaking {
                return self.veto(n, v, Veto::Disconnect, why);
            }
            self.error((n, v), why);
            return self.disconnect_now(n);
        }
        if !handshaking && s.c_size > size {
            self.size_announced(n, v, s.c_size);
        }
        if handshaking && self.st.disk(v) >= DiskState::Consistent && nonzero_or_max(s.d_size) < size {
            let text = format!("The peer's disk size is too small! ({} < {size} sectors)", s.d_size);
            return self.veto(n, v, self.size_veto(v), &text);
        }
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.d_size = s.d_size;
            p.u_size = s.u_size;
            p.c_size = s.c_size;
            p.link.handshake.sizes_received = true;
            // A peer without a disk sends defaults. The limits of the disk that it had are kept for its return.
            if s.d_size > 0 {
                p.limits = s.limits;
            }
        }
        self.determine_size(v);
    }

    /// The answer to a disk that is too small. With a roster, a volume can grow while a replica is away, whose disk follows
    /// when it returns.
    pub(super) fn size_veto(&self, v: VolumeNr) -> Veto {
        let has_roster = self.devs.get(&v).is_some_and(|d| d.agreement.is_in_force());
        if has_roster { Veto::Retry } else { Veto::Disconnect }
    }

    /// Why the own disk is too small for the peer's data. `None`: it is not, or one of the two has no data.
    pub(super) fn too_small_for(&self, n: NodeId, v: VolumeNr, pdsk: DiskState) -> Option<String> {
        let usable = self.devs.get(&v)?.ldev.as_ref()?.layout.usable_sectors;
        let theirs = self.pds.get(&(n, v))?.c_size;
        let data_in_both = self.st.disk(v) >= DiskState::Consistent && has_data(pdsk);
        (data_in_both && theirs > usable)
            .then(|| format!("The local disk is too small for the peer's data ({usable} < {theirs} sectors)"))
    }

    /// The size of the device (`spec/state-machine.md` §7.9): what the nodes that have data agreed on; before that, the
    /// smallest disk.
    pub(crate) fn determine_size(&mut self, v: VolumeNr) {
        let Some(d) = self.devs.get(&v) else { return };
        let present: Vec<(DiskState, &PeerDevice)> = self
            .pds
            .iter()
            .filter(|((_, pv), p)| *pv == v && p.link.handshake.sizes_received)
            // What is remembered of a peer that is still connecting says nothing about the disk that it has now.
            .map(|((n, _), p)| {
                (if self.st.connected(*n) { self.st.pdsk(*n, v) } else { DiskState::DUnknown }, p)
            })
            .collect();
        let smallest_disk = present.iter().map(|x| x.1.d_size).filter(|s| *s > 0).min().unwrap_or(u64::MAX);
        let Some(l) = &d.ldev else {
            let told = present.iter().flat_map(|(_, p)| [p.d_size, p.c_size, p.u_size]);
            let size = told.filter(|s| *s > 0).min().unwrap_or(d.size);
            // A replica that has missed a resize announces its old size first.
            let current = present.iter().filter(|(disk, _)| *disk == DiskState::UpToDate);
            let in_use = current.map(|(_, p)| p.c_size).min().unwrap_or(0).min(d.size);
            return self.take_size(v, size.max(in_use), true);
        };
        let usable = l.layout.usable_sectors;
        let (disk, agreed) = (self.st.disk(v), l.sb.effective_size_sectors);
        let in_use = |with: fn(DiskState) -> bool| {
            present.iter().filter(move |(s, _)| with(*s)).map(|(_, p)| p.c_size).filter(|s| *s > 0)
        };
        let theirs = in_use(has_data).max();
        let mut size = match theirs {
            _ if agreed == 0 => {
                let limit = present.iter().map(|x| x.1.u_size).chain([d.cfg.size_sectors]);
                let room = usable.min(smallest_disk).min(limit.filter(|s| *s > 0).min().unwrap_or(u64::MAX));
                theirs.map_or(room, |theirs| theirs.min(room))
            }
            // The size of data that is being replaced does not count. Nor does that of a stale peer which has grown without the source.
            Some(theirs) if disk == DiskState::Inconsistent => {
                in_use(|s| s == DiskState::UpToDate).max().unwrap_or(theirs)
            }
            Some(theirs) => agreed.max(theirs),
            None if disk == DiskState::Inconsistent => {
                in_use(|s| s == DiskState::Inconsistent).min().unwrap_or(agreed).min(agreed)
            }
            None => agreed,
        };
        size = size.min(usable);
        if disk < DiskState::Consistent {
            // Data that is in use fits on all disks, whatever was told of them before.
            size = if theirs.is_some() { size } else { size.min(smallest_disk) };
        } else if d.size > 0 {
            // Data in use never shrinks.
            size = size.max(d.size);
        }
        let before = d.size;
        self.take_size(v, size, true);
        if size != before {
            // A peer that is still connecting would keep the old size, and grow to it once this disk has data.
            let established = self.peers_at(v, |r| r >= ReplState::Established).filter(|_| before > 0);
            established.or(self.listeners()).iter().for_each(|n| self.send_sizes(n, v));
        }
    }
}

pub(crate) fn has_data(disk: DiskState) -> bool {
    matches!(disk, DiskState::Outdated | DiskState::Consistent | DiskState::UpToDate)
}

fn nonzero_or_max(x: u64) -> u64 {
    if x == 0 { u64::MAX } else { x }
}
