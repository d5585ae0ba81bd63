//! `resync-after`: the resyncs of a volume wait while another volume of this host is resynced, or its resync paused.

mod file;

use crate::config::LocalVolume;
use crate::core_api::{Command, Core, Time, VolumeNr};
use crate::engine::Engine;
use file::{MINORS, OrderFile};
use palisade_control::{Options, Refusal, code};
use palisade_wire::enums::ReplState;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

/// Shortest time between two looks at the other volumes, for an engine at work.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Longest time, while there is a resync here.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// What this engine told the others, and what it saw.
#[derive(Debug, Default)]
pub(crate) struct ResyncOrder {
    /// None before the first resync or `resync-after`, or if it cannot be opened.
    file: Option<OrderFile>,
    /// Minors of the own volumes that are resynced.
    busy: BTreeSet<u32>,
    /// Volumes that wait.
    waiting: BTreeSet<VolumeNr>,
    /// When it looked at the other volumes.
    looked: Time,
}

/// The minor that a volume with these disk options waits for. -1 is none.
fn minor_before(options: &Options) -> Result<Option<u32>, Refusal> {
    let Some(given) = options.get("resync-after") else { return Ok(None) };
    let minor: Option<i32> = given.parse().ok().filter(|minor| (-1..MINORS as i32).contains(minor));
    let minor = minor.ok_or_else(|| {
        let why =
            format!("Invalid value '{given}' for 'resync-after': expected a minor number, or -1 for none.");
        Refusal::new(code::RESYNC_AFTER).with_info(why)
    })?;
    Ok(u32::try_from(minor).ok())
}

fn resyncs(core: &Core, vnr: VolumeNr) -> bool {
    let running = |repl| {
        matches!(
            repl,
            ReplState::SyncSource | ReplState::SyncTarget | ReplState::PausedSyncS | ReplState::PausedSyncT
        )
    };
    let state = core.state();
    let paused = |pause: palisade_core::state::Pause| pause.user || pause.peer || pause.other_volume;
    state.pds.iter().any(|((_, v), p)| *v == vnr && (running(p.repl) || paused(p.pause)))
}

impl LocalVolume {
    /// The minor that this volume waits for.
    fn resync_after(&self) -> Option<u32> {
        self.backing.as_ref().and_then(|backing| minor_before(&backing.options).ok().flatten())
    }
}

impl Engine {
    fn order_file(&mut self) -> io::Result<&OrderFile> {
        let file = match self.resync_order.file.take() {
            Some(file) => file,
            None => OrderFile::open(&self.runtime)?,
        };
        Ok(self.resync_order.file.insert(file))
    }

    /// Notes what a volume with a disk waits for.
    ///
    /// # Errors
    /// It would wait for itself, or the option has no number of a device.
    pub(crate) fn set_resync_after(&mut self, minor: u32, options: &Options) -> Result<(), Refusal> {
        let before = minor_before(options)?;
        if before.is_none() && self.resync_order.file.is_none() {
            return Ok(());
        }
        match self.order_file().and_then(|file| file.set_before(minor, before)) {
            Ok(true) => Ok(()),
            Ok(false) => {
                let why = "'resync-after' would create a dependency cycle among this host's volumes, so none of \
                     them would ever resync.";
                Err(Refusal::new(code::RESYNC_AFTER_CYCLE).with_info(why))
            }
            Err(e) => Err(Refusal::new(code::UNKNOWN_ERROR)
                .with_info(format!("Cannot share 'resync-after' with the other resources: {e}."))),
        }
    }

    /// A volume has no disk any more.
    pub(crate) fn ends_resync_after(&mut self, minor: u32) {
        if let Err(refused) = self.set_resync_after(minor, &Options::new()) {
            tracing::warn!("{}: {}", self.name, refused.info.join(" "));
        }
    }

    /// When to look at the other volumes, if nothing happens until then.
    pub(crate) fn resync_order_deadline(&self) -> Option<Time> {
        let waits = |volume: &LocalVolume| {
            self.resync_order.busy.contains(&volume.minor) && volume.resync_after().is_some()
        };
        // A volume that waits may pause its peer, even if it has nothing to resync.
        let looks = !self.resync_order.waiting.is_empty() || self.local.volumes.values().any(waits);
        looks.then(|| self.resync_order.looked + POLL_INTERVAL_MAX)
    }

    /// Tells the other engines which volumes are resynced here, and lets theirs go first.
    pub(crate) fn resync_order_continues(&mut self) {
        if self.status_changed {
            self.tell_resyncs();
        }
        let Some(file) = &self.resync_order.file else { return };
        let now = self.now();
        if now.since(self.resync_order.looked) < POLL_INTERVAL_MIN {
            return;
        }
        let waits = |volume: &LocalVolume| {
            volume.resync_after().is_some_and(|before| file.is_chain_busy(before).unwrap_or(false))
        };
        let volumes = self.local.volumes.iter().filter(|(_, volume)| waits(volume));
        let waiting: BTreeSet<VolumeNr> = volumes.map(|(vnr, _)| VolumeNr(*vnr)).collect();
        self.resync_order.looked = now;
        let former = std::mem::replace(&mut self.resync_order.waiting, waiting.clone());
        for vnr in former.symmetric_difference(&waiting) {
            let command = Command::LetOtherVolumeFirst { vnr: *vnr, waits: waiting.contains(vnr) };
            self.admin(command, |_, _| {});
        }
        self.feed();
        // Waiting counts as busy, and no later turn may come to publish its end.
        if former != waiting {
            self.tell_resyncs();
        }
    }

    fn tell_resyncs(&mut self) {
        let Some(core) = &self.core else { return };
        let volumes = self
            .local
            .volumes
            .iter()
            .filter(|(v, volume)| volume.backing.is_some() && resyncs(core, VolumeNr(**v)));
        let busy: BTreeSet<u32> = volumes.map(|(_, volume)| volume.minor).collect();
        let former = std::mem::replace(&mut self.resync_order.busy, busy.clone());
        for minor in former.symmetric_difference(&busy) {
            let is = busy.contains(minor);
            if let Err(e) = self.order_file().and_then(|file| file.set_busy(*minor, is)) {
                tracing::warn!("{}: cannot share the resync state with the other resources: {e}", self.name);
            }
        }
    }
}
