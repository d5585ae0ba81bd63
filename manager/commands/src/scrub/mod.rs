//! `palisade volume scrub`: controls the scrubs of a resource. The engines do the work (`engine/daemon/src/scrub`), and pass each
//! command on to each other.

pub mod show;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use palisade_control::{
    Command as Request, DeviceStatus, Payload, ResourceStatus, ScrubAction, ScrubProgress, ScrubStatus,
};
use palisade_inspect::host::schedules::damaged_disk;
use palisade_inspect::scrub::node_name;
use palisade_node::backup::record;
use palisade_os::human;
use palisade_ui::notice;
use palisade_volume::engines::{self, reply};

use crate::confirmed;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn call(resource: &str, request: Request) -> Result<Payload> {
    reply::payload("volume scrub", resource, engines::call(resource, request))
}

/// The state of `RESOURCE` or `RESOURCE/VOLUME`, with only the volumes that are meant and can be scrubbed.
fn select(target: &str) -> Result<ResourceStatus> {
    let (resource, volume) = target.split_once('/').map_or((target, None), |(name, nr)| (name, Some(nr)));
    let Payload::Status(Some(mut state)) = call(resource, Request::Status)? else {
        bail!("{resource} is not up; run 'palisade drbdadm up {resource}'");
    };
    state.devices.retain(|device| volume.is_none_or(|nr| nr == device.volume.to_string()));
    if state.devices.is_empty() {
        bail!("{target}: no such volume; see 'palisade drbdadm status {resource}'");
    }
    state.devices.retain(|device| device.scrub.is_some());
    if state.devices.is_empty() {
        bail!("{target} has only one replica; see 'palisade status'");
    }
    Ok(state)
}

pub fn scrubs(state: &ResourceStatus) -> impl Iterator<Item = (&DeviceStatus, &ScrubStatus)> {
    state.devices.iter().filter_map(|device| Some((device, device.scrub.as_deref()?)))
}

/// What a backup knows about damage that is not repaired yet. Its digests can tell more than those of a scrub.
pub fn backup_finding(state: &ResourceStatus) -> Option<String> {
    let (_, summary) = record::summaries().into_iter().find(|(name, _)| *name == state.name)?;
    Some(damaged_disk(&state.name, &summary.disk_damage?, std::iter::once(state))?.text)
}

fn send(state: &ResourceStatus, action: ScrubAction) -> Result<()> {
    let mut minors = state.devices.iter().map(|device| device.minor);
    minors.try_for_each(|minor| call(&state.name, Request::Scrub { minor, action }).map(drop))
}

/// Returns the state at the end, if it `waits` for that.
pub fn start(target: &str, waits: bool) -> Result<Option<ResourceStatus>> {
    let before = select(target)?;
    send(&before, ScrubAction::Start)?;
    if !waits {
        return Ok(None);
    }
    let after = wait(target, |progress| progress.running.is_some())?;
    let stopped = |state| scrubs(state).map(|(_, scrub)| scrub.progress.stopped).collect::<Vec<_>>();
    if stopped(&before) != stopped(&after) {
        bail!("{target}: the scrub was stopped");
    }
    Ok(Some(after))
}

/// Waits until no volume is at work any more.
fn wait(target: &str, is_at_work: fn(&ScrubProgress) -> bool) -> Result<ResourceStatus> {
    loop {
        let state = select(target)?;
        let working: Vec<_> = scrubs(&state).filter(|(_, scrub)| is_at_work(&scrub.progress)).collect();
        if working.is_empty() {
            return Ok(state);
        }
        if let Some(why) = working.iter().find_map(|(_, scrub)| scrub.obstacle.as_ref()) {
            bail!("{target}: the scrub is paused because {why}; it resumes automatically");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

pub fn stop(target: &str) -> Result<()> {
    send(&select(target)?, ScrubAction::Stop)
}

/// 0 turns the schedule off.
pub fn schedule(target: &str, seconds: u64) -> Result<()> {
    send(&select(target)?, ScrubAction::Schedule(seconds))
}

/// Returns the state at the end.
pub fn resolve(target: &str, keep: &str, yes: bool) -> Result<ResourceStatus> {
    let mut state = select(target)?;
    let ids = std::iter::once(state.node_id).chain(state.connections.iter().map(|peer| peer.peer_node_id));
    let nodes: Vec<(u8, String)> = ids.flat_map(u8::try_from).map(|id| (id, node_name(&state, id))).collect();
    let (node, _) = nodes.iter().find(|(_, name)| name == keep).with_context(|| {
        let names: Vec<&str> = nodes.iter().map(|(_, name)| name.as_str()).collect();
        format!("'{keep}' is not a node of {}; its nodes are {}", state.name, names.join(", "))
    })?;
    let undecided = |device: &DeviceStatus| device.scrub.as_ref().map_or(0, |s| s.progress.undecided_bytes());
    state.devices.retain(|device| undecided(device) > 0);
    if state.devices.is_empty() {
        bail!("{target}: no difference is undecided; see 'palisade volume scrub show {target}'");
    }
    if let Some(finding) = backup_finding(&state) {
        notice(&finding);
    }
    if !yes {
        let size = human::size(state.devices.iter().map(undecided).sum());
        notice(&format!(
            "This overwrites up to {size} of {target} on the other nodes with the data on {keep}."
        ));
        if !confirmed("Type the name of the node to keep", keep, &[]) {
            bail!("not confirmed; nothing was changed");
        }
    }
    send(&state, ScrubAction::Resolve(*node))?;
    wait(target, |progress| progress.resolving.is_some())
}
