//! A block that changes nothing is not written: between two disks of one generation most blocks of a resync are equal.
//!
//! What a target writes, other replicas may lack, and they are resynced in turn. Where not every node reaches every other,
//! that can come back to the first one. Who finds a block unchanged has nothing to pass on, so the circle ends there.

use super::state::{Answer, TargetPhase};
use crate::core::Core;
use crate::core::tags::Purpose;
use crate::io::IoError;
use crate::types::{NodeId, VolumeNr};
use bytes::Bytes;

impl Core {
    /// The answer is there, and the range is held: reads the own block.
    pub(super) fn read_own_block(&mut self, n: NodeId, v: VolumeNr, id: u64) {
        let Some(r) = self.target_request(n, v, id) else { return };
        let (sector, len) = (r.sector, r.len);
        self.sample(v, Purpose::ResyncWrite { peer: n, id }, sector, len, None);
    }

    /// A block that cannot be read is written: that shows whether the disk is good.
    pub(crate) fn own_block_compared(
        &mut self,
        v: VolumeNr,
        n: NodeId,
        id: u64,
        own: Result<Bytes, IoError>,
    ) {
        let Some(r) = self.target_request(n, v, id) else { return };
        let TargetPhase::Comparing(answer) = r.phase.clone() else { return };
        r.phase = TargetPhase::Writing;
        let equal = own.is_ok_and(|own| match &answer {
            Answer::Data(data) => own == data,
            Answer::Zeroes => own.iter().all(|b| *b == 0),
        });
        match equal {
            true => self.target_block_done(n, v, id, false),
            false => self.write_answer(n, v, id, answer),
        }
    }
}
