//! The periodic work: delivers pending changes, renews the certificate, records findings about services, and restarts after an upgrade.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use palisade_conf::hostnames_equal;
use palisade_record::change::Change;
use tokio::process::Child;
use tracing::info;

use crate::manager::Manager;
use crate::session;

const INTERVAL: Duration = Duration::from_secs(2);

/// Pacemaker forgets the failure of a service after two minutes.
const FAILURES_INTERVAL: Duration = Duration::from_secs(45);
/// Exists on each node of a cluster.
const COROSYNC_CONF: &str = "/etc/corosync/corosync.conf";

/// Returns only if it cannot start.
pub async fn run(manager: &Manager) -> Result<()> {
    let (program, host) =
        (palisade_os::program::current().context("cannot locate this program")?, palisade_os::hostname());
    let (mut record, mut last_tick) = (manager.record.subscribe(), Instant::now());
    let (mut courier, mut installed): (Option<Child>, _) = (None, file_id(&program));
    loop {
        let _ = tokio::time::timeout(INTERVAL, record.changed()).await;
        manager.report("nodes", manager.nodes().save());
        if last_tick.elapsed() < INTERVAL {
            continue;
        }
        last_tick = Instant::now();
        manager.report(
            "certificate",
            manager.links.identity.renew(palisade_tls::now()).context("cannot renew the certificate"),
        );
        courier.take_if(|child| !matches!(child.try_wait(), Ok(None)));
        if courier.is_none() && has_changes(manager) {
            let started =
                session::cli(&["node", "catch-up", "--retry"]).and_then(|mut command| command.spawn());
            manager.report(
                "delivery",
                started.map(|child| courier = Some(child)).context("cannot deliver the pending changes"),
            );
        }
        // A file that is still changing is being installed.
        let before = std::mem::replace(&mut installed, file_id(&program));
        let is_upgraded = installed.is_some()
            && installed == before
            && std::fs::read_link("/proc/self/exe").is_ok_and(|own| own != program);
        if (is_upgraded || host != palisade_os::hostname())
            && let (Ok(_idle), Ok(_settled)) = (manager.activity.try_write(), manager.moving.try_lock())
        {
            info!("restarting, because the program or the host name has changed");
            // Otherwise the new manager would start a second one. What it was doing is safe to interrupt.
            if let Some(mut child) = courier.take() {
                let _ = child.kill().await;
            }
            let error = std::process::Command::new(&program).args(std::env::args_os().skip(1)).exec();
            manager.report("restart", Err(format!("cannot execute {}: {error}", program.display())));
        }
    }
}

/// Runs until the manager exits. The command also records a database's data outside its volume.
pub async fn record_findings(manager: Arc<Manager>) {
    loop {
        tokio::time::sleep(FAILURES_INTERVAL).await;
        if Path::new(COROSYNC_CONF).exists() {
            // The command logs its own errors.
            let ran = async { session::cli(&["service", "record-failures"])?.status().await }.await;
            manager.report("services", ran.map(drop).context("cannot record the findings about services"));
        }
    }
}

fn has_changes(manager: &Manager) -> bool {
    let (record, is_own) = (manager.record.borrow(), |node: &str| hostnames_equal(node, &manager.name));
    record
        .list::<Change>()
        .filter(|change| change.nodes.iter().any(|node| is_own(node) || !change.forgotten.contains(node)))
        .flat_map(|change| change.participants)
        .any(|node| is_own(&node))
}

fn file_id(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|found| (found.ino(), found.len()))
}
