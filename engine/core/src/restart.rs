//! Planned restarts: the engines of a resource are replaced one at a time, because a Primary may lose its quorum without two.
//!
//! A node announces its plan, and then pings its peers on the same stream. A peer that knows of another restart denies the plan
//! before it answers the ping. Of two nodes that announce at once, at least one is denied.

use crate::core::Core;
use crate::types::NodeId;
use palisade_wire::enums::ReplState;
use palisade_wire::{Packet, Restart, RestartStep};
use std::time::Duration;

/// A peer that has not returned by then has failed.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// What was exchanged on one link.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RestartLink {
    /// Both sides have offered P_RESTART.
    pub is_agreed: bool,
    /// The peer has announced a restart, which will end this link.
    is_announced: bool,
    /// The peer has denied the own plan.
    is_denied: bool,
}

impl Core {
    /// Whether a peer has announced a restart, and does not replicate again yet.
    #[must_use]
    pub fn is_restarting(&self, n: NodeId) -> bool {
        let is_back = || {
            let mut volumes = self.st.pds.iter().filter(|((peer, _), _)| *peer == n);
            self.st.connected(n) && volumes.all(|(_, states)| states.repl >= ReplState::Established)
        };
        self.conns.get(&n).is_some_and(|c| {
            c.restart_deadline.is_some_and(|deadline| self.now < deadline)
                && (c.link.restart.is_announced || !is_back())
        })
    }

    /// Whether no other node restarts. Call it after [`Command::PlanRestart`](crate::io::Command::PlanRestart), once a following
    /// [`Command::AskPeers`](crate::io::Command::AskPeers) is answered.
    #[must_use]
    pub fn may_restart(&self) -> bool {
        self.conns.iter().all(|(n, c)| !c.link.restart.is_denied && !self.is_restarting(*n))
    }

    pub(crate) fn plan_restart(&mut self, is_planned: bool) {
        self.plans_restart = is_planned;
        for n in self.st.connected_mask().iter() {
            let Some(c) = self.conns.get_mut(&n).filter(|c| c.link.restart.is_agreed) else { continue };
            c.link.restart.is_denied = false;
            self.send_restart(n, if is_planned { RestartStep::Planned } else { RestartStep::Cancelled });
        }
    }

    pub(crate) fn got_restart(&mut self, n: NodeId, step: RestartStep) {
        // A device that is being taken over may fail if a replica restarts.
        let is_busy = self.plans_restart
            || self.expects_takeover
            || self.conns.keys().any(|other| *other != n && self.is_restarting(*other));
        let deadline = self.now + RESTART_TIMEOUT;
        let Some(c) = self.conns.get_mut(&n).filter(|c| c.link.restart.is_agreed) else { return };
        match step {
            RestartStep::Planned if is_busy => self.send_restart(n, RestartStep::Denied),
            RestartStep::Planned => {
                (c.link.restart.is_announced, c.restart_deadline) = (true, Some(deadline));
            }
            RestartStep::Cancelled => (c.link.restart.is_announced, c.restart_deadline) = (false, None),
            RestartStep::Denied => c.link.restart.is_denied = true,
        }
    }

    fn send_restart(&mut self, n: NodeId, step: RestartStep) {
        self.send_control(n, None, Packet::Restart(Restart { step }));
    }
}
