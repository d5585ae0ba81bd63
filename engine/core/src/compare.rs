//! The local half of every comparison of blocks: reads this node's copy, and digests it.
//!
//! The packets differ by [`Purpose`], because peers expect them: those of a verify and a resync are DRBD's, and those of a scrub are
//! also spoken by older engines.

use crate::auth::DigestAlg;
use crate::core::Core;
use crate::core::tags::{IoTag, Purpose};
use crate::io::{IoError, IoId, Output};
use crate::types::VolumeNr;
use bytes::Bytes;

struct Sample {
    data: Bytes,
    /// `None` if it was not wanted, or its computation was aborted.
    digest: Option<Bytes>,
}

impl Core {
    /// Reads a range, and digests it if there is an algorithm.
    pub(crate) fn sample(
        &mut self,
        v: VolumeNr,
        purpose: Purpose,
        sector: u64,
        len: u32,
        alg: Option<DigestAlg>,
    ) {
        self.read_disk(v, IoTag::Sample { purpose, alg }, sector, len);
    }

    /// The same for data that has been read or received.
    pub(crate) fn sample_data(
        &mut self,
        v: VolumeNr,
        purpose: Purpose,
        data: Result<Bytes, IoError>,
        alg: Option<DigestAlg>,
    ) {
        match (data, alg) {
            (Ok(data), Some(alg)) => {
                let id = self.io(v, IoTag::Digest(purpose));
                self.digesting.insert(id.0, data.clone());
                self.emit(Output::Digest { id, alg, data });
            }
            (data, _) => self.sampled(v, purpose, data.map(|data| Sample { data, digest: None })),
        }
    }

    pub(crate) fn sample_digested(&mut self, v: VolumeNr, purpose: Purpose, id: IoId, digest: Option<Bytes>) {
        if let Some(data) = self.digesting.remove(&id.0) {
            self.sampled(v, purpose, Ok(Sample { data, digest }));
        }
    }

    fn sampled(&mut self, v: VolumeNr, purpose: Purpose, own: Result<Sample, IoError>) {
        match purpose {
            Purpose::Verify { peer, sector, id } => {
                self.verify_sampled(v, peer, sector, id, own.map(|s| s.digest));
            }
            Purpose::Recheck { peer, id } => self.recheck_read_done(v, peer, id, own.map(|s| s.data)),
            Purpose::Scrub { id } => match own {
                Ok(s) => self.copy_sampled(v, id, s.data, s.digest),
                Err(_) => self.copy_is_unreadable(v, id),
            },
            Purpose::Repair { id } => self.repair_digested(v, id, own.ok().and_then(|s| s.digest)),
            // Without a digest the source sends the data, and writing that shows whether the disk is good.
            Purpose::ResyncRequest { peer, id } => {
                self.request_block(peer, v, id, own.ok().and_then(|s| s.digest).unwrap_or_default());
            }
            Purpose::ResyncAnswer { peer, id } => {
                if let Ok(s) = own {
                    self.compare_block(v, peer, id, s.data, s.digest.as_ref());
                }
            }
            Purpose::ResyncWrite { peer, id } => self.own_block_compared(v, peer, id, own.map(|s| s.data)),
        }
    }
}
