//! `palisade volume create`.

use std::collections::BTreeSet;
use std::io::Read;

use super::choose::{self, Network};
use super::size::{parse, shown};
use super::{CONNECT_MAX, Outcome, all_clear, edit, is_whole, says, wait, who};
use crate::layout::{Layout, Member, check_name};
use crate::message::{Change, Facts, Note, Task, Wanted};
use crate::nodes::{Nodes, is_own};

/// File systems that it can make.
pub const KINDS: [&str; 2] = ["ext4", "xfs"];

/// Makes a volume on several nodes
///
/// After a power cut the same command finishes what it began. If it fails otherwise, nothing of the volume stays.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume, and of its resource
    name: String,
    /// Its size, such as 10G
    #[arg(long, value_parser = parse)]
    size: u64,
    /// The nodes that keep the data, as 'uname -n' calls them
    #[arg(long, value_delimiter = ',', required = true, value_name = "NODE,NODE")]
    on: Vec<String>,
    /// A node without a disk, which decides who goes on when the others lose each other
    #[arg(long, value_name = "NODE")]
    tiebreaker: Option<String>,
    /// Where the disks are made: a pool of /etc/palisade/pools.toml, a volume group, VG/THINPOOL or a dataset of ZFS
    #[arg(long)]
    pool: Option<String>,
    /// The network for replication, such as 10.0.1.0/24
    #[arg(long)]
    network: Option<Network>,
    /// Two nodes may use it at once: for virtual machines that move while they run, and for nothing else
    #[arg(long, conflicts_with = "mkfs")]
    live_migration: bool,
    /// Make a file system on it
    #[arg(long, value_name = "KIND", value_parser = KINDS)]
    mkfs: Option<String>,
    /// Mount it here, or on the first node if this one has nothing of the volume
    #[arg(long, value_name = "FOLDER", requires = "mkfs")]
    mount: Option<String>,
}

impl Args {
    /// A volume with a file system.
    pub fn new(
        name: &str,
        size: u64,
        on: Vec<String>,
        tiebreaker: Option<String>,
        pool: Option<String>,
        kind: Option<String>,
    ) -> Self {
        let mkfs = kind.or_else(|| Some("ext4".to_owned()));
        Self {
            name: name.to_owned(),
            size,
            on,
            tiebreaker,
            pool,
            network: None,
            live_migration: false,
            mkfs,
            mount: None,
        }
    }
}

pub fn run(args: &Args) -> Outcome {
    let name = &args.name;
    let wanted: BTreeSet<String> = args.on.iter().chain(&args.tiebreaker).cloned().collect();
    let mut reasons: Vec<String> = check_name(name).err().into_iter().collect();
    if wanted.len() != args.on.len() + args.tiebreaker.iter().count() {
        reasons.push("each node can be named once".to_owned());
    }
    if args.on.len() < 2 {
        reasons.push("a volume needs two nodes with a disk: --on alice,bob".to_owned());
    }
    if args.mount.as_ref().is_some_and(|at| !at.starts_with('/')) {
        reasons.push("the mount point has to begin with '/'".to_owned());
    }
    if !reasons.is_empty() {
        return Err(reasons);
    }
    let (nodes, mut reasons) = Nodes::reach(&wanted, &who(&format!("create {name}")));
    // The others are asked all the same: everything that is in the way is told at once.
    let facts = look(&nodes, args, &mut reasons)?;
    let begun = facts.iter().find_map(|(_, facts)| facts.unfinished.clone());
    let layout = match begun {
        Some(begun) => resumed(args, begun).and_then(|layout| {
            all_clear([choose::taken_since(&facts), choose::other_volumes(&layout, &facts)].concat())?;
            Ok(layout)
        }),
        None => new_layout(args, &facts),
    };
    let layout = match (layout, reasons.is_empty()) {
        (Ok(layout), true) => layout,
        (layout, _) => return Err([reasons, layout.err().unwrap_or_default()].concat()),
    };
    let made = make(&nodes, args, &layout, &facts);
    if made.is_err() {
        take_back(&nodes, name);
    }
    made
}

/// Asks all nodes; they answer in the order in which they were named.
fn look(nodes: &Nodes, args: &Args, reasons: &mut Vec<String>) -> Outcome<Vec<(String, Facts)>> {
    let asked = choose::now_ms();
    let answers = nodes.each(|node| {
        let disk = args.on.contains(&node.name).then(|| Wanted { pool: args.pool.clone() });
        Some(Task::Look { name: args.name.clone(), disk })
    })?;
    let place = |name: &String| args.on.iter().position(|other| other == name).unwrap_or(usize::MAX);
    let mut answers: Vec<(String, Facts)> = answers;
    answers.sort_by_key(|(name, _)| place(name));
    let asked = asked..choose::now_ms();
    let version = env!("CARGO_PKG_VERSION");
    reasons.extend(
        answers.iter().flat_map(|(name, facts)| choose::objections(name, facts, version, asked.clone())),
    );
    Ok(answers)
}

/// What an interrupted command has begun, if this one wants the same.
fn resumed(args: &Args, begun: Note) -> Outcome<Layout> {
    let layout = begun.layout;
    let same = |(member, name): (&Member, &String)| member.host == *name;
    let names = args.on.iter().chain(&args.tiebreaker);
    let is_same = begun.change == Change::Create
        && layout.bytes == args.size
        && layout.members.len() == args.on.len() + args.tiebreaker.iter().count()
        && layout.members.iter().zip(names).all(same);
    if is_same {
        says(&format!("{}: going on with what was begun", layout.name));
        return Ok(layout);
    }
    let hosts: Vec<&str> = layout.members.iter().map(|member| member.host.as_str()).collect();
    Err(vec![format!(
        "another change of '{}' was interrupted ({:?}, {} on {}): repeat that command, or run 'palisade volume delete {}'",
        layout.name,
        begun.change,
        shown(layout.bytes),
        hosts.join(", "),
        layout.name
    )])
}

fn new_layout(args: &Args, facts: &[(String, Facts)]) -> Outcome<Layout> {
    let mut reasons = Vec::new();
    let mut disks = Vec::new();
    for (name, facts) in facts {
        if facts.volume.is_some() {
            reasons.push(format!("{name}: there is a resource '{}' already", args.name));
        }
        disks.push(if args.on.contains(name) {
            match choose::disk(name, facts, args.size) {
                Ok(place) => Some(place.disk.path()),
                Err(why) => {
                    reasons.push(why);
                    None
                }
            }
        } else {
            None
        });
    }
    let addresses = choose::addresses(facts, args.network).unwrap_or_else(|why| {
        reasons.extend(why);
        Vec::new()
    });
    let numbers = choose::free_numbers(facts.iter().map(|(_, facts)| facts)).unwrap_or_else(|why| {
        reasons.extend(why);
        (0, 0)
    });
    if !reasons.is_empty() {
        return Err(reasons);
    }
    let nodes = facts.iter().zip(disks).zip(addresses).zip(0..);
    let members = nodes.map(|((((name, _), disk), address), id)| Member {
        host: name.clone(),
        id,
        address,
        port: numbers.1,
        disk,
    });
    let secret = random_hex()?;
    let (name, bytes, minor) = (args.name.clone(), args.size, numbers.0);
    let layout =
        Layout { name, bytes, migrates: args.live_migration, minor, secret, members: members.collect() };
    // A file with a mistake would stop every command on these nodes.
    edit::read(&layout.name, &layout.text())
        .map_err(|why| vec![format!("the name of a pool or node cannot be written into drbd.conf: {why}")])?;
    Ok(layout)
}

/// 128 random bits as text.
pub fn random_hex() -> Outcome<String> {
    let mut bytes = [0; 16];
    let read = std::fs::File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut bytes));
    read.map_err(|e| vec![format!("/dev/urandom: {e}")])?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

fn make(nodes: &Nodes, args: &Args, layout: &Layout, facts: &[(String, Facts)]) -> Outcome {
    let name = &layout.name;
    let one = |task: fn(String) -> Task| move |_: &_| Some(task(name.clone()));
    let hosts: Vec<&str> = layout.members.iter().map(|member| member.host.as_str()).collect();
    says(&format!("{}: disks, configuration and metadata", hosts.join(", ")));
    let claim = random_hex()?;
    nodes.each::<()>(|node| {
        let (_, facts) = facts.iter().find(|(name, _)| *name == node.name)?;
        // Its own note says how far it came.
        if facts.unfinished.is_some() {
            return None;
        }
        let disk = facts.disk.as_ref().and_then(|place| Some(place.as_ref().ok()?.disk.clone()));
        let (layout, text) = (layout.clone(), layout.text());
        // An interrupted command had ended on a node that has the volume without a note.
        let ended = facts.volume.is_some();
        Some(Task::Begin(Box::new(Note {
            claim: (!ended).then(|| claim.clone()),
            is_made: ended,
            is_kept: ended,
            ..Note::new(Change::Create, layout, text, disk)
        })))
    })?;
    nodes.each::<()>(one(|name| Task::Make { name }))?;

    says("connecting the nodes");
    let replicas: Vec<&str> = layout.replicas().map(|member| member.host.as_str()).collect();
    let first = nodes.get(replicas.first().copied().unwrap_or_default())?;
    let others = layout.members.len() - 1;
    let all = |state: &palisade_control::ResourceStatus| {
        state
            .connections
            .iter()
            .filter(|c| c.connection_state == palisade_control::ConnectionState::Connected)
            .count()
            == others
    };
    wait(first, name, "connections to all nodes (does a firewall drop them?)", Some(CONNECT_MAX), all)
        .map_err(|why| vec![why])?;

    // From here on it may hold data.
    nodes.each::<()>(one(|name| Task::Keep { name }))?;
    let equal =
        facts.iter().filter_map(|(_, facts)| facts.disk.as_ref()?.as_ref().ok()).all(|place| place.is_zeroed);
    let reason = |why: String| vec![why];
    first.ask::<()>(&Task::First { name: name.clone(), equal }).map_err(reason)?;
    if equal {
        wait(first, name, "good data on all disks", Some(CONNECT_MAX), is_whole).map_err(reason)?;
    }
    let user =
        layout.members.iter().find(|member| is_own(&member.host)).map_or(first.name.as_str(), |m| &m.host);
    let user = nodes.get(user)?;
    if let Some(kind) = &args.mkfs {
        says(&format!("{}: a file system ({kind})", user.name));
        user.ask::<()>(&Task::Format { name: name.clone(), kind: kind.clone() }).map_err(reason)?;
    }
    if let Some(at) = &args.mount {
        user.ask::<()>(&Task::Mount { name: name.clone(), at: at.clone() }).map_err(reason)?;
    }
    nodes.each::<()>(one(|name| Task::End { name }))?;
    report(args, layout, equal, &user.name);
    Ok(())
}

fn report(args: &Args, layout: &Layout, equal: bool, user: &str) {
    let replicas: Vec<&str> = layout.replicas().map(|member| member.host.as_str()).collect();
    let Layout { name, minor, bytes, .. } = layout;
    println!("{name}: {} on {}, /dev/drbd{minor} on each node", shown(*bytes), replicas.join(" and "));
    if let Some(at) = &args.mount {
        println!("{name}: mounted on {user} at {at}");
    }
    if !equal {
        says("The disks are being made equal. The volume can be used meanwhile.");
    }
    if layout.members.len() == 2 {
        says("Two nodes that lose each other may both go on. A third one as --tiebreaker decides who does.");
    }
}

/// Takes back what was made. Where a node does not answer, its note stays, and the same command goes on from it.
fn take_back(nodes: &Nodes, name: &str) {
    let removed = nodes.each::<()>(|_| Some(Task::Remove { name: name.to_owned(), data: false }));
    match removed {
        Ok(_) => says("Nothing of the volume is left."),
        Err(reasons) => {
            reasons.iter().for_each(|why| says(&format!("not taken back: {why}")));
            says("The same command goes on from there, and 'palisade volume delete' removes the rest.");
        }
    }
}
