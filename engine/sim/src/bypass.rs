//! Front ends that read the local disk themselves while the core grants it.

use crate::world::{SECOND, What, World};
use palisade_core::ReadGrant;
use palisade_core::io::{BlockId, BlockOp, BlockResult, Input};
use palisade_core::types::VolumeNr;
use serde::{Deserialize, Serialize};

/// Percent of these reads whose thread stalls for up to [`STALL_MAX`] before it reaches the disk.
const STALLS: u64 = 10;
const STALL_MAX: u64 = 2 * SECOND;

/// What a node's front end does with a grant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Bypass {
    /// It asks for none.
    #[default]
    Never,
    /// What the engine does.
    WhileGranted,
    /// A defect that the oracle has to find: it reads on after the grant has expired.
    IgnoresExpiry,
    /// Another one: it does not check again when the read has ended.
    IgnoresLateRevocation,
}

impl Bypass {
    pub(crate) fn is_never(&self) -> bool {
        *self == Self::Never
    }
}

/// What a front end knows of the grants for one volume.
#[derive(Clone, Copy, Debug, Default)]
pub struct Grants {
    current: Option<ReadGrant>,
    revoked: u64,
}

impl Grants {
    pub(crate) fn revoke(&mut self) {
        *self = Self { current: None, revoked: self.revoked + 1 };
    }
}

impl World {
    /// Starts a read of the front end without the core, if that is granted.
    pub(crate) fn bypasses(&mut self, n: usize, id: u64, vnr: VolumeNr, op: &BlockOp) -> bool {
        let node = &self.nodes[n];
        let Grants { current, revoked } = node.grants[usize::from(vnr.0)];
        let (BlockOp::Read { sector, len }, Some(grant)) = (op, current) else { return false };
        let is_valid = self.now < grant.until.0 || node.config.bypass == Bypass::IgnoresExpiry;
        if !is_valid || sector * 512 + u64::from(*len) > grant.size {
            return false;
        }
        let life = node.life;
        let stall = if !self.steady && self.rng.chance(STALLS) { self.rng.below(STALL_MAX) } else { 0 };
        let end = self.now + stall + self.delay(self.speed.disk);
        self.schedule(end, What::Bypassed { node: n, life, id, revoked });
        true
    }

    /// Such a read has ended. It started after `revoked` revocations.
    pub(crate) fn bypassed(&mut self, n: usize, life: u64, id: u64, revoked: u64) {
        let node = &self.nodes[n];
        let Some(request) = node.requests.get(&id).filter(|_| node.life == life) else { return };
        let (vnr, sector, sectors) = (request.vnr, request.sector, request.count);
        let len = sectors as u32 * 512;
        let is_valid = node.grants[usize::from(vnr.0)].revoked == revoked
            || node.config.bypass == Bypass::IgnoresLateRevocation;
        if !is_valid || node.drive(vnr).failing.data {
            return self.input(n, Input::Block { id: BlockId(id), vnr, op: BlockOp::Read { sector, len } });
        }
        let data = crate::disk::to_bytes(&self.read_disk(n, vnr, sector, len));
        self.nodes[n].core.iter_mut().for_each(|core| core.count_reads(vnr, sectors));
        self.bypassed_reads += 1;
        self.block_done(n, id, &BlockResult::Data(data));
    }

    /// The core has served a read, so more may follow.
    pub(crate) fn ask_for_grant(&mut self, n: usize, vnr: VolumeNr) {
        let node = &mut self.nodes[n];
        if !node.config.bypass.is_never()
            && let Some(grant) = node.core.as_mut().and_then(|core| core.grant_reads(vnr))
        {
            node.grants[usize::from(vnr.0)].current = Some(grant);
        }
    }
}
