//! Restores a snapshot or a backup, in place or as a [new volume](new_volume).
//!
//! **A restore is a series of ordinary writes.** One node that can read the source becomes Primary, and writes the blocks
//! that differ to `/dev/drbdN`. No disk is rolled back below its engine, so the metadata and the roster only move forward. A
//! replica that is down or lacks the snapshot gets these writes like any others, and all snapshots stay.
//!
//! | step | after an interruption here |
//! | --- | --- |
//! | 1. the [`replicas`] compare their disks, [`transfer`] opens both sides, and [`blocks`] compares the whole source with the volume | nothing has changed |
//! | 2. [`record`] and [`cluster`] keep every node from serving the volume | it is unavailable |
//! | 3. [`blocks`] replaces both ends of the volume with a marker, writes what differs, and then the ends | it is unavailable |
//! | 4. the guards are lifted | it is restored |
//!
//! No progress is stored. The same command compares again, on any node that can read the source, and writes what is left.
//!
//! [`transfer`]: palisade_node::restore::transfer
//! [`blocks`]: palisade_node::restore::blocks

mod cluster;
pub mod new_volume;
pub mod record;
pub mod replicas;

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_control::{ResourceStatus, Role};
use palisade_node::backup::catalog::Backup;
use palisade_node::backup::repository::Repository;
use palisade_node::message::{DiskSpace, Facts, Task};
use palisade_node::reader;
use palisade_node::restore::transfer::{Position, Step};
use palisade_node::state::{is_open, is_up_to_date, volume_bytes};
use palisade_os::human;
use palisade_remote::attempt::{self, Meter};
use palisade_remote::nodes::{Node, state};
use palisade_remote::operation::Holder;
use palisade_remote::view::{View, find_layout};
use palisade_remote::{dry_run, wipe};
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::network::Network;
use palisade_volume::guard::restore::{Kind, Restore};
use palisade_volume::storage::skips_zeroing;
use rangemap::RangeSet;

use crate::confirmed;
use crate::volume::{all_connected, check_unused, wait_replicated, wait_unused};

/// The options for a new volume. clap waives `requires` if the required option conflicts with another that is given.
pub const NEW_VOLUME: [&str; 5] = ["new", "on", "tiebreaker", "pool", "network"];

#[derive(Debug, Default, clap::Args)]
pub struct Options {
    /// Create this volume, and leave the original as it is
    #[arg(long = "as", value_name = "NEW")]
    pub new: Option<String>,
    /// Nodes that store the new volume (default: those of the original, and its tiebreaker)
    #[arg(long, value_delimiter = ',', value_name = "NODE,NODE", requires = "new")]
    pub on: Vec<String>,
    /// Tiebreaker of the new volume
    #[arg(long, value_name = "NODE", requires = "on")]
    pub tiebreaker: Option<String>,
    /// Pool of the new volume (default: that of the original)
    #[arg(long, requires = "new")]
    pub pool: Option<String>,
    /// Replication network of the new volume, such as 10.0.1.0/24
    #[arg(long, requires = "new")]
    pub network: Option<Network>,
    /// Give up an interrupted restore, and make the volume available as it is, even if it is half-restored
    #[arg(long, conflicts_with_all = NEW_VOLUME)]
    pub abandon: bool,
    /// Do not prompt for confirmation
    #[arg(long, conflicts_with_all = NEW_VOLUME)]
    pub yes: bool,
    /// The new volume is encrypted before it gets the data.
    #[arg(skip)]
    pub uses_tls: bool,
}

/// What the administrator has asked for.
pub struct Request<'r> {
    /// The volume whose snapshot or backup it is.
    pub name: &'r str,
    pub kind: Kind,
    pub label: &'r str,
    /// The label as it was typed, which may mean another backup when the command is repeated.
    pub typed: &'r str,
    /// The command line names files of this node, such as a password.
    pub names_files: bool,
    pub options: &'r Options,
}

/// Where the data is read.
pub struct Source {
    pub node: String,
    /// Of the volume's data in it.
    pub bytes: u64,
    /// If not, `bytes` is the size of the whole snapshot.
    pub is_size_known: bool,
    /// `None` for the node's snapshot.
    pub backup: Option<Box<(Repository, Backup)>>,
    /// The restore continues past damage in the backup.
    pub allows_damage: bool,
}

/// Fails for a node that cannot do the restore.
pub type Check<'c> = &'c dyn Fn(&str) -> Result<()>;

impl Request<'_> {
    /// The record of this run. `facts` are those of the nodes about `volume`.
    pub fn record(&self, volume: &str, facts: &[(String, Facts)]) -> Result<Restore> {
        let earlier = facts.iter().filter_map(|(_, facts)| facts.restore.as_ref());
        let earlier: BTreeSet<String> = earlier.flat_map(|begun| begun.runs.clone()).collect();
        Ok(Restore {
            volume: volume.to_owned(),
            origin: self.name.to_owned(),
            kind: self.kind,
            label: self.label.to_owned(),
            command: command_line(self.typed, self.label)?,
            node: self.names_files.then(palisade_os::hostname),
            is_in_cluster: facts.iter().any(|(_, facts)| facts.is_in_cluster),
            runs: earlier.into_iter().chain([palisade_os::random_hex()?]).collect(),
        })
    }
}

/// The running command, with `label` in place of what was `typed` for it.
pub fn command_line(typed: &str, label: &str) -> Result<String> {
    let words = std::env::args_os().skip(1).map(|word| word.display().to_string());
    // It is printed as a hint, and must prompt for confirmation again.
    let mut words: Vec<String> = words.filter(|word| word != "--yes").collect();
    if let Some(word) = words.iter_mut().rfind(|word| *word == typed) {
        label.clone_into(word);
    }
    Ok(format!("palisade {}", shlex::try_join(words.iter().map(String::as_str))?))
}

/// Asks for confirmation of a restore that overwrites volume `name`, and locks that.
pub fn confirm(request: &Request<'_>, name: &str, holder: &Holder) -> Result<View> {
    let Request { name: origin, kind, label, options, .. } = *request;
    find_layout(name, &[])?;
    let risk = if options.abandon {
        format!("'{name}' may be a mix of its own data and {kind} '{label}'")
    } else if name != origin {
        format!("This destroys all data of '{name}', on all nodes")
    } else {
        format!("This destroys everything written to '{name}' since {kind} '{label}', on all nodes")
    };
    if !options.yes && !confirmed(&format!("{risk}. Type the volume name to confirm"), name, &[name]) {
        bail!("aborted; nothing was changed");
    }
    View::lock_as(name, &[], holder)
}

/// Returns the bytes that are damaged in the source.
pub fn in_place(
    request: &Request<'_>,
    view: &View,
    choose: impl FnOnce(Check<'_>) -> Result<Source>,
) -> Result<RangeSet<u64>> {
    let (name, kind) = (view.name(), request.kind);
    // An earlier attempt may have finished, or not begun. Either way, the volume may have been written since.
    let is_guarded = |facts: &Facts| {
        facts.restore.as_ref().is_some_and(|begun| begun.is_from(request.name, request.label))
    };
    if attempt::is_retry() && !view.facts.iter().all(|(_, facts)| facts.volume.is_none() || is_guarded(facts))
    {
        attempt::give_up();
        bail!(
            "the restore was interrupted, and '{name}' has been available since; check its data, and repeat the command if you need to"
        );
    }
    wipe::check_resumable(&view.nodes, name)?;
    view.check_no_intent()?;
    view.check_may_change()?;
    view.current_replica(&[])?;
    // Replicas that are apart may be in a split brain, and resolving it could undo the restore.
    all_connected(name, &view.replica_states())?;
    check_pools(view)?;
    let record = request.record(name, &view.facts)?;
    let primary = release(view, &record)?;
    let source = choose(&|host| match &primary {
        Some(primary) if primary != host => bail!(
            "Pacemaker has promoted '{name}' on {primary}; move it to {host}, for example with 'palisade node maintenance {primary}'"
        ),
        _ if view.state(host).is_some_and(palisade_control::ResourceStatus::is_asynchronous) => {
            Err(anyhow!("{host}: an asynchronous replica cannot write to '{}'", view.name()))
        }
        _ if view.state(host).is_some_and(is_up_to_date) => Ok(()),
        _ => bail!("'{name}' is not up or not UpToDate there; see 'palisade explain {name}'"),
    })?;
    let size = view.state(&source.node).map_or(0, volume_bytes);
    ensure!(
        source.bytes <= size || !source.is_size_known,
        "the {kind} has {}, but '{name}' has only {}; grow the volume, or restore with --as",
        human::size(source.bytes),
        human::size(size)
    );
    let source = Source { bytes: source.bytes.min(size), ..source };
    dry_run::stop(|| {
        let Request { name: origin, label, .. } = request;
        [format!(
            "{name}: would be overwritten on all replicas with {kind} '{label}' of '{origin}', read on {}",
            source.node
        )]
    })?;
    let damaged = overwrite(view, &record, &source, None, false)?;
    if source.bytes < size {
        notice(&format!(
            "The volume is larger than the {kind}. To grow its file system, mount it and run 'palisade volume grow {name} {}M'.",
            size as f64 / f64::from(1 << 20)
        ));
    }
    Ok(damaged)
}

/// Fails if a replica is in a thin pool without zeroing, where writing a block changes the equal ones that were skipped.
fn check_pools(view: &View) -> Result<()> {
    // A disk that is in no pool has no answer.
    let task = Task::PoolSpace { name: view.name().to_owned() };
    let spaces = view.replicas().survey::<DiskSpace>(&task, &mut Errors::default());
    let unsafe_pools = spaces.iter().filter(|(_, space)| space.allocated.is_some() && !space.is_zeroed);
    let reasons: Errors =
        unsafe_pools.map(|(node, space)| anyhow!("{node}: {}", skips_zeroing(&space.pool))).collect();
    reasons.check()
}

pub fn abandon(request: &Request<'_>, view: &View) -> Result<()> {
    let (name, label) = (view.name(), request.label);
    ensure!(
        view.restore().is_none_or(|begun| begun.kind != Kind::Clone),
        "'{name}' is an unfinished clone; to give up, run 'palisade volume delete {name}'"
    );
    let is_begun = |facts: &Facts| facts.restore.as_ref().is_some_and(|begun| begun.label == label);
    ensure!(
        view.facts.iter().any(|(_, facts)| is_begun(facts)),
        "no restore of '{label}' to '{name}' is in progress"
    );
    let record = request.record(name, &view.facts)?;
    dry_run::stop(|| [format!("{name}: would be made available as it is, possibly half-restored")])?;
    view.claim()?;
    if record.is_in_cluster {
        cluster::Users::find(view.nodes.get(view.current_replica(&[])?)?, name)?.unban()?;
    }
    record::lift_everywhere(view, &record)?;
    outln!("{name}: the restore was abandoned; check the data before you use it");
    Ok(())
}

/// Fails if the volume is in use. Returns the node on which Pacemaker keeps it Primary, if it manages the volume.
fn release(view: &View, record: &Restore) -> Result<Option<String>> {
    let name = view.name();
    let nodes = view.nodes.only(|host| view.has_volume(host));
    let primary = view.states.iter().find(|(_, state)| state.role == Role::Primary).map(|(node, _)| node);
    if record.is_in_cluster {
        let hint = if view.is_service() {
            format!("run 'palisade service stop {name}'")
        } else {
            "stop the resources that use it, but not its clone".to_owned()
        };
        wait_unused(&nodes, name, is_open, &hint)?;
        let none = || {
            format!(
                "Pacemaker manages '{name}', but has not promoted it; see 'crm_mon -1', or start and stop its service once"
            )
        };
        return primary.cloned().with_context(none).map(Some);
    }
    // A session that was killed has left its node Primary.
    if let Some(primary) = primary.filter(|_| view.restore().is_some()) {
        nodes.get(primary)?.request::<()>(&Task::Demote { name: name.to_owned() })?;
    }
    check_unused(&nodes, name).map(|()| None)
}

/// Gives a volume that is not in use the data of the source. One that `is_new` has nothing to lose. `reader` has the
/// origin of a clone open.
fn overwrite(
    view: &View,
    record: &Restore,
    source: &Source,
    reader: Option<&Node>,
    is_new: bool,
) -> Result<RangeSet<u64>> {
    let (name, node) = (view.name(), view.nodes.get(&source.node)?);
    let Restore { origin, kind, label, .. } = record;
    let unfinished = |why| anyhow::Error::from(Errors::from(why).and(record.refusal()));
    let failed = |why| if view.restore().is_some() { unfinished(why) } else { why };
    let users = record.is_in_cluster.then(|| cluster::Users::find(node, name)).transpose().map_err(failed)?;
    view.claim().map_err(failed)?;
    let reserved = || [name.to_owned(), origin.clone()].into();
    let open = Step::Open {
        restore: record.clone(),
        bytes: source.bytes,
        backup: source.backup.clone(),
        allows_damage: source.allows_damage,
        rewritten: if is_new {
            RangeSet::new()
        } else {
            view.nodes.reserving(reserved(), || Ok(replicas::differences(view, source.bytes)))?
        },
    };
    step(node, open).map_err(failed)?;
    let differing = if is_new {
        step(node, Step::SkipCompare).map(|all| all.differing)
    } else {
        view.nodes.reserving(reserved(), || compare(node, reader, record, source))
    };
    let differing = differing.map_err(failed)?;
    let finish = || {
        record::set_everywhere(&view.nodes, &view.layout.hosts(), record)?;
        users.iter().try_for_each(cluster::Users::ban)?;
        let verb = if *kind == Kind::Clone { "copying" } else { "restoring" };
        notice(&format!("{}: {verb} {}", node.name, human::size(differing)));
        let Position { damaged, .. } = view.nodes.reserving(reserved(), || {
            advance(node, reader, &Step::Write, format!("{name}: {verb}"), differing)
        })?;
        wait_replicated(node, name)?;
        step(node, Step::Close)?;
        // A replica that has dropped out has half of it, and without quorum nothing else would keep it from serving that.
        all_connected(name, &view.again()?.replica_states())?;
        users.iter().try_for_each(cluster::Users::unban).map(|()| damaged)
    };
    let damaged = finish().map_err(unfinished)?;
    record::lift_everywhere(view, record)?;
    if *kind != Kind::Clone {
        outln!("{name}: restored from {kind} '{label}' of '{origin}' on {}", node.name);
    }
    for member in view.layout.replicas().filter(|member| view.state(&member.host).is_none()) {
        notice(&format!("{}: gets the restored data by a resync when it returns", member.host));
    }
    Ok(damaged)
}

/// Reads the source and the volume. Returns how many bytes are in chunks that differ.
fn compare(node: &Node, reader: Option<&Node>, record: &Restore, source: &Source) -> Result<u64> {
    let Restore { volume: name, kind, .. } = record;
    let written = || {
        let of = |state: ResourceStatus| Some(state.devices.first()?.statistics?.written);
        anyhow::Ok(state(node, name)?.and_then(of))
    };
    let before = written()?;
    notice(&format!("{}: comparing the {kind} with '{name}'", node.name));
    let Position { differing, .. } =
        advance(node, reader, &Step::Compare, format!("{name}: comparing"), source.bytes)?;
    // An exclusive open keeps out mounts, but not a guest.
    if written()? != before {
        return Err(anyhow!("{}: a program has written to '{name}' meanwhile; stop it", node.name));
    }
    Ok(differing)
}

fn step(node: &Node, step: Step) -> Result<Position> {
    node.request(&Task::Transfer(step))
}

/// Repeats a step until its pass is finished, and shows the progress.
fn advance(
    node: &Node,
    reader: Option<&Node>,
    repeated: &Step,
    about: String,
    bytes: u64,
) -> Result<Position> {
    let mut meter = Meter::start(about, bytes);
    loop {
        let position = step(node, repeated.clone())?;
        if position.is_finished {
            return Ok(position);
        }
        meter.set(position.done)?;
        if let Some(bytes) = position.missing {
            let reader = reader.context("no node has the source open")?;
            step(node, Step::Supply(reader.request(&reader::Task::Read(bytes).into())?))?;
        }
    }
}
