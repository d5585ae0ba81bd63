//! `palisade volume grow`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use palisade_control::{DeviceStatus, DiskState, ResourceStatus};
use palisade_node::action::Action;
use palisade_node::message::{DiskSpace, Task};
use palisade_node::state::volume_bytes;
use palisade_os::human;
use palisade_remote::dry_run;
use palisade_remote::nodes::Nodes;
use palisade_remote::view::{View, lock_holder};
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::layout::disk_bytes;
use palisade_volume::config::size::parse;

use super::placement::thin_bytes;
use super::{all_connected, wait, wait_connected};

/// Largest step in which a pool makes disks.
const STEP_MAX: u64 = 64 << 20;
const RESYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Grow a volume and, if it is mounted, its file system
///
/// If it fails or is interrupted, nothing is rolled back: the volume may have grown without its file system. Repeat
/// the command to resume. A node that is down grows its disk when it returns. A disk that was restored from before an
/// earlier growth is extended and attached again.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    pub name: String,
    /// New size, such as 20G
    #[arg(value_parser = parse)]
    pub size: u64,
    /// Allow a size above the free space, if every disk is thin
    #[arg(long)]
    pub sparse: bool,
    /// The nodes to ask if this one does not have the volume.
    #[arg(skip)]
    pub via: Vec<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let (name, bytes) = (&args.name, args.size);
    let holder = lock_holder(&format!("grow {name} {}", human::size(bytes).replace(' ', "")), name);
    let view = View::lock_via(name, &args.via, &[], &holder)?;
    view.check_finished()?;
    view.check_may_change()?;
    let (nodes, states) = (&view.nodes, view.replica_states());
    let is_detached = |device: &DeviceStatus| device.disk_state == DiskState::Diskless;
    if let Some((node, state)) = states.iter().find(|(_, state)| state.devices.iter().any(is_detached)) {
        // What is at the path of a detached disk may be anything, unless the engine has just recognised it.
        let Some(size) = state.obstacles.outgrown.values().next() else {
            bail!(
                "{node}: the disk of '{name}' is not attached; run 'palisade drbdadm adjust {name}' on that node"
            );
        };
        ensure!(bytes >= *size, "'{name}' is already {}; shrinking is not supported", human::size(*size));
        attach_outgrown(&view, node, *size)?;
        drop(view);
        return run(args);
    }
    let is_stopped = |host: &&String| view.nodes.has(host) && view.state(host).is_none();
    if let Some(node) = view.layout.replicas().map(|member| &member.host).find(is_stopped) {
        let start = match view.is_service() && !view.is_orphaned_service() {
            true => format!("palisade node maintenance {node} off"),
            false => format!("ssh {node} palisade drbdadm up {name}"),
        };
        bail!("{node}: '{name}' is not up; run '{start}' first, or shut that node down");
    }
    let replicas = |host: &str| view.layout.is_replica(host);
    let spaces = nodes.chosen::<DiskSpace>(replicas, &Task::PoolSpace { name: name.clone() })?;
    let Some((first, first_space)) = spaces.first() else { bail!("no replica of '{name}' is reachable") };
    let need = disk_bytes(bytes);
    let is_sparse =
        args.sparse && spaces.iter().all(|(_, space)| space.allocated.is_some() && space.is_zeroed);
    let more =
        |space: &DiskSpace| if is_sparse { thin_bytes(bytes) } else { need.saturating_sub(space.bytes) };
    let short = spaces.iter().filter(|(_, space)| more(space) > space.free).map(|(node, space)| {
        let (free, more) = (human::size(space.free), human::size(more(space)));
        anyhow!("{node}: not enough space: pool {} has {free} free, {more} needed", space.pool)
    });
    let mut reasons: Errors = short.collect();
    // Pools have steps of their own: a volume without the option `size` may be a little larger than it was asked for.
    let is_exact = edit::has_option(name, &view.text, "size");
    let is_rounded =
        |space: &DiskSpace| !is_exact && space.volume_bytes > bytes && space.bytes < need + STEP_MAX;
    if spaces.iter().all(|(_, space)| space.volume_bytes == bytes || is_rounded(space)) {
        outln!("{name}: size is already {}", human::size(first_space.volume_bytes));
        // An interrupted command may not have come to the file system.
        dry_run::stop(|| [format!("{name}: would grow its file system, if that is mounted and smaller")])?;
        return grow_filesystem(nodes, name);
    }
    if spaces.iter().any(|(_, space)| space.volume_bytes > bytes) {
        reasons.push(anyhow!(
            "'{name}' is already {}; shrinking is not supported",
            human::size(first_space.volume_bytes)
        ));
    }
    for (node, space) in spaces.iter().filter(|(_, space)| space.bytes < need) {
        reasons.extend(space.growth_obstacle.as_ref().map(|obstacle| anyhow!("{node}: {obstacle}")));
    }
    // The resync of the added space would copy the marked blocks too, in either direction.
    if let Some((node, peer)) = view.verify_difference() {
        reasons.push(anyhow!(
            "{node}: a verify found that '{name}' differs on {peer}, and growing it could overwrite the good copy; see 'palisade explain {name}' there"
        ));
    }
    reasons.check()?;
    all_connected(name, &states)?;
    let absent: BTreeSet<String> = view.absent().map(|member| member.host.clone()).collect();
    let lacks_replica = absent.iter().any(|host| replicas(host));
    if lacks_replica {
        view.current_replica(&[])?;
    }
    dry_run::stop(|| {
        [format!(
            "{name}: would grow from {} to {}",
            human::size(first_space.volume_bytes),
            human::size(bytes)
        )]
    })?;
    // The engine would refuse the resize only after the disks have grown.
    wait(nodes.get(first)?, name, "the end of the resync", Some(RESYNC_TIMEOUT), |state| {
        let mut peers = state.connections.iter().flat_map(|peer| &peer.peer_devices);
        !peers.any(|peer| peer.replication_state.is_syncing())
    })
    .map_err(|why| Errors::from(why).and(anyhow!("nothing was changed; retry when the resync has ended")))?;
    view.claim()?;
    notice("growing the backing disks");
    nodes.chosen::<()>(replicas, &Task::GrowDisk { name: name.clone(), bytes })?;
    if !absent.is_empty() {
        let update = view.update(vec![Edit::Size(bytes)])?;
        view.postpone(&format!("grow {name} to {}", human::size(bytes)), Action::Update(update))?;
    }
    // The files first: with the old size in them, the next adjust would shrink the volume again.
    nodes.each::<()>(|_| Some(Task::SetSize { name: name.clone(), bytes }))?;
    let assume_clean = !lacks_replica && spaces.iter().all(|(_, space)| space.is_zeroed);
    nodes.get(first)?.request::<()>(&Task::Resize {
        name: name.clone(),
        assume_clean,
        assume_space: lacks_replica,
    })?;
    outln!("{name}: {}", human::size(bytes));
    grow_filesystem(nodes, name)
}

/// Extends a disk that has missed the growth of the volume to `bytes`, and attaches it.
fn attach_outgrown(view: &View, host: &str, bytes: u64) -> Result<()> {
    let (name, node) = (view.name().to_owned(), view.nodes.get(host)?);
    dry_run::stop(|| [format!("{name}: would extend the disk on {host}, and attach it")])?;
    view.claim()?;
    node.request::<()>(&Task::GrowDisk { name: name.clone(), bytes })?;
    let (_, text): (String, String) = node.request(&Task::ReadConfig { name: name.clone() })?;
    node.request::<()>(&Task::Adjust { name: name.clone(), text })?;
    wait_connected(node, &view.layout, |peer| view.state(peer).is_some())?;
    let is_attached =
        |state: &ResourceStatus| volume_bytes(state) >= bytes && state.obstacles.outgrown.is_empty();
    wait(node, &name, "the disk", Some(RESYNC_TIMEOUT), is_attached)?;
    outln!("{name}: the disk on {host} was extended and attached");
    Ok(())
}

fn grow_filesystem(nodes: &Nodes, name: &str) -> Result<()> {
    let hint = "the volume was grown, but a file system on it may not have been; fix the cause and repeat the \
                command, or grow the file system manually";
    let stretched: Vec<(String, Option<String>)> = nodes
        .each(|_| Some(Task::GrowFilesystem { name: name.to_owned() }))
        .map_err(|why| Errors::from(why).and(anyhow!(hint)))?;
    if let Some((node, at)) = stretched.into_iter().find_map(|(node, at)| Some((node, at?))) {
        outln!("{name}: the file system at {at} on {node} now fills the volume");
    } else {
        notice(
            "The volume is not mounted directly. To grow a file system on it, mount that and repeat the command; LUKS and LVM need their own tools.",
        );
    }
    Ok(())
}
