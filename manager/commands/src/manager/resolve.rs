//! `palisade manager resolve`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use palisade_control::ResourceStatus;
use palisade_node::action::{self, Action, Pending, Topic, Update};
use palisade_node::message::Task;
use palisade_node::overview::Overview;
use palisade_node::snapshot::schedule::Schedule;
use palisade_node::state::is_in_use;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_node::{pending as stored, snapshot, tool};
use palisade_os::human;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::{self, Node, Nodes};
use palisade_remote::operation::Holder;
use palisade_remote::{catalog, dry_run, leftovers, pending};
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::layout::Layout;
use palisade_volume::config::size;

/// Give all nodes of a volume the resource, backup settings and snapshot schedule of one
///
/// Use it after conflicting changes on both sides of a partition, or after a node was restored from a backup.
/// All its nodes must be up. No disk is deleted or shrunk. If both sides also wrote data, see 'palisade volume split-brain'.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// The node whose settings all nodes get
    #[arg(long, value_name = "NODE")]
    keep: String,
}

pub fn run(Args { name, keep }: &Args) -> Result<()> {
    let is_about = |change: &Pending| change.action.volume() == Some(name);
    let mut names = Overview::of_this_node().volumes.remove(name).unwrap_or_default();
    names.extend(stored::all().into_iter().filter(is_about).flat_map(|change| change.participants));
    names.extend([keep.clone(), palisade_os::hostname()]);
    let holder = Holder::new(&format!("manager resolve {name} --keep {keep}")).of(&[name]);
    let read = Task::ReadConfig { name: name.clone() };
    // This node's file may be the old one, and lack a member.
    let kept = Node::connect(keep, CONNECT_TIMEOUT).and_then(|node| node.request::<(String, String)>(&read));
    names.extend(kept.and_then(|(_, text)| edit::read(name, &text)).iter().flat_map(Layout::hosts));
    // So may the kept one. A restored record can have nodes that no longer exist.
    let recorded = catalog::locate(name);
    if !recorded.is_disjoint(&names) {
        let others = &recorded - &names;
        names.extend(others.into_iter().filter(|node| Node::connect(node, CONNECT_TIMEOUT).is_ok()));
    }
    let nodes = Nodes::connect(&names, &holder)?;
    leftovers::check(&nodes, name)?;
    let changes: Vec<Pending> = pending::collect(&nodes).into_iter().filter(is_about).collect();
    let files = nodes.files(name);
    let text = files.get(keep).with_context(|| {
        format!("{keep} does not have '{name}'; keep another node, then delete the volume if you want to")
    })?;
    let (layout, keeper) = (edit::read(name, text)?, nodes.get(keep)?);
    ensure!(layout.is_replica(keep), "{keep} has no replica of '{name}'; keep a node that has one");
    check_has_users_and_data(&nodes, &layout, keep)?;
    let parties = Parties::of_volume(&layout);
    let mut topics: BTreeSet<Topic> =
        changes.iter().filter(|one| one.rival.is_some()).filter_map(|one| one.action.topic()).collect();
    if !topics.contains(&Topic::Configuration) {
        for (node, other) in &files {
            ensure!(
                layout.is_same(&edit::read(name, other)?),
                "{node}: '{name}' is a different volume on that node; refusing to modify it"
            );
        }
    }
    let replicas = nodes.only(|node| layout.is_replica(node) && files.contains_key(node));
    topics.extend(differing(name, &files, &replicas));
    if topics.is_empty() {
        outln!("{name}: the nodes that have it agree on its settings");
        return Ok(());
    }
    let mut resolutions = Vec::new();
    for topic in topics {
        let old: Vec<Pending> =
            changes.iter().filter(|one| one.action.topic() == Some(topic)).cloned().collect();
        let volume = name.clone();
        let (action, targets) = match topic {
            Topic::Configuration => {
                (Action::Update(update(name, text, &files, &old)?), files.keys().cloned().collect())
            }
            Topic::Backups => (
                Action::Backups { volume, settings: pending::delivery::settings_on(keeper, name)? },
                parties.core.clone(),
            ),
            Topic::Schedule => {
                let schedule = schedule_of(keeper, name)?;
                (
                    Action::Snapshots { volume, change: snapshot::Change::Schedule(schedule) },
                    parties.core.clone(),
                )
            }
        };
        resolutions.push((action, targets, old));
    }
    let outsiders = || files.keys().filter(|node| layout.member(node).is_none());
    dry_run::stop(|| {
        let lines =
            resolutions.iter().map(|(action, _, old)| describe(name, keep, action, old, &files, &replicas));
        lines
            .flatten()
            .chain(outsiders().map(|node| format!("{node}: would no longer be a node of '{name}'")))
            .collect::<Vec<_>>()
    })?;
    nodes.claim_unchecked(Some(name), &parties)?;
    for (action, targets, old) in resolutions {
        pending::store_instead(&nodes, &format!("give {name} the settings of {keep}"), action, targets, old)?;
    }
    pending::deliver(&nodes).warn();
    let is_left =
        |change: &Pending| is_about(change) && change.action.topic().is_some() && !change.nodes.is_empty();
    ensure!(
        !pending::collect(&nodes).iter().any(is_left),
        "the choice is recorded, but is still pending; see 'palisade status'"
    );
    outln!("{name}: all nodes have the settings of {keep}");
    for node in layout.hosts().iter().filter(|node| !files.contains_key(*node)) {
        notice(&format!(
            "{node} has deleted its copy; restore it with 'palisade volume add-replica {name} {node}'"
        ));
    }
    for node in outsiders() {
        notice(&format!(
            "{node} is not a node of '{name}' in these settings, and no longer receives its writes; to change that, \
             see 'palisade volume add-replica --help'"
        ));
    }
    Ok(())
}

/// The plan for one topic, for a dry run.
fn describe(
    name: &str,
    keep: &str,
    action: &Action,
    old: &[Pending],
    files: &BTreeMap<String, String>,
    replicas: &Nodes,
) -> Vec<String> {
    let gets = |what: &str, differs: &dyn Fn(&Node) -> bool| {
        let changed = replicas.sessions.iter().filter(|node| differs(node));
        changed.map(|node| format!("{}: would get the {what} of {keep}", node.name)).collect()
    };
    let mut lines: Vec<String> = match action {
        Action::Update(update) => {
            let changed =
                files.iter().filter(|(_, text)| edit::words(name, text).ok().as_ref() != Some(&update.after));
            let line = |(node, _): (&String, _)| match update
                .own_edits
                .get(node)
                .and_then(|own| action::new_size(own))
            {
                _ if !update.members.contains(node) => {
                    format!("{node}: would drop {name}, and keep its disk")
                }
                Some(bytes) => {
                    format!("{node}: would get the resource of {keep}, and grow to {}", human::size(bytes))
                }
                None => format!("{node}: would get the resource of {keep}"),
            };
            changed.map(line).collect()
        }
        Action::Backups { settings, .. } => gets("backup settings", &|node| {
            pending::delivery::settings_on(node, name).ok().as_ref() != Some(settings)
        }),
        Action::Snapshots { change: snapshot::Change::Schedule(schedule), .. } => {
            gets("snapshot schedule", &|node| schedule_of(node, name).ok().as_ref() != Some(schedule))
        }
        _ => Vec::new(),
    };
    lines.extend(
        old.iter().map(|change| format!("{name}: would replace the pending change '{}'", change.summary)),
    );
    lines
}

/// A file from before a node was added would cut that node off while it writes, or while it has the only current copy.
fn check_has_users_and_data(nodes: &Nodes, layout: &Layout, keep: &str) -> Result<()> {
    let name = &layout.name;
    let is_member = |id: &i32| layout.members.iter().any(|member| i64::from(member.id) == i64::from(*id));
    let states: Vec<(String, Option<ResourceStatus>)> =
        nodes.survey(&Task::Status { name: name.clone() }, &mut Errors::default());
    let mut rosters =
        states.iter().flat_map(|(_, state)| state).flat_map(|state| state.obstacles.rosters.values());
    ensure!(
        rosters.all(|roster| roster.holders.is_empty() || roster.holders.iter().any(is_member)),
        "'{name}' on {keep} does not include the nodes that have its current data; keep another node"
    );
    for (node, _) in states.iter().filter(|(node, state)| layout.member(node).is_none() && state.is_some()) {
        let state = tool::after_probes(|| nodes::state(nodes.get(node)?, name))?;
        ensure!(
            !state.as_ref().is_some_and(is_in_use),
            "'{name}' is in use on {node}, which its file on {keep} does not include; keep {node}, or stop using it there first"
        );
    }
    Ok(())
}

/// What the nodes disagree on, as after one was restored from a backup.
fn differing(name: &str, files: &BTreeMap<String, String>, replicas: &Nodes) -> Vec<Topic> {
    fn varies<T: PartialEq>(mut values: impl Iterator<Item = Result<T>>) -> bool {
        let first = values.next().and_then(Result::ok);
        values.any(|value| value.ok() != first)
    }
    let all = [
        (Topic::Configuration, varies(files.values().map(|text| edit::words(name, text)))),
        (
            Topic::Backups,
            varies(replicas.sessions.iter().map(|node| pending::delivery::settings_on(node, name))),
        ),
        (Topic::Schedule, varies(replicas.sessions.iter().map(|node| schedule_of(node, name)))),
    ];
    all.into_iter().filter_map(|(topic, differs)| differs.then_some(topic)).collect()
}

fn schedule_of(node: &Node, name: &str) -> Result<Option<Schedule>> {
    node.request(&snapshot::Task::ReadSchedule { name: name.to_owned() }.into())
}

/// The change that gives every node the resource in `text`, with the largest size that either side has chosen.
fn update(name: &str, text: &str, files: &BTreeMap<String, String>, old: &[Pending]) -> Result<Update> {
    let updates = old.iter().filter_map(|change| match &change.action {
        Action::Update(update) => Some((update, &change.nodes)),
        _ => None,
    });
    // A hand-written resource has no size, and then only its change tells who has grown.
    let pending_sizes =
        updates.clone().filter_map(|(update, nodes)| Some((action::new_size(&update.edits)?, nodes)));
    let size_of = |text: &String| size::parse(edit::value(name, text, "size")?).ok();
    let largest = files.values().filter_map(size_of).max();
    let behind =
        files.iter().filter(|(_, text)| size_of(text) < largest).map(|(node, _)| node.clone()).collect();
    ensure!(
        largest.is_none() || files.values().all(|text| size_of(text).is_some()),
        "only some nodes limit the 'size' of '{name}', so it could shrink; make that option equal by hand"
    );
    let grown = pending_sizes.chain(largest.map(|bytes| (bytes, &behind))).max_by_key(|(bytes, _)| *bytes);
    let text = grown.map_or_else(|| Ok(text.to_owned()), |(bytes, _)| edit::with_size(name, text, bytes))?;
    let (layout, after) = (edit::read(name, &text)?, edit::words(name, &text)?);
    let is_recreated = |node: &String| {
        old.iter().any(|one| matches!(one.action, Action::Delete { .. }) && !one.nodes.contains(node))
    };
    if let Some(node) = files.keys().find(|node| is_recreated(node)) {
        bail!(
            "{node} has deleted '{name}' and has a new volume of that name; run 'palisade node forget NODE --volume {name}' for both sides to keep both volumes"
        );
    }
    let restore = Edit::Restore(edit::section(name, &text)?.to_owned());
    let smaller = grown.into_iter().flat_map(|(bytes, nodes)| nodes.iter().map(move |node| (node, bytes)));
    Ok(Update {
        volume: name.to_owned(),
        own_edits: smaller
            .map(|(node, bytes)| (node.clone(), vec![restore.clone(), Edit::Size(bytes)]))
            .collect(),
        edits: vec![restore],
        before: after.clone(),
        also_before: files.values().map(|text| edit::words(name, text)).collect::<Result<_>>()?,
        members: layout.hosts(),
        keeps_disk: true,
        generations: None,
        needs_certificates: updates.clone().any(|(update, _)| update.needs_certificates),
        after,
    })
}
