//! The owner's side of a live migration: it carries out the requests of [guests](super::guest) like those of its own front end.
//!
//! A write can be held up in the network until its guest has died or failed it, and others have written the same block. So after
//! another node's write, a guest has to answer a ping before its next one starts.

use super::guest::FORWARDED_MAX;
use crate::core::Core;
use crate::core::tags::Todo;
use crate::device::Hosted;
use crate::io::{BlockId, BlockOp, BlockResult};
use crate::types::{NodeId, VolumeNr};
use bytes::Bytes;
use palisade_roster::Leader;
use palisade_wire::{Forward, ForwardKind};

/// Set in the ID of a guest's request. Front ends count theirs up from 0.
const OF_GUEST: u64 = 1 << 63;

pub(crate) fn is_of_guest(id: BlockId) -> bool {
    id.0 & OF_GUEST != 0
}

impl Core {
    /// See [`palisade_wire::ReportFlags::HOSTS`]. A demotion waits for every request, so it admits no more of them.
    pub(super) fn hosts(&self, v: VolumeNr) -> bool {
        self.allows_guests()
            && self.is_primary()
            && !self.is_demoting()
            && !self.io_must_fail()
            && !self.st.susp_user
            && self.owner(v).is_some()
            && self.leadership(v).is_some_and(Leader::serves)
    }

    pub(crate) fn got_forward(&mut self, n: NodeId, v: VolumeNr, head: Forward, data: Bytes) {
        let Forward { sector, len, .. } = head;
        let op = match head.kind {
            ForwardKind::Read => BlockOp::Read { sector, len },
            ForwardKind::Write => BlockOp::Write { sector, data, fua: true },
            ForwardKind::Discard => BlockOp::Discard { sector, len },
            ForwardKind::Zero => BlockOp::WriteZeroes { sector, len, unmap: false },
            ForwardKind::ZeroOrUnmap => BlockOp::WriteZeroes { sector, len, unmap: true },
            ForwardKind::Flush => BlockOp::Flush,
            ForwardKind::Done | ForwardKind::Failed | ForwardKind::Returned => {
                return self.got_forward_result(n, v, head, data);
            }
        };
        let pending =
            self.devs.get(&v).map_or(0, |d| d.hosted.values().filter(|hosted| hosted.guest == n).count());
        if !self.hosts(v) || pending >= FORWARDED_MAX {
            return self.return_to_guest(n, v, head);
        }
        // If the guest takes over and repeats the request, this copy must never run.
        self.note_use(v);
        let id = self.id() | OF_GUEST;
        let ping = if op.is_write() { self.confirm_guest(n, v) } else { 0 };
        self.update_device(v, |d| d.hosted.insert(id, Hosted { guest: n, head, ping }));
        self.block_request(BlockId(id), v, op);
    }

    /// The ping whose answer shows that the guest has outlived every write of other nodes.
    fn confirm_guest(&mut self, n: NodeId, v: VolumeNr) -> u64 {
        let sole = self.devs.get(&v).and_then(|d| d.sole_guest).filter(|(guest, _)| *guest == n);
        let ping = sole.map_or_else(|| self.ask_whether_there(n), |(_, ping)| ping);
        self.update_device(v, |d| d.sole_guest = Some((n, ping)));
        ping
    }

    pub(crate) fn awaits_guest(&self, v: VolumeNr, id: BlockId) -> bool {
        let hosted = self.devs.get(&v).and_then(|d| d.hosted.get(&id.0));
        hosted.is_some_and(|hosted| !self.has_answered(hosted.guest, hosted.ping))
    }

    /// The report comes first, or the guest would send the request again at once.
    fn return_to_guest(&mut self, n: NodeId, v: VolumeNr, head: Forward) {
        self.send_reports(v);
        self.send_forward(n, v, Forward { kind: ForwardKind::Returned, ..head }, Bytes::new());
    }

    /// `suspend-io` on a guest waits for its requests, so one here must not hold them.
    pub(crate) fn return_suspended_requests(&mut self, v: VolumeNr) {
        if self.st.susp_user {
            self.end_waiting_of_guests(v, |_| true);
        }
    }

    fn end_waiting_of_guests(&mut self, v: VolumeNr, ends: impl Fn(BlockId) -> bool) {
        let Some(d) = self.devs.get_mut(&v) else { return };
        let ids = d.waiting.iter().map(|request| request.id);
        let ended: Vec<BlockId> = ids.filter(|id| is_of_guest(*id) && ends(*id)).collect();
        d.waiting.retain(|request| !ended.contains(&request.id));
        for id in ended {
            self.finish_block(v, id, BlockResult::NotPrimary);
        }
    }

    /// A guest's request has ended here.
    pub(crate) fn answer_guest(&mut self, v: VolumeNr, id: BlockId, result: BlockResult) {
        let Some(d) = self.devs.get_mut(&v) else { return };
        let Some(hosted @ Hosted { guest: n, head, .. }) = d.hosted.remove(&id.0) else { return };
        let (kind, data) = match result {
            BlockResult::Done if !matches!(head.kind, ForwardKind::Write | ForwardKind::Flush) => {
                d.hosted
                    .insert(id.0, Hosted { head: Forward { kind: ForwardKind::Flush, ..head }, ..hosted });
                d.app_pending += 1;
                self.requeue(v, id, BlockOp::Flush);
                return self.todo(Todo::Kick(v));
            }
            BlockResult::Done => (ForwardKind::Done, Bytes::new()),
            BlockResult::Data(data) => (ForwardKind::Done, data),
            _ if !self.hosts(v) => return self.return_to_guest(n, v, head),
            _ => (ForwardKind::Failed, Bytes::new()),
        };
        self.send_forward(n, v, Forward { kind, ..head }, data);
    }

    /// A lost guest repeats its requests, so those that have not started are dropped, and none is answered.
    pub(crate) fn host_lost_peer(&mut self, n: NodeId, v: VolumeNr) {
        let Some(d) = self.devs.get_mut(&v) else { return };
        d.sole_guest.take_if(|(guest, _)| *guest == n);
        let lost: Vec<u64> =
            d.hosted.extract_if(.., |_, hosted| hosted.guest == n).map(|(id, _)| id).collect();
        self.end_waiting_of_guests(v, |id| lost.contains(&id.0));
    }
}
