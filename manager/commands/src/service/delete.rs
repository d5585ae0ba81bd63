//! `palisade service delete`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use palisade_control::ResourceStatus;
use palisade_node::action::Action;
use palisade_node::message::{Facts, Task};
use palisade_node::service::constraints::{check_unshared, constraints};
use palisade_node::service::in_cluster::{self, Service};
use palisade_node::service::{self as local, Intent, settings};
use palisade_node::{inventory, state};
use palisade_os::Deadline;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::{self, Absent, Node, Nodes};
use palisade_remote::operation::Holder;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::Control;
use palisade_remote::service::sessions::everywhere;
use palisade_remote::view::{self, View};
use palisade_remote::{catalog, departed, dry_run};
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::edit::{Edit, has_service_options};
use palisade_volume::config::layout::check_name;

use crate::volume;

const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Stop a service and remove it from the cluster; its volume and data are kept
///
/// A node that is down catches up when it returns. If the command is interrupted, repeat it to resume.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the service
    pub name: String,
    /// Also delete the volume with all its data; type its name to confirm
    #[arg(long, value_name = "NAME")]
    pub delete_volume: Option<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let (name, local) = (&args.name, Node::local()?);
    check_name(name)?;
    if let Some(typed) = args.delete_volume.as_ref().filter(|typed| *typed != name) {
        bail!("the volume of this service is '{name}', not '{typed}'; nothing was removed");
    }
    let pacemaker = Pacemaker(&local);
    let cib = pacemaker.cib();
    let begun: Option<Intent> = local.request(&Task::Service(local::Task::ReadIntent(name.clone())))?;
    let is_known = cib.as_ref().is_ok_and(|cib| Service::find(cib, name).is_ok());
    let can_resume = begun.is_some() && cib.is_ok();
    if !is_known
        && !can_resume
        && let Some(view) = orphan(name)?
    {
        return release(args, &view);
    }
    let cib = cib?;
    let (is_loaded, is_guest, members) = match (Service::find(&cib, name), begun) {
        (Ok(service), _) => (true, service.kind == "kvm", service.nodes),
        (Err(_), Some(begun)) => (false, begun.is_guest, begun.nodes),
        (Err(_), None) if is_deleted(args) => {
            outln!("{name}: already deleted");
            return Ok(());
        }
        (Err(why), None) => bail!("{why}. After an interruption, run this on a node of its volume"),
    };
    let (nodes, absent) = lock(name, &members.iter().cloned().collect())?;
    let departed = departed::from_service(&nodes, name, &members)?;
    // The record of a deletion would mark their copies as leftovers.
    if args.delete_volume.is_some() {
        departed::refuse(&departed).map_err(|why| {
            Errors::from(why).and(anyhow!("'{name}' may still be in use; omit --delete-volume"))
        })?;
    }
    for node in &departed {
        notice(&format!("{node}: skipped: it has left this cluster"));
    }
    let nodes = nodes.only(|node| !departed.contains(node));
    let mut reasons = Errors::default();
    // Only the service's constraints keep a half-restored volume from being served.
    let facts = nodes.survey::<Facts>(&Task::Inspect { name: name.clone(), disk: None }, &mut reasons);
    view::check_finished_on(name, &facts)?;
    let view = if absent.is_empty() { None } else { view_without(&nodes, &absent, name, is_loaded)? };
    // Again, now that no other command can change it.
    let cib = pacemaker.cib()?;
    let service = is_loaded.then(|| Service::find(&cib, name)).transpose()?;
    if let Some(service) = &service {
        reasons.ok(check_unshared(&cib, service));
        reasons.ok(pacemaker.quorate_status().and_then(|status| service.check_managed(&status)));
    }
    if args.delete_volume.is_some() {
        reasons.ok(check_volume(&nodes, name, is_loaded));
    }
    reasons.check()?;

    let fate = if args.delete_volume.is_some() { "deleted with all its data" } else { "kept" };
    dry_run::stop(|| {
        [format!("{name}: would be stopped and removed from the cluster; its volume would be {fate}")]
    })?;
    nodes.claim(Some(name), &Parties::of_cluster(&nodes))?;
    let option = args.delete_volume.as_ref().map_or_default(|_| format!(" --delete-volume {name}"));
    let command = format!("palisade service delete {name}{option}");
    everywhere(
        &nodes,
        local::Task::RecordIntent(Intent { name: name.clone(), command, nodes: members, is_guest }),
    )?;
    if let Some(service) = &service {
        notice(&format!("stopping {name}"));
        remove_from_cluster(pacemaker, service, &nodes)?;
    }
    if args.delete_volume.is_some() {
        view.iter().try_for_each(|view| view.postpone(&format!("delete {name}"), view.deletion()?))?;
        if is_guest {
            everywhere(&nodes, local::Task::RemoveGuest(name.clone()))?;
        }
        delete_volume(&nodes, name)?;
    } else {
        take_back(&nodes, name, view.as_ref())?;
    }
    everywhere(&nodes, local::Task::RemoveIntent(name.clone()))?;
    match args.delete_volume {
        Some(_) => outln!("{name}: deleted with its volume"),
        None => {
            report_kept(name);
            if !settings::Settings::of(&cib, name).is_empty() {
                notice(
                    "its settings, such as --allow and TLS, are not kept; pass them again to a new service on this volume",
                );
            }
        }
    }
    Ok(())
}

/// The locked volume, if its service has lost its cluster.
fn orphan(name: &str) -> Result<Option<View>> {
    if !palisade_conf::text::read(inventory::file_of(name)).is_ok_and(|text| has_service_options(name, &text))
    {
        return Ok(None);
    }
    Ok(Some(View::lock(name, &[], &format!("service delete {name}"))?).filter(View::is_orphaned_service))
}

/// Turns the volume of a service that has lost its cluster into a plain one.
fn release(Args { name, delete_volume }: &Args, view: &View) -> Result<()> {
    if delete_volume.is_some() {
        bail!("no cluster runs '{name}'; omit --delete-volume, and then run 'palisade volume delete {name}'");
    }
    view.check_may_destroy()?;
    dry_run::stop(|| [format!("{name}: would no longer belong to a service; its data would be kept")])?;
    view.claim()?;
    take_back(&view.nodes, name, Some(view))?;
    everywhere(&view.nodes, local::Task::RemoveIntent(name.clone()))?;
    report_kept(name);
    Ok(())
}

/// Has systemd start the volume again, without the options of the service. `view` is for the nodes that are down.
fn take_back(nodes: &Nodes, name: &str, view: Option<&View>) -> Result<()> {
    if let Some(view) = view.filter(|view| view.is_service()) {
        let update = view.update(vec![Edit::RemoveServiceOptions])?;
        view.postpone(&format!("delete the service {name}"), Action::Update(update))?;
    }
    everywhere(nodes, local::Task::TakeBack(name.to_owned()))?;
    wait_available(nodes, name);
    Ok(())
}

fn report_kept(name: &str) {
    outln!("{name}: deleted; its data is kept. 'palisade volume delete {name}' removes that too");
}

/// Pacemaker has stopped the volume, so its nodes have to connect again. If they do not, `palisade status` says why.
fn wait_available(nodes: &Nodes, name: &str) {
    let deadline = Deadline::after(RECONNECT_TIMEOUT);
    let is_connected = |state: &ResourceStatus| {
        let mut peers = state.connections.iter().filter(|peer| nodes.has(&peer.name));
        !view::is_cut_off(state) && peers.all(|peer| state::is_connected(state, &peer.name))
    };
    for node in nodes.sessions.iter().filter(|node| matches!(nodes::state(node, name), Ok(Some(_)))) {
        let _ = volume::wait(node, name, "its peers", Some(deadline.left()), is_connected);
    }
}

/// Whether an earlier run of this command has done all the work.
fn is_deleted(Args { name, delete_volume }: &Args) -> bool {
    catalog::was_last(&format!("service delete {name}"), name)
        && (delete_volume.is_none() || palisade_remote::view::find_layout(name, &[]).is_err())
}

/// Locks the nodes of the service, and the asynchronous replicas of its volume, which the cluster does not know.
fn lock(name: &str, members: &BTreeSet<String>) -> Result<(Nodes, Absent)> {
    let holder = Holder::new(&format!("service delete {name}")).of(&[name]);
    let (nodes, absent) = Nodes::available(members, &holder)?;
    let facts =
        nodes.survey::<Facts>(&Task::Inspect { name: name.to_owned(), disk: None }, &mut Errors::default());
    let all = facts.into_iter().filter_map(|(_, facts)| facts.volume?.ok()).flat_map(|layout| layout.members);
    let remote: BTreeSet<String> = all.filter(|member| member.is_async).map(|member| member.host).collect();
    if remote.is_subset(members) {
        return Ok((nodes, absent));
    }
    drop(nodes);
    Nodes::available(&(members | &remote), &holder)
}

/// The volume, while some of its nodes are down. `None` if an interrupted command has removed it from the others.
fn view_without(nodes: &Nodes, absent: &Absent, name: &str, is_loaded: bool) -> Result<Option<View>> {
    let facts = nodes.each::<Facts>(|_| Some(Task::Inspect { name: name.to_owned(), disk: None }))?;
    let Some(layout) = facts.into_iter().find_map(|(_, facts)| facts.volume?.ok()) else {
        if !is_loaded {
            return Ok(None);
        }
        bail!(absent.iter().map(|(node, reason)| anyhow!("{node}: {reason}")).collect::<Errors>());
    };
    let view = View::of(nodes, absent, &layout)?;
    view.check_may_destroy().map(|()| Some(view))
}

/// Fails if a node has another volume of this name, or if anything but the service uses it.
fn check_volume(nodes: &Nodes, name: &str, is_loaded: bool) -> Result<()> {
    let facts = nodes.each::<Facts>(|_| Some(Task::Inspect { name: name.to_owned(), disk: None }))?;
    if let Some(layout) = facts.iter().find_map(|(_, facts)| facts.volume.clone()?.ok()) {
        palisade_remote::view::check_same_volume(&layout, &facts)?;
    }
    volume::delete::check(nodes, name, |_| true)?;
    if is_loaded { Ok(()) } else { check_unused(nodes, name) }
}

/// A volume may still be mounted where an interrupted command prepared it; that does not count.
fn check_unused(nodes: &Nodes, name: &str) -> Result<()> {
    everywhere(nodes, local::Task::Release(name.to_owned()))?;
    volume::wait_unused(nodes, name, state::is_open, "unmount it there")
}

pub fn delete_volume(nodes: &Nodes, name: &str) -> Result<()> {
    check_unused(nodes, name)?;
    everywhere(nodes, local::Task::PruneFiles(name.to_owned(), Vec::new()))?;
    let edit = palisade_remote::leftovers::destruction(nodes, name, None);
    palisade_remote::wipe::Removal::decide(nodes, name)
        .execute(nodes)
        .map(|()| nodes.remove_entry_by(name, edit))
}

/// Stops the service and its volume, and then removes them from the CIB in one change.
pub fn remove_from_cluster(pacemaker: Pacemaker<'_>, service: &Service, nodes: &Nodes) -> Result<()> {
    service.release_hold(pacemaker)?;
    let before = pacemaker.status()?;
    for id in service.resources().rev() {
        service.set_role(pacemaker, id, "Stopped")?;
    }
    // A start that was in progress may still fail, which does not matter here.
    pacemaker.wait(&format!("'{}' to stop", service.name), in_cluster::ACTION_TIMEOUT, |status| {
        if let Some(failure) =
            service.failures(status).find(|one| one.action == "stop" && !before.failures.contains(one))
        {
            notice(&format!(
                "{}: cannot stop {}; Pacemaker fences that node",
                failure.node, failure.resource
            ));
            bail!(
                "'{0}' did not stop; run 'palisade service delete {0}' when the node is back",
                service.name
            );
        }
        Ok(service.primitives().all(|id| status.active(id).next().is_none()).then_some(()))
    })?;
    // A later service of this name would inherit them.
    service.clear_failures(pacemaker, &pacemaker.status()?)?;
    let cib = pacemaker.cib()?;
    if let Some(unit) = service.definition(&cib).unit {
        let is_replica = |node: &str| service.replicas.iter().any(|replica| replica == node);
        everywhere(&nodes.only(is_replica), local::Task::ReleaseUnit(unit))?;
    }
    let own = constraints(&cib, service).filter(|(_, is_own)| *is_own).map(|(id, _)| id);
    pacemaker.remove(&own.chain(service.resources()).collect::<Vec<_>>())
}
