//! The steps that `resolve` and `merge` share: saving a copy, and discarding a node's data.

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use palisade_control::ConnectionState;
use palisade_node::message::Task;
use palisade_node::split_brain::Side;
use palisade_node::tool::POLL_INTERVAL;
use palisade_os::Deadline;
use palisade_remote::nodes::Node;
use palisade_ui::{Errors, errln, outln};

use super::divergence::Sides;

/// How long the nodes may take to find each other.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// What the names of the copies end with.
pub fn label(purpose: &str) -> String {
    format!("{purpose}-{}", jiff::ZonedDateTime::now().strftime("%Y%m%d-%H%M%S"))
}

/// Why a node could not save a copy.
pub fn copy_obstacles(node: &str, side: &Side) -> impl Iterator<Item = anyhow::Error> {
    let reasons = side.copies.iter().filter_map(|copy| copy.as_ref().err());
    reasons.map(move |why| {
        anyhow!("{node}: cannot save a copy of its data: {why}; use --no-copy to continue without one")
    })
}

/// Saves a copy of a node's disks that survives `changes` bytes of writes. Returns false if that fails and is optional.
pub fn save_copy(node: &Node, name: &str, label: &str, changes: u64, is_optional: bool) -> Result<bool> {
    let copy = Task::CopyDisks { name: name.to_owned(), label: label.to_owned(), changes };
    // The copies of some volumes are useless, and take the space that the resync needs.
    let saved =
        node.request::<Vec<String>>(&copy).inspect_err(|_| drop(node.request::<()>(&Task::DropSnapshots)));
    match saved {
        Ok(commands) => {
            outln!(
                "{}: saved a copy of its data. To inspect it (XFS needs ro,nouuid,norecovery):",
                node.name
            );
            commands.iter().for_each(|command| outln!("    {}# {command}", node.name));
            Ok(true)
        }
        Err(why) if is_optional => {
            errln!("palisade volume split-brain: no copy was saved: {}.", palisade_os::error::report(&*why));
            Ok(false)
        }
        Err(why) => {
            bail!(
                Errors::from(why)
                    .and(anyhow!("nothing was discarded; use --no-copy to continue without a copy"))
            )
        }
    }
}

/// Starts the resync of a replica that gives up its data.
pub fn take_data(loser: &Node, keeper: &Node, name: &str) -> Result<()> {
    connect_discarding(loser, keeper, name)?;
    outln!(
        "{}: connected to {} and resyncing from it; see 'palisade monitor top' for progress.",
        loser.name,
        keeper.name
    );
    Ok(())
}

/// The first node that rejoins may find a split brain with the next, which has yet to discard its data.
pub fn reconnect_losers(
    sides: &Sides,
    name: &str,
    losers: &[&str],
    were_connected: impl Fn(&str, &str) -> bool,
) -> Result<()> {
    for node in losers {
        for peer in losers.iter().filter(|peer| were_connected(node, peer)) {
            let reconnect = Task::Reconnect { name: name.to_owned(), peer: (*peer).to_owned() };
            sides.node(node)?.request::<()>(&reconnect)?;
        }
    }
    Ok(())
}

/// Connects `loser` to `keeper` with `--discard-my-data`, and waits for the connection. A timeout cancels the discard.
pub fn connect_discarding(loser: &Node, keeper: &Node, name: &str) -> Result<()> {
    loser.request::<()>(&Task::DiscardMyData { name: name.to_owned(), peer: keeper.name.clone() })?;
    keeper.request::<()>(&Task::Reconnect { name: name.to_owned(), peer: loser.name.clone() })?;
    let deadline = Deadline::after(CONNECT_TIMEOUT);
    loop {
        let side: Side = loser.request(&Task::SplitBrainInfo { name: name.to_owned() })?;
        match side.towards(&keeper.name).map(|peer| peer.connection_state) {
            Some(ConnectionState::Connected) => return Ok(()),
            _ if side.is_unrelated_to(&keeper.name) => {
                bail!(
                    "the data on {} is unrelated to that on {}; see 'palisade explain {name}'",
                    loser.name,
                    keeper.name
                );
            }
            _ if !deadline.is_over() => deadline.sleep(POLL_INTERVAL),
            state => {
                // The end of the session cancels it too, but other nodes may take minutes until then.
                let cancel = Task::Reconnect { name: name.to_owned(), peer: keeper.name.clone() };
                let errors = Errors::from_iter(loser.request::<()>(&cancel).err());
                let state = state.map_or_else(String::new, |state| format!(" ({state})"));
                let why =
                    format!("timed out waiting for {} to connect to {}{state}", loser.name, keeper.name);
                bail!(errors.and(anyhow!("{why}; see 'palisade explain {name}'")));
            }
        }
    }
}
