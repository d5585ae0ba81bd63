//! Replaces a running engine with the installed version.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use palisade_control::{
    Client, ClientError, Command, ConnectionState, DeviceStatus, DiskState, Reply, ResourceStatus, Role,
    Settings, code, restart,
};
use palisade_os::{Deadline, file};
use palisade_volume::engines::{CHANGE_TIMEOUT, QUERY_TIMEOUT, connect};

/// How long the new engine may take to reach the old one's role.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long other nodes may take with their upgrades.
const TURN_TIMEOUT: Duration = Duration::from_mins(1);
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why an engine was not replaced.
pub enum UpgradeError {
    /// The old engine keeps running.
    Skipped(String),
    /// The old engine has exited, and the new one has not reached its role.
    Failed(String),
}

/// What of an engine has to be back.
fn role(resource: &str) -> Result<(Option<Role>, String), ClientError> {
    let mut client = connect(resource)?;
    let role = client.status(QUERY_TIMEOUT)?.map(|status| status.role);
    Ok((role, client.engine_version().to_owned()))
}

fn status(resource: &str) -> Option<ResourceStatus> {
    connect(resource).and_then(|mut client| client.status(QUERY_TIMEOUT)).ok().flatten()
}

fn depends_on_peer(resource: &str) -> bool {
    let is_behind =
        |device: &DeviceStatus| matches!(device.disk_state, DiskState::Inconsistent | DiskState::Outdated);
    status(resource)
        .is_some_and(|status| status.role == Role::Primary && status.devices.iter().any(is_behind))
}

/// How many peers are connected.
fn peers(resource: &str) -> usize {
    status(resource)
        .iter()
        .flat_map(|status| &status.connections)
        .filter(|peer| peer.connection_state == ConnectionState::Connected)
        .count()
}

/// The next node may be upgraded as soon as this command returns, and would then take the last connection away.
fn await_peers(resource: &str, wanted: usize) -> bool {
    let deadline = Deadline::after(RECONNECT_TIMEOUT);
    while peers(resource) < wanted {
        if deadline.is_over() {
            return false;
        }
        deadline.sleep(POLL_INTERVAL);
    }
    true
}

/// Fails if a new engine could not continue as the old one runs.
pub fn check_restart(resource: &str) -> anyhow::Result<()> {
    Settings::load()?;
    let Some(status) = connect(resource)?.status(QUERY_TIMEOUT)? else { return Ok(()) };
    // An engine that refuses a live upgrade for these reasons would be restarted instead.
    ensure!(!status.suspended_user, "its I/O is suspended; run 'palisade drbdadm resume-io' first");
    let mut resyncs = status.connections.iter().flat_map(|peer| &peer.peer_devices);
    ensure!(
        !resyncs.any(|resync| resync.resync_suspended.user),
        "its resync is paused; run 'palisade drbdadm resume-sync' first"
    );
    let disks = status.devices.into_iter().filter_map(|device| device.backing_dev);
    for disk in disks.filter(|disk| disk.starts_with('/')) {
        ensure!(file::exists(disk.as_ref()), "the backing disk is no longer at {disk}; restore that name");
    }
    Ok(())
}

/// Requests the replacement, and retries while the engine of another node restarts. Returns the last reply, and when it was requested.
fn request_in_turn(client: &mut Client, program: &Path) -> (Result<Reply, ClientError>, Instant) {
    let deadline = Deadline::after(TURN_TIMEOUT);
    loop {
        let (program, began) = (program.to_string_lossy().into_owned(), Instant::now());
        let reply = client.call(Command::ReplaceEngine { program }, CHANGE_TIMEOUT);
        let must_wait =
            matches!(&reply, Ok(Reply::Refused(refused)) if refused.code == code::CONCURRENT_ST_CHG);
        if !must_wait || deadline.is_over() {
            return (reply, began);
        }
        // Two nodes that ask at the same moment may both be refused.
        let [jitter] = palisade_os::random_bytes().unwrap_or_default();
        deadline.sleep(POLL_INTERVAL + Duration::from_millis(jitter.into()));
    }
}

/// Replaces one engine, and says how that went.
pub fn replace(resource: &str, program: &Path) -> Result<String, UpgradeError> {
    let skipped = |e: ClientError| UpgradeError::Skipped(format!("{e}."));
    let (before, old) = role(resource).map_err(skipped)?;
    if before.is_none() {
        return Err(UpgradeError::Skipped("it has no resource configured yet.".into()));
    }
    check_restart(resource).map_err(|why| UpgradeError::Skipped(format!("{why:#}.")))?;
    let connected = peers(resource);
    let announced = restart::begin(resource).map_err(|e| UpgradeError::Skipped(format!("{e}.")))?;
    let (reply, began) = request_in_turn(&mut connect(resource).map_err(skipped)?, program);
    match reply {
        Ok(Reply::Ok { .. }) => {}
        Ok(Reply::Refused(refused)) => return Err(UpgradeError::Skipped(refused.info.join(" "))),
        // An engine that does not know the command closes the connection.
        Ok(Reply::Unsupported { .. }) | Err(ClientError::Closed { .. }) => {
            let why = format!("version {old} does not support live upgrades; restart the resource instead.");
            return Err(UpgradeError::Skipped(why));
        }
        Err(e) => return Err(skipped(e)),
    }
    // The old engine answers when the new one is ready, and stops then.
    let stopped = Instant::now();
    loop {
        match role(resource) {
            Ok((now, new)) if now == before => {
                let took = began.elapsed().as_secs_f32();
                let paused = match before {
                    Some(Role::Primary) => {
                        format!(" I/O was paused for {:.1} s.", stopped.elapsed().as_secs_f32())
                    }
                    _ => String::new(),
                };
                drop(announced);
                let missing =
                    if await_peers(resource, connected) { "" } else { " A peer has not reconnected yet." };
                let resync = if depends_on_peer(resource) {
                    " Until its disk is resynced, this Primary depends on a peer."
                } else {
                    ""
                };
                return Ok(format!(
                    "upgraded from version {old} to {new} in {took:.1} s.{paused}{missing}{resync}"
                ));
            }
            _ if began.elapsed() > TAKEOVER_TIMEOUT => {
                let role = before.map_or_else(String::new, |role| role.to_string());
                return Err(UpgradeError::Failed(format!(
                    "timed out after {} s waiting for the new engine to become {role}; see \
                     'palisade drbdadm status {resource}' and the system log.",
                    TAKEOVER_TIMEOUT.as_secs()
                )));
            }
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
