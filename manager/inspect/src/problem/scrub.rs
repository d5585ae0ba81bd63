//! What scrubs have found: differences that need a decision, and a local disk that needed repairs.

use palisade_control::DeviceStatus;
use palisade_os::{clock, human};

use super::{Diagnosis, Level, Problem, problem};

/// Seconds for which a repair is reported if no scrub follows it.
const REPAIR_REPORTED_FOR: u64 = 7 * 86_400;

impl Diagnosis<'_> {
    pub(super) fn undecided(&self, device: &DeviceStatus) -> Option<Problem> {
        let bytes = Some(device.scrub.as_ref()?.progress.undecided_bytes()).filter(|bytes| *bytes > 0)?;
        let (about, size) = (format!("{}/{}", self.0.name, device.volume), human::size(bytes));
        let text = format!(
            "A scrub found damage within {size} and cannot tell which copy is right, so it has overwritten \
             nothing there. Check the files that it names, or restore them from a backup."
        );
        let remedy = vec![
            format!("palisade volume scrub show {about}"),
            format!(
                "palisade volume scrub resolve {about} --keep NODE   # only if NODE is right: overwrites the others"
            ),
        ];
        Some(problem(Level::Bad, &about, &format!("scrub: {size} undecided"), text, remedy))
    }

    pub(super) fn repaired(&self, device: &DeviceStatus) -> Option<Problem> {
        let repairs = device.scrub.as_ref()?.progress.repaired.get(&self.0.node_id.try_into().ok()?)?;
        if clock::unix_seconds().saturating_sub(repairs.at) > REPAIR_REPORTED_FOR {
            return None;
        }
        let about = format!("{}/{}", self.0.name, device.volume);
        let text = format!(
            "The disk {} had wrong or unreadable data, which was repaired from a peer (repairs: {}). Check the \
             disk. A scrub that finds nothing clears this warning.",
            device.backing_dev.as_deref().unwrap_or("of this node"),
            repairs.count
        );
        let remedy = vec![format!("palisade volume scrub start {about}")];
        Some(Problem {
            since: Some(repairs.at),
            ..problem(Level::Weak, &about, "disk needed repairs", text, remedy)
        })
    }
}
