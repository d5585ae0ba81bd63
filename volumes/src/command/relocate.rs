//! `palisade volume move`.

use std::collections::BTreeSet;
use std::ops::Range;

use palisade_control::{ResourceStatus, Role};

use super::create::random_hex;
use super::{Outcome, check_same, choose, edit, is_whole, known, says, state, wait, who};
use crate::layout::{Layout, Member, THIN_RESYNC_BYTES};
use crate::message::{Change, Facts, Note, Room, Task, Wanted};
use crate::nodes::Nodes;

/// Moves one replica of a volume to another node
///
/// The volume can be used all the time, but not on the node that gives its replica up. After a power cut the same
/// command goes on.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// The node that gives its replica up
    from: String,
    /// The node that gets it
    to: String,
    /// Where the disk is made there, as for 'create'
    #[arg(long)]
    pool: Option<String>,
}

pub fn run(args: &Args) -> Outcome {
    let Args { name, from, to, .. } = args;
    let layout = known(name)?;
    let is_member = |host: &str| layout.member(host).is_some();
    if !is_member(from) && !is_member(to) {
        return Err(vec![format!("'{name}' is not on {from}")]);
    }
    if layout.member(from).is_some_and(|member| member.disk.is_none()) {
        return Err(vec![format!("{from} has no disk of '{name}'")]);
    }
    let hosts = layout.members.iter().map(|member| member.host.clone());
    let names: BTreeSet<String> = hosts.chain([from.clone(), to.clone()]).collect();
    let nodes = Nodes::connect(&names, &who(&format!("move {name}")))?;
    let user = state(nodes.get(from)?, name).map_err(|why| vec![why])?;
    if user.is_some_and(|state| state.role == Role::Primary) {
        return Err(vec![format!("{from}: '{name}' is in use there; move what uses it first")]);
    }

    check_same(&nodes, &layout, is_member)?;
    if is_member(from) {
        nodes.get(from)?.ask::<()>(&Task::CheckRemove { name: name.clone() }).map_err(|why| vec![why])?;
    }

    // Where the command was interrupted, the new node may be named in the file and not have it yet.
    let is_there = is_member(to) && facts(&nodes, args)?.unfinished.is_none();
    let has_file = |host: &str| is_member(host) && (is_there || host != to);
    let text = same_text(&nodes, name, has_file)?;
    let text = if is_there { text } else { join(&nodes, args, &layout, &text)? };
    leave(&nodes, args, &text)?;
    println!("{name}: moved from {from} to {to}");
    Ok(())
}

fn facts(nodes: &Nodes, args: &Args) -> Outcome<Facts> {
    let disk = Some(Wanted { pool: args.pool.clone() });
    let task = Task::Look { name: args.name.clone(), disk };
    nodes.get(&args.to)?.ask(&task).map_err(|why| vec![why])
}

/// The file of the volume, which has to be the same on all nodes that have it.
fn same_text(nodes: &Nodes, name: &str, has_file: impl Fn(&str) -> bool + Sync) -> Outcome<String> {
    let files: Vec<(String, (std::path::PathBuf, String))> =
        nodes.each(|node| has_file(&node.name).then(|| Task::File { name: name.to_owned() }))?;
    let Some((first, (path, text))) = files.first() else {
        return Err(vec![format!("'{name}' has no nodes")]);
    };
    let others = files.iter().filter(|(_, (_, other))| other != text);
    let reasons: Vec<String> = others
        .map(|(node, _)| {
            format!("{node}: {} is not the same as on {first}; copy the right one", path.display())
        })
        .collect();
    if reasons.is_empty() { Ok(text.clone()) } else { Err(reasons) }
}

/// Gives the new node a replica; the text has it afterwards.
fn join(nodes: &Nodes, args: &Args, layout: &Layout, text: &str) -> Outcome<String> {
    let Args { name, from, to, .. } = args;
    let asked = choose::now_ms();
    let facts = facts(nodes, args)?;
    let asked = asked..choose::now_ms();
    let reason = |why: String| vec![why];
    let new = nodes.get(to)?;
    let text = match &facts.unfinished {
        Some(begun) if begun.change == Change::Join => {
            says(&format!("{name}: going on with what was begun"));
            begun.text.clone()
        }
        Some(_) => return Err(vec![format!("{to}: another change of '{name}' was interrupted there")]),
        None => {
            let room: Room = nodes.get(from)?.ask(&Task::Room { name: name.clone() }).map_err(reason)?;
            let member = member(args, layout, &facts, asked, room.volume_bytes)?;
            let text =
                edit::with_disk_option(name, text, "rs-discard-granularity", &THIN_RESYNC_BYTES.to_string())
                    .map_err(reason)?;
            let text = edit::with(name, &text, layout.minor, &member).map_err(reason)?;
            let disk = facts.disk.as_ref().and_then(|place| Some(place.as_ref().ok()?.disk.clone()));
            let layout = Layout { bytes: room.volume_bytes, ..layout.clone() };
            let note =
                Note { claim: Some(random_hex()?), ..Note::new(Change::Join, layout, text.clone(), disk) };
            new.ask::<()>(&Task::Begin(Box::new(note))).map_err(reason)?;
            text
        }
    };
    says(&format!("{to}: a new replica"));
    nodes.each::<()>(|node| {
        let is_old = layout.member(&node.name).is_some() && node.name != *to;
        is_old.then(|| Task::Adjust { name: name.clone(), text: text.clone() })
    })?;
    new.ask::<()>(&Task::Make { name: name.clone() }).map_err(reason)?;
    let mut told = 0;
    wait(new, name, "", None, |state| {
        let done = percent(state);
        if done >= told + 10 {
            told = done / 10 * 10;
            says(&format!("{to}: {told} % resynced"));
        }
        state.devices.iter().all(|device| device.disk_state == palisade_control::DiskState::UpToDate)
            && is_whole(state)
    })
    .map_err(reason)?;
    new.ask::<()>(&Task::End { name: name.clone() }).map_err(reason)?;
    Ok(text)
}

/// The new node of the volume, or all that speaks against it.
fn member(args: &Args, layout: &Layout, facts: &Facts, asked_ms: Range<u64>, bytes: u64) -> Outcome<Member> {
    let to = &args.to;
    let mut reasons = choose::objections(to, facts, env!("CARGO_PKG_VERSION"), asked_ms);
    let port = layout.members.first().map_or(0, |member| member.port);
    if facts.volume.is_some() {
        reasons.push(format!("{to}: there is a resource '{}' already", args.name));
    }
    if facts.minors.contains(&layout.minor) {
        reasons.push(format!("{to}: /dev/drbd{} is taken there", layout.minor));
    }
    if facts.ports.contains(&port) {
        reasons.push(format!("{to}: port {port} is taken there"));
    }
    let disk =
        choose::disk(to, facts, bytes).map_err(|why| reasons.push(why)).ok().map(|place| place.disk.path());
    let same_network = |address: &std::net::IpAddr| {
        let first = layout.members.first().map(|member| member.address);
        facts.addresses.contains(address) && first.is_some_and(|first| first.is_ipv4() == address.is_ipv4())
    };
    // The address at which ssh reaches it; or this is the node of the command, and the others know.
    let address = facts.reached.map(|(_, own)| own).filter(same_network);
    if address.is_none() {
        reasons.push(format!("{to}: no address of it is known; run the command on another node"));
    }
    let id = (0..32).find(|id| layout.members.iter().all(|member| member.id != *id)).unwrap_or(31);
    match (address, reasons.is_empty()) {
        (Some(address), true) => Ok(Member { host: to.clone(), id, address, port, disk }),
        _ => Err(reasons),
    }
}

/// How far the resync of a node's disk has come.
fn percent(state: &ResourceStatus) -> u64 {
    let size =
        state.devices.first().and_then(|device| device.statistics).map_or(0, |statistics| statistics.size);
    let peers = state.connections.iter().flat_map(|connection| &connection.peer_devices);
    let left = peers.map(|peer| peer.out_of_sync).max().unwrap_or(size);
    (left.min(size) * 100).checked_div(size).map_or(0, |left| 100 - left)
}

/// An interrupted command had taken the old node out of the volume. What is to go there has to be the rest of it.
fn check_rest(nodes: &Nodes, args: &Args, text: &str) -> Outcome {
    let Args { name, from, .. } = args;
    let reason = |why: String| vec![why];
    let old = nodes.get(from)?;
    let facts: Facts = old.ask(&Task::Look { name: name.clone(), disk: None }).map_err(reason)?;
    if facts.volume.is_none() || facts.unfinished.is_some_and(|begun| begun.change == Change::Delete) {
        return Ok(());
    }
    let (_, found): (std::path::PathBuf, String) =
        old.ask(&Task::File { name: name.clone() }).map_err(reason)?;
    if edit::without(name, &found, from).is_ok_and(|rest| rest == text) {
        return Ok(());
    }
    Err(vec![format!("{from}: its '{name}' is another volume, and stays as it is")])
}

/// Takes the replica away from the old node.
fn leave(nodes: &Nodes, args: &Args, text: &str) -> Outcome {
    let Args { name, from, .. } = args;
    let reason = |why: String| vec![why];
    let layout = edit::read(name, text).map_err(reason)?;
    if layout.member(from).is_none() {
        check_rest(nodes, args, text)?;
    }
    if let Some(old) = layout.member(from) {
        says(&format!("{from}: its replica goes"));
        let text = edit::without(name, text, from).map_err(reason)?;
        let stays = |host: &str| host != from && layout.member(host).is_some();
        nodes.each::<()>(|node| {
            stays(&node.name).then(|| Task::Adjust { name: name.clone(), text: text.clone() })
        })?;
        nodes.each::<()>(|node| {
            stays(&node.name).then(|| Task::ForgetPeer { name: name.clone(), id: old.id })
        })?;
    }
    nodes.get(from)?.ask::<()>(&Task::Remove { name: name.clone(), data: true }).map_err(reason)
}
