//! `palisade volume scrub`: controls the scrubs of a resource. The engines do the work (`engine/daemon/src/scrub`), and pass each
//! command on to each other.

mod show;

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use palisade_control::{
    Command as Request, DeviceStatus, Payload, ResourceStatus, ScrubAction, ScrubProgress, ScrubStatus,
};
use palisade_os::human;

use super::confirmed;
use crate::engines::{self, reply};
use crate::inspect::host::schedules::damaged_disk;
use crate::inspect::scrub::node_name;
use crate::journal::notice;
use crate::node::backup::record;
use crate::output::print;
use crate::remote::outcome::exit_status;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const INTERVAL_MAX: u64 = 366 * 86_400;

/// Compare the replicas, and repair a copy that has gone bad
///
/// A scrub reads every replica while the volume stays in use. It overwrites a copy only if a majority of the replicas, or the
/// digest recorded by an earlier scrub, shows which one is right. By default each volume is scrubbed once a week. The commands
/// work on any node that runs the resource, and accept RESOURCE/VOLUME for a single volume.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Start a scrub now
    Start {
        /// Name of the resource or volume
        resource: String,
        /// Wait until it finishes; fail if it is interrupted or leaves a difference undecided
        #[arg(long)]
        wait: bool,
    },
    /// Show the progress and the results, and the files in undecided differences
    Show {
        /// Show this resource only
        resource: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Abort the running scrub; the next scheduled one starts a whole interval later
    Stop {
        /// Name of the resource or volume
        resource: String,
    },
    /// Set the time between scrubs, or turn the schedule off
    Schedule {
        /// Name of the resource or volume
        resource: String,
        /// Hours, days or weeks, such as 12h, 30d or 2w; or 'off'
        interval: String,
    },
    /// Settle the undecided differences by naming the node that has the right data
    ///
    /// Its copy of each undecided chunk overwrites those of the other replicas. This cannot be undone.
    Resolve {
        /// Name of the resource or volume
        resource: String,
        /// The node whose copy is right
        #[arg(long, value_name = "NODE")]
        keep: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Runs a command, and returns its exit status.
pub fn run(args: &Args) -> i32 {
    let result = match &args.command {
        Command::Start { resource, wait } => start(resource, *wait),
        Command::Show { resource, json } => show::run(resource.as_deref(), *json),
        Command::Stop { resource } => select(resource).and_then(|state| send(&state, ScrubAction::Stop)),
        Command::Schedule { resource, interval } => schedule(resource, interval),
        Command::Resolve { resource, keep, yes } => resolve(resource, keep, *yes),
    };
    exit_status("scrub", result)
}

fn call(resource: &str, request: Request) -> Result<Payload> {
    reply::payload("scrub", resource, engines::call(resource, request))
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
        bail!("{target} has only one replica, or its engine is too old for scrubs; see 'palisade status'");
    }
    Ok(state)
}

fn scrubs(state: &ResourceStatus) -> impl Iterator<Item = (&DeviceStatus, &ScrubStatus)> {
    state.devices.iter().filter_map(|device| Some((device, device.scrub.as_deref()?)))
}

/// What a backup knows about damage that is not repaired yet. Its digests can tell more than those of a scrub.
fn backup_finding(state: &ResourceStatus) -> Option<String> {
    let (_, summary) = record::summaries().into_iter().find(|(name, _)| *name == state.name)?;
    Some(damaged_disk(&state.name, &summary.disk_damage?, std::iter::once(state))?.text)
}

fn send(state: &ResourceStatus, action: ScrubAction) -> Result<()> {
    let mut minors = state.devices.iter().map(|device| device.minor);
    minors.try_for_each(|minor| call(&state.name, Request::Scrub { minor, action }).map(drop))
}

fn start(target: &str, waits: bool) -> Result<()> {
    let before = select(target)?;
    send(&before, ScrubAction::Start)?;
    if !waits {
        print(&format!("Scrubbing {target}; see 'palisade volume scrub show {target}'.\n"));
        return Ok(());
    }
    let after = wait(target, |progress| progress.running.is_some())?;
    let stopped = |state| scrubs(state).map(|(_, scrub)| scrub.progress.stopped).collect::<Vec<_>>();
    if stopped(&before) != stopped(&after) {
        bail!("{target}: the scrub was stopped");
    }
    conclude(target, &after)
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

fn conclude(target: &str, state: &ResourceStatus) -> Result<()> {
    print(&show::text(state));
    if scrubs(state).any(|(_, scrub)| scrub.progress.undecided_bytes() > 0) {
        bail!("{target}: some differences are undecided");
    }
    Ok(())
}

fn schedule(target: &str, interval: &str) -> Result<()> {
    let seconds = parse_interval(interval)?;
    send(&select(target)?, ScrubAction::Schedule(seconds))?;
    print(&match seconds {
        0 => format!("{target} is no longer scrubbed on a schedule.\n"),
        _ => format!("{target} is scrubbed every {}.\n", human::duration(Duration::from_secs(seconds))),
    });
    Ok(())
}

/// Seconds; 0 for `off`.
fn parse_interval(text: &str) -> Result<u64> {
    if text == "off" {
        return Ok(0);
    }
    let units = [('h', 3600), ('d', 86_400), ('w', 7 * 86_400)];
    let seconds = |(unit, seconds)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds);
    let seconds = units.into_iter().find_map(seconds).filter(|seconds| (1..=INTERVAL_MAX).contains(seconds));
    seconds.ok_or_else(|| {
        anyhow!(
            "invalid interval '{}'; use 1h to 366d, such as 12h, 30d or 2w, or 'off'",
            text.escape_debug()
        )
    })
}

fn resolve(target: &str, keep: &str, yes: bool) -> Result<()> {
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
    conclude(target, &wait(target, |progress| progress.resolving.is_some())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_needs_a_unit_and_has_bounds() {
        let valid = ["off", "1h", "30d", "2w", "366d"].map(|text| parse_interval(text).unwrap());
        assert_eq!(valid, [0, 3600, 2_592_000, 1_209_600, INTERVAL_MAX]);
        for text in ["", "7", "0d", "367d", "-1d", "1.5d", "d", "weekly", "99999999999999999w"] {
            assert!(parse_interval(text).is_err(), "{text}");
        }
    }
}
