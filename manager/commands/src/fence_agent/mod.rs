//! `fence_palisade`: a fence agent that revokes a node's right to write, as fence_scsi does on a SAN.
//!
//! The other nodes each record on stable storage that the node is fenced, and their engines stop replicating with it. That is
//! a partition which outlasts reboots, and the roster already guarantees that only one side of a partition can write. So
//! the agent **reports success only if the other side is the one that can**, for every volume. Pacemaker needs less: that
//! the node does not write beside a successor. So a volume that can have no successor holds back only its own service.
//!
//! | file | job |
//! | --- | --- |
//! | [`palisade_node::fence`] | on each node: stores the records, applies them, and reports on each volume |
//! | [`verdict`] | whether those reports prove that the node cannot write |
//! | [`palisade_remote::fence_rehearsal`] | whether a fence would succeed |
//! | [`sentinel`] | on the fenced node: stops its services, and rejoins |

pub mod sentinel;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use palisade_control::fenced::{self, Record, Records, State};
use palisade_node::cib::FENCE_AGENT as NAME;
use palisade_node::cluster::corosync::Conf;
use palisade_node::fence::verdict::{self, Claim};
use palisade_node::fence::{self as local, Report};
use palisade_node::message::Task;
use palisade_os::clock::unix_millis;
use palisade_os::{Deadline, child};
use palisade_remote::fence_rehearsal::CONNECT_TIMEOUT;
use palisade_remote::nodes::{Node, Nodes};
use palisade_remote::pacemaker::Pacemaker;
use palisade_ui::{Errors, errln, print};

/// Without a roster, disk states and quorum take a moment to settle after a peer is lost.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
const SETTLE_INTERVAL: Duration = Duration::from_millis(100);

/// So long after a fence, Pacemaker has marked the node as down. If it is online then, it has rejoined.
const VERDICT_KNOWN: Duration = Duration::from_secs(15);

/// The nodes that answer. They are a majority of the cluster, so together they know every change that has succeeded.
struct Majority {
    nodes: Nodes,
    members: BTreeSet<String>,
    /// The node to report on.
    about: Option<String>,
    reports: Vec<(String, Report)>,
    /// Why other nodes do not answer.
    absent: Errors,
}

impl Majority {
    /// Asks the nodes that Corosync can reach, except `about`, which may hang.
    fn ask(conf: &Conf, about: Option<&str>) -> Result<Self> {
        let (mut members, lost) = (conf.node_names(), conf.absent_nodes());
        members.retain(|node| !about.is_some_and(|about| node.eq_ignore_ascii_case(about)));
        let (nodes, mut absent) = Nodes::unlocked(&(&members - &lost), CONNECT_TIMEOUT);
        absent.extend(members.intersection(&lost).map(|node| anyhow!("{node}: is offline")));
        let about = about.map(str::to_owned);
        let mut majority = Self { nodes, members: conf.node_names(), about, reports: Vec::new(), absent };
        majority.exchange(None)?;
        Ok(majority)
    }

    /// Stores records, if any, and collects new reports.
    fn exchange(&mut self, store: Option<Records>) -> Result<()> {
        self.send(local::Task { store, ..local::Task::default() })
    }

    /// Stores a fence. The current copies disconnect last: a Primary that is alive would drop them with the votes of the
    /// other nodes, and no node could take over.
    fn cut_off(&mut self, records: Records) -> Result<()> {
        if self
            .reports
            .iter()
            .flat_map(|(_, report)| &report.volumes)
            .any(|one| one.is_connected_without_copy)
        {
            self.send(local::Task {
                store: Some(records.clone()),
                spares_copies: true,
                ..local::Task::default()
            })?;
        }
        self.exchange(Some(records))
    }

    fn send(&mut self, task: local::Task) -> Result<()> {
        let task =
            Task::Fence(local::Task { about: self.about.clone(), members: self.members.clone(), ..task });
        self.reports = self.nodes.survey(&task, &mut self.absent);
        self.nodes.sessions.retain(|node| self.reports.iter().any(|(name, _)| *name == node.name));
        if self.reports.len() * 2 <= self.members.len() {
            let why = anyhow!(
                "only {} of {} nodes can take part, which is not a majority",
                self.reports.len(),
                self.members.len()
            );
            bail!(std::mem::take(&mut self.absent).and(why));
        }
        Ok(())
    }

    /// The latest record of each node.
    fn records(&self) -> Records {
        let mut latest = Records::new();
        for (node, record) in self.reports.iter().flat_map(|(_, report)| &report.records) {
            latest.entry(node.clone()).and_modify(|known| *known = (*known).max(*record)).or_insert(*record);
        }
        latest
    }

    /// The records with a new one for a node. Its stamp also exceeds that of a change which has reached no majority.
    fn records_with(&self, node: &str, state: State) -> Records {
        let mut records = self.records();
        let after = records.get(node).map_or(0, |record| record.stamp.saturating_add(1));
        records.insert(node.to_owned(), Record { stamp: unix_millis().max(after), state });
        records
    }

    /// Fails unless the reports prove that the node cannot write; or, without `now`, that a fence would have that effect.
    fn prove(&mut self, node: &str, now: bool, claim: Claim) -> Result<()> {
        let deadline = Deadline::after(SETTLE_TIMEOUT);
        loop {
            let reports = self.reports.iter().flat_map(|(_, report)| &report.volumes);
            let reasons = verdict::objections(node, reports, now, claim);
            if reasons.is_empty() {
                return Ok(());
            }
            if deadline.is_over() {
                bail!(std::mem::take(&mut self.absent).and(reasons.into()));
            }
            deadline.sleep(SETTLE_INTERVAL);
            self.exchange(None)?;
        }
    }
}

pub fn is_in_minority(conf: &Conf) -> bool {
    conf.absent_nodes().len() * 2 >= conf.node_names().len()
}

fn check_member(conf: &Conf, node: &str) -> Result<()> {
    let found = conf.node_names().into_iter().find(|member| member.eq_ignore_ascii_case(node));
    found
        .map(drop)
        .with_context(|| format!("{node} is not a node of this cluster; see '{NAME} --action list'"))
}

pub fn off(conf: &Conf, node: &str, state: State) -> Result<()> {
    check_member(conf, node)?;
    let claim = if state == State::OffByCluster { Claim::OneWriter } else { Claim::NoWrites };
    // A fence that cannot succeed must change nothing: it would stop the resync after which it could.
    let asked = Majority::ask(conf, Some(node))
        .and_then(|mut majority| majority.prove(node, false, claim).map(|()| majority));
    let mut majority = asked.map_err(|why| {
        Errors::from(why)
            .and(anyhow!("{node} was not fenced; if it is powered off, run 'stonith_admin --confirm {node}'"))
    })?;
    majority.cut_off(majority.records_with(node, state))?;
    majority.prove(node, true, claim)?;
    let left = verdict::objections(
        node,
        majority.reports.iter().flat_map(|(_, report)| &report.volumes),
        true,
        Claim::NoWrites,
    );
    print(&format!(
        "Success: {node} {}\n",
        if left.is_empty() { "can no longer write" } else { "is cut off" }
    ));
    left.messages().iter().for_each(|why| errln!("{NAME}: a volume cannot fail over: {why}"));
    Ok(())
}

/// Pacemaker calls this for every node that joins, which also brings that node the changes that it has missed. It
/// does so for remote nodes too, so a name that was never fenced is no error.
pub fn on(conf: &Conf, node: &str) -> Result<()> {
    let mut majority = Majority::ask(conf, None)?;
    let mut records = majority.records();
    if records.contains_key(node) {
        records = majority.records_with(node, State::On);
    }
    majority.exchange(Some(records))?;
    restore_attributes();
    print(&format!("Success: {node} may write\n"));
    Ok(())
}

/// Pacemaker erases the attributes of a node whose controller has died, and expects a reboot. Without one, its attribute daemon
/// still has them and never writes them again, so the node would have no promotion score.
fn restore_attributes() {
    // Pacemaker need not run.
    let _ = child::Command::new("attrd_updater", ["--refresh"]).run(CONNECT_TIMEOUT);
}

/// Fails for a node that is recorded as fenced, but can still write.
pub fn is_fenced(conf: &Conf, node: &str) -> Result<bool> {
    check_member(conf, node)?;
    let mut majority = Majority::ask(conf, Some(node))?;
    if !majority.records().get(node).is_some_and(Record::is_fenced) {
        return Ok(false);
    }
    majority.prove(node, true, Claim::NoWrites).map(|()| true)
}

/// Unfences the nodes that Pacemaker has fenced and has since readmitted. It does not do that itself for a node that returns
/// from a partition without a restart, because that node still claims to be unfenced.
fn with_readmitted(mut records: Records) -> Result<Records> {
    // The stamp says nothing about the age: once a clock has been ahead, all later stamps are too.
    let is_due = |node: &str, record: &Record| {
        record.state == State::OffByCluster
            && fenced::read(node) == Some(*record)
            && fenced::age(node) > Some(VERDICT_KNOWN)
    };
    if records.iter().any(|(node, record)| is_due(node, record)) {
        let status = Pacemaker(&Node::local()?).status()?;
        for node in status.nodes.iter().filter(|node| node.is_online && status.has_quorum) {
            if let Some(record) =
                records.get_mut(&node.name.to_ascii_lowercase()).filter(|record| is_due(&node.name, record))
            {
                // Not the present time: this must lose against a new fence that is being stored now.
                *record = Record { stamp: record.stamp.saturating_add(1), state: State::On };
            }
        }
    }
    Ok(records)
}

/// Also completes changes that a node has missed although it stayed in the cluster.
pub fn monitor(conf: &Conf) -> Result<()> {
    // If the device ran on the lost node, Pacemaker starts and monitors it here before it fences. A failover waits for that.
    let lost = conf.absent_nodes();
    let has_returned =
        |node: &String| fenced::read(node).is_some_and(|record| record.state == State::OffByCluster);
    if !lost.is_empty() && !conf.node_names().difference(&lost).any(has_returned) {
        return Ok(());
    }
    restore_attributes();
    let mut majority = Majority::ask(conf, None)?;
    majority.exchange(Some(with_readmitted(majority.records())?))?;
    let unsuitable: BTreeSet<&String> =
        majority.reports.iter().flat_map(|(_, report)| &report.unsuitable).collect();
    let mut reasons: Errors = unsuitable.into_iter().map(|name| verdict::unsuitable(name)).collect();
    reasons.extend(
        majority
            .reports
            .iter()
            .filter_map(|(node, report)| Some(anyhow!("{node}: {}", report.cannot_store.as_ref()?))),
    );
    // The next fence may need a node that Corosync reaches and a session does not.
    if lost.is_empty() && !majority.absent.is_empty() {
        reasons.push(majority.absent.into());
    }
    reasons.check()
}
