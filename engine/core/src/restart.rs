//! Planned restarts: the engines of a resource are replaced one at a time, and only while the Primary can do without them.
//!
//! A node announces its plan, and waits for the verdict of each peer. A peer that knows of another plan says so. Of two nodes that
//! announce at once, at least one is therefore refused.

use crate::connection::pending::Asker;
use crate::core::{AdminError, Core};
use crate::io::AdminId;
use crate::tables::quorum::QuorumOption;
use crate::tables::refusal::Refusal;
use crate::types::NodeId;
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{Packet, Restart, RestartStep};
use std::time::Duration;

/// A peer that has not returned by then has failed.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// How far this node's own restart is.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Plan {
    Announced(AdminId),
    Granted,
}

/// What was exchanged on one link.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RestartLink {
    /// Both sides have offered P_RESTART.
    pub is_agreed: bool,
    /// The peer has announced a restart, which will end this link.
    is_announced: bool,
    /// The peer's verdict on the own plan, or `Planned` while it is awaited.
    verdict: Option<RestartStep>,
}

impl Core {
    /// Whether a peer has announced a restart, and has not caught up again yet.
    #[must_use]
    pub fn is_restarting(&self, n: NodeId) -> bool {
        self.conns.get(&n).is_some_and(|c| {
            c.link.restart.is_announced
                || c.restart_deadline.is_some_and(|deadline| self.now < deadline) && !self.is_in_sync_with(n)
        })
    }

    fn is_in_sync_with(&self, n: NodeId) -> bool {
        let mut volumes = self.st.pds.iter().filter(|((peer, _), _)| *peer == n);
        self.replicates_with(n)
            && volumes.all(|(_, states)| matches!(states.pdsk, DiskState::UpToDate | DiskState::Diskless))
    }

    fn replicates_with(&self, n: NodeId) -> bool {
        let mut volumes = self.st.pds.iter().filter(|((peer, _), _)| *peer == n);
        self.st.connected(n) && volumes.all(|(_, states)| states.repl >= ReplState::Established)
    }

    pub(crate) fn plan_restart(&mut self, id: AdminId) {
        if self.restart_plan.is_some() {
            return self.answer(Some(id), Err(Refusal::ConcurrentChange.into()));
        }
        self.restart_plan = Some(Plan::Announced(id));
        self.announce_restart(RestartStep::Planned);
        // A peer that has died gives no verdict.
        self.st.connected_mask().iter().for_each(|n| self.ping(n));
    }

    pub(crate) fn cancel_restart(&mut self) {
        self.restart_plan = None;
        self.announce_restart(RestartStep::Cancelled);
    }

    fn announce_restart(&mut self, step: RestartStep) {
        for n in self.st.connected_mask().iter() {
            let Some(c) = self.conns.get_mut(&n).filter(|c| c.link.restart.is_agreed) else { continue };
            c.link.restart.verdict = Some(step).filter(|step| *step == RestartStep::Planned);
            self.send_restart(n, step);
        }
    }

    /// Answers [`Command::PlanRestart`](crate::io::Command::PlanRestart) once no verdict is awaited. Called after every input.
    pub(crate) fn answer_restart(&mut self) {
        let Some(Plan::Announced(id)) = self.restart_plan else { return };
        let peer_with = |verdict| self.conns.values().find(|c| c.link.restart.verdict == Some(verdict));
        let refusal = if peer_with(RestartStep::Planned).is_some() {
            return;
        } else if peer_with(RestartStep::Busy).is_some() || self.conns.keys().any(|n| self.is_restarting(*n))
        {
            let why = "The engine of another node is restarting; retry when it has reconnected.";
            Some(AdminError::from(Refusal::ConcurrentChange).because(why))
        } else {
            peer_with(RestartStep::Needed).map(|primary| {
                AdminError::from(Refusal::NotSupported).because(format!(
                    "{} is Primary and depends on this node for data or quorum; check the status there.",
                    primary.name
                ))
            })
        };
        match refusal {
            Some(_) => self.cancel_restart(),
            None => self.restart_plan = Some(Plan::Granted),
        }
        self.answer(Some(id), refusal.map_or(Ok(()), Err));
    }

    pub(crate) fn got_restart(&mut self, n: NodeId, step: RestartStep) {
        // A device that is being taken over may fail if a replica restarts.
        let is_busy = self.restart_plan.is_some()
            || self.expects_takeover
            || self.conns.keys().any(|other| *other != n && self.is_restarting(*other));
        let Some(c) = self.conns.get_mut(&n).filter(|c| c.link.restart.is_agreed) else { return };
        match step {
            RestartStep::Planned if is_busy => self.send_restart(n, RestartStep::Busy),
            RestartStep::Planned => {
                c.link.restart.is_announced = true;
                if self.is_primary() {
                    // Another peer may be lost without anybody knowing.
                    self.ask_peers(Asker::Restart(n));
                } else {
                    self.judge_restart(n);
                }
            }
            RestartStep::Cancelled => (c.link.restart.is_announced, c.restart_deadline) = (false, None),
            RestartStep::Granted | RestartStep::Busy | RestartStep::Needed => {
                c.link.restart.verdict = Some(step);
            }
        }
    }

    /// Sends the verdict on a peer's plan.
    pub(crate) fn judge_restart(&mut self, n: NodeId) {
        let needs_vote = self.cfg.resource.quorum != QuorumOption::Off
            && self.conns.keys().any(|other| *other != n && !self.replicates_with(*other));
        let needs_data = self.devs.keys().any(|v| {
            self.st.disk(*v) != DiskState::UpToDate && self.st.peers_with_data(*v).all(|peer| peer == n)
        });
        let is_needed = self.is_primary() && (needs_vote || needs_data);
        let Some(c) = self.conns.get_mut(&n).filter(|c| c.link.restart.is_announced) else { return };
        c.restart_deadline = Some(self.now + RESTART_TIMEOUT);
        self.send_restart(n, if is_needed { RestartStep::Needed } else { RestartStep::Granted });
    }

    fn send_restart(&mut self, n: NodeId, step: RestartStep) {
        self.send_control(n, None, Packet::Restart(Restart { step }));
    }
}
