//! Stops what Pacemaker runs on this node without its help, and starts the cluster afresh.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use palisade_node::cib::primitives;
use palisade_node::cluster::corosync::Conf;
use palisade_node::service::in_cluster::Service;
use palisade_node::{inventory, tool};
use palisade_os::parallel::parallel_map;
use palisade_os::{Deadline, child, file};
use palisade_pacemaker::cib::Cib;
use palisade_remote::pacemaker::Pacemaker;
use palisade_ui::{Errors, notice};
use palisade_volume::config::is_local;

use super::{DIRECTORY, INTERVAL, ask_peers};

/// The others may need this node's vote before they can fence it.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(15);

/// Removes the addresses that Pacemaker has given this node.
pub fn drop_addresses(cib: &Cib) {
    let own = inventory::networks();
    let is_here = |ip: &str| own.iter().any(|network| ip.parse() == Ok(network.address));
    let agents = primitives(cib).filter(|one| one.get("type") == Some("IPaddr2"));
    let ids = agents.filter(|one| cib.parameter(one, "ip").is_some_and(is_here)).filter_map(|one| one.id());
    in_parallel(ids, |id| force_stop(cib, id)).warn();
}

/// Reboots if a service does not stop, as Pacemaker does when it learns of its own fencing.
pub fn stop(cib: &Cib) {
    // Each fails for a unit that is gone already. The stop job keeps systemd from restarting what is killed.
    let systemctl = |args: &[&str]| drop(tool::run("systemctl", args));
    systemctl(&["kill", "--signal=KILL", "corosync"]);
    systemctl(&["stop", "--no-block", "pacemaker", "corosync"]);
    systemctl(&["kill", "--signal=KILL", "pacemaker"]);
    drop_addresses(cib);
    systemctl(&["stop", "pacemaker", "corosync"]);
    let services =
        Service::all(cib).into_iter().filter(|service| service.nodes.iter().any(|node| is_local(node)));
    let failures = in_parallel(services, |service| {
        if service.replicas.iter().any(|node| is_local(node)) {
            // An agent also fails on a node that lacks its software. What counts is that nothing holds the volume.
            service
                .members
                .iter()
                .rev()
                .filter_map(|id| force_stop(cib, id).err())
                .collect::<Errors>()
                .warn();
        }
        tool::retry_while_opening(|| tool::drbdsetup(&["down", &service.name])).map(drop)
    });
    let must_reboot = !failures.is_empty() && cib.property("fence-reaction") == Some("panic");
    failures.warn();
    if must_reboot {
        notice("rebooting, because a volume is still in use");
        Errors::from_iter(tool::run("reboot", &["--force", "--no-sync"]).err()).warn();
    }
}

/// Waits until the cluster has finished with this node. If it rejoined earlier, a fence would hit the new Pacemaker.
pub fn wait_until_noticed(conf: &Conf) {
    let deadline = Deadline::after(conf.detection() + NOTICE_TIMEOUT);
    deadline.sleep(conf.detection());
    let is_noticed = || {
        ask_peers(conf, |node| Pacemaker(node).quorate_status()).any(|status| {
            status.nodes.iter().any(|node| is_local(&node.name) && !node.is_online && !node.is_unclean)
        })
    };
    while !deadline.is_over() && !is_noticed() {
        deadline.sleep(2 * INTERVAL);
    }
}

/// An administrator who has disabled Pacemaker at boot wants to look at a fenced node first.
pub fn rejoin() -> Result<()> {
    if tool::unit_is("is-enabled", "pacemaker") {
        notice("rejoining the cluster");
        tool::run("systemctl", &["start", "--no-block", "corosync", "pacemaker"])?;
    }
    Ok(())
}

fn force_stop(cib: &Cib, id: &str) -> Result<()> {
    // A copy of its own, because the tool may write to the file.
    let copy: PathBuf = Path::new(DIRECTORY).join(format!("{id}.xml"));
    file::replace_unsynced(&copy, cib.root().to_xml(), file::PRIVATE)?;
    let command = child::Command::new("crm_resource", ["--force-stop", "--force", "--resource", id]);
    let output = command.envs([("CIB_file", &copy)]).run(tool::COMMAND_TIMEOUT);
    file::remove(&copy)?;
    output?.checked("crm_resource").map(drop).with_context(|| format!("cannot stop {id}"))
}

fn in_parallel<T: Send>(items: impl Iterator<Item = T>, work: impl Fn(T) -> Result<()> + Sync) -> Errors {
    parallel_map(items.collect(), work).into_iter().filter_map(Result::err).collect()
}
