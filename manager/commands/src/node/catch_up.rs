//! `palisade node catch-up`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use palisade_node::action::Pending;
use palisade_node::overview::Overview;
use palisade_node::{listing, pending as stored};
use palisade_remote::nodes::Nodes;
use palisade_remote::operation::Holder;
use palisade_remote::pending;
use palisade_ui::{Errors, notice};
use palisade_volume::config::is_local;

use crate::volume::degraded;

/// A boot waits this long for the peers that are down.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between attempts doubles from the first to the second.
const RETRY_INTERVALS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(30)];

/// Deliver the changes that were made while a node was down
///
/// systemd runs this at boot, before any volume starts, and the manager retries it while a change is pending. 'palisade status' lists
/// the pending changes.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Repeat until no change of this node is pending, and add nodes to the volumes that were created without them
    #[arg(long)]
    retry: bool,
}

pub fn run(args: &Args) -> Result<()> {
    if !args.retry {
        return attempt(Overview::of_this_node().peers, false);
    }
    let [mut interval, longest] = RETRY_INTERVALS;
    let (mut reported, mut count) = (Vec::new(), 0);
    loop {
        let changes = own(stored::all()).count();
        if changes == 0 {
            return Ok(());
        }
        if changes > count {
            interval = RETRY_INTERVALS[0];
        }
        count = changes;
        std::thread::sleep(interval);
        // An attempt would restart a manager that was stopped meanwhile.
        if own(stored::all()).next().is_none() {
            return Ok(());
        }
        interval = longest.min(2 * interval);
        let errors = attempt(BTreeSet::new(), true).err().into_iter().collect::<Errors>().messages();
        errors.iter().filter(|why| !reported.contains(*why)).for_each(|why| notice(why));
        reported = errors;
    }
}

/// Asks these peers and the nodes of this node's own pending changes. It takes their locks only if there is something to do.
fn attempt(mut names: BTreeSet<String>, adds_nodes: bool) -> Result<()> {
    names.insert(palisade_os::hostname());
    let (up, listings) = loop {
        let (nodes, _) = Nodes::unlocked(&names, CONNECT_TIMEOUT);
        let listings = pending::listings(&nodes);
        // A change may bring nodes that this one does not know yet.
        let named: BTreeSet<String> = own(listing::combine(&listings))
            .flat_map(|change| &change.participants - &change.forgotten)
            .collect();
        if named.is_subset(&names) {
            break (nodes.only(|node| listings.iter().any(|(answered, _)| answered == node)), listings);
        }
        names.extend(named);
    };
    let is_due = |change: &Pending| {
        change.is_out_of_step
            || change.action.is_deliverable()
                && change.rival.is_none()
                && change.nodes.iter().any(|node| up.has(node))
    };
    let changes = listing::combine(&listings);
    let mut reasons = Errors::default();
    if changes.iter().any(is_due) {
        let (locked, failures) = Nodes::lock(&up.names(), &Holder::new("node catch-up").of(&[]));
        reasons.extend(failures.into_iter().chain(pending::deliver(&locked)));
    }
    if adds_nodes {
        reasons.extend(degraded::complete(|node| up.has(node)));
    }
    reasons.extend(changes.iter().find_map(|change| change.check_no_conflict().err()));
    reasons.check()
}

fn own(changes: Vec<Pending>) -> impl Iterator<Item = Pending> {
    let is_dormant = |change: &Pending| !change.nodes.is_empty() && change.awaited().is_empty();
    changes
        .into_iter()
        .filter(move |change| !is_dormant(change) && change.participants.iter().any(|node| is_local(node)))
}
