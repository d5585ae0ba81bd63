//! Runs the first step of a fence, which changes nothing, so that `palisade status` can tell whether one would succeed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Result;
use palisade_node::cluster::corosync::Conf;
use palisade_node::fence::{self as local, Report, verdict};
use palisade_node::message::{Task, for_wire};
use palisade_os::Deadline;
use serde::{Deserialize, Serialize};

use crate::nodes::Node;

/// What the agent would find if it ran on this node now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rehearsal {
    /// Every node, with the reason if it could not take part.
    nodes: BTreeMap<String, Option<String>>,
    /// The resources of each node that rule a fence out.
    unsuitable: BTreeMap<String, BTreeSet<String>>,
}

impl Rehearsal {
    pub fn run(conf: &Conf, deadline: Deadline) -> Self {
        let (members, absent) = (conf.node_names(), conf.absent_nodes());
        let task = Task::Fence(local::Task { members: members.clone(), ..local::Task::default() });
        let silence = |node: &String| if absent.contains(node) { "is offline" } else { "does not answer" };
        let nodes =
            members.iter().map(|node| (node.clone(), Some(format!("{node} {}", silence(node))))).collect();
        let mut found = Self { nodes, unsuitable: BTreeMap::new() };
        for (node, report) in ask(&members - &absent, deadline, move |node| node.request::<Report>(&task)) {
            let why = report.map(|report| {
                found.unsuitable.insert(node.clone(), report.unsuitable.into_iter().collect());
                report.cannot_store.map(|why| format!("{node}: {why}"))
            });
            found.nodes.insert(node, why.unwrap_or_else(Some));
        }
        found
    }

    /// Why a fence of that node would fail.
    pub fn obstacle(&self, lost: &str) -> Option<String> {
        let others = || self.nodes.iter().filter(|(node, _)| *node != lost).map(|(_, why)| why);
        if others().filter(|why| why.is_none()).count() * 2 <= self.nodes.len() {
            return Some(
                others().flatten().next().cloned().unwrap_or_else(|| "it needs three nodes".to_owned()),
            );
        }
        let mut theirs =
            self.unsuitable.iter().filter(|(node, _)| *node != lost).flat_map(|(_, names)| names);
        let shared = theirs.find(|name| self.unsuitable.get(lost).is_none_or(|own| own.contains(*name)));
        shared.map(|name| verdict::unsuitable(name).to_string())
    }
}

/// The answers as they arrive, until the deadline. The threads are not joined, so a node that hangs delays nothing.
pub fn ask<T: Send + 'static>(
    nodes: BTreeSet<String>,
    deadline: Deadline,
    question: impl Fn(&Node) -> anyhow::Result<T> + Clone + Send + 'static,
) -> impl Iterator<Item = (String, Result<T, String>)> {
    let (count, (sender, answers)) = (nodes.len(), mpsc::channel());
    for name in nodes {
        let (sender, question) = (sender.clone(), question.clone());
        std::thread::spawn(move || {
            // Closing the session waits for its process, so that comes after the answer is passed on.
            let mut session = None;
            let answer =
                Node::connect(&name, CONNECT_TIMEOUT).and_then(|node| question(session.insert(node)));
            sender.send((name, for_wire(answer))).is_ok()
        });
    }
    std::iter::from_fn(move || answers.recv_timeout(deadline.left()).ok()).take(count)
}

/// A failover waits this long for a further node that Corosync has not lost yet.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
