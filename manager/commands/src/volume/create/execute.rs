//! Creates a planned volume on its nodes, or rolls it back.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use palisade_control::{Guarantee, ResourceStatus, Role};
use palisade_node::message::{Change, Facts, IntentRecord, Task};
use palisade_node::state::all_up_to_date;
use palisade_remote::nodes::{Node, Nodes, Unreachable, state};
use palisade_remote::pending;
use palisade_remote::view::report_pending;
use palisade_ui::{Errors, notice};
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::layout::Layout;
use palisade_volume::storage::Disk;

use super::{Args, Plan};
use crate::volume::delete::deletion_of_unfinished;
use crate::volume::{CONNECT_TIMEOUT, wait, wait_connected};

const GUARANTEE_TIMEOUT: Duration = Duration::from_secs(2);
const UNFINISHED: &str = "Repeat the command to continue, or run 'palisade volume delete' to clean up.";

/// Runs once the nodes have recorded their disks. Returns whether it has created them, all with the same data.
type Seeding<'s> = &'s dyn Fn() -> Result<bool>;

/// Creates the volume. Returns whether its disks are equal without a resync.
pub fn execute(nodes: &Nodes, args: &Args, plan: &Plan) -> Result<bool> {
    plan.execute_with(nodes, args, None, &|| Ok(false))
}

impl Plan {
    /// The disk that each replica gets.
    pub fn disks(&self) -> impl Iterator<Item = (&String, &Disk)> {
        self.facts.iter().filter_map(|(node, facts)| Some((node, &facts.disk.as_ref()?.as_ref().ok()?.disk)))
    }

    /// Whether no earlier command has come as far as data.
    fn is_unused(&self) -> bool {
        let is_unused = |facts: &Facts| {
            facts.unfinished.as_ref().map_or(facts.volume.is_none(), |begun| !begun.is_committed)
        };
        self.facts.iter().all(|(_, facts)| is_unused(facts))
    }

    /// As [`execute`], with a `comment` as the second line of the file.
    pub fn execute_with(
        &self,
        nodes: &Nodes,
        args: &Args,
        comment: Option<&str>,
        seed: Seeding<'_>,
    ) -> Result<bool> {
        let (name, user) = (&args.name, args.user());
        if !self.is_new && self.is_unused() {
            palisade_remote::wipe::check_resumable(nodes, name)?;
        }
        let mut text = args.platform.apply(name, args.text(&self.layout)?)?;
        if let Some(comment) = comment {
            text = text.replacen('\n', &format!("\n{comment}\n"), 1);
        }
        if args.uses_tls {
            palisade_remote::certificates::run(nodes, |_| true)?;
            text = edit::apply(name, &text, &[Edit::set("net", "tls", "yes")])?;
        }
        let assume_clean = provision(nodes, &self.layout, text.clone(), &self.facts, seed)
            .inspect_err(|_| roll_back(nodes, name, self.is_unused().then_some(&text), false))?;
        format_and_mount(nodes.get(user)?, args, self.is_new).inspect_err(|_| {
            // A volume that an earlier command began may have been used since. With a node gone, the command can be repeated.
            let is_idle = |node: &Node| {
                let is_used = |state: ResourceStatus| node.name != user && state.role == Role::Primary;
                state(node, name).is_ok_and(|state| !state.is_some_and(is_used))
            };
            roll_back(nodes, name, None, self.is_new && nodes.sessions.iter().all(is_idle));
        })?;
        nodes
            .each::<()>(|_| Some(Task::Finish { name: name.clone(), is_in_cluster: false }))
            .inspect_err(|_| notice(UNFINISHED))?;
        Ok(assume_clean)
    }
}

/// Brings the volume up on all nodes. Returns whether the disks are equal without a resync.
fn provision(
    nodes: &Nodes,
    layout: &Layout,
    text: String,
    facts: &[(String, Facts)],
    seed: Seeding<'_>,
) -> Result<bool> {
    let name = &layout.name;
    let one = |task: fn(String) -> Task| move |_: &_| Some(task(name.clone()));
    let hosts: Vec<&str> = layout.members.iter().map(|member| member.host.as_str()).collect();
    notice(&format!("{}: creating disks, configuration and metadata", hosts.join(", ")));
    let claim = palisade_os::random_hex()?;
    // The file must be identical on all nodes, even if another version began this command and words its comments differently.
    let begun = facts.iter().find_map(|(_, facts)| facts.unfinished.as_ref());
    let text = begun.map_or(text, |record| record.text.clone());
    nodes.each::<()>(|node| {
        let (_, facts) = facts.iter().find(|(name, _)| *name == node.name)?;
        // Its own note says how far it came.
        if facts.unfinished.is_some() {
            return None;
        }
        let disk = facts.disk.as_ref().and_then(|planned| Some(planned.as_ref().ok()?.disk.clone()));
        let (layout, text) = (layout.clone(), text.clone());
        // An interrupted command had ended on a node that has the volume without a note.
        let is_finished = facts.volume.is_some();
        Some(Task::RecordIntent(Box::new(IntentRecord {
            claim: (!is_finished).then(|| claim.clone()),
            has_metadata: is_finished,
            is_committed: is_finished,
            ..IntentRecord::new(Change::Create, layout, text, disk)
        })))
    })?;
    let is_seeded = seed()?;
    nodes.each::<()>(one(|name| Task::Provision { name, starts_at_boot: false }))?;

    notice("connecting the nodes");
    let replicas: Vec<&str> = layout.replicas().map(|member| member.host.as_str()).collect();
    let first = nodes.get(replicas.first().copied().unwrap_or_default())?;
    wait_connected(first, layout, |_| true)?;

    // From here on it may hold data.
    nodes.each::<()>(one(|name| Task::Commit { name }))?;
    // A volume without any peer gets its first generation by a forced promotion.
    let assume_clean = layout.members.len() > 1
        && facts
            .iter()
            .filter_map(|(_, facts)| facts.disk.as_ref()?.as_ref().ok())
            .all(|planned| planned.is_zeroed || is_seeded);
    first.request::<()>(&Task::InitialSync { name: name.clone(), assume_clean })?;
    if assume_clean {
        wait(first, name, "all disks to become UpToDate", Some(CONNECT_TIMEOUT), all_up_to_date)?;
        wait_guaranteed(first, name);
    }
    Ok(assume_clean)
}

/// The guarantee follows the last connection between the peers, which the first write should not overtake.
fn wait_guaranteed(node: &Node, name: &str) {
    let is_decided = |state: &ResourceStatus| {
        state.devices.iter().all(|device| device.guarantee != Some(Guarantee::Waiting))
    };
    // The volume works without it, and `status` shows that it is missing.
    let _ = wait(node, name, "the guarantee", Some(GUARANTEE_TIMEOUT), is_decided);
}

fn format_and_mount(user: &Node, args: &Args, is_new: bool) -> Result<()> {
    let name = &args.name;
    if let Some(kind) = &args.mkfs {
        notice(&format!("{}: creating a file system ({kind})", user.name));
        user.request::<()>(&Task::Format { name: name.clone(), kind: kind.clone(), is_new })?;
    }
    if let Some(at) = &args.mount {
        user.request::<()>(&Task::Mount { name: name.clone(), at: at.clone() })?;
    }
    Ok(())
}

/// Undoes the creation. A node that cannot do that keeps its intent record, from which the same command resumes.
/// With the `text` of a volume that never had data, a node that was lost deletes it when it returns.
fn roll_back(nodes: &Nodes, name: &str, text: Option<&str>, data: bool) {
    let results = nodes.results::<()>(&Task::Remove { name: name.to_owned(), data, seen: None });
    let failed = Vec::from_iter(results.into_iter().filter_map(|(node, result)| Some((node, result.err()?))));
    // Then the others have forgotten the volume, and no later command could delete it there.
    let are_lost =
        failed.len() < nodes.sessions.len() && failed.iter().all(|(_, why)| why.is::<Unreachable>());
    let lost: BTreeSet<String> = failed.iter().map(|(node, _)| node.clone()).collect();
    let postpone = |text| {
        pending::store(nodes, &format!("delete {name}"), deletion_of_unfinished(name, text)?, lost.clone())
    };
    if failed.is_empty() {
        nodes.remove_entry(name);
    } else if are_lost && text.is_some_and(|text| postpone(text).is_ok()) {
        report_pending(&lost);
    } else {
        let reasons: Errors = failed.into_iter().map(|(_, why)| why).collect();
        reasons.messages().iter().for_each(|why| notice(&format!("rollback failed: {why}")));
        return notice(UNFINISHED);
    }
    notice("Rolled back; the volume was not created.");
}
