//! Finds the chunks in which the replicas differ from each other. A restore writes only what differs from the source on one
//! node, which would leave a damaged block on the others.

use palisade_node::message::Task;
use palisade_node::state::is_up_to_date;
use palisade_remote::view::View;
use palisade_ui::{Errors, notice};
use rangemap::RangeSet;

use crate::volume::compare;

/// Reads the first `bytes` of the backing disks. The volume must not be in use.
pub fn differences(view: &View, bytes: u64) -> RangeSet<u64> {
    let (name, mut differing) = (view.name(), RangeSet::new());
    let nodes = view
        .replicas()
        .only(|host| view.state(host).is_some_and(|state| is_up_to_date(state) && !state.is_asynchronous()));
    let task = |bytes| Task::DigestDisk { name: name.to_owned(), bytes };
    let failed =
        compare::compare(&nodes, format!("{name}: comparing the replicas"), bytes, task, |chunk, copies| {
            if copies.windows(2).any(|pair| pair[0].1 != pair[1].1) {
                differing.insert(chunk);
            }
        });
    if !differing.is_empty() {
        notice(&format!(
            "warning: the replicas of '{name}' differ in {}; check their disks",
            compare::describe(&differing)
        ));
    }
    for member in
        view.layout.replicas().filter(|member| !nodes.has(&member.host) || failed.contains_key(&member.host))
    {
        notice(&format!(
            "{}: not compared, so a damaged block there would stay; run 'palisade volume scrub start {name}' later",
            member.host
        ));
    }
    Errors::from_iter(failed.into_values()).warn();
    differing
}
