//! `palisade upgrade`: switches all nodes to the installed version, one at a time.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_api::call;
use palisade_inspect::status::{self, Status};
use palisade_node::message::{self, Task};
use palisade_node::overview;
use palisade_node::upgrade::{self as local, Engine, Facts};
use palisade_os::{Deadline, file};
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::{Node, Nodes};
use palisade_remote::operation::Holder;
use palisade_remote::{attempt, catalog, departed, discover, leftovers};
use palisade_ui::{Errors, notice, outln};

use crate::node::maintenance;

/// How long the volumes may lack redundancy after a step, while no resync runs.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// A node that has just restarted its engines may be busy.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);
/// A short wait after a step is normal, and is not reported.
const QUIET_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub fn run(is_dry_run: bool) -> Result<()> {
    let names = discover::overviews().into_keys().collect();
    let nodes = Nodes::connect(&names, &Holder::new("upgrade"))?;
    departed::refuse(&departed::from_cluster(&nodes)?)?;
    let mut reasons = Errors::default();
    let mut all: Vec<(String, Facts)> = Vec::new();
    for (node, facts) in nodes.results::<Facts>(&Task::Upgrade(local::Task::Inspect)) {
        match facts {
            Ok(facts) if facts.version == palisade_os::version!() => all.push((node, facts)),
            Ok(_) => reasons.push(anyhow!(
                "{node}: has another version than this node ({}); install the same one",
                palisade_os::version!()
            )),
            Err(why) => reasons.push(why),
        }
    }
    reasons.check()?;
    if !is_dry_run {
        if !attempt::is_retry() {
            file::create_dirs(&palisade_control::runtime_dir())?;
            std::fs::write(begun_mark(), "").context("cannot note the start of the upgrade")?;
        }
        nodes.claim(None, &Parties::loosely(&nodes))?;
        import_volumes(&nodes)?;
    }
    drop(nodes);
    all.retain(|(_, facts)| !facts.engines.is_empty() || !facts.daemons.is_empty());
    // A fault of the new version shows on a Secondary first.
    all.sort_by_key(|(_, facts)| facts.engines.iter().filter(|engine| engine.is_primary).count());
    for (node, facts) in &all {
        let old = facts.engines.iter().map(|engine| &engine.resource).chain(&facts.daemons);
        notice(&format!("{node}: to upgrade: {}", palisade_ui::text::listed(old)));
    }
    let interrupted = maintenance::interrupted_restarts()?;
    for node in &interrupted {
        notice(&format!("{node}: to take out of maintenance, after an interrupted upgrade"));
    }
    if is_dry_run && !(all.is_empty() && interrupted.is_empty()) {
        return Ok(());
    }
    interrupted.iter().try_for_each(|node| maintenance::set(node, false))?;
    ensure!(
        all.is_empty() || file::exists(&begun_mark()),
        "this node has rebooted during the upgrade; check that the new version is not the cause, and repeat the command"
    );
    for (name, _) in &all {
        upgrade_node(name).map_err(|why| {
            Errors::from(why).and(anyhow!("stopped at {name}; fix the cause, and repeat the command"))
        })?;
        outln!("{name}: upgraded");
    }
    outln!("All nodes run version {}.", palisade_os::version!());
    Ok(())
}

/// Exists if an upgrade was started on this node since its last boot.
fn begun_mark() -> PathBuf {
    palisade_control::runtime_dir().join("upgrade-begun")
}

fn upgrade_node(name: &str) -> Result<()> {
    let status = redundant()?;
    let names = status.nodes.iter().map(|node| node.name.clone()).collect();
    let nodes = Nodes::connect(&names, &Holder::new("upgrade"))?;
    let node = nodes.get(name)?;
    let facts: Facts = node.request(&Task::Upgrade(local::Task::Inspect))?;
    let mut left: BTreeMap<String, (Engine, String)> = BTreeMap::new();
    for engine in facts.engines {
        match step(node, local::Task::ReplaceEngine(engine.resource.clone()))? {
            Ok::<String, String>(done) => notice(&format!("{name}: {}: {done}", engine.resource)),
            Err(why) => drop(left.insert(engine.resource.clone(), (engine, why))),
        }
    }
    let is_service = |resource: &str| status.services.iter().any(|service| service.name == resource);
    let has_services = left.keys().any(|resource| is_service(resource));
    left.retain(|resource, _| !is_service(resource));
    for (resource, (engine, why)) in &left {
        let volume = status.volumes.iter().find(|volume| volume.name == *resource);
        let is_used_elsewhere = volume.is_some_and(|volume| !volume.in_use_on.is_empty());
        if engine.is_in_use {
            bail!(
                "{name}: '{resource}' is in use, and its engine cannot be replaced live: {why} Move its workload to another node"
            );
        } else if is_used_elsewhere
            && volume.is_some_and(|volume| volume.cannot_lose.iter().any(|node| node == name))
        {
            bail!(
                "{name}: '{resource}' would stop without this node, and its engine cannot be replaced live: {why} Stop using it"
            );
        }
        step::<()>(node, local::Task::RestartEngine(resource.clone()))?;
        notice(&format!("{name}: {resource}: restarted"));
    }
    for unit in facts.daemons {
        redundant()?;
        step::<()>(node, local::Task::RestartDaemon(unit.clone()))?;
        notice(&format!("{name}: {unit}: restarted"));
    }
    // Maintenance takes the locks itself.
    drop(nodes);
    if has_services {
        redundant()?;
        notice(&format!("{name}: restarting the volumes of its services"));
        maintenance::restart(name)?;
    }
    redundant().map(drop)
}

fn step<T: serde::de::DeserializeOwned>(node: &Node, task: local::Task) -> Result<T> {
    node.request(&Task::Upgrade(task))
}

/// Waits until every volume has all its copies and votes, and every service runs.
fn redundant() -> Result<Status> {
    let mut deadline = Deadline::after(RECOVERY_TIMEOUT);
    let mut quiet = Some(Deadline::after(QUIET_WAIT));
    loop {
        attempt::check_cancelled()?;
        let status = status::gather(Some(STATUS_TIMEOUT));
        let volumes = status.volumes.iter().filter(|volume| !volume.is_whole());
        let mut reasons: Errors = volumes
            .map(|volume| anyhow!("'{}' is {}; see 'palisade status'", volume.name, volume.state))
            .collect();
        let services =
            status.services.iter().filter(|service| !matches!(&*service.state, "running" | "stopped"));
        reasons
            .extend(services.map(|service| anyhow!("the service '{}' is {}", service.name, service.state)));
        // The volumes of a node that has not answered may be missing from the list.
        reasons.extend(
            status.nodes.iter().filter_map(|node| Some(anyhow!("{}: {}", node.name, node.error.as_ref()?))),
        );
        if reasons.is_empty() {
            return Ok(status);
        }
        let standby = status.nodes.iter().filter(|node| node.state == "maintenance");
        reasons.extend(standby.map(|node| {
            anyhow!("{0} is in maintenance; run 'palisade node maintenance {0} off'", node.name)
        }));
        if quiet.take_if(|quiet| quiet.is_over()).is_some() {
            reasons.messages().iter().for_each(|why| notice(&format!("waiting: {why}")));
        }
        if status.volumes.iter().any(|volume| !volume.resyncs.is_empty()) {
            deadline = Deadline::after(RECOVERY_TIMEOUT);
        } else if deadline.is_over() {
            bail!(reasons);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Enters the volumes of earlier releases in the record. One that commands cannot change, or of another group, stays out.
fn import_volumes(nodes: &Nodes) -> Result<()> {
    let (home, _) = nodes.operation().home()?;
    let (group, mut known) = (home.manager(call::known_group())?, home.manager(call::volumes())?);
    let is_member = |node: &str| group.members.iter().any(|member| member.name == node);
    for (node, overview) in nodes.chosen::<overview::Overview>(is_member, &Task::Overview)? {
        for name in overview.volumes.into_keys() {
            if known.iter().any(|entry| entry.name == name && entry.nodes.contains(&node)) {
                continue;
            }
            if let Err(why) = leftovers::check(nodes, &name) {
                Errors::from(why).warn();
                continue;
            }
            let facts: message::Facts =
                nodes.get(&node)?.request(&Task::Inspect { name: name.clone(), disk: None })?;
            if let Some(layout) = facts.volume.and_then(Result::ok).filter(|layout| layout.is_replica(&node))
            {
                nodes.claim_unchecked(
                    Some(&name),
                    &Parties { volume: Parties::of_volume(&layout).volume, ..Parties::default() },
                )?;
                known.push(catalog::entry(&layout));
            }
        }
    }
    Ok(())
}
