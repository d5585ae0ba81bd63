//! Commands that are answered when the devices and the engine agree: programs use `/dev/drbdN` as soon as `drbdadm` has
//! exited, and ask for the role as soon as `umount` has.

use super::device::Node;
use crate::control::ReplyTo;
use crate::core_api::{Time, VolumeNr};
use crate::engine::Engine;
use palisade_control::{Payload, Reply};
use std::time::Duration;

/// How long a command waits for a new device, or for the result of a close.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// A command that waits for its answer.
pub(crate) struct Settling {
    to: ReplyTo,
    awaited: Awaited,
    /// Answered at this time at the latest.
    until: Option<Time>,
}

enum Awaited {
    /// The device of a volume. The warnings are part of the answer.
    Device { vnr: VolumeNr, warnings: Vec<String> },
    /// The role that follows from the present users of the devices.
    Role,
}

impl Engine {
    /// Answers once the device of a volume has another size, or cannot have it.
    pub(crate) fn reply_when_resized(&mut self, to: ReplyTo, vnr: VolumeNr) {
        let awaited = Awaited::Device { vnr, warnings: Vec::new() };
        self.front.settling.push(Settling { to, awaited, until: None });
    }

    /// Answers once the device of a volume is there. The command is done without it as well.
    pub(crate) fn reply_when_present(&mut self, to: ReplyTo, vnr: VolumeNr, warnings: Vec<String>) {
        let until = Some(self.now() + SETTLE_TIMEOUT);
        self.front.settling.push(Settling { to, awaited: Awaited::Device { vnr, warnings }, until });
    }

    /// Answers with the status. The kernel's DRBD demotes a node within the last close, which a process notices only later.
    /// So a node that an opener has promoted first checks its users, and is demoted if none is left.
    pub(crate) fn reply_with_status(&mut self, to: ReplyTo) {
        if self.front.openings.automatic && self.is_primary() {
            self.front.nodes.values_mut().filter(|node| node.is_ready()).for_each(Node::look_again);
            let until = Some(self.now() + SETTLE_TIMEOUT);
            self.front.settling.push(Settling { to, awaited: Awaited::Role, until });
        } else {
            self.reply(to, self.status_reply());
        }
    }

    pub(crate) fn settling_deadline(&self) -> Option<Time> {
        self.front.settling.iter().filter_map(|waiting| waiting.until).min()
    }

    /// Called once per turn.
    pub(crate) fn settled_answered(&mut self) {
        let now = self.now();
        for waiting in std::mem::take(&mut self.front.settling) {
            let is_over = waiting.until.is_some_and(|until| until <= now);
            match waiting.awaited {
                Awaited::Device { vnr, mut warnings } if is_over || self.is_settled(vnr) => {
                    warnings.extend(self.size_kept(vnr));
                    self.reply(waiting.to, Reply::Ok { payload: Payload::None, warnings });
                }
                Awaited::Role if is_over || self.role_follows_users(now) => {
                    self.reply(waiting.to, self.status_reply());
                }
                _ => self.front.settling.push(waiting),
            }
        }
    }
}
