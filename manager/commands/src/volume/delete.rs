//! `palisade volume delete`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail, ensure};
use palisade_api::{call, holders};
use palisade_conf::hostnames_equal;
use palisade_node::action::{Action, Pending};
use palisade_node::intent::{self, interrupted_layout};
use palisade_node::message::{Change, Facts, Task};
use palisade_node::overview::Overview;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_node::{inventory, manager, pending as stored};
use palisade_record::operation::Outcome;
use palisade_remote::enrol::{self, Parties};
use palisade_remote::nodes::Nodes;
use palisade_remote::view::{self, View, excludes_this_node, lock_holder, report_pending};
use palisade_remote::wipe::Removal;
use palisade_remote::{catalog, dry_run, leftovers, pending};
use palisade_ui::text::listed;
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::layout::{Layout, is_for_containers};
use palisade_volume::config::{edit, is_local, load_layout};
use palisade_volume::storage::Disk;

use super::{check_no_service, check_unused, degraded, stale_disk};
use crate::{PROMPT_TIMEOUT, confirmed};

/// The tag of a volume that a container engine may delete.
pub const DISPOSABLE: &str = "on-remove=delete";

/// Delete a volume and its data from all its nodes
///
/// Once it has begun to remove the volume, an interruption does not stop that. A node that is down deletes its copy when it returns.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    pub name: String,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Nodes to delete from if the volume is not configured on this node, as after an interrupted 'create'. On a node
    /// that was replaced or restored, its own name deletes only its old copy. Otherwise all nodes of the volume must be named
    #[arg(long, value_delimiter = ',', value_name = "NODE,NODE")]
    pub on: Vec<String>,
    /// Refuse unless the volume has this ID, as the API lists it, and its pools are mounted
    #[arg(long)]
    pub id: Option<String>,
    /// For the volume plugin: a container engine on this node has removed the volume; keep it if another node references it
    #[arg(long, value_name = "NODE", hide_short_help = true)]
    pub removed_on: Option<String>,
    /// Even if the volume does not use quorum, and a replica that may be using it is unreachable
    #[arg(long)]
    pub force: bool,
    /// Set if the deletion was confirmed long before this command.
    #[arg(skip)]
    pub confirmed: Option<Confirmed>,
}

/// What the name stood for when a deletion was confirmed.
#[derive(Debug)]
pub enum Confirmed {
    /// The volume with this identity.
    Volume(String),
    /// The rest of an interrupted deletion.
    Remains,
}

impl Confirmed {
    /// Fails if the name stands for another volume by now.
    pub fn check(&self, nodes: &Nodes, name: &str) -> Result<()> {
        let found = leftovers::identities(nodes, name);
        let is_same = match self {
            Self::Volume(identity) => found.iter().all(|(_, one)| one == identity),
            Self::Remains => {
                let facts =
                    nodes.each::<Facts>(|_| Some(Task::Inspect { name: name.to_owned(), disk: None }))?;
                let mut begun = facts.iter().filter_map(|(_, facts)| facts.unfinished.as_ref());
                found.is_empty() || begun.any(|begun| begun.change == Change::Delete)
            }
        };
        ensure!(is_same, "another volume has got the name '{name}' meanwhile; it was left alone");
        Ok(())
    }
}

/// The volume as this node knows it.
#[derive(PartialEq)]
struct Target {
    noted: Option<Layout>,
    layout: Option<Layout>,
    names: BTreeSet<String>,
}

fn target(args: &Args) -> Result<Target> {
    let name = &args.name;
    // An interrupted command has noted the nodes.
    let noted = interrupted_layout(name);
    let layout = match load_layout(name).or_else(|why| noted.clone().ok_or(why)) {
        Err(why) if args.on.is_empty() => {
            let mut hints = kept_disks(name);
            match Vec::from_iter(catalog::locate(name)).join(",").as_str() {
                "" if !hints.is_empty() => {}
                "" => hints.push("to delete it from other nodes, specify them with --on".to_owned()),
                nodes => {
                    hints.push(format!("to delete it from the other nodes, specify them with --on {nodes}"));
                }
            }
            bail!(hints.into_iter().map(anyhow::Error::msg).fold(Errors::from(why), Errors::and))
        }
        layout => layout.ok(),
    };
    let mut names: BTreeSet<String> = match &layout {
        Some(layout) => layout.members.iter().map(|member| member.host.clone()).collect(),
        None => args.on.iter().cloned().collect(),
    };
    // The note of a move does not name the node that it was going to.
    if noted.is_some() && !names.iter().any(|node| is_local(node)) {
        names.insert(palisade_os::hostname());
    }
    Ok(Target { noted, layout, names })
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    let mut known = match target(args) {
        Err(_) if report_if_deleted(name) => return Ok(()),
        found => found?,
    };
    let narrow_scope = (!args.yes).then(|| narrow_scope(args, &known)).flatten();
    let (is_local_only, scope) = (narrow_scope.is_some(), narrow_scope.as_deref().unwrap_or("on all nodes"));
    let question = format!("This destroys all data in '{name}' {scope}. Type the volume name to confirm");
    if !args.yes && !confirmed(&question, name, &[name]) {
        bail!("aborted; nothing was removed");
    }
    let (mut nodes, mut absent) = loop {
        let locked = Nodes::available(&known.names, &lock_holder(&format!("delete {name}"), name))?;
        // Another command may have moved a replica during the prompt or the wait.
        match target(args) {
            Ok(now) if now != known => known = now,
            Err(why) => {
                drop(locked);
                return if report_if_deleted(name) { Ok(()) } else { Err(why) };
            }
            _ => break locked,
        }
    };
    let Target { noted, layout, mut names } = known;
    let targets = names.clone();
    args.confirmed.iter().try_for_each(|confirmed| confirmed.check(&nodes, name))?;
    let restored = chosen_leftovers(&nodes, args)?;
    let mut is_leftover = !restored.is_empty();
    if is_leftover {
        nodes = nodes.only(|node| restored.contains(node));
        absent.clear();
        notice(&format!("'{name}' was deleted before; removing only its leftover"));
    } else if let Some(layout) = layout.as_ref().filter(|_| noted.is_none())
        && is_left_behind(&nodes, layout, &args.on)?
    {
        nodes = nodes.only(is_local);
        absent.clear();
        is_leftover = true;
    }
    ensure!(
        is_leftover || !is_local_only,
        "'{name}' has changed on the other nodes, or they no longer answer; nothing was removed"
    );
    // A service of this name belongs to a newer volume, or to the configuration that was restored.
    if restored.is_empty() {
        check_no_service(&nodes, name)?;
    }
    let begun = intent::read(name)?.filter(|record| record.change == Change::Create);
    let view = match (&layout, absent.first_key_value()) {
        (_, None) => None,
        // This node goes last, so the others have been dealt with.
        _ if intent::read(name)?.is_some_and(|record| record.change == Change::Delete) => None,
        // Its creation has not come as far as this node's file, so it has no data.
        _ if args.removed_on.is_none()
            && begun.as_ref().is_some_and(|begun| !begun.is_committed)
            && load_layout(name).is_err() =>
        {
            None
        }
        // A container engine there may still have it, and the note of a move may be about another volume.
        (Some(layout), Some(_)) if args.removed_on.is_none() && (noted.is_none() || begun.is_some()) => {
            Some(View::of(&nodes, &absent, layout)?)
        }
        (_, Some((node, reason))) => bail!("{node}: {reason}"),
    };
    view.iter().try_for_each(View::check_may_destroy)?;
    view.iter().filter(|_| !args.force).try_for_each(check_no_hidden_user)?;
    names.retain(|name| nodes.has(name));
    let mut facts = nodes.each::<Facts>(|_| Some(Task::Inspect { name: name.clone(), disk: None }))?;
    if noted.is_some() {
        facts.retain(|(node, facts)| {
            let stays = !is_local(node) && excludes_this_node(facts);
            if stays {
                notice(&format!("{node}: skipped: its volume '{name}' does not include the local node"));
            }
            !stays
        });
        names.retain(|name| facts.iter().any(|(node, _)| node == name));
    }
    if let Some(node) = &args.removed_on {
        ensure!(
            is_local(node) && holders::is_removing(name),
            "no container engine of this node is removing '{name}'; nothing was removed"
        );
        if let Some(reason) = reason_to_keep(&nodes, name, layout.as_ref(), &facts)? {
            notice(&format!(
                "{name}: not deleted: {reason}; 'palisade volume delete {name}' deletes it anyway"
            ));
            // Under the locks, so that of two nodes that remove it at once the second deletes it.
            holders::release(name)?;
            return manager::send(&call::release(name));
        }
    }
    let theirs = || facts.iter().find_map(|(_, facts)| facts.volume.clone()?.ok());
    let layout = layout.or_else(theirs);
    if let Some(layout) = &layout {
        view::check_same_volume(layout, &facts)?;
        if !is_leftover && noted.is_none() {
            // Before the claim does, because the next hint would lead a removed node to the live copies.
            if !layout.hosts().iter().any(|host| is_local(host)) {
                enrol::check_not_parted(&enrol::candidates(&nodes), &Parties::of_volume(layout))?;
            }
            check_all_named(args, layout, &targets)?;
        }
    }
    if let Some((id, layout)) = args.id.as_ref().zip(layout.as_ref()) {
        // This node may lack the file that tells a newer volume from the entry.
        let entry = catalog::find(layout)?;
        let is_newer = nodes.files(name).values().any(|text| entry.contradicts(edit::identity(name, text)));
        ensure!(entry.id == *id && !is_newer, "'{name}' does not have the ID {id}; nothing was removed");
        // A program would not see the warning about the disk that stays.
        nodes.chosen::<()>(|node| names.contains(node), &Task::CheckPool { name: name.clone() })?;
    }
    check(&nodes, name, |node| names.contains(node))?;
    check_unused(&nodes.only(|node| names.contains(node)), name)?;
    dry_run::stop(|| {
        let found = facts.iter().filter(|(_, facts)| facts.volume.is_some() || facts.unfinished.is_some());
        let later = absent.keys().map(|node| format!("{node}: would delete {name} when it returns"));
        found.map(|(node, _)| format!("{node}: would delete {name}")).chain(later)
    })?;
    let removal = Removal::decide(&nodes.only(|node| names.contains(node)), name);
    let mut recorded = None;
    if let Some(layout) = layout.filter(|_| !is_leftover) {
        nodes.claim(Some(name), &Parties { volume: None, ..Parties::of_volume(&layout) })?;
        remove_newcomers(&layout);
        degraded::cancel(&nodes.only(|node| names.contains(node)), name)?;
        let view = view.or_else(|| View::of(&nodes, &absent, &layout).ok().filter(|_| noted.is_none()));
        let deletion = match (view, begun.filter(|_| !absent.is_empty())) {
            (Some(view), _) => {
                stale_disk::discard(&view, &BTreeSet::new(), |_| true)?;
                Some(view.deletion()?)
            }
            (None, Some(begun)) => Some(deletion_of_unfinished(name, &begun.text)?),
            (None, None) => None,
        };
        // From here on, the managers finish it.
        if let Some(deletion) = deletion {
            let all = names.iter().chain(absent.keys()).cloned().collect();
            recorded = Some(pending::store(&nodes, &format!("delete {name}"), deletion, all)?);
            report_pending(absent.keys());
        }
    }
    notice(&format!("removing {name}"));
    // This node goes last. Until then it knows the others, and the same command can be given again.
    for last in [false, true] {
        let is_due = |node: &str| names.contains(node) && is_local(node) == last;
        removal.execute(&nodes.only(is_due))?;
    }
    recorded.iter_mut().try_for_each(|change| pending::apply(&nodes, change))?;
    if recorded.is_none()
        && !is_leftover
        && catalog::known().iter().any(|one| one.name == *name && one.nodes.is_subset(&names))
    {
        let nodes = nodes.only(|node| names.contains(node));
        nodes.claim(Some(name), &Parties::loosely(&nodes))?;
        nodes.remove_entry(name);
    }
    let names = names.into_iter().collect::<Vec<_>>().join(", ");
    if facts.iter().all(|(_, facts)| facts.volume.is_none() && facts.unfinished.is_none()) {
        outln!("{name}: no such volume on {names}; nothing was removed");
        kept_disks(name).iter().for_each(|hint| notice(hint));
    } else {
        outln!("{name}: removed from {names}");
    }
    Ok(())
}

/// Without quorum, nothing keeps a replica that is cut off from using the volume.
fn check_no_hidden_user(view: &View) -> Result<()> {
    let mut absent = view.absent_replicas();
    absent.retain(|node| !view.layout.is_async(node));
    ensure!(
        absent.is_empty() || view.uses_quorum(),
        "'{}' does not use quorum, so {} may be using it; make sure that it is unused there, then use --force",
        view.name(),
        listed(&absent)
    );
    Ok(())
}

/// How to delete each disk that this node has kept from a volume.
fn kept_disks(name: &str) -> Vec<String> {
    let hint = |command| format!("this node has an unused disk of that name; to delete it, run '{command}'");
    inventory::unused_disks(name).iter().map(Disk::removal_command).map(hint).collect()
}

/// Why a container engine of this node must not delete a volume.
fn reason_to_keep(
    nodes: &Nodes,
    name: &str,
    layout: Option<&Layout>,
    facts: &[(String, Facts)],
) -> Result<Option<String>> {
    let entry = layout.map(catalog::find).transpose()?.unwrap_or_default();
    // The record may not have the latest holds yet.
    let held = facts.iter().filter(|(_, facts)| facts.is_held).map(|(node, _)| node);
    let files = nodes.files(name);
    Ok(match held.chain(&entry.held_by).find(|node| !is_local(node)) {
        Some(node) if nodes.has(node) => Some(format!("a container engine on {node} still references it")),
        Some(node) => Some(format!("it was registered on {node} when that node left it")),
        None if !entry.tags.contains(DISPOSABLE) => Some(format!("it was created without '-o {DISPOSABLE}'")),
        None if entry.protected => Some("a former node may have protected it".to_owned()),
        None => files
            .iter()
            .find(|(_, text)| !is_for_containers(text))
            .map(|(node, _)| format!("its file on {node} does not allow that")),
    })
}

/// Fails if `--on` names only some nodes of a volume that is intact. The command would then delete more than was named, or
/// leave a volume that counts on the deleted copies. `targets` are the nodes that it deletes from.
fn check_all_named(
    Args { name, on, id, .. }: &Args,
    layout: &Layout,
    targets: &BTreeSet<String>,
) -> Result<()> {
    let is_named = |host: &str| on.is_empty() || on.iter().any(|node| hostnames_equal(node, host));
    let (mut found, others): (BTreeSet<String>, BTreeSet<String>) =
        layout.hosts().into_iter().filter(|host| !is_named(host)).partition(|host| targets.contains(host));
    // An ID names the whole volume.
    found.retain(|_| id.is_none());
    let (nodes, mut reasons) = Nodes::unlocked(&others, CONNECT_TIMEOUT);
    let counts_on_targets = |facts: &Facts| {
        let theirs = facts.volume.iter().flatten().next();
        theirs.is_some_and(|theirs| {
            theirs.is_same(layout) && targets.iter().any(|node| theirs.member(node).is_some())
        })
    };
    let answers = nodes.survey::<Facts>(&Task::Inspect { name: name.clone(), disk: None }, &mut reasons);
    found.extend(answers.into_iter().filter(|(_, facts)| counts_on_targets(facts)).map(|(node, _)| node));
    if !found.is_empty() {
        bail!(
            "'{name}' is also on {}; nothing was removed. To destroy all its data there too, use --on {}; to remove one node from it, run 'palisade volume remove-replica {name} NODE'",
            listed(&found),
            Vec::from_iter(layout.hosts()).join(",")
        );
    }
    if !reasons.is_empty() {
        reasons.and(anyhow!("'{name}' may remain on the nodes that have not answered")).warn();
    }
    Ok(())
}

/// The change that deletes the volume of this file, unless a copy has data.
pub fn deletion_of_unfinished(name: &str, text: &str) -> Result<Action> {
    Ok(Action::Delete {
        volume: name.to_owned(),
        before: edit::words(name, text)?,
        generations: Some(BTreeSet::new()),
    })
}

/// A node that was getting the snapshots when its command ended is not in the volume's file yet.
fn remove_newcomers(layout: &Layout) {
    let name = &layout.name;
    let history = manager::peek(&call::history()).unwrap_or_default();
    // One of them is this command.
    if history.iter().filter(|one| one.volumes.contains(name) && one.outcome != Outcome::Done).count() < 2 {
        return;
    }
    let members = manager::peek(&call::known_group()).into_iter().flat_map(|group| group.members);
    let others = members.filter(|member| member.error.is_none() && layout.member(&member.name).is_none());
    let (nodes, mut reasons) = Nodes::unlocked(&others.map(|member| member.name).collect(), CONNECT_TIMEOUT);
    for (node, facts) in
        nodes.survey::<Facts>(&Task::Inspect { name: name.clone(), disk: None }, &mut reasons)
    {
        if facts.volume.is_none()
            && facts.unfinished.is_some_and(|begun| begun.seed.is_some() && layout.is_same(&begun.layout))
        {
            reasons.ok(nodes.chosen::<()>(|host| host == node, &Task::undo(name)));
        }
    }
    reasons.warn();
}

/// Whether an earlier run of this command has done the work. The history tells that from a mistyped name.
fn report_if_deleted(name: &str) -> bool {
    let last = catalog::history()
        .into_iter()
        .rfind(|one| one.volumes.contains(name))
        .filter(|one| one.command == format!("volume delete {name}"));
    let (Some(last), Ok(group)) = (last, manager::peek(&call::known_group())) else { return false };
    let awaited = || -> BTreeSet<String> {
        let is_it = |one: &Pending| matches!(&one.action, Action::Delete { volume, .. } if volume == name);
        stored::all().into_iter().filter(is_it).flat_map(|change| change.nodes).collect()
    };
    let mut names = awaited();
    if !names.is_empty() {
        // This delivers the deletion to the nodes that have returned.
        names.insert(palisade_os::hostname());
        Nodes::reach(&names, &lock_holder(&format!("delete {name}"), name));
    }
    let awaited = awaited();
    let (nodes, _) =
        Nodes::unlocked(&group.members.into_iter().map(|member| member.name).collect(), CONNECT_TIMEOUT);
    let is_deleted =
        nodes.results::<Overview>(&Task::Overview).into_iter().all(|(node, answer)| match answer {
            Ok(overview) => !overview.volumes.contains_key(name),
            Err(_) => last.outcome == Outcome::Done || awaited.contains(&node),
        });
    if is_deleted {
        report_pending(&awaited);
        outln!("{name}: already deleted");
    }
    is_deleted
}

/// Predicts [`chosen_leftovers`] and [`is_left_behind`] for the prompt, which must not hold a lock.
fn narrow_scope(args: &Args, target: &Target) -> Option<String> {
    let (nodes, _) = Nodes::unlocked(&target.names, PROMPT_TIMEOUT);
    if let Some(restored) = chosen_leftovers(&nodes, args).ok().filter(|found| !found.is_empty()) {
        return Some(format!("on {}, where it is the leftover of a deleted volume", listed(&restored)));
    }
    let inspect = Task::Inspect { name: args.name.clone(), disk: None };
    let is_left_behind = target.noted.is_none()
        && target.layout.is_some()
        && target.names.iter().any(|node| is_local(node))
        && nodes.survey(&inspect, &mut Errors::default()).iter().any(|(_, facts)| excludes_this_node(facts));
    is_left_behind.then(|| "on this node, which the others no longer include".to_owned())
}

/// The nodes whose [`palisade_node::leftover`] is to be removed: those of `--on`, or else this one. Fails if there are leftovers, and the
/// command may be meant for a newer volume.
fn chosen_leftovers(nodes: &Nodes, Args { name, on, id, .. }: &Args) -> Result<BTreeSet<String>> {
    let found = leftovers::find(nodes, name);
    let is_chosen =
        |node: &str| if on.is_empty() { is_local(node) } else { on.iter().any(|one| one == node) };
    let chosen: BTreeSet<String> = found.iter().filter(|node| is_chosen(node)).cloned().collect();
    if chosen.is_empty() || id.is_some() || on.iter().any(|node| !chosen.contains(node)) {
        leftovers::refuse(name, &found)?;
    }
    Ok(chosen)
}

/// Whether this node was removed or replaced while it was down. The volume then lives on, and is no longer its to delete.
fn is_left_behind(nodes: &Nodes, layout: &Layout, on: &[String]) -> Result<bool> {
    let name = &layout.name;
    let facts = nodes.each::<Facts>(|_| Some(Task::Inspect { name: name.clone(), disk: None }))?;
    let other = facts.iter().find(|(_, facts)| excludes_this_node(facts));
    let Some((node, _)) = other.filter(|_| layout.members.iter().any(|member| is_local(&member.host))) else {
        return Ok(false);
    };
    if !matches!(on, [only] if is_local(only)) {
        let hint = anyhow!("to remove only the copy on this node, add --on {}", palisade_os::hostname());
        view::check_same_volume(layout, &facts).map_err(|why| Errors::from(why).and(hint))?;
    }
    notice(&format!("'{name}' on {node} does not include this node; removing only the local copy"));
    Ok(true)
}

/// Fails if a chosen node cannot remove the volume. Warns of each disk that a removal would leave.
pub fn check(nodes: &Nodes, name: &str, is_chosen: impl Fn(&str) -> bool + Sync) -> Result<()> {
    let left = nodes.chosen::<Option<PathBuf>>(&is_chosen, &Task::CheckRemove { name: name.to_owned() })?;
    for (node, path) in left.into_iter().filter_map(|(node, path)| Some((node, path?))) {
        notice(&format!(
            "{node}: {} is missing or does not belong to '{name}'; not removing it",
            path.display()
        ));
    }
    for (node, text) in nodes.only(is_chosen).files(name) {
        if let Some(path) = edit::meta_disk(name, &text, &node) {
            notice(&format!("{node}: {path} has the external metadata of '{name}'; not removing it"));
        }
    }
    Ok(())
}
