//! The problems of a node at an asynchronous site.

use palisade_metadata::note::undo_of;

use super::{Diagnosis, Level, Problem, problem};
use crate::inspect::lag;

impl Diagnosis<'_> {
    /// A failed undo log, or else the loss of the site that has the volume.
    pub(super) fn blocked_at_site(&self) -> Option<Problem> {
        self.undo_failure().or_else(|| self.main_site_lost())
    }

    fn undo_failure(&self) -> Option<Problem> {
        let name = &self.0.name;
        let mut devices = self.0.devices.iter();
        let (device, why) =
            devices.find_map(|one| Some((one, self.0.obstacles.undo.get(&one.volume)?.failure.as_ref()?)))?;
        let text = format!(
            "The resync has stopped, because the last consistent image cannot be kept: {why}. Fix that first."
        );
        let remedy = vec![
            format!(
                "rm {}   # only to give up the image: this replica is unusable until the resync ends",
                undo_of(device.minor).display()
            ),
            format!("palisade drbdadm adjust {name}"),
        ];
        Some(problem(Level::Bad, &format!("{name}/{}", device.volume), "cannot keep the image", text, remedy))
    }

    fn main_site_lost(&self) -> Option<Problem> {
        let (name, own) = (&self.0.name, self.0.lags().find(|lag| lag.node == self.0.node_id)?);
        let has_holder = self.0.obstacles.rosters.values().all(|roster| !roster.usable.is_empty());
        if has_holder && self.has_quorum() {
            return None;
        }
        let mut remedy = self.meet(&self.away());
        let image = if self.0.devices.iter().all(|device| lag::has_image(self.0, device)) {
            let node = palisade_os::hostname();
            remedy
                .push(format!("palisade volume promote {name} {node} --force   # only if that site is lost"));
            lag::loss("This node", Some(own))
        } else {
            "This node has no consistent image.".to_owned()
        };
        let text = format!(
            "This is an asynchronous replica, and the site that has the volume is unreachable or unavailable. {image}"
        );
        Some(problem(Level::Weak, name, "main site unreachable", text, remedy))
    }
}
