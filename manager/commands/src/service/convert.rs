//! `palisade service convert`.
//!
//! Pacemaker restarts a resource whose agent differs from the one in its history. So the service is unmanaged for a moment, its
//! history is erased, and the new agents find it running.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use palisade_node::cib::{self, meta};
use palisade_node::example::cluster::{Cluster, Constraint, Primitive};
use palisade_node::example::volume::id;
use palisade_node::message::Task;
use palisade_node::pacemaker::Tool;
use palisade_node::service::edit::{self, META, PARAMETERS};
use palisade_node::service::in_cluster::Service;
use palisade_node::service::native::{self, Link};
use palisade_node::service::requirements::Question;
use palisade_node::service::{self as local, hold, mariadb, migration};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::Node;
use palisade_remote::operation;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::hold::Hold;
use palisade_remote::service::sessions::{check_ready, corosync_ms, lock};
use palisade_ui::{Errors, notice, outln};

use super::create::plan::check_ids;

/// How long a service stays unmanaged if the command is interrupted.
const HOLD_LIFETIME: Duration = Duration::from_secs(120);

const PROBE_TIMEOUT: Duration = Duration::from_secs(120);

/// Give a service Palisade's own resource agents, without restarting it
///
/// It then fails over faster, and leaves a node whose link to the clients is down. Your own parameters, timeouts and
/// constraints are kept. MariaDB's options are copied to its volume. If the command is interrupted, repeat it.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct Args {
    /// Name of the service
    name: Option<String>,
    /// Convert every service, one after the other
    #[arg(long)]
    all: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let local = Node::local()?;
    let pacemaker = Pacemaker(&local);
    if let Some(name) = &args.name {
        return convert(pacemaker, name);
    }
    let mut reasons = Errors::default();
    for Service { name, .. } in Service::all(&pacemaker.cib()?) {
        let result = operation::end(convert(pacemaker, &name));
        reasons.extend(Errors::from_iter(result.err()).messages().iter().map(|why| anyhow!("{name}: {why}")));
    }
    reasons.check()
}

fn convert(pacemaker: Pacemaker<'_>, name: &str) -> Result<()> {
    let (nodes, cib, service) = lock(pacemaker, "convert", name)?;
    let status = pacemaker.quorate_status()?;
    let is_resumed = hold::exists(&cib, &service.group);
    if !is_resumed {
        service.check_managed(&status)?;
    }
    for node in &service.replicas {
        ensure!(status.node(node).is_some_and(|node| node.is_online), "{node} is offline; start it");
    }
    check_ready(&nodes, &service, &Question { is_native: true, ..service.question(&cib)? })?;
    let replica = nodes.get(service.replicas.first().context("the service has no replica")?)?;
    let (old, additions) = (edit::copy_of(&cib, &service.group)?, additions(&cib, &service)?);
    let mut new = converted(Pacemaker(replica), &cib, &service, old.clone())?;
    let adoption = use_own_options(&cib, &service, &mut new)?;
    let without_requires = [&service.clone, &service.group]
        .into_iter()
        .filter(|id| cib.resource(id).is_some_and(|resource| meta(resource, "requires").is_none()));
    let without_requires: Vec<_> = without_requires.collect();
    let has_additions = !additions.resources.is_empty() || !additions.properties.is_empty();
    if new == old && !is_resumed && !has_additions && without_requires.is_empty() {
        outln!("{name}: already converted");
        return Ok(());
    }
    nodes.claim(Some(name), &Parties::of_cluster(&nodes))?;
    if let Some(task) = adoption {
        let node = service.runs_on(&status).with_context(|| {
            format!("its options can be copied only while it runs; run 'palisade service start {name}'")
        })?;
        nodes.get(node)?.request::<()>(&Task::Service(task))?;
        notice(&format!(
            "{node}: copied MariaDB's options to my.cnf on the volume; /etc/mysql no longer applies"
        ));
    }
    if new != old || is_resumed {
        exchange(pacemaker, &service, &old, &new)?;
    }
    for id in without_requires {
        let mut resource = edit::copy_of(&pacemaker.cib()?, id)?;
        edit::set_pair(&mut resource, META, "requires", "fencing");
        pacemaker.replace("resources", resource.to_xml())?;
    }
    if has_additions {
        pacemaker.load(&additions)?;
    }
    outln!("{name}: converted");
    Ok(())
}

/// Makes a MariaDB read its options from its volume. Returns the task that copies them there, unless it does so already.
fn use_own_options(cib: &Cib, service: &Service, group: &mut Element) -> Result<Option<local::Task>> {
    let Some(mount) = service.mount.as_ref().filter(|_| service.kind == "mariadb").map(PathBuf::from) else {
        return Ok(None);
    };
    let former = service.parameter(cib, "config").map(PathBuf::from);
    if former.as_ref().is_some_and(|path| path.starts_with(&mount)) {
        return Ok(None);
    }
    let server = edit::member(group, &id("mariadb", &service.name))?;
    edit::set_pair(server, PARAMETERS, "config", &mariadb::option_file(&mount).to_string_lossy());
    Ok(Some(local::Task::AdoptOptions { mount, former }))
}

/// What the service lacks outside its group and its clone.
fn additions(cib: &Cib, service: &Service) -> Result<Cluster> {
    let mut cluster = Cluster::default();
    if let (Some(ip), None) = (service.address, &service.link) {
        native::watch_link(&mut cluster, &service.name, ip);
        let rsc = Link::of(&service.name).clone;
        cluster.constraints.push(Constraint::OnlyOn {
            id: format!("{rsc}_nodes"),
            rsc,
            nodes: service.replicas.clone(),
        });
        check_ids(cib, &cluster, "rename it")?;
    }
    if cib::has_fence_agent(cib) && cib.property("stonith-max-attempts").is_none() {
        cluster.properties.push(("stonith-max-attempts", "INFINITY".to_owned()));
    }
    Ok(cluster)
}

/// The group with the agents of this release.
fn converted(replica: Pacemaker<'_>, cib: &Cib, service: &Service, mut group: Element) -> Result<Element> {
    let token_ms = corosync_ms(replica, "token")?;
    for id in service.members.iter().filter(|id| service.has_created(id)) {
        let member = edit::member(&mut group, id)?;
        let old = Primitive::new(id.clone(), agent_of(member));
        let mut new = Primitive::new(id.clone(), &old.agent);
        native::replace_agent(&mut new, token_ms);
        migration::prepare(&mut new);
        if let Some(("ocf:palisade", agent)) = new.agent.rsplit_once(':').filter(|_| new.agent != old.agent) {
            if let Some(parameter) = unknown_parameter(replica, member, &new.agent)? {
                notice(&format!("{id} keeps {}: {} has no parameter '{parameter}'", old.agent, new.agent));
                continue;
            }
            for (name, value) in [("class", "ocf"), ("provider", "palisade"), ("type", agent)] {
                edit::set_attribute(member, name, value);
            }
        } else if new.parameters.is_empty() {
            continue;
        }
        for (name, value) in &new.parameters {
            if cib.parameter(member, name).is_none() {
                edit::set_pair(member, PARAMETERS, name, value);
            }
        }
        convert_operations(member, &old, &new);
    }
    Ok(group)
}

/// As `ocf:heartbeat:IPaddr2`, of a primitive or of its history.
pub fn agent_of(resource: &Element) -> String {
    ["class", "provider", "type"].iter().filter_map(|key| resource.get(key)).collect::<Vec<_>>().join(":")
}

fn unknown_parameter(replica: Pacemaker<'_>, member: &Element, agent: &str) -> Result<Option<String>> {
    // It may have a DOCTYPE, which the parser refuses.
    let metadata = replica.run(Tool::CrmResource, &["--show-metadata", agent])?;
    let mut names = member.named(PARAMETERS).flat_map(Element::walk).filter_map(|pair| pair.get("name"));
    Ok(names.find(|name| !metadata.contains(&format!("<parameter name=\"{name}\""))).map(str::to_owned))
}

/// Changes the intervals and timeouts that are still the defaults.
fn convert_operations(member: &mut Element, old: &Primitive, new: &Primitive) {
    let Some(all) = member.children.iter_mut().find(|child| child.name == "operations") else { return };
    for (before, after) in old.operations().iter().zip(new.operations()) {
        let name = after.name;
        let times = [
            ("interval", before.interval_s, after.interval_s),
            ("timeout", before.timeout_s, after.timeout_s),
        ]
        .map(|(key, before, after)| (key, format!("{before}s"), format!("{after}s")));
        match &mut all.children.iter_mut().filter(|op| op.get("name") == Some(name)).collect::<Vec<_>>()[..] {
            [op] => {
                for (key, before, after) in &times {
                    if op.get(key) == Some(before) {
                        edit::set_attribute(op, key, after);
                    }
                }
            }
            [] if name.starts_with("migrate") => {
                let mut op = Element::new("op", &[("id", &format!("{}-{name}-0s", new.id)), ("name", name)]);
                op.attributes.extend(times.map(|(key, _, after)| (key.to_owned(), after)));
                all.children.push(op);
            }
            _ => {}
        }
    }
}

/// Replaces the members of the group, and puts the old ones back unless the new agents find the service as it was.
fn exchange(pacemaker: Pacemaker<'_>, service: &Service, old: &Element, new: &Element) -> Result<()> {
    // The clone too: while the group seems stopped, no stickiness keeps the Primary where it is.
    let unmanaged = ("maintenance", "true");
    let hold = Hold::new(pacemaker, service, unmanaged, Some(unmanaged), HOLD_LIFETIME);
    hold.during(Vec::new(), || {
        let node =
            pacemaker.wait(&format!("'{}' to be unmanaged", service.name), PROBE_TIMEOUT, |status| {
                hold.renew()?;
                let mut own = status.instances.iter().filter(|one| service.members.contains(&one.id));
                let is_idle = own.all(|one| !one.is_managed && !one.role.ends_with("ing"));
                Ok(is_idle.then(|| service.runs_on(status).map(str::to_owned)))
            })?;
        probe_with(pacemaker, service, &hold, new)?;
        let status = pacemaker.status()?;
        let failures = service.failures(&status).filter(|one| service.members.contains(&one.resource));
        let reasons: Errors =
            failures.map(|one| anyhow!("{}: {}: {}", one.node, one.resource, one.reason)).collect();
        if reasons.is_empty() && (node.is_none() || service.runs_on(&status) == node.as_deref()) {
            return Ok(());
        }
        probe_with(pacemaker, service, &hold, old)?;
        Err(reasons
            .and(anyhow!("rolled back, because the new agents did not find the service healthy"))
            .into())
    })
}

fn probe_with(pacemaker: Pacemaker<'_>, service: &Service, hold: &Hold<'_>, wanted: &Element) -> Result<()> {
    let mut group = edit::copy_of(&pacemaker.cib()?, &service.group)?;
    for member in wanted.named("primitive") {
        edit::member(&mut group, member.id().unwrap_or_default())?.clone_from(member);
    }
    pacemaker.replace("resources", group.to_xml())?;
    notice(&format!("{}: probing the resources", service.name));
    pacemaker.run(Tool::CrmResource, &["--refresh", "--resource", &service.group])?;
    pacemaker.wait(&format!("the probes of '{}'", service.name), PROBE_TIMEOUT, |_| {
        hold.renew()?;
        let cib = pacemaker.cib()?;
        let is_done = |node: &String| wanted.named("primitive").all(|member| is_probed(&cib, node, member));
        Ok(service.replicas.iter().all(is_done).then_some(()))
    })
}

/// Whether the history of a primitive on a node has only completed probes by its present agent.
fn is_probed(cib: &Cib, node: &str, member: &Element) -> bool {
    let states = cib.root().named("status").flat_map(|status| &status.children);
    let mut all = states.filter(|state| state.get("uname") == Some(node)).flat_map(Element::walk);
    let is_probe = |op: &Element| op.get("operation") == Some("monitor") && op.get("op-status") != Some("-1");
    all.find(|history| history.name == "lrm_resource" && history.id() == member.id()).is_some_and(|history| {
        let is_same = member.get("template").is_some() || agent_of(history) == agent_of(member);
        is_same && !history.children.is_empty() && history.children.iter().all(is_probe)
    })
}
