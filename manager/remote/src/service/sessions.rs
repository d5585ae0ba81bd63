//! What several commands ask of the nodes of a service.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_node::message::Task;
use palisade_node::pacemaker::Tool;
use palisade_node::service::files::Files;
use palisade_node::service::in_cluster::Service;
use palisade_node::service::requirements::{self, Findings, Question};
use palisade_node::service::{self as local, settings};
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_pacemaker::cib::Cib;
use palisade_ui::{Errors, notice};

use crate::departed;
use crate::nodes::{Node, Nodes};
use crate::operation::Holder;
use crate::pacemaker::Pacemaker;

/// The agent of NBD returns before the server listens.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(20);
const LISTEN_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a task without an answer on all nodes at once.
pub fn everywhere(nodes: &Nodes, task: local::Task) -> Result<()> {
    nodes.chosen::<()>(|_| true, &Task::Service(task)).map(drop)
}

/// Locks all nodes of a service, and then reads it.
pub fn lock(pacemaker: Pacemaker<'_>, command: &str, name: &str) -> Result<(Nodes, Cib, Service)> {
    let members = Service::find(&pacemaker.cib()?, name)?.nodes.into_iter().collect();
    let nodes = Nodes::connect(&members, &Holder::new(&format!("service {command} {name}")).of(&[name]))
        .map_err(|why| {
            Errors::from(why).and(anyhow!("nothing was changed; this command needs all nodes of '{name}'"))
        })?;
    departed::refuse(&departed::from_service(&nodes, name, &Vec::from_iter(members))?)?;
    let cib = pacemaker.cib()?;
    Service::find(&cib, name).map(|service| (nodes, cib, service))
}

/// The files of a service on each node.
pub fn read_files(nodes: &Nodes, name: &str) -> Result<Vec<(String, Files)>> {
    nodes.chosen(|_| true, &Task::Service(local::Task::ReadFiles(name.to_owned())))
}

/// Fails for all that the replicas among these nodes lack to run the service.
pub fn check_ready(nodes: &Nodes, service: &Service, question: &Question) -> Result<()> {
    let is_replica = |node: &str| service.replicas.iter().any(|replica| replica == node);
    let answers =
        nodes.chosen::<Findings>(is_replica, &Task::Service(local::Task::Readiness(question.clone())))?;
    let (first, own) = answers.first().context("the service has no replica")?;
    let mut reasons = Errors::default();
    for (node, theirs) in &answers {
        reasons.extend(theirs.errors(node));
        reasons.extend(requirements::mismatches(&question.kind, (first, own), (node, theirs)));
    }
    reasons.check()
}

/// Fails if a service that stops on one node would not start on the other, or on the same one. Silence is only a warning,
/// because Pacemaker may still reach that node.
///
/// Data that would stay behind is a warning too: the move may be urgent, or may lead back to that data.
pub fn check_restart(question: &Question, from: &str, to: &str) -> Result<()> {
    if let Some(part) = check_start(question, from, to)?.filter(|_| from != to) {
        notice(&format!("warning: {from}: some state does not move with '{}': {part}", question.name));
    }
    Ok(())
}

/// The same for a drill, which must not pass if data stays behind.
pub fn check_failover(question: &Question, from: &str, to: &str) -> Result<()> {
    match check_start(question, from, to)? {
        Some(part) => bail!("{from}: a failover would leave data behind: {part}"),
        None => Ok(()),
    }
}

/// Returns the data that the service has outside its volume.
fn check_start(question: &Question, from: &str, to: &str) -> Result<Option<String>> {
    let (both, mut silent) = Nodes::unlocked(&[from.to_owned(), to.to_owned()].into(), CONNECT_TIMEOUT);
    let answers =
        both.survey::<Findings>(&Task::Service(local::Task::Readiness(question.clone())), &mut silent);
    for why in silent.messages() {
        notice(&format!("warning: cannot fully check that '{}' would start on {to}: {why}", question.name));
    }
    let of = |name: &str| answers.iter().find(|(node, _)| node == name).map(|(_, found)| found);
    // What the active node lacks is a reason to leave it.
    let mut reasons = of(to).map_or_default(|theirs| theirs.errors(to));
    if let (Some(own), Some(theirs)) = (of(from), of(to)) {
        reasons.extend(requirements::mismatches(&question.kind, (from, own), (to, theirs)));
    }
    reasons.extend(of(from).and_then(|own| own.check_volume(&question.name).err()));
    reasons.check().map(|()| of(from).and_then(Findings::outside))
}

/// Fails if a service that has started on `node` has state outside its volume.
pub fn check_contained(node: &Node, question: Question) -> Result<()> {
    let found: Findings = node.request(&Task::Service(local::Task::Readiness(question)))?;
    found.outside().map_or(Ok(()), |part| Err(anyhow!("{}: {part}", node.name)))
}

/// Warns of the allowed networks that a database, which runs on `node`, would still refuse.
pub fn warn_of_refused_clients(node: &Node, question: &Question) {
    if let Some(path) = settings::hba_file(question) {
        let check = |network: &String| {
            node.request::<()>(&Task::Service(local::Task::CheckHba(path.clone(), network.clone()))).err()
        };
        question.settings.allow.iter().filter_map(check).collect::<Errors>().warn();
    }
}

/// Waits until a service that has just started on a node accepts connections there.
pub fn wait_listening(nodes: &Nodes, service: &Service, node: &str) -> Result<()> {
    let Some(endpoint) = service.endpoint() else { return Ok(()) };
    let (probe, deadline) =
        (Task::Service(local::Task::Probe(endpoint)), palisade_os::Deadline::after(LISTEN_TIMEOUT));
    while let Some(why) = nodes.get(node)?.request::<Option<String>>(&probe)? {
        ensure!(
            !deadline.is_over(),
            "{node}: the service has started, but does not answer at {endpoint}: {why}"
        );
        deadline.sleep(LISTEN_INTERVAL);
    }
    Ok(())
}

/// A timeout that Corosync runs with, such as `token`.
pub fn corosync_ms(pacemaker: Pacemaker<'_>, name: &str) -> Result<u32> {
    let printed = pacemaker.run(Tool::CorosyncCmapctl, &["-g", &format!("runtime.config.totem.{name}")])?;
    let value = printed.split_whitespace().last().and_then(|word| word.parse().ok());
    value.with_context(|| format!("cannot read Corosync's {name} timeout"))
}
