//! Finds the nodes that belong together: those that share a volume or a cluster with this one, and theirs in turn.
//!
//! The search ends at a node that has [left this cluster](crate::departed), or it would join two clusters into one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use palisade_conf::hostnames_equal;
use palisade_node::message::Task;
use palisade_node::overview::Overview;
use palisade_node::transport::CONNECT_TIMEOUT;
use serde::de::DeserializeOwned;

use crate::departed;
use crate::nodes::{Node, Unreachable};

/// The answer of each node, or why there is none.
pub type Answers<T> = BTreeMap<String, Result<T, String>>;

/// How long to wait for the nodes.
pub struct Timeouts<'p, T> {
    /// For a node that nothing shows to be up.
    pub unseen: Duration,
    /// For any other node.
    pub seen: Duration,
    /// Whether an answer shows that a node is up.
    pub sees: &'p dyn Fn(&T, &str) -> bool,
}

enum Event<T> {
    LoggedIn,
    Answered(Result<T, String>),
}

/// Sends a task to this node, to its peers and to theirs, all at once. It takes no lock. `peers` are those that an
/// answer names.
pub fn ask_all<T: DeserializeOwned + Send + 'static>(
    task: &Task,
    peers: impl Fn(&T) -> BTreeSet<String>,
    timeouts: &Timeouts<'_, T>,
) -> Answers<T> {
    let (began, (sender, events)) = (Instant::now(), mpsc::channel());
    let ask = |name: String| {
        let (sender, task, timeout) = (sender.clone(), task.clone(), timeouts.seen.min(CONNECT_TIMEOUT));
        // It is not joined: a node that is down must not hold up the command.
        std::thread::spawn(move || {
            // Closing the session waits for its process, so that comes after the answer is passed on.
            let mut session = None;
            let answer = Node::connect(&name, timeout).and_then(|node| {
                let node = session.insert(node);
                node.request::<()>(&Task::Listen(None))?;
                let _ = sender.send((name.clone(), Event::LoggedIn));
                ensure!(!departed::is_elsewhere(node)?, departed::REASON);
                node.request(&task)
            });
            let reason = |error: anyhow::Error| match error.downcast::<Unreachable>() {
                Ok(unreachable) => unreachable.reason,
                Err(error) => format!("{error:#}").trim_start_matches(&format!("{name}: ")).to_owned(),
            };
            sender.send((name.clone(), Event::Answered(answer.map_err(reason))))
        });
    };
    let mut answers = Answers::new();
    // The nodes that were asked, each with whether it is known to be up.
    let mut waiting = BTreeMap::from([(palisade_os::hostname(), true)]);
    ask(palisade_os::hostname());
    let mut named = Overview::of_this_node().peers;
    loop {
        for name in std::mem::take(&mut named) {
            if !waiting.keys().chain(answers.keys()).any(|known| hostnames_equal(known, &name)) {
                waiting.insert(name.clone(), false);
                ask(name);
            }
        }
        let is_seen = |name: &str| answers.values().flatten().any(|answer| (timeouts.sees)(answer, name));
        let limits = waiting
            .iter()
            .map(|(name, is_up)| if *is_up || is_seen(name) { timeouts.seen } else { timeouts.unseen });
        let Some(left) = limits.max().and_then(|limit| limit.checked_sub(began.elapsed())) else { break };
        match events.recv_timeout(left) {
            Ok((name, Event::LoggedIn)) => drop(waiting.insert(name, true)),
            Ok((name, Event::Answered(answer))) => {
                waiting.remove(&name);
                named = answer.as_ref().map_or_default(&peers);
                answers.insert(name, answer);
            }
            Err(_) => break,
        }
    }
    let silent = format!("no answer within {:.1} s", began.elapsed().as_secs_f32());
    answers.extend(waiting.into_keys().map(|name| (name, Err(silent.clone()))));
    answers
}

/// The overview of every node. One that is down takes as long as ssh needs to give up.
pub fn overviews() -> Answers<Overview> {
    let limit = 3 * CONNECT_TIMEOUT;
    let timeouts = Timeouts { unseen: limit, seen: limit, sees: &|_, _| false };
    ask_all(&Task::Overview, |overview: &Overview| overview.peers.clone(), &timeouts)
}
