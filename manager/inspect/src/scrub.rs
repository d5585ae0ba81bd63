//! The scrubs of one volume in short, as `palisade status` and `palisade volume scrub show` print them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use palisade_control::{DeviceStatus, ResourceStatus, ScrubStatus};
use palisade_os::{clock, human};
use palisade_volume::config::this_host;
use serde::Serialize;

/// Sizes are bytes, and times are seconds since 1970.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Summary {
    pub volume: u16,
    /// When the last scrub finished.
    pub verified: Option<u64>,
    /// How far the running scrub is.
    pub percent: Option<u64>,
    pub undecided: u64,
    /// What the last scrub has not compared, because it was being written.
    pub skipped: u64,
    /// The number of repairs, by node.
    pub repaired: BTreeMap<String, u64>,
    /// Seconds between scrubs; 0 if the schedule is off.
    pub interval: u64,
    pub due: Option<u64>,
    /// Why it cannot be scrubbed at the moment.
    pub obstacle: Option<String>,
}

/// The name of a node of a resource that runs on this host.
pub fn node_name(state: &ResourceStatus, id: u8) -> String {
    name_on(&this_host().name, state, id)
}

fn name_on(host: &str, state: &ResourceStatus, id: u8) -> String {
    if state.node_id == i32::from(id) {
        return host.to_owned();
    }
    state.connection(id.into()).map_or_else(|| format!("node {id}"), |peer| peer.name.clone())
}

impl Summary {
    /// For a resource that runs on this host.
    pub fn of(state: &ResourceStatus, device: &DeviceStatus, scrub: &ScrubStatus) -> Self {
        Self::on(&this_host().name, state, device, scrub)
    }

    /// `host` is the node that has reported the state.
    pub fn on(host: &str, state: &ResourceStatus, device: &DeviceStatus, scrub: &ScrubStatus) -> Self {
        let (progress, size) = (&scrub.progress, device.statistics.map_or(0, |one| one.size * 1024));
        let percent = |position: u64| position.saturating_mul(100).checked_div(size).unwrap_or(0).min(100);
        let name = |id| name_on(host, state, id);
        Self {
            volume: device.volume,
            verified: progress.last.as_ref().map(|pass| pass.finished),
            percent: progress.running.as_ref().map(|pass| percent(pass.position)),
            undecided: progress.undecided_bytes(),
            skipped: progress.last.as_ref().map_or(0, |pass| pass.skipped),
            repaired: progress.repaired.iter().map(|(id, repairs)| (name(*id), repairs.count)).collect(),
            interval: scrub.interval,
            due: scrub.due,
            obstacle: scrub.obstacle.clone(),
        }
    }

    /// Whether a scrub or a repair has ever happened.
    pub fn has_news(&self) -> bool {
        self.verified.or(self.percent).is_some() || self.undecided > 0 || !self.repaired.is_empty()
    }
}

/// As `verified 3 h ago, equal`.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let age = |at: u64| human::duration(Duration::from_secs(clock::unix_seconds().saturating_sub(at)));
        let mut parts = vec![match (self.percent, self.verified) {
            (Some(percent), _) if self.obstacle.is_some() => format!("paused at {percent} %"),
            (Some(percent), _) => format!("running, {percent} %"),
            (None, Some(at)) => format!("verified {} ago", age(at)),
            (None, None) => "never verified".to_owned(),
        }];
        let is_finished = self.percent.is_none() && self.verified.is_some();
        if !self.repaired.is_empty() {
            parts.push(format!("repaired on {}", Vec::from_iter(self.repaired.keys().cloned()).join(",")));
        }
        if self.undecided > 0 {
            parts.push(format!("{} undecided", human::size(self.undecided)));
        } else if is_finished && self.repaired.is_empty() {
            parts.push("equal".to_owned());
        }
        if is_finished && self.skipped > 0 {
            parts.push(format!("{} skipped", human::size(self.skipped)));
        }
        f.write_str(&parts.join(", "))
    }
}
