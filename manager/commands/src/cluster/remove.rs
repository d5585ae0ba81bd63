//! Removes a node from Corosync and Pacemaker, for `palisade node remove` and `replace`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use palisade_node::action::Action;
use palisade_node::cib;
use palisade_node::cluster::corosync::Conf;
use palisade_node::cluster::{self as local, BACKUPS, Facts};
use palisade_node::message::Task;
use palisade_node::pacemaker::Tool;
use palisade_node::service::in_cluster::Service;
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::status::Status;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::{Absent, Node, Nodes};
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::{departed, pending};
use palisade_ui::text::listed;
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::is_local;

use super::{fencing, on};

const FORGET_TIMEOUT: Duration = Duration::from_secs(60);

/// Fails if a node could not leave the cluster, even after it has left all volumes. `joining` nodes will be added first.
pub fn check(absent: &Absent, old: &str, joining: usize) -> Result<()> {
    Conf::check_ours()?;
    if is_local(old) {
        bail!("a node cannot remove itself; run the command on another node");
    }
    let local = Node::local()?;
    let (cib, status, conf) =
        (Pacemaker(&local).cib()?, Pacemaker(&local).quorate_status()?, Conf::installed()?);
    if status.node(old).is_none() && !conf.node_names().contains(old) {
        bail!("{old} is not a node of cluster '{}'", conf.name());
    }
    let staying = conf.without_node(old)?.node_names();
    let is_online = status.node(old).is_some_and(|node| node.is_online);
    let needed = absent.iter().filter(|(node, _)| staying.contains(*node) || *node == old && is_online);
    let mut reasons: Errors = needed.map(|(node, reason)| anyhow!("{node}: {reason}")).collect();
    reasons.ok(check_fenced(old, &status));
    match staying.len() + joining {
        ..2 => reasons.push(anyhow!(
            "a cluster needs at least two nodes; use 'palisade cluster destroy {}'",
            conf.name()
        )),
        2 if !fencing::has_device(&cib) => reasons.push(anyhow!(
            "two nodes would remain, and could not fence each other; first add another node, or a fence device"
        )),
        _ => {}
    }
    reasons.check()
}

pub fn execute(nodes: &Nodes, absent: &Absent, old: &str) -> Result<()> {
    let local = Node::local()?;
    let pacemaker = Pacemaker(&local);
    let mut reasons: Errors = check(absent, old, 0).err().into_iter().collect();
    let before = Conf::installed()?;
    reasons.ok(check_unused(&nodes.only(|node| node != old), &pacemaker.cib()?, &before, old));
    let conf = before.without_node(old)?;
    let nodes = &nodes.only(|node| node == old || conf.node_names().contains(node));
    reasons.ok(departed::refuse(&departed::from_cluster(&nodes.only(|node| node != old))?));
    reasons.check()?;

    nodes.claim(None, &Parties::of_cluster(&nodes.only(|node| node != old)))?;
    // A node that was reinstalled under the same name may belong to another cluster by now.
    let ask = |node: &Node| node.request::<Facts>(&Task::Cluster(local::Task::Inspect));
    let own = ask(&local)?;
    let is_member = |facts: Facts| facts.is_in_cluster_of(&own) == Some(true);
    let is_cleaned = nodes.get(old).and_then(ask).is_ok_and(is_member);
    if is_cleaned {
        notice(&format!("{old}: stopping Pacemaker and Corosync"));
        on(nodes, |node| node == old, local::Task::Stop)?;
        on(nodes, |node| node == old, local::Task::Unconfigure)?;
    } else if !nodes.has(old) && before.node_names().contains(old) {
        postpone_leaving(nodes, old, &before, own.key.clone())?;
    }
    fencing::ensure_delay(pacemaker, &conf.node_names())?;
    on(nodes, |node| node != old, local::Task::Update(conf.text()))?;
    pacemaker.run(Tool::CorosyncCfgtool, &["-R"])?;
    forget(nodes, pacemaker, old)?;
    outln!("{old}: removed from cluster '{}'", conf.name());
    if is_cleaned {
        notice(&format!("Its configuration was moved to {BACKUPS} there."));
    }
    Ok(())
}

/// Has a node that is down leave the cluster when it returns.
pub fn postpone_leaving(nodes: &Nodes, old: &str, conf: &Conf, key: Option<Vec<u8>>) -> Result<()> {
    let action = Action::LeaveCluster { key, members: conf.node_names() };
    pending::store(nodes, &format!("leave cluster {}", conf.name()), action, [old.to_owned()].into())
        .map(drop)
}

/// Removes a node from Pacemaker that Corosync no longer has.
///
/// `crm_node` of Pacemaker 2.1 may exit before the controller has read its request. A controller that remembers the node
/// puts it back into the CIB, and after the next cold start nothing runs until that node is fenced.
pub fn forget(nodes: &Nodes, pacemaker: Pacemaker<'_>, old: &str) -> Result<()> {
    let lists_it = |node: &Node| {
        let list = Pacemaker(node).run(Tool::CrmNode, &["--list"]).unwrap_or_default();
        list.lines().any(|line| line.split_whitespace().nth(1) == Some(old))
    };
    pacemaker.wait(&format!("Pacemaker to forget {old}"), FORGET_TIMEOUT, |status| {
        if status.node(old).is_none() && !nodes.sessions.iter().any(lists_it) {
            return Ok(Some(()));
        }
        let remove = |at: Pacemaker<'_>| at.run(Tool::CrmNode, &["--force", "--remove", old]);
        // Any controller passes the request on, and a busy one may miss it every time.
        nodes.sessions.iter().filter(|node| node.name != old).for_each(|node| drop(remove(Pacemaker(node))));
        remove(pacemaker).map(|_| None)
    })
}

pub fn check_fenced(old: &str, status: &Status) -> Result<()> {
    if status.node(old).is_some_and(|node| node.is_unclean) {
        bail!("{old} is lost and not fenced; if it is powered off, run 'stonith_admin --confirm {old}'");
    }
    Ok(())
}

/// Fails for the services of a node, and for the volumes that `fence_palisade` could not fence without it.
fn check_unused(others: &Nodes, cib: &Cib, conf: &Conf, old: &str) -> Result<()> {
    let services =
        Service::all(cib).into_iter().filter(|service| service.nodes.iter().any(|node| node == old));
    let mut names: BTreeSet<String> = services.map(|service| service.name).collect();
    if cib::has_fence_agent(cib) {
        let members = conf.without_node(old)?.node_names();
        let task = Task::Fence(palisade_node::fence::Task { members, ..Default::default() });
        let reports = others.survey::<palisade_node::fence::Report>(&task, &mut Errors::default());
        names.extend(reports.into_iter().flat_map(|(_, report)| report.unsuitable));
    }
    if !names.is_empty() {
        bail!(
            "{old} is still needed by {}; use 'palisade node remove {old}' or 'palisade node replace'",
            listed(names)
        );
    }
    Ok(())
}
