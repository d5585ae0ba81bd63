//! Commands that are answered when the device of their volume has followed: programs look at `/dev/drbdN` as soon as
//! `drbdadm` has ended.

use crate::control::ReplyTo;
use crate::core_api::{Time, VolumeNr};
use crate::engine::Engine;
use palisade_control::{Payload, Reply};
use std::time::Duration;

/// How long a command waits for a device that comes.
const APPEAR_TIMEOUT: Duration = Duration::from_secs(1);

/// Who waits for the device of a volume.
pub(crate) struct Settling {
    to: ReplyTo,
    vnr: VolumeNr,
    /// Answered at this time at the latest.
    until: Option<Time>,
    /// Told with the answer.
    warnings: Vec<String>,
}

impl Engine {
    /// Answers once the device of a volume has another size, or cannot have it.
    pub(crate) fn reply_when_resized(&mut self, to: ReplyTo, vnr: VolumeNr) {
        self.front.settling.push(Settling { to, vnr, until: None, warnings: Vec::new() });
    }

    /// Answers once the device of a volume is there. The command is done without it as well.
    pub(crate) fn reply_when_present(&mut self, to: ReplyTo, vnr: VolumeNr, warnings: Vec<String>) {
        let until = Some(self.now() + APPEAR_TIMEOUT);
        self.front.settling.push(Settling { to, vnr, until, warnings });
    }

    pub(crate) fn settling_deadline(&self) -> Option<Time> {
        self.front.settling.iter().filter_map(|waiting| waiting.until).min()
    }

    /// Called once per turn.
    pub(crate) fn settled_answered(&mut self) {
        if self.front.settling.is_empty() {
            return;
        }
        let now = self.now();
        let (settled, others) =
            std::mem::take(&mut self.front.settling).into_iter().partition(|waiting: &Settling| {
                self.is_settled(waiting.vnr) || waiting.until.is_some_and(|until| until <= now)
            });
        self.front.settling = others;
        let settled: Vec<Settling> = settled;
        for Settling { to, vnr, mut warnings, .. } in settled {
            warnings.extend(self.size_kept(vnr));
            self.reply(to, Reply::Ok { payload: Payload::None, warnings });
        }
    }
}
