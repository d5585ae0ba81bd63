//! The program `fence_palisade`.

pub mod request;

use anyhow::Result;
use palisade_commands::fence_agent::{is_fenced, is_in_minority, monitor, off, on};
use palisade_control::fenced::State;
use palisade_node::cib::FENCE_AGENT as NAME;
use palisade_node::cluster::corosync::Conf;
use palisade_ui::{Errors, errln, print};

use request::{Action, Request};

/// Exit status of `status` for a fenced node, as for all fence agents.
const EXIT_OFF: i32 = 2;

/// Runs the agent, and returns its exit status.
pub fn main(args: &[String]) -> i32 {
    Request::read(args).and_then(|request| run(&request)).unwrap_or_else(|error| {
        Errors::from(error).messages().iter().for_each(|why| errln!("{NAME}: {why}"));
        1
    })
}

fn run(request: &Request) -> Result<i32> {
    match request.action {
        Action::Metadata => print(request::METADATA),
        Action::ValidateAll => {}
        Action::List => Conf::installed()?.node_names().iter().for_each(|node| print(&format!("{node},\n"))),
        Action::Monitor => monitor(&Conf::installed()?)?,
        Action::Off => {
            let state = if request.is_from_cluster { State::OffByCluster } else { State::Off };
            off(&Conf::installed()?, &request.node()?, state)?;
        }
        // Pacemaker would retry for ever, and not even shut down. It starts nothing without quorum.
        Action::On if request.is_from_cluster && is_in_minority(&Conf::installed()?) => {
            print("Success: deferred; the monitor unfences a node once the cluster has readmitted it\n");
        }
        Action::On => on(&Conf::installed()?, &request.node()?)?,
        Action::Status if is_fenced(&Conf::installed()?, &request.node()?)? => {
            print("Status: OFF\n");
            return Ok(EXIT_OFF);
        }
        Action::Status => print("Status: ON\n"),
    }
    Ok(0)
}
