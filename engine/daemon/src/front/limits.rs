//! What options allow the I/O of a volume to be: how many requests at a time (`max-io-depth`), in how large pieces
//! (`max-bio-size`), and which discards (`discard-granularity`).

use super::{Front, Origin, PIECE_MAX, SECTOR};
use crate::core_api::VolumeNr;
use crate::engine::Engine;
use crate::options;
use palisade_export::{BlockRequest, Op};
use std::collections::VecDeque;
use std::ops::Range;

/// The block that large disks have, bytes.
const LARGE_BLOCK: u64 = 4096;

/// What a request is counted as.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Read,
    Write,
}

impl Kind {
    /// A flush has no data, and is not counted.
    pub(super) fn of(op: &Op) -> Option<Self> {
        match op {
            Op::Read { .. } => Some(Self::Read),
            Op::Write { .. } | Op::Discard { .. } | Op::WriteZeroes { .. } => Some(Self::Write),
            Op::Flush | Op::BlockStatus { .. } => None,
        }
    }
}

/// The requests of a volume that have begun, and those that wait for one of them to end.
#[derive(Default)]
pub(crate) struct Depth {
    reads: u32,
    writes: u32,
    waiting: VecDeque<(Origin, BlockRequest)>,
}

impl Depth {
    fn count(&mut self, kind: Kind) -> &mut u32 {
        match kind {
            Kind::Read => &mut self.reads,
            Kind::Write => &mut self.writes,
        }
    }

    fn enter(&mut self, max: u32, kind: Option<Kind>) -> bool {
        let Some(count) = kind.map(|kind| self.count(kind)) else { return true };
        let has_room = *count < max;
        *count += u32::from(has_room);
        has_room
    }

    /// Takes a request if there is room for it. Otherwise it waits here.
    fn admit(&mut self, max: u32, origin: Origin, request: BlockRequest) -> Option<BlockRequest> {
        if !self.enter(max, Kind::of(&request.op)) {
            self.waiting.push_back((origin, request));
            return None;
        }
        Some(request)
    }

    /// The first of those that wait and have room.
    fn next(&mut self, max: u32) -> Option<(Origin, BlockRequest)> {
        let has_room = |kind| match kind {
            Kind::Read => self.reads < max,
            Kind::Write => self.writes < max,
        };
        let at = self.waiting.iter().position(|(_, r)| Kind::of(&r.op).is_none_or(has_room))?;
        self.waiting.remove(at)
    }
}

/// The largest read or write that reaches the core, bytes: whole blocks.
pub(super) fn largest_piece(device: &options::Device) -> u64 {
    let wanted = u64::from(device.largest_request);
    let block = if wanted >= LARGE_BLOCK { LARGE_BLOCK } else { SECTOR };
    (wanted / block * block).clamp(SECTOR, PIECE_MAX)
}

/// The part of a discard that consists of whole granules; the last one ends where the device does.
pub(super) fn whole_granules(device: &options::Device, asked: Range<u64>, size: u64) -> Range<u64> {
    let Some(granule) = device.discard_granularity.map(u64::from).filter(|g| *g > 0) else { return asked };
    let end = if asked.end >= size { asked.end } else { asked.end / granule * granule };
    let start = asked.start.next_multiple_of(granule).min(asked.end);
    start..end.max(start)
}

impl Front {
    /// Takes a request if the volume has room for it. Otherwise it waits.
    pub(super) fn admit(
        &mut self,
        vnr: VolumeNr,
        origin: Origin,
        request: BlockRequest,
    ) -> Option<BlockRequest> {
        self.depths.entry(vnr).or_default().admit(self.depth_max.unwrap_or(u32::MAX), origin, request)
    }

    /// Counts a further piece of a request, if the volume has room for it.
    pub(super) fn admit_piece(&mut self, vnr: VolumeNr, kind: Option<Kind>) -> bool {
        let max = self.depth_max.unwrap_or(u32::MAX);
        self.depths.entry(vnr).or_default().enter(max, kind)
    }

    /// A request has ended, or one of several pieces.
    pub(super) fn leave(&mut self, vnr: VolumeNr, kind: Option<Kind>) {
        if let (Some(kind), Some(depth)) = (kind, self.depths.get_mut(&vnr)) {
            let count = depth.count(kind);
            *count = count.saturating_sub(1);
        }
    }
}

impl Engine {
    /// Begins with requests that waited for others to end.
    pub(super) fn front_goes_on(&mut self) {
        let volumes: Vec<VolumeNr> = self
            .front
            .depths
            .iter()
            .filter(|(_, depth)| !depth.waiting.is_empty())
            .map(|(v, _)| *v)
            .collect();
        for vnr in volumes {
            let max = self.front.depth_max.unwrap_or(u32::MAX);
            while let Some((origin, request)) = self.front.depths.get_mut(&vnr).and_then(|d| d.next(max)) {
                self.front_request(origin, vnr, request);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(id: u64) -> BlockRequest {
        BlockRequest { id, op: Op::Read { offset: 0, len: 512 } }
    }

    fn flush(id: u64) -> BlockRequest {
        BlockRequest { id, op: Op::Flush }
    }

    #[test]
    fn reads_wait_for_reads_and_nothing_else_does() {
        let origin = Origin::Nbd(1);
        let mut depth = Depth::default();
        let discard = BlockRequest { id: 9, op: Op::Discard { offset: 0, len: 512, fua: false } };
        let taken =
            [read(1), read(2), read(3), discard, flush(4)].map(|r| depth.admit(2, origin, r).is_some());
        assert_eq!(taken, [true, true, false, true, true]);
        assert!(depth.next(2).is_none());
        *depth.count(Kind::Read) -= 1;
        assert_eq!(depth.next(2).map(|(_, r)| r.id), Some(3));
        assert!(depth.next(2).is_none());
    }

    #[test]
    fn pieces_are_whole_blocks() {
        for (wanted, piece) in
            [(512, 512), (1000, 512), (4096, 4096), (10_000, 8192), (1 << 20, 1 << 20), (u32::MAX, 1 << 20)]
        {
            let device = options::Device { largest_request: wanted, ..options::Device::default() };
            assert_eq!(largest_piece(&device), piece, "{wanted}");
        }
    }

    #[test]
    fn a_discard_leaves_out_parts_of_granules() {
        let device = options::Device { discard_granularity: Some(65536), ..options::Device::default() };
        let whole = |asked| whole_granules(&device, asked, 1_000_000);
        assert_eq!(whole(0..131_072), 0..131_072);
        assert_eq!(whole(4096..200_000), 65536..196_608);
        assert_eq!(whole(4096..65536), 65536..65536);
        assert_eq!(whole(70_000..80_000), 80_000..80_000);
        assert_eq!(whole(900_000..1_000_000), 917_504..1_000_000);
        assert_eq!(whole_granules(&options::Device::default(), 5..6, 9), 5..6);
    }
}
