//! Gives a certificate to each node that has none, for the commands that turn TLS on or add a node.
//!
//! The CA of any node signs it. If that node is gone, this one creates a second CA, and all nodes trust both.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};
use palisade_node::message::{self, Replace};
use palisade_node::tls::{State, Task, own_authorities};
use palisade_ui::notice;
use palisade_volume::config::is_local;

use crate::nodes::Nodes;

/// Fails if [`run`] could not give the chosen nodes their certificates. It changes nothing.
pub fn check(nodes: &Nodes, is_chosen: impl Fn(&str) -> bool) -> Result<()> {
    inspect(nodes, is_chosen).map(drop)
}

fn inspect(nodes: &Nodes, is_chosen: impl Fn(&str) -> bool) -> Result<Vec<(String, State)>> {
    let states = nodes.each::<State>(|_| Some(message::Task::Tls(Task::Inspect)))?;
    let chosen = || states.iter().filter(|(node, _)| is_chosen(node));
    let foreign = chosen().find(|(_, state)| state.has_certificate && state.authorities.is_empty());
    if let Some(((other, _), (node, _))) = foreign.zip(chosen().find(|(_, state)| !state.has_certificate)) {
        bail!(
            "{node}: has no certificate, and that of {other} is not from 'palisade cluster tls'; install one from the same CA"
        );
    }
    Ok(states)
}

/// Makes sure that the chosen nodes have certificates and accept each other's.
pub fn run(nodes: &Nodes, is_chosen: impl Fn(&str) -> bool) -> Result<()> {
    let states = inspect(nodes, &is_chosen)?;
    let step = message::Task::Tls;
    let signer = states
        .iter()
        .max_by_key(|(node, state)| (state.has_ca, is_local(node)))
        .context("no node is reachable")?;
    let chosen = || states.iter().filter(|(node, _)| is_chosen(node));
    let mut authorities: BTreeSet<String> =
        chosen().flat_map(|(_, state)| state.authorities.clone()).collect();
    for (name, state) in chosen().filter(|(_, state)| !state.has_certificate) {
        let node = nodes.get(name)?;
        // An interrupted command may have installed the trust store already.
        let replace = state.authorities.first().cloned().map_or(Replace::Nothing, Replace::Of);
        let key = node.request(&message::Task::TlsKey { replace })?;
        let (authority, certificate): (String, String) =
            nodes.get(&signer.0)?.request(&step(Task::Sign { node: name.clone(), key }))?;
        authorities.extend(own_authorities(&authority));
        node.request::<()>(&message::Task::TlsCertificate { authority, certificate })?;
        notice(&format!("{name}: certificate installed, signed by the CA on {}", signer.0));
    }
    let is_behind = |node: &str| {
        let is_foreign = |state: &State| state.has_certificate && state.authorities.is_empty();
        states
            .iter()
            .any(|(name, state)| name == node && state.authorities != authorities && !is_foreign(state))
    };
    nodes
        .only(|node| is_chosen(node) && is_behind(node))
        .each::<()>(|_| Some(step(Task::Trust(authorities.clone()))))
        .map(drop)
}
