//! The sentinel does for a fenced node what a power switch would: `fence_palisade` only keeps it from writing.
//!
//! Such a node may still have addresses and answer from its caches, and its Pacemaker would rejoin with outdated state and
//! restart services elsewhere. No write depends on the sentinel.

mod reset;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use palisade_control::fenced::{self, Record, State};
use palisade_control::{ConnectionState, bundled_status, running_resources};
use palisade_node::cib::{has_fence_agent, stored_cib};
use palisade_node::cluster::corosync::Conf;
use palisade_node::fence::{self as local, Report};
use palisade_node::message::Task;
use palisade_node::tool;
use palisade_os::systemd::Watchdog;
use palisade_os::{Deadline, file};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::quorum::watch::{Membership, Watch};
use palisade_remote::fence_rehearsal;
use palisade_remote::nodes::Node;
use palisade_ui::notice;
use palisade_volume::config::is_local;

const DIRECTORY: &str = "/run/palisade-sentinel";
const INTERVAL: Duration = Duration::from_millis(500);
/// For Corosync, an engine or the peers to answer.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A fence can follow this long after its cause has ended.
const SUSPICION: Duration = Duration::from_secs(5);
/// Finds a fence that has left no other trace.
const ROUTINE: Duration = Duration::from_secs(30);

/// Exists once the running Pacemaker has been seen unfenced. Until then, a fence is one from before its start.
fn admission() -> PathBuf {
    Path::new(DIRECTORY).join("admitted")
}

/// Runs until this node is in no cluster.
pub fn run() -> Result<()> {
    // Each step below has a timeout, but stopping a service may take minutes.
    std::thread::Builder::new().spawn(ping_watchdog)?;
    let mut corosync = Watch::start().context("cannot load Corosync's libquorum")?;
    let (mut before, mut was_isolated) = (Membership::Stopped, false);
    let mut suspicion = Deadline::after(Duration::ZERO);
    let [mut looked, mut answered, mut asked] = [Instant::now(); 3];
    while let Ok(conf) = Conf::installed() {
        let now = corosync.read(TIMEOUT);
        let was_paused = looked.elapsed() > INTERVAL + 3 * TIMEOUT;
        looked = Instant::now();
        if now != Membership::Silent || was_paused {
            answered = looked;
        }
        let is_isolated = is_isolated();
        let is_admitted = admission().exists();
        if was_paused || is_admitted && may_be_fenced(before, now) || is_isolated && !was_isolated {
            suspicion = Deadline::after(SUSPICION);
        }
        let cause = match now {
            Membership::Quorate { .. } if !is_admitted => {
                if pacemaker_runs() && is_fenced(&conf) == Some(false) {
                    file::replace_unsynced(&admission(), "", file::PRIVATE)?;
                }
                None
            }
            Membership::Stopped if is_admitted && tool::unit_is("is-failed", "corosync") => {
                Some("Corosync has crashed")
            }
            _ if !is_admitted => None,
            // A crash looks the same until systemd has noticed it.
            Membership::Stopped
                if before == now && !pacemaker_runs() && !tool::unit_is("is-active", "corosync") =>
            {
                file::remove(&admission())?;
                None
            }
            Membership::Silent if answered.elapsed() > 2 * conf.detection() + SUSPICION => {
                Some("Corosync hangs")
            }
            // Its Pacemaker stops the services, but the addresses only after their servers.
            Membership::Inquorate if before != now => {
                managed_cib().iter().filter(|cib| stops_without_quorum(cib)).for_each(reset::drop_addresses);
                None
            }
            _ if asked.elapsed() > if suspicion.is_over() { ROUTINE } else { TIMEOUT } => {
                asked = Instant::now();
                (is_fenced(&conf) == Some(true)).then_some("this node was fenced")
            }
            _ => None,
        };
        if let Some((cause, cib)) = cause.and_then(|cause| Some((cause, managed_cib().filter(is_active)?))) {
            notice(&format!("{cause}; stopping its services"));
            reset::stop(&cib);
            reset::wait_until_noticed(&conf);
            file::remove(&admission())?;
            reset::rejoin()?;
        }
        (before, was_isolated) = (now, is_isolated);
        std::thread::sleep(INTERVAL.saturating_sub(looked.elapsed()));
    }
    Ok(())
}

fn ping_watchdog() {
    let mut watchdog = Watchdog::from_environment();
    let mut now_ns = 0;
    while let Some(due_ns) = watchdog.deadline_ns() {
        std::thread::sleep(Duration::from_nanos(due_ns - now_ns));
        now_ns = due_ns;
        watchdog.tick(now_ns);
    }
}

/// Whether the others may have lost this node. A virtual machine whose clock was paused too only sees a new ring. The majority
/// that has just lost a node is busy with the failover.
fn may_be_fenced(before: Membership, now: Membership) -> bool {
    match (before, now) {
        (Membership::Quorate { nodes: old, .. }, Membership::Quorate { nodes, .. }) => {
            before != now && nodes >= old
        }
        _ => true,
    }
}

fn pacemaker_runs() -> bool {
    tool::unit_is("is-active", "pacemaker")
}

/// The configuration, unless another method fences this node, or the others would leave its services alone.
fn managed_cib() -> Option<Cib> {
    let cib = Cib::parse(&stored_cib()?).ok()?;

    (has_fence_agent(&cib) && cib.switch("stonith-enabled") && !cib.is_on("maintenance-mode")).then_some(cib)
}

/// False once an administrator has stopped Pacemaker, which must then stay stopped. One that gave up leaves its volumes up.
fn is_active(cib: &Cib) -> bool {
    let running = running_resources().unwrap_or_default();
    pacemaker_runs() || running.iter().any(|name| !cib.promotables_of_drbd(name).is_empty())
}

fn stops_without_quorum(cib: &Cib) -> bool {
    !matches!(cib.property("no-quorum-policy"), Some("freeze" | "ignore"))
}

/// A fence disconnects every volume, so one of them is enough to ask.
fn is_isolated() -> bool {
    let name = running_resources().ok().and_then(|names| names.into_iter().next());
    let state = name.and_then(|name| bundled_status(&name, INTERVAL).ok()?);
    state.is_some_and(|state| {
        state.connections.iter().all(|peer| peer.connection_state != ConnectionState::Connected)
    })
}

/// Whether Pacemaker has fenced this node; `None` without answers from a majority. A fence is stored on another majority,
/// so one of them has it.
fn is_fenced(conf: &Conf) -> Option<bool> {
    let members = conf.node_names();
    let own = members.iter().find(|node| is_local(node))?.to_ascii_lowercase();
    let task = Task::Fence(local::Task { members: members.clone(), ..local::Task::default() });
    let reports = ask_peers(conf, move |node| node.request::<Report>(&task));
    let needed = members.len() / 2;
    let records: Vec<Option<Record>> =
        reports.take(needed).map(|report| report.records.get(&own).copied()).collect();
    let latest = records.iter().copied().chain([fenced::read(&own)]).max().flatten();
    (records.len() == needed).then(|| latest.is_some_and(|record| record.state == State::OffByCluster))
}

fn ask_peers<T: Send + 'static>(
    conf: &Conf,
    question: impl Fn(&Node) -> Result<T> + Clone + Send + 'static,
) -> impl Iterator<Item = T> {
    let peers = conf.node_names().into_iter().filter(|node| !is_local(node)).collect();
    fence_rehearsal::ask(peers, Deadline::after(2 * TIMEOUT), question).filter_map(|(_, answer)| answer.ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_ring_is_suspicious_unless_another_node_has_left() {
        let ring = |ring, nodes| Membership::Quorate { ring, nodes };
        let later = [ring(1, 3), ring(2, 2), ring(2, 3), Membership::Inquorate];
        assert_eq!(later.map(|now| may_be_fenced(ring(1, 3), now)), [false, false, true, true]);
    }
}
