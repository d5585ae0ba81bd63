//! Starts and calls the manager of this node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use palisade_api::call::{self, Call};
use palisade_api::types::Group;
use palisade_api::{Code, Error, UNIT, client, directory, socket};
use palisade_conf::hostnames_equal;
use palisade_os::{Deadline, file, program};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{inventory, tool};

const START_TIMEOUT: Duration = Duration::from_secs(20);
const START_INTERVAL: Duration = Duration::from_millis(20);
/// For a request that involves no other node.
const PEEK_TIMEOUT: Duration = Duration::from_secs(3);

/// A node that can be in a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Candidate {
    pub group: Group,
    pub addresses: Vec<IpAddr>,
    /// The address of the node that runs the command, and its own.
    pub endpoints: Option<(IpAddr, IpAddr)>,
}

/// Whether a command has ever needed the manager here.
pub fn is_set_up() -> bool {
    directory().exists()
}

/// Whether a node is in this node's group.
pub fn is_member(name: &str) -> Result<bool> {
    Ok(is_set_up()
        && peek(&call::known_group())?.members.iter().any(|member| hostnames_equal(&member.name, name)))
}

/// The members of the group, as far as this node knows without asking the others.
pub fn known_members() -> BTreeSet<String> {
    peek(&call::known_group()).into_iter().flat_map(|group| group.members).map(|member| member.name).collect()
}

/// `None` for a node that joins no group by itself. `palisade-tiebreaker` may serve several clusters.
pub fn candidate() -> Result<Option<Candidate>> {
    if !is_set_up() && (tool::tiebreaker_runs() || unit_state() == "masked") {
        return Ok(None);
    }
    start()?;
    Ok(Some(Candidate {
        group: peek(&call::known_group())?,
        addresses: addresses(),
        endpoints: inventory::session_endpoints(),
    }))
}

/// The addresses at which another node may reach this one.
pub fn addresses() -> Vec<IpAddr> {
    let is_usable =
        |ip: &IpAddr| !ip.is_loopback() && !matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
    inventory::networks().iter().map(|network| network.address).filter(is_usable).collect()
}

/// Sends a request, and starts the manager if necessary.
pub fn send<T: DeserializeOwned>(call: &Call<T>) -> Result<T> {
    start()?;
    Ok(client::send(&socket(), call, client::TIMEOUT)?)
}

/// Asks a running manager for what it knows by itself.
pub fn peek<T: DeserializeOwned>(call: &Call<T>) -> Result<T> {
    // One report asks several times, and must not wait each time for a manager that hangs.
    static HANG: Mutex<Option<(Deadline, Error)>> = Mutex::new(None);
    let mut hang = HANG.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, error)) = hang.as_ref().filter(|(until, _)| !until.is_over()) {
        return Err(error.clone().into());
    }
    let answer = client::send(&socket(), call, PEEK_TIMEOUT);
    let timeout = answer.as_ref().err().filter(|error| error.code == Code::Unconfirmed);
    *hang = timeout.map(|error| (Deadline::after(2 * PEEK_TIMEOUT), error.clone()));
    Ok(answer?)
}

pub fn start() -> Result<()> {
    let is_running = || UnixStream::connect(socket()).is_ok();
    if is_running() {
        return Ok(());
    }
    ensure!(nix::unistd::geteuid().is_root(), "must run as root");
    let state = unit_state();
    ensure!(state != "masked", "{UNIT} is masked; run 'systemctl unmask {UNIT}'");
    file::create_dirs(&directory())?;
    if state == "loaded" {
        tool::run("systemctl", &["start", UNIT])
            .ok()
            .context("cannot start the manager; see 'journalctl -u palisade-manager'")?;
    } else {
        let mut command = Command::new(program::MANAGER.find()?);
        // Its sessions must not inherit the login of this one.
        command.env_remove("SSH_CONNECTION").env_remove("SSH_AUTH_SOCK").env_remove("SUDO_USER");
        command.arg("run").current_dir("/").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().context("cannot start the manager")?;
    }
    let deadline = Deadline::after(START_TIMEOUT);
    while !is_running() {
        if deadline.is_over() {
            bail!("the manager does not start; '{} run' shows why", program::MANAGER.find()?.display());
        }
        deadline.sleep(START_INTERVAL);
    }
    Ok(())
}

/// `loaded`, `masked` or `not-found`; empty without systemd.
fn unit_state() -> String {
    let show = || tool::run("systemctl", &["show", "--property=LoadState", "--value", UNIT]).ok();
    tool::has_systemd().then(show).flatten().unwrap_or_default().trim().to_owned()
}
