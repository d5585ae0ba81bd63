//! `palisade volume rename`.
//!
//! The rename is a pending change, so a node that loses power halfway finishes it at boot. Nodes know each other by port and
//! secret, not by the name, so they replicate even while only some have the new one.

use anyhow::{Result, bail, ensure};
use palisade_control::{DiskState, ResourceStatus};
use palisade_node::action::Action;
use palisade_node::message::Task;
use palisade_node::rename::Rename;
use palisade_plan::health::{best_disk, is_cut_off};
use palisade_remote::view::{View, find_layout};
use palisade_remote::{catalog, dry_run, pending};
use palisade_ui::outln;
use palisade_volume::config::edit;
use palisade_volume::config::layout::{Layout, check_volume_name};
use palisade_volume::storage::Disk;

use super::{CONNECT_TIMEOUT, all_connected, check_unused, degraded, wait, wait_connected};

/// Rename a volume and its backing disks on all its nodes
///
/// The volume must not be in use, and all its nodes must be up. It keeps its /dev/drbdN. If the command is interrupted, run
/// 'palisade node catch-up' to finish it.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// New name
    new: String,
}

pub fn run(Args { name, new }: &Args) -> Result<()> {
    check_volume_name(new)?;
    if find_layout(name, &[]).is_err()
        && find_layout(new, &[]).is_ok()
        && catalog::was_last(&format!("volume rename {name} {new}"), name)
    {
        outln!("{name}: already renamed to {new}");
        return Ok(());
    }
    let view = View::lock(name, &[], &format!("rename {name} {new}"))?;
    check(&view)?;
    let task = Task::CheckRename { name: name.clone(), new: new.clone() };
    let disks = view.nodes.each::<Option<Disk>>(|_| Some(task.clone()))?;
    check_unused(&view.nodes, name)?;
    let disks = disks.into_iter().filter_map(|(node, disk)| Some((node, disk?))).collect();
    let before = edit::words(name, &view.text)?;
    let rename = Rename { volume: name.clone(), new: new.clone(), before, disks };
    dry_run::stop(|| [format!("{name}: would be renamed to {new}")])?;
    view.claim()?;
    degraded::copy(&view.nodes, name, new)?;
    pending::publish(
        &view.nodes,
        &format!("rename {name} to {new}"),
        Action::Rename(rename),
        view.layout.hosts(),
    )?;
    degraded::cancel(&view.nodes, name)?;
    let layout = Layout { name: new.clone(), ..view.layout.clone() };
    let has_data =
        |state: &ResourceStatus| best_disk(state) == Some(DiskState::UpToDate) && !is_cut_off(state);
    for node in view.nodes.only(|host| view.state(host).is_some()).sessions {
        wait_connected(&node, &layout, |_| true)?;
        wait(&node, new, "quorum and an UpToDate disk", Some(CONNECT_TIMEOUT), has_data)?;
    }
    outln!("{name}: renamed to {new}");
    Ok(())
}

fn check(view: &View) -> Result<()> {
    let name = view.name();
    view.check_finished()?;
    view.check_agreed()?;
    // It restarts, and without all its nodes it might not get quorum again.
    if let Some(member) = view.absent().next() {
        bail!("cannot rename '{name}' while {} is down", member.host);
    }
    ensure!(
        !view.is_service() && view.facts.iter().all(|(_, facts)| !facts.is_in_cluster),
        "cannot rename '{name}' while Pacemaker manages it"
    );
    let is_attached =
        |state: &ResourceStatus| state.devices.iter().all(|device| device.disk_state != DiskState::Diskless);
    if let Some(member) = view.layout.replicas().find(|one| !view.state(&one.host).is_some_and(is_attached)) {
        bail!(
            "{}: '{name}' is down or detached; run 'palisade drbdadm adjust {name}' on that node",
            member.host
        );
    }
    view.current_replica(&[])?;
    all_connected(name, &view.states)
}
