//! `palisade monitor watch`: shows resyncs and verifies that no command waits for, and says how each ended.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use palisade_control::render::plain;
use palisade_control::{
    ConnectionState, ConnectionStatus, DiskState, PeerDeviceStatus, ResourceStatus, all_status,
};
use palisade_os::human;
use palisade_ui::progress::{Progress, Work, resyncs};
use palisade_ui::{Failure, print};

const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const EXIT_FAILED: i32 = 1;
/// As drbdadm says that it knows no such resource.
const EXIT_UNKNOWN: i32 = 10;

/// Show the progress of resyncs and online verifies until they finish
///
/// Each result is printed to standard output. Exit status: 0 success, 1 a verify found differences or an
/// operation was interrupted, 10 a resource is not running on this node.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Resources to watch (default: all running resources)
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    /// Wait without printing anything
    #[arg(long, short)]
    quiet: bool,
}

/// Resource, node id of the peer, volume.
type Key = (String, i32, u16);

/// Runs the command; gives the exit status.
pub fn run(args: &Args) -> i32 {
    let now: Arc<Mutex<Vec<Work>>> = Arc::default();
    let shown = if args.quiet {
        Progress::hidden()
    } else {
        let now = Arc::clone(&now);
        Progress::anywhere(move || now.lock().unwrap_or_else(PoisonError::into_inner).clone())
    };
    let says = |text: &str| {
        if !args.quiet {
            shown.beside(|| print(&format!("{}\n", plain(text))));
        }
    };
    // What ran at the last look, and whether it is a verify.
    let mut followed: BTreeMap<Key, bool> = BTreeMap::new();
    let mut code = 0;
    loop {
        let resources = match look(&args.resources, followed.is_empty()) {
            Ok(resources) => resources,
            Err(failure) => {
                drop(shown);
                return failure.report();
            }
        };
        let running = running(&resources);
        if running.is_empty() && followed.is_empty() {
            says("No resync or verify is running.");
        }
        for (key, was_verify) in &followed {
            if running.iter().all(|(other, ..)| other != key) {
                let (went_well, text) = ended(&resources, key, *was_verify);
                says(&text);
                code = if went_well { code } else { EXIT_FAILED };
            }
        }
        if running.is_empty() {
            return code;
        }
        followed = running.iter().map(|(key, is_verify, _)| (key.clone(), *is_verify)).collect();
        let works = running.into_iter().map(|(.., work)| work).collect();
        *now.lock().unwrap_or_else(PoisonError::into_inner) = works;
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The resources of these names; all without names. At first each has to run.
fn look(names: &[String], is_first: bool) -> Result<Vec<ResourceStatus>, Failure> {
    let mut all = all_status(STATUS_TIMEOUT)
        .map_err(|why| Failure::new(EXIT_FAILED, format!("palisade monitor watch: {why}.")))?;
    if let Some(name) =
        names.iter().find(|name| is_first && all.iter().all(|resource| resource.name != **name))
    {
        let name = plain(name);
        let text = format!(
            "palisade monitor watch: '{name}' is not running on this node. If it is configured here, run: drbdadm up {name}"
        );
        return Err(Failure::new(EXIT_UNKNOWN, text));
    }
    all.retain(|resource| names.is_empty() || names.contains(&resource.name));
    Ok(all)
}

/// What runs: whose it is, whether it is a verify, and how far it is.
fn running(resources: &[ResourceStatus]) -> Vec<(Key, bool, Work)> {
    let mut found = Vec::new();
    for resource in resources {
        for peer in &resource.connections {
            for device in &peer.peer_devices {
                if let Some(work) = resyncs::running(resource, peer, device) {
                    let key = (resource.name.clone(), peer.peer_node_id, device.volume);
                    found.push((key, device.replication_state.is_verifying(), work));
                }
            }
        }
    }
    found
}

/// Whether what ran has ended well, and a sentence about it.
fn ended(resources: &[ResourceStatus], (name, node_id, volume): &Key, was_verify: bool) -> (bool, String) {
    let what = if was_verify { "verify" } else { "resync" };
    let find = || -> Option<(&ConnectionStatus, &PeerDeviceStatus, DiskState)> {
        let resource = resources.iter().find(|resource| resource.name == *name)?;
        let peer = resource.connection(*node_id)?;
        let device = peer.peer_devices.iter().find(|device| device.volume == *volume)?;
        Some((peer, device, resource.device(*volume)?.disk_state))
    };
    let Some((peer, device, own_disk)) = find() else {
        return (
            false,
            format!("{name}/{volume}: the {what} was interrupted: the volume or its peer no longer exists."),
        );
    };
    let about = format!("{name}/{volume} {}", peer.name);
    if peer.connection_state != ConnectionState::Connected {
        return (
            false,
            format!("{about}: the {what} was interrupted: the peer is {}.", peer.connection_state),
        );
    }
    let differs = human::size(device.out_of_sync.saturating_mul(1024));
    match (was_verify, device.out_of_sync) {
        (true, 0) => (true, format!("{about}: verified, no differences.")),
        (true, _) => (false, format!("{about}: verified, {differs} out of sync.")),
        (false, 0) => (true, format!("{about}: in sync.")),
        (false, _) => {
            let disks = format!("local disk {own_disk}, peer disk {}", device.peer_disk_state);
            (false, format!("{about}: the resync was interrupted with {differs} out of sync: {disks}."))
        }
    }
}
