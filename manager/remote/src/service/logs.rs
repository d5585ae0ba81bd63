//! Collects the logs of a service from its nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use palisade_node::message::Task;
use palisade_node::service as local;
use palisade_node::service::in_cluster::Service;
use palisade_node::service::logs::{Log, Query};
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_ui::text::local_time;
use palisade_ui::{Errors, errln};

use crate::nodes::Nodes;
use crate::pacemaker::Pacemaker;

const LINES_AFTER_FAILURE: u16 = 10;

/// Prints what the service itself has logged during a command that failed. It stays out of the history.
pub fn show_recent(pacemaker: Pacemaker<'_>, service: &Service, elapsed: Duration) {
    let found = pacemaker.cib().and_then(|cib| {
        let query = Query::new(&cib, service, LINES_AFTER_FAILURE)?;
        collect(&service.replicas, Query { age_max_s: Some(elapsed.as_secs() + 3), ..query })
    });
    if let Some((text, _)) = found.ok().filter(|(text, _)| !text.is_empty()) {
        errln!("The last log lines of '{}':\n{}", service.name, text.trim_end());
    }
}

/// Fails if no node answers.
pub fn collect(nodes: &[String], query: Query) -> Result<(String, Errors)> {
    let (nodes, mut reasons) = Nodes::unlocked(&nodes.iter().cloned().collect(), CONNECT_TIMEOUT);
    let count = usize::from(query.lines);
    let logs = nodes.survey::<Log>(&Task::Service(local::Task::Logs(query)), &mut reasons);
    ensure!(!logs.is_empty(), reasons);
    let mut entries: Vec<_> = logs
        .iter()
        .flat_map(|(node, log)| log.journal.iter().map(move |(time, text)| (time, node, text)))
        .collect();
    entries.sort_by_key(|(time, ..)| *time);
    let last = entries.iter().skip(entries.len().saturating_sub(count));
    let mut lines: Vec<_> =
        last.map(|(time, node, text)| format!("{} {node} {text}", local_time(*time / 1_000_000))).collect();
    for (node, (path, tail)) in logs.into_iter().filter_map(|(node, log)| Some((node, log.file?))) {
        lines.push(format!("==> {node}:{path} <=="));
        lines.extend(tail);
    }
    // Clients can put escape sequences into a server's log.
    Ok((lines.iter().map(|line| line.trim_end().replace(char::is_control, " ") + "\n").collect(), reasons))
}
