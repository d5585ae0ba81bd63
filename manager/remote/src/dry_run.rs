//! `--dry-run` for the commands that check everything before they change anything.
//!
//! Such a command calls [`stop`] between its checks and its first change. Sessions also refuse every task that is not known to
//! be harmless, so a path that lacks the call fails instead of changing a node.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Result, ensure};
use palisade_node::message::Task;
use palisade_node::pending;
use palisade_ui::outln;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Ends a dry run whose checks have passed. It counts as success.
#[derive(Debug, thiserror::Error)]
#[error("Dry run: nothing was changed.")]
pub struct Stopped;

pub fn enable() {
    IS_ENABLED.store(true, Relaxed);
}

pub fn is_enabled() -> bool {
    IS_ENABLED.load(Relaxed)
}

/// In a dry run, prints the plan and fails with [`Stopped`].
pub fn stop<Lines: IntoIterator<Item = String>>(plan: impl FnOnce() -> Lines) -> Result<()> {
    if !is_enabled() {
        return Ok(());
    }
    plan().into_iter().for_each(|line| outln!("{line}"));
    Err(Stopped.into())
}

/// In a dry run, fails for a task that may change a node.
pub fn check(node: &str, task: &Task) -> Result<()> {
    ensure!(
        !is_enabled() || is_harmless(task),
        "{node}: the remaining checks would change this node, as after an interrupted command; run it without --dry-run"
    );
    Ok(())
}

/// Whether nothing of a task outlasts its session.
fn is_harmless(task: &Task) -> bool {
    use palisade_node::backup::Task as Backup;
    use palisade_node::cluster::Task as Cluster;
    use palisade_node::service::Task as Service;
    use palisade_node::snapshot::Task as Snapshots;
    match task {
        Task::Manager(call) => call.is_read_only(),
        Task::Pacemaker(call) => call.is_read_only(),
        Task::Lock { .. }
        | Task::Reserve(_)
        | Task::Unlock
        | Task::Listen(_)
        | Task::ProbePorts(_)
        | Task::Inspect { .. }
        | Task::Status { .. }
        | Task::Membership
        | Task::Overview
        | Task::Report { .. }
        | Task::Pools
        | Task::PoolSpace { .. }
        | Task::ReadConfig { .. }
        | Task::LintEdits { .. }
        | Task::CheckFilesystem { .. }
        | Task::CheckMounted { .. }
        | Task::CheckPool { .. }
        | Task::CheckRemove { .. }
        | Task::CheckRename { .. }
        | Task::CheckSnapshot { .. }
        | Task::SplitBrainInfo { .. }
        | Task::ChangedFiles { .. }
        | Task::TlsShow { .. }
        | Task::Tls(palisade_node::tls::Task::Inspect)
        | Task::Fence(palisade_node::fence::Task { store: None, about: None, .. })
        | Task::Snapshots(
            Snapshots::List { .. }
            | Snapshots::Probe { .. }
            | Snapshots::Digest { .. }
            | Snapshots::ReadSchedule { .. },
        )
        | Task::Pending(
            pending::Task::Survey
            | pending::Task::Generations(_)
            | pending::Task::Contents(_)
            | pending::Task::Identity(_)
            | pending::Task::Deletions(_),
        )
        | Task::Backups(Backup::Inspect { .. } | Backup::CheckDirectory { .. })
        | Task::Cluster(
            Cluster::Inspect
            | Cluster::CheckWatchdog(_)
            | Cluster::CheckDevice { .. }
            | Cluster::Listen(_)
            | Cluster::Send(_)
            | Cluster::Receive(_),
        )
        | Task::Service(
            Service::ReadIntent(_)
            | Service::ReadGuest(_)
            | Service::ReadFiles(_)
            | Service::Inspect(_)
            | Service::Readiness(_)
            | Service::FindFilesystem(_)
            | Service::Probe(_)
            | Service::CheckLibvirt(_),
        ) => true,
        _ => false,
    }
}
