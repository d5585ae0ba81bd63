//! Compares a service that exists with the arguments of a repeated command. It changes nothing.

use anyhow::{Context, Result, anyhow};
use palisade_inspect::status::service;
use palisade_node::cib::primitives;
use palisade_node::message::Task;
use palisade_node::service as local;
use palisade_node::service::in_cluster::Service;
use palisade_node::service::kind::Kind;
use palisade_node::service::requirements::Question;
use palisade_node::service::settings::Settings;
use palisade_pacemaker::cib::Cib;
use palisade_remote::nodes::Nodes;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::sessions::read_files;
use palisade_ui::{Errors, outln};

use super::Args;
use crate::volume::create::{self, Existing};

/// Fails for each difference.
pub fn check(args: &Args, question: &Question, cib: &Cib, nodes: &Nodes) -> Result<()> {
    let (name, service) = (&args.name, Service::find(cib, &args.name)?);
    let mut found = differences(args, question, cib, &service);
    if let Kind::Guest(wanted) = &question.kind
        && found.is_empty()
    {
        let is_replica = |node: &str| service.replicas.iter().any(|replica| replica == node);
        let stored =
            nodes.chosen::<String>(is_replica, &Task::Service(local::Task::ReadGuest(name.clone())))?;
        let others = stored.iter().filter(|(_, definition)| definition != wanted);
        found.extend(others.map(|(node, _)| format!("{node} has another definition than --guest")));
    }
    let mut stored = Settings::of(cib, name);
    if !question.settings.files.is_empty() {
        stored.fill(name, &read_files(nodes, name)?)?;
    }
    let others =
        question.settings.files.iter().filter(|(file, wanted)| stored.files.get(file) != Some(wanted));
    found.extend(
        others.map(|(file, _)| {
            format!("it does not have this --{}; see 'palisade service set'", file.option())
        }),
    );
    let mut reasons: Errors =
        found.iter().map(|why| anyhow!("service '{name}' already exists, but differs: {why}")).collect();
    if let Some(size) = args.size {
        // The default depends on the nodes that the cluster had at the time.
        let chosen = service.nodes.iter().find(|node| !service.replicas.contains(node));
        let tiebreaker = args.tiebreaker.as_ref().or(chosen).cloned();
        let mut volume = create::Args::new(name, size, args.on.clone(), tiebreaker, args.pool.clone());
        volume.network = args.network;
        volume.live_migration = args.live_migration;
        let existing = Existing::find(nodes, &volume)?.with_context(|| {
            format!("service '{name}' already exists, but its volume is on other nodes or is being changed; see 'palisade status'")
        });
        reasons.ok(existing.and_then(|existing| existing.check(nodes, &volume)));
    }
    reasons.check()
}

fn differences(args: &Args, question: &Question, cib: &Cib, service: &Service) -> Vec<String> {
    let members = || primitives(cib).filter(|one| one.id().is_some_and(|id| service.has(id)));
    let parameter = |agent, name| {
        cib.parameter(members().find(|one| one.get("type") == Some(agent))?, name).map(str::to_owned)
    };
    let mut values = vec![
        ("its kind", Some(service.kind.clone()), Some(question.kind.example().to_owned())),
        ("--ip", service.address.map(|ip| ip.to_string()), question.address.map(|one| one.ip.to_string())),
        ("--mount", service.mount.clone(), question.filesystem.clone().map(|(at, _)| at)),
    ];
    if let Some(bits) = question.address.and_then(|address| address.prefix) {
        values.push(("the prefix of --ip", parameter("IPaddr2", "cidr_netmask"), Some(bits.to_string())));
    }
    if args.fstype.is_some() {
        values.push(("--fstype", parameter("Filesystem", "fstype"), args.fstype.clone()));
    }
    if let Kind::Unit(wanted) = &question.kind {
        values.push(("--unit", service.definition(cib).unit, Some(wanted.clone())));
    }
    let definition = service.definition(cib);
    if let Kind::Container(wanted) = &question.kind {
        values.push(("--container", definition.image, Some(wanted.image.clone())));
        values.push(("--data", definition.data, Some(wanted.data.clone())));
    }
    if !question.settings.allow.is_empty() {
        let found = Some(definition.allow.join(",")).filter(|all| !all.is_empty());
        values.push(("--allow", found, Some(question.settings.allow.join(","))));
    }
    // A guest has no agent to choose.
    if args.agents.is_some() && service.kind != "kvm" {
        let agents = if service.has_native_agents { "native" } else { "packaged" };
        values.push(("--agents", Some(agents.to_owned()), args.agents.clone()));
    }
    let shown = |value: Option<String>| value.unwrap_or_else(|| "none".to_owned());
    let differing = values.into_iter().filter(|(_, found, wanted)| found != wanted);
    differing
        .map(|(what, found, wanted)| format!("{what} is {}, not {}", shown(found), shown(wanted)))
        .collect()
}

pub fn report(name: &str, pacemaker: Pacemaker<'_>) -> Result<()> {
    let row = service::row(Service::find(&pacemaker.cib()?, name)?, &pacemaker.status()?);
    outln!("{name}: already exists ({}); nothing was changed", row.state);
    Ok(())
}
