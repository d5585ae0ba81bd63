//! `palisade cluster tls show`.

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_node::message::Task;
use palisade_node::tls::files;
use palisade_remote::nodes::Nodes;
use palisade_remote::operation;
use palisade_tls::check::Report;
use palisade_ui::Errors;
use palisade_volume::config::is_local;

use super::issue::configured;

/// What this node, or each node in drbd.conf, reports about its certificates, and why some nodes do not.
pub fn reports(of_all: bool) -> Result<(Vec<(String, Report)>, Errors)> {
    let known = configured()?;
    let own = palisade_os::hostname();
    let own = known.keys().find(|name| is_local(name)).cloned().unwrap_or(own);
    Ok(if of_all {
        let all: BTreeSet<String> = known.into_keys().chain([own]).collect();
        let (nodes, reasons) = Nodes::reach(&all, &operation::Holder::new("cluster tls").of(&[]));
        (nodes.each(|node| Some(Task::TlsShow { name: node.name.clone() }))?, reasons)
    } else {
        (vec![(own.clone(), files::report(&own))], Errors::default())
    })
}
