//! Cluster-wide changes: two-phase commit, as initiator and as participant
//! (`spec/state-machine.md` §6, `spec/wire-protocol.md` §5.4).
//!
//! An [`Operation`] is something this node wants (promote, connect, ...). If it concerns the cluster, it becomes a
//! [`Transaction`]. What another node started is a transaction here, too. There is at most one at a time.
//!
//! `state` has their types, and this file what initiator and participant have in common. A lost link or a timeout must never be
//! taken for an agreement.

mod initiator;
mod operations;
mod participant;
pub(crate) mod state;

use crate::core::Core;
use crate::core::tags::Todo;
use crate::disk_event::DiskEvent;
use crate::rule::Rule;
use crate::state::State;
use crate::tables::refusal::Refusal;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::{StateWord, TwopcFlags};
use state::{Answer, Transaction};
use std::time::Duration;

/// A participant that hears no verdict repeats its answer after this time. DRBD 9.2 can lose an answer that comes while
/// it still forwards the question, and would hold up all changes of state until the transaction times out.
const ANSWER_AGAIN: Duration = Duration::from_secs(1);

/// Finished transactions remembered, to tell late packets.
const FINISHED_MAX: usize = 64;

impl Core {
    /// The members are whoever takes part (`spec/state-machine.md` §6.7).
    fn update_members(&mut self, reachable: NodeMask) {
        let quorate = self.st.devs.values().all(|d| d.quorum)
            || self.st.connected_mask().iter().any(|n| {
                self.st.devs.keys().all(|v| self.st.pds.get(&(n, *v)).is_some_and(|p| p.peer_quorum))
            });
        if quorate && !reachable.is_empty() {
            self.members = NodeMask(reachable.0 & u64::from(u32::MAX)).with(self.me);
        }
    }

    /// What a commit says of the cluster: who takes part, and who is Primary.
    fn committed(&mut self, t: &Transaction, primary: NodeMask, reachable: NodeMask, incapable: bool) {
        self.update_members(reachable);
        if t.wanted.mask.0 == 0 {
            self.commit_lost_peer(t.initiator, primary, incapable);
        } else if self.is_cut_off(primary, incapable) {
            self.force("far-away", State::left_behind);
            // A Primary that others connect to goes on, perhaps in the very generation of this disk. One that this node
            // leaves, or that ends the connection, begins another one first.
            let leaves = t.wanted.disconnects() && t.initiator == self.me;
            if t.target != Some(self.me) && !leaves {
                for (_, d) in self.devs.iter_mut() {
                    d.complete_in = 0;
                }
            }
        }
    }

    /// The connection to `n` is about to be committed. If it shows that this node is cut off from a Primary, the disk is
    /// outdated first, so that it is never seen as an UpToDate replica of that cluster.
    fn outdate_before_connect(&mut self, n: NodeId, primary: NodeMask, incapable: bool) {
        if self.is_cut_off(primary.without(n), incapable) {
            self.force("far-away", State::left_behind);
        }
    }

    /// Remembers a finished transaction.
    pub(crate) fn remember(&mut self, initiator: NodeId, tid: u32) {
        self.finished_tids.push_back((initiator.get(), tid));
        while self.finished_tids.len() > FINISHED_MAX {
            self.finished_tids.pop_front();
        }
        // Resync requests may have waited for the initiator's writes.
        for v in self.vnrs() {
            self.todo(Todo::KickPeers(v));
        }
    }

    /// There is a Primary this node cannot reach: own data will be superseded (§6.7).
    fn is_cut_off(&self, primary: NodeMask, incapable: bool) -> bool {
        let far = NodeMask(primary.0 & u64::from(u32::MAX)).and(self.reachable().not());
        !far.is_empty() && !incapable && !self.is_primary()
    }

    /// Commit of the empty transaction (§6.7).
    fn commit_lost_peer(&mut self, initiator: NodeId, primary: NodeMask, incapable: bool) {
        if self.is_primary() {
            if initiator != self.me && !self.st.connected(initiator) && !incapable {
                self.force("lost-peer", |s| s.peer_disks_event(initiator, DiskEvent::LeftBehind));
            }
            return;
        }
        if self.is_cut_off(primary, incapable) {
            // The Primary is not lost, only this node is.
            self.nobody_reconciles();
            return self.force("far-away", State::left_behind);
        }
        let mut changes: Vec<(VolumeNr, DiskEvent)> = Vec::new();
        for v in self.vnrs() {
            changes.extend(self.after_lost_primary(v).map(|event| (v, event)));
        }
        self.force("lost-peer", |s| {
            for (v, event) in changes {
                s.disk_event(v, event);
            }
        });
    }

    /// A link of the running transaction is gone (§6.4).
    pub(crate) fn transaction_lost_peer(&mut self, n: NodeId) {
        let Some(t) = &mut self.transaction else { return };
        t.progress.retry |= t.waiting.has(n) || t.own.is_some() && t.target == Some(n);
        let orphaned = t.own.is_none() && t.parents == n.mask();
        t.parents = t.parents.without(n);
        t.told = t.told.without(n);
        t.waiting = t.waiting.without(n);
        if orphaned {
            self.transaction_aborts();
        } else {
            self.phase_one();
        }
    }

    /// A participant gives up: nobody will tell the verdict.
    ///
    /// A Primary that disconnects may have committed, and then goes on alone, counting on this disk being Outdated. Who
    /// agreed to that acts as if it had (`spec/state-machine.md` §6.4).
    fn transaction_aborts(&mut self) {
        let Some(mut t) = self.transaction.take() else { return };
        self.remember(t.initiator, t.tid);
        let outdated = t.target == Some(self.me)
            && t.wanted.disconnects()
            && t.wanted.is_about(StateWord::PDSK_MASK)
            && t.progress.answered == Some(Answer::Yes)
            && self.follows(Rule::AgreedToBeOutdated);
        if outdated {
            t.reply.primary = t.reply.primary.with(t.initiator);
        }
        self.send_verdict(&t, outdated, TwopcFlags::empty());
        if t.waits_for_params {
            self.connect_aborted(t.initiator);
        }
        if outdated {
            self.force("lost-verdict", State::left_behind);
        }
    }

    pub(crate) fn transaction_timer(&mut self) {
        self.repeat_answer();
        let Some(t) = self.transaction.as_ref().filter(|t| self.now >= t.deadline) else { return };
        let (own, text) = (t.own.is_some(), format!("Two-phase commit {} timeout", t.tid));
        self.warn(None, text);
        if own {
            self.abort_own(Refusal::Timeout);
        } else {
            self.transaction_aborts();
        }
    }
}
