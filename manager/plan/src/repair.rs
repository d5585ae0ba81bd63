//! Decides when a volume is rebuilt. Only a replica that is current and has quorum is a witness of a loss, so a minority
//! never replaces the majority. [`crate::placement`] decides how.

use std::collections::{BTreeMap, BTreeSet};

use palisade_record::job::{self, Job, Status};
use palisade_record::volume::Volume;
use palisade_record::{Draft, Kind, Record};

/// So many volumes of a group are rebuilt at a time.
pub const REBUILDS_MAX: usize = 3;
/// The pause after a rebuild that has left a loss doubles up to this many times.
const DOUBLINGS_MAX: u32 = 4;

/// What one node remembers about the volumes that it is a witness of.
#[derive(Default)]
pub struct Watch {
    /// By volume ID.
    cases: BTreeMap<String, Case>,
}

#[derive(Default)]
struct Case {
    /// The key of the volume.
    key: String,
    /// Since when each node is lost.
    lost: BTreeMap<String, u64>,
    /// The latest rebuild, and when it was last seen unfinished.
    job: Option<(String, u64)>,
    retries: u32,
}

impl Watch {
    /// Takes the volumes that this node is a witness of now, each with the nodes that it has lost.
    pub fn observe(&mut self, now: u64, volumes: Vec<(Volume, BTreeSet<String>)>) {
        let mut before = std::mem::take(&mut self.cases);
        for (volume, lost) in volumes {
            let old = before.remove(&volume.id).unwrap_or_default();
            let since = |node: &String| (node.clone(), *old.lost.get(node).unwrap_or(&now));
            let lost: BTreeMap<String, u64> = lost.difference(&volume.clients).map(since).collect();
            // A node has returned, so the next rebuild may succeed.
            let old = if old.lost.keys().any(|node| !lost.contains_key(node) && volume.nodes.contains(node)) {
                Case { job: old.job.map(|(id, _)| (id, 0)), retries: 0, ..old }
            } else {
                old
            };
            if !lost.is_empty() || volume.rebuilding {
                self.cases.insert(volume.id.clone(), Case { key: volume.id().into(), lost, ..old });
            }
        }
    }

    /// Notes the rebuilds of all nodes, so that one that has failed or was cancelled is not repeated at once.
    pub fn follow(&mut self, now: u64, record: &Record) {
        if self.cases.is_empty() {
            return;
        }
        let latest: BTreeMap<String, Job> =
            job::all(record).into_iter().filter_map(|job| Some((job.rebuilds.clone()?, job))).collect();
        for (volume, job) in latest {
            let Some(case) = self.cases.get_mut(&volume) else { continue };
            let is_new = case.job.as_ref().is_none_or(|(id, _)| *id != job.status.id);
            case.retries += u32::from(is_new && case.job.is_some());
            if is_new || !job.status.state.is_final() {
                case.job = Some((job.status.id, now));
            }
        }
    }

    /// Queues the next rebuild that is due. `status` has the ID, the time and the node for it.
    pub fn submit(&self, draft: &mut Draft<'_>, now: u64, status: &Status) {
        let record = draft.record;
        let mut due = self.cases.values().filter_map(|case| case.due(now, record)).peekable();
        let jobs = due.peek().map_or_default(|_| job::unfinished(record));
        if jobs.iter().filter(|job| job.rebuilds.is_some()).count() >= REBUILDS_MAX {
            return;
        }
        let is_idle = |volume: &Volume| jobs.iter().all(|job| !job.status.volumes.contains(&volume.name));
        let Some((volume, lost)) = due.find(|(volume, _)| is_idle(volume)) else { return };
        let status = Status {
            command: format!("volume rebuild {}", volume.name),
            volumes: [volume.name.clone()].into(),
            ..status.clone()
        };
        let args = ["volume", "rebuild", &format!("--only={}", lost.join(",")), "--", &volume.name]
            .map(str::to_owned)
            .into();
        job::append(draft, &Job { status, args, rebuilds: Some(volume.id.clone()), ..Job::default() });
        draft.put(&Volume { rebuilding: true, ..volume });
    }
}

impl Case {
    fn due(&self, now: u64, record: &Record) -> Option<(Volume, Vec<&str>)> {
        let volume: Volume = record.get(&self.key)?;
        let delay = volume.policy.as_ref()?.rebuild_after?;
        let pause = delay.saturating_mul(1 << self.retries.min(DOUBLINGS_MAX));
        let has_paused = self.job.as_ref().is_none_or(|(_, end)| now.saturating_sub(*end) >= pause);
        let lost = self
            .lost
            .iter()
            .filter(|(node, since)| volume.nodes.contains(*node) && now.saturating_sub(**since) >= delay);
        let lost: Vec<&str> = lost.map(|(node, _)| node.as_str()).collect();
        (has_paused && (volume.rebuilding || !lost.is_empty())).then_some((volume, lost))
    }
}
