//! `palisade volume grow`.

use palisade_control::{DeviceStatus, DiskState};

use super::size::{parse, shown};
use super::{Outcome, all_connected, edit, known, replica_states, says, sessions};
use crate::manage::remote::message::{Facts, Room, Task};
use crate::manage::remote::node::work;
use crate::manage::remote::nodes::Nodes;
use crate::manage::volume::layout::disk_bytes;

/// Largest step in which a pool makes disks.
const STEP_MAX: u64 = 64 << 20;

/// Makes a volume larger, and its file system where it is mounted
///
/// If it fails or is interrupted, the volume keeps its size, and the same command goes on.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// Its new size, such as 20G
    #[arg(value_parser = parse)]
    size: u64,
}

pub fn run(args: &Args) -> Outcome {
    let (name, bytes) = (&args.name, args.size);
    let layout = known(name)?;
    let nodes = sessions(&layout, &format!("grow {name}"))?;
    let facts: Vec<(String, Facts)> = nodes.each(|_| Some(Task::Look { name: name.clone(), disk: None }))?;
    if let Some((node, _)) = facts.iter().find(|(_, facts)| facts.unfinished.is_some()) {
        return Err(vec![format!(
            "{node}: another change of '{name}' was interrupted there; repeat that command first"
        )]);
    }
    let states = replica_states(&nodes, &layout)?;
    // What is at the path of a detached disk may be anything.
    let is_detached = |device: &DeviceStatus| device.disk_state == DiskState::Diskless;
    if let Some((node, _)) = states.iter().find(|(_, state)| state.devices.iter().any(is_detached)) {
        return Err(vec![format!(
            "{node}: its disk of '{name}' is not attached: run 'drbdadm adjust {name}' there"
        )]);
    }
    let replicas = |host: &str| layout.member(host).is_some_and(|member| member.disk.is_some());
    let rooms: Vec<(String, Room)> =
        nodes.each(|node| replicas(&node.name).then(|| Task::Room { name: name.clone() }))?;
    let need = disk_bytes(bytes);
    let short =
        rooms.iter().filter(|(_, room)| need.saturating_sub(room.bytes) > room.free).map(|(node, room)| {
            let (free, more) = (shown(room.free), shown(need - room.bytes));
            format!("{node}: its pool {} has {free} free, and {more} more are needed", room.pool)
        });
    let mut reasons: Vec<String> = short.collect();
    // Pools have steps of their own: a volume without the option `size` may be a little larger than it was asked for.
    let is_exact = edit::has_size(name, &work::file(name).map_err(|why| vec![why])?.1);
    let is_rounded = |room: &Room| !is_exact && room.volume_bytes > bytes && room.bytes < need + STEP_MAX;
    if rooms.iter().all(|(_, room)| room.volume_bytes == bytes || is_rounded(room)) {
        println!("{name}: it has {} already", shown(rooms[0].1.volume_bytes));
        // An interrupted command may not have come to the file system.
        return stretch(&nodes, name);
    }
    if rooms.iter().any(|(_, room)| room.volume_bytes > bytes) {
        reasons
            .push(format!("'{name}' has {} already, and volumes only grow", shown(rooms[0].1.volume_bytes)));
    }
    if !reasons.is_empty() {
        return Err(reasons);
    }
    all_connected(name, &states)?;
    says("enlarging the disks");
    nodes.each::<()>(|node| replicas(&node.name).then(|| Task::Grow { name: name.clone(), bytes }))?;
    // The files first: with the old size in them, the next adjust would shrink the volume again.
    nodes.each::<()>(|_| Some(Task::SetSize { name: name.clone(), bytes }))?;
    for member in layout.members.iter().filter(|member| nodes.get(&member.host).is_err()) {
        says(&format!(
            "{}: its file still has the old size; copy the file of another node there",
            member.host
        ));
    }
    let equal = rooms.iter().all(|(_, room)| room.is_zeroed);
    let first = nodes.get(&rooms[0].0)?;
    first.ask::<()>(&Task::Resize { name: name.clone(), equal }).map_err(|why| vec![why])?;
    println!("{name}: {}", shown(bytes));
    stretch(&nodes, name)
}

fn stretch(nodes: &Nodes, name: &str) -> Outcome {
    let stretched: Vec<(String, Option<String>)> = nodes
        .each(|_| Some(Task::Stretch { name: name.to_owned() }))
        .map_err(|why| [why, vec!["the volume has grown, its file system has not".to_owned()]].concat())?;
    if let Some((node, at)) = stretched.into_iter().find_map(|(node, at)| Some((node, at?))) {
        println!("{name}: the file system at {at} on {node} fills the volume");
    } else {
        says("It is mounted nowhere. A file system on it keeps its size until resize2fs or xfs_growfs.");
    }
    Ok(())
}
