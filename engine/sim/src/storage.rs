//! What disks do with the I/O of a core: check it, delay it, complete it or fail it.

use crate::disk::to_bytes;
use crate::node::PendingIo;
use crate::scrub::Misread;
use crate::world::{What, World};
use bytes::Bytes;
use palisade_core::io::{Input, IoError, IoId};
use palisade_core::types::VolumeNr;
use palisade_wire::enums::{DiskState, ReplState};

/// Operations of one node in flight at most.
const IOS_MAX: usize = 4_000;

impl World {
    pub(crate) fn submit(&mut self, n: usize, id: IoId, vnr: VolumeNr, io: PendingIo) {
        if let PendingIo::Write { sector, stamps, .. } = &io {
            self.check_journal(n, vnr, *sector, stamps.len() as u64);
            self.provoke_scrub(vnr, Some(*sector));
        }
        let node = &self.nodes[n];
        let drive = node.drive(vnr);
        let in_flight = || node.ios.values().filter(|(v, _)| *v == vnr).map(|(_, io)| io);
        let name = &node.config.name;
        let range = |io: &PendingIo| match io {
            PendingIo::Read { sector, len } => Some((*sector, sector + u64::from(*len) / 512, false)),
            PendingIo::Write { sector, stamps, .. } => Some((*sector, sector + stamps.len() as u64, true)),
            _ => None,
        };
        let mut wrong = None;
        if !drive.attached && !matches!(io, PendingIo::Digest(_) | PendingIo::Vote(_)) {
            wrong = Some(format!("{name}: {io:?} on a backing device that was released"));
        }
        if let Some((a, b, w)) = range(&io) {
            if b > drive.data.sectors() || a >= b {
                wrong = Some(format!("{name}: I/O of sectors {a}..{b} is outside of the device"));
            }
            let mut writes = node.writes_in_flight(vnr).map(|(x, stamps)| (x, x + stamps.len() as u64));
            if w && let Some((x, y)) = writes.find(|(x, y)| *x < b && a < *y) {
                wrong = Some(format!("{name}: I/O of sectors {a}..{b} overlaps one in flight ({x}..{y})"));
            }
        }
        if let PendingIo::Meta { pos, data, .. } = &io {
            let end = pos + data.len() as u64;
            let clash = in_flight().any(|o| match o {
                PendingIo::Meta { pos: p, data: d, .. } => *p < end && *pos < p + d.len() as u64,
                _ => false,
            });
            if clash || pos % 4096 != 0 || data.len() % 4096 != 0 || data.is_empty() {
                wrong = Some(format!("{name}: metadata write at {pos} is misaligned or overlaps another"));
            }
        }
        if node.ios.len() > IOS_MAX {
            wrong = Some(format!("{name}: more than {IOS_MAX} operations are in flight"));
        }
        if let Some(w) = wrong {
            self.fail(w);
            return;
        }
        let d = match &io {
            PendingIo::Meta { .. } | PendingIo::Vote(_) => {
                self.delay(self.speed.meta) + self.nodes[n].metadata_slow
            }
            PendingIo::Flush(_) => self.delay(self.speed.meta),
            _ => self.delay(self.speed.disk),
        };
        let life = self.nodes[n].life;
        if matches!(io, PendingIo::Write { .. }) {
            self.nodes[n].writing.insert(id.0);
        }
        self.nodes[n].ios.insert(id.0, (vnr, io));
        self.schedule(self.now + d, What::Io { node: n, life, id: id.0 });
    }

    /// A write must not touch an extent that the journal on disk does not name, unless the disk is known to be
    /// a mixture anyway, the superblock there says that there is no journal, or a resync writes what the bitmap there marks.
    fn check_journal(&mut self, n: usize, vnr: VolumeNr, sector: u64, count: u64) {
        if self.nodes[n].disk(vnr) <= DiskState::Inconsistent || count == 0 {
            return;
        }
        let extents = (sector >> 13) as u32..=((sector + count - 1) >> 13) as u32;
        let resyncs = self.core(n).is_some_and(|core| {
            core.state()
                .peers_of(vnr)
                .any(|(_, p)| matches!(p.repl, ReplState::SyncTarget | ReplState::PausedSyncT))
        });
        let drive = self.nodes[n].drive_mut(vnr);
        let hot = drive.hot_extents();
        let cold = extents.into_iter().find(|e| !hot.contains(e));
        if let Some(cold) = cold.filter(|_| !(drive.keeps_no_log() || resyncs && drive.is_marked(sector))) {
            let name = self.name(n).to_string();
            self.fail(format!(
                "{name}: write to sector {sector} while extent {cold} is not in the activity log on disk"
            ));
        }
    }

    /// A front end may read what it is writing: each sector is old or new.
    pub(crate) fn read_disk(&mut self, n: usize, vnr: VolumeNr, sector: u64, len: u32) -> Vec<u64> {
        let node = &self.nodes[n];
        let mut stamps = node.drive(vnr).data.read(sector, len);
        for (first, new) in node.writes_in_flight(vnr) {
            for (s, v) in (first..).zip(new) {
                let at = s.checked_sub(sector).and_then(|i| stamps.get_mut(i as usize));
                if let Some(old) = at.filter(|_| self.rng.chance(50)) {
                    *old = *v;
                }
            }
        }
        stamps
    }

    pub(crate) fn io_completed(&mut self, n: usize, life: u64, id: u64) {
        if self.nodes[n].life != life {
            return;
        }
        let misread = self.misread(n, id);
        let node = &mut self.nodes[n];
        let Some((vnr, io)) = node.ios.remove(&id) else { return };
        node.writing.remove(&id);
        let drive = node.drive_mut(vnr);
        let superblock = drive.layout.map(|layout| layout.md_offset);
        let records = matches!(io, PendingIo::Meta { pos, .. } if Some(pos) == superblock)
            || matches!(io, PendingIo::Vote(_));
        let result = match io {
            PendingIo::Read { .. } | PendingIo::Write { .. } if drive.failing.data => Err(IoError),
            PendingIo::Read { .. } if matches!(misread, Some(Misread::Error)) => Err(IoError),
            // A write of metadata begins with a flush of the data.
            PendingIo::Flush(_) | PendingIo::Meta { .. } if drive.failing.flushes => {
                drive.flush_failed = true;
                Err(IoError)
            }
            PendingIo::Meta { .. } if drive.failing.metadata => Err(IoError),
            PendingIo::Vote(_) if drive.failing.file => {
                drive.vote_failed = true;
                Err(IoError)
            }
            PendingIo::Vote(ledger) => {
                (drive.vote, drive.vote_failed) = (ledger.as_deref().copied(), false);
                Ok(Bytes::new())
            }
            PendingIo::Read { sector, len } => {
                let mut stamps = self.read_disk(n, vnr, sector, len);
                if let (Some(Misread::WrongData), Some(first)) = (misread, stamps.first_mut()) {
                    *first = !*first;
                }
                Ok(to_bytes(&stamps))
            }
            PendingIo::Write { sector, stamps, fua } => {
                drive.data.write(sector, &stamps, fua);
                Ok(Bytes::new())
            }
            PendingIo::Digest(digest) => Ok(digest),
            PendingIo::Flush(upto) => {
                drive.data.flushed(upto);
                Ok(Bytes::new())
            }
            PendingIo::Meta { pos, data, flush } => {
                drive.data.flushed(flush);
                drive.metadata_written(pos, data.len() as u64);
                if drive.meta.as_ref().is_some_and(|m| m.write(pos, &data)) {
                    Ok(Bytes::new())
                } else {
                    Err(IoError)
                }
            }
        };
        if records {
            self.newest_roster(vnr);
        }
        self.input(n, Input::IoDone { id: IoId(id), result });
    }
}
