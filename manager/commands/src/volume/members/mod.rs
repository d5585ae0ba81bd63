//! Changes which nodes a volume has, for `palisade volume` and `palisade node`. Many volumes can change at once.
//!
//! A node that runs the volume leaves only when its successor is in sync. One that is down leaves in the same change in
//! which its successor joins: two missing replicas would cost the others their quorum. It keeps its disk, because it may
//! have been thought dead wrongly.
//!
//! | file | job |
//! | --- | --- |
//! | [`plan`] | the checks, and what the new node gets; changes nothing |
//! | [`containers`] | keeps a container engine from deleting a volume that the old node has protected |
//! | [`copies`] | keeps a current replica in the volume while the others lack their copies |
//! | [`progress`] | waits for the resyncs |
//! | [`snapshots`] | copies the snapshots before the new node joins |
//! | [`votes`] | whether the volume has quorum after a node has joined, and keeps it when a running node leaves |

mod containers;
mod copies;
mod plan;
mod progress;
mod snapshots;
mod votes;

use anyhow::{Result, anyhow, bail};
use palisade_control::Role;
use palisade_node::message::Task;
use palisade_node::pending::Task as Step;
use palisade_node::state::{is_in_use, is_up_to_date};
use palisade_node::tool;
use palisade_remote::attempt::{self, Cancelled};
use palisade_remote::dry_run;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::state;
use palisade_remote::service::placement::ServiceNodes;
use palisade_remote::service::relocation;
use palisade_remote::view::{View, is_cut_off};
use palisade_ui::{Errors, notice};
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::layout::Layout;

use super::snapshot::{last_copy, schedule};
use super::wait_connected;
use plan::{Join, Snapshots, Start};

pub use plan::{Plan, Request, check_space};
pub use progress::wait_synced;

const RESUMABLE: &str = "fix the cause, and repeat the command to continue";

/// Carries out one plan.
pub fn execute(plan: Plan) -> Result<()> {
    check_space(std::slice::from_ref(&plan))?;
    dry_run::stop(|| plan.describe())?;
    start(&plan)?;
    complete(&[plan])
}

/// Adds the new node to the volume and brings it up there. Its resync then runs by itself.
pub fn start(plan: &Plan) -> Result<()> {
    let (view, name) = (&plan.view, plan.view.name());
    let mut parties = Parties::of_volume(&view.layout);
    if let Some(join) = &plan.join {
        if join.has_disk { &mut parties.core } else { &mut parties.others }.insert(join.host.clone());
    }
    view.nodes.claim(Some(name), &parties)?;
    containers::keep_protection(plan)?;
    let Some(join) = &plan.join else { return Ok(()) };
    let new = view.nodes.get(&join.host)?;
    let prepared;
    let view = if join.preparation.is_empty() {
        view
    } else {
        view.change_or_revert(&format!("keep {name} thin"), view.update(join.preparation.clone())?, None)?;
        prepared = view.again()?;
        &prepared
    };
    match &join.start {
        Start::Synced => {
            // It may have rebooted since its resync.
            if state(new, name)?.is_none() {
                let (_, text): (String, String) = new.request(&Task::ReadConfig { name: name.to_owned() })?;
                new.request::<()>(&Task::Adjust { name: name.to_owned(), text })?;
            }
            return Ok(());
        }
        Start::Resume => notice(&format!("{name}: resuming the interrupted operation")),
        Start::New(record) => new.request::<()>(&Task::RecordIntent(record.clone()))?,
    }
    let what = match &join.start {
        _ if !join.has_disk => "creating a diskless node",
        Start::New(record) if record.disk.is_none() => "attaching its old replica",
        _ => "creating a new replica",
    };
    notice(&format!("{}: {what} of {name}", join.host));
    let seeded;
    let view = if join.snapshots == Snapshots::Due {
        // No rollback: the other members have not changed, and the copies may have taken hours.
        let copied = snapshots::copy(view, join).and_then(|()| snapshots::finish(view, join));
        seeded = copied.map_err(|why| match why.is::<Cancelled>() {
            true => roll_back(view, join, why),
            false => Errors::from(why).and(anyhow!("{RESUMABLE}")).into(),
        })?;
        &seeded
    } else {
        view
    };
    let begin = || {
        if view.uses_tls(&view.text) {
            palisade_remote::certificates::run(&view.nodes, |node| {
                node == join.host || view.layout.member(node).is_some()
            })?;
        }
        let mut update = view.update(join.edits.clone())?;
        update.keeps_disk = true;
        if update.before != update.after {
            let summary = match &join.ousts {
                Some(old) => format!("replace {old} with {} in {name}", join.host),
                None => format!("add {} to {name}", join.host),
            };
            let change = if join.can_roll_back { View::change_or_revert } else { View::change };
            change(view, &summary, update, Some(&join.host))?;
        }
        new.request::<()>(&Task::Provision {
            name: name.to_owned(),
            starts_at_boot: join.is_async || !is_in_cluster(plan),
        })?;
        // They may have rejected it in an earlier attempt.
        let reconnect = Step::Reconnect { volume: name.to_owned(), peer: join.host.clone() };
        view.nodes.chosen::<()>(|host| view.state(host).is_some(), &Task::Pending(reconnect)).map(drop)
    };
    begin().map_err(|why| roll_back(view, join, why))
}

/// Waits until the new nodes are in sync, and then removes the old ones.
pub fn complete(plans: &[Plan]) -> Result<()> {
    let joins = || plans.iter().filter_map(|plan| Some((&plan.view, plan.join.as_ref()?)));
    for (view, join) in joins() {
        let layout = edit::read(view.name(), &edit::apply(view.name(), &view.text, &join.edits)?)?;
        wait_joined(view, &layout, &join.host).map_err(|why| roll_back(view, join, why))?;
    }
    joins().try_for_each(|(view, _)| votes::wait_quorum(view))?;
    let replicas = joins().filter(|(_, join)| join.has_disk);
    let replicas = replicas.map(|(view, join)| Ok((view.nodes.get(&join.host)?, view.name())));
    let replicas = Errors::try_collect(replicas)?;
    if let Some(first) = plans.first().filter(|_| !replicas.is_empty()) {
        let volumes = plans.iter().map(|plan| plan.view.name().to_owned()).collect();
        first.view.nodes.reserving(volumes, || progress::wait_synced(replicas)).map_err(|why| {
            let is_cancelled = why.is::<Cancelled>();
            joins().filter(|_| is_cancelled).fold(why, |why, (view, join)| roll_back(view, join, why))
        })?;
    }
    copies::wait_resyncs(plans)?;
    Errors::try_collect(plans.iter().map(finish)).map(drop)
}

/// Waits until a new node is connected to the members that are running. Without a disk, it needs only those with quorum.
fn wait_joined(view: &View, layout: &Layout, host: &str) -> Result<()> {
    let new = view.nodes.get(host)?;
    let is_running =
        |member: &str| view.state(member).is_some_and(|state| layout.is_replica(host) || !is_cut_off(state));
    if layout.is_replica(host) || state(new, view.name())?.is_some() {
        return wait_connected(new, layout, is_running);
    }
    // `palisade-tiebreaker` serves it there, and only engines can be asked.
    let mut others = layout.members.iter().filter(|member| member.host != host && is_running(&member.host));
    others.try_for_each(|member| wait_connected(view.nodes.get(&member.host)?, layout, |peer| peer == host))
}

fn finish(plan: &Plan) -> Result<()> {
    let name = plan.view.name().to_owned();
    plan.view.claim()?;
    let new = plan.join.as_ref().map(|join| plan.view.nodes.get(&join.host)).transpose()?;
    new.iter().try_for_each(|new| new.request::<()>(&Task::Commit { name: name.clone() }))?;
    let mut view = plan.view.again()?;
    if let Some(host) = plan
        .leaver
        .as_deref()
        .filter(|host| view.is_service() && view.state(host).is_some_and(|state| state.role == Role::Primary))
    {
        // If it had to leave because of new constraints, Pacemaker could restart the other replicas as well.
        relocation::leave(view.nodes.get(host)?, &name)?;
        view = view.again()?;
    }
    // Before the old node leaves, which may be the only other one that has it.
    if let Some(join) = plan.join.as_ref().filter(|join| join.has_disk) {
        schedule::extend_to(&view, &join.host)?;
        palisade_remote::backups::extend_to(&view, &join.host)?;
    }
    let leaver = plan.leaver.as_deref().filter(|host| view.layout.member(host).is_some());
    leaver.iter().for_each(|host| palisade_remote::backups::warn_of_leaver(&view, host));
    let mut edits = Vec::from_iter(leaver.map(|host| Edit::RemoveMember(host.to_owned())));
    let is_up = leaver.is_some_and(|host| view.state(host).is_some());
    // Unless the copy on another node is known to be as good, this may be the last chance to get at the data.
    let mut keeps_disk = !is_up || view.has_undecided_data() || view.verify_difference().is_some();
    if let Some(host) = leaver {
        if plan.copies_snapshots() {
            last_copy::check_leaver(&view, host, plan.force)?;
        }
        keeps_disk |= !view.has_equal_copy(host)?;
        votes::wait_dispensable(&view, view.current_replica(&[host])?, host)?;
        keeps_disk |= !view.layout.is_replica(host) || !copies::is_spare(&view, host, plan.force)?;
        if !is_up {
            edits.extend(plan::new_secret(&view, host)?);
        }
    }
    edits.extend(plan::quorum_edits(&view, plan, leaver)?);
    let mut update = view.update(edits)?;
    update.keeps_disk = keeps_disk;
    if view.is_service() {
        ServiceNodes::of(&view)?.place(&edit::apply(&name, &view.text, &update.edits)?)?;
    }
    if let Some(host) = leaver {
        if view.nodes.has(host)
            && state(view.nodes.get(host)?, &name)?.is_some_and(|state| state.role == Role::Primary)
        {
            bail!("{host}: '{name}' is in use; move its workload to another node, and repeat the command");
        }
        if !keeps_disk {
            last_copy::delete_spares(&view, host).warn();
        }
        // While only some nodes have dropped it, it could lead the others and end up as the only current copy.
        if is_up && view.layout.is_replica(host) {
            view.nodes.get(host)?.request::<()>(&Task::Down { name: name.clone() })?;
            let stopped = view.again()?;
            stopped.current_replica(&[host])?;
            update.generations = Some(stopped.generations());
        }
        notice(&if view.nodes.has(host) {
            format!("{host}: removing {name}")
        } else {
            format!("{name}: dropping {host}")
        });
    }
    if update.before != update.after {
        let summary = leaver
            .map_or_else(|| format!("set quorum of {name}"), |host| format!("remove {host} from {name}"));
        view.change(&summary, update, None)?;
    }
    // An engine refuses this while another one is still connected to that node, as it may have been during the change.
    if let Some(member) = leaver.and_then(|host| view.layout.member(host)) {
        let stays =
            |host: &str| host != member.host && view.state(host).is_some() && view.layout.is_replica(host);
        for node in view.nodes.only(stays).sessions {
            node.request::<()>(&Task::ForgetPeer { name: name.clone(), id: member.id })?;
        }
    }
    if view.is_service() {
        ServiceNodes::of(&view.again()?)?.unfence()?;
    }
    let is_in_cluster = is_in_cluster(plan);
    if is_in_cluster
        && !view.is_service()
        && plan.view.layout.main_site().hosts() != view.again()?.layout.main_site().hosts()
    {
        notice(&format!(
            "{name}: Pacemaker manages it; adapt 'clone-max' and its location constraints to the new nodes"
        ));
    }
    let is_in_cluster = is_in_cluster && !plan.join.as_ref().is_some_and(|join| join.is_async);
    new.iter().try_for_each(|new| new.request::<()>(&Task::Finish { name: name.clone(), is_in_cluster }))?;
    let gone = plan.join.as_ref().and_then(|join| join.ousts.as_deref()).or(leaver.filter(|_| keeps_disk));
    let disk = gone.filter(|host| !view.nodes.has(host)).and_then(|host| plan.view.layout.member(host));
    if let Some((host, disk)) = disk.and_then(|member| Some((&member.host, member.disk.as_ref()?))) {
        notice(&format!(
            "{host}: if it returns, it drops {name} and keeps the old data in {}",
            disk.display()
        ));
    }
    Ok(())
}

/// Pacemaker starts the volume, not systemd.
fn is_in_cluster(plan: &Plan) -> bool {
    plan.view.facts.iter().any(|(_, facts)| facts.is_in_cluster)
}

/// Takes a node out again that has only been added. Any other change stays, and the same command resumes it.
fn roll_back(view: &View, join: &Join, why: anyhow::Error) -> anyhow::Error {
    let (name, host) = (view.name(), &join.host);
    let undo = || {
        let view = view.again()?;
        if view.layout.member(host).is_some() {
            let may_have_writes =
                view.state(host).is_some_and(is_up_to_date) && !view.has_equal_copy(host)?;
            let is_still_used = || -> Result<bool> {
                Ok(tool::after_probes(|| state(view.nodes.get(host)?, name))?.as_ref().is_some_and(is_in_use))
            };
            if may_have_writes || view.state(host).is_some_and(is_in_use) && is_still_used()? {
                bail!("{host} is in use, or may have the newest data");
            }
            copies::check_undoable(&view, host)?;
            let update = view.update(vec![Edit::RemoveMember(host.clone())])?;
            view.change(&format!("remove {host} from {name}"), update, Some(host))?;
        }
        view.nodes.get(host)?.request::<()>(&Task::undo(name))
    };
    let is_cancelled = attempt::is_cancelled();
    let last = match join.can_roll_back.then(undo) {
        Some(Ok(())) => anyhow!("rolled back; {host} was not added to '{name}'"),
        Some(Err(obstacle)) => {
            if is_cancelled {
                attempt::stuck();
            }
            anyhow!("rollback failed: {obstacle:#}; repeat the command to continue")
        }
        None if is_cancelled => anyhow!(
            "{host} keeps its new disk, and a resync that has begun continues; repeat the command to finish, or see 'palisade volume remove-replica'"
        ),
        None => anyhow!("{RESUMABLE}"),
    };
    Errors::from(why).and(last).into()
}
