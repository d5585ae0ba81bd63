//! The part of `palisade cluster` that runs on each node. Every task is idempotent.

pub mod corosync;
pub mod membership;
pub mod settings;
pub mod watchdog;

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use nix::unistd::User;
use palisade_os::file::{self, PRIVATE, PUBLIC, failed};
use palisade_os::{Deadline, child, program};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::membership::Membership;
use crate::cib::{self, CIB_FILE};
use crate::transport::{CONNECT_TIMEOUT, failure_reason, transport};
use crate::{example, inventory, message, tool};

const KEY_FILE: &str = "/etc/corosync/authkey";
const SBD_FILES: [&str; 2] = ["/etc/default/sbd", "/etc/sysconfig/sbd"];

/// What is replaced or removed is kept below this directory.
pub const BACKUPS: &str = "/var/lib/palisade/cluster-backup";

/// The ID of a setting that lets a new cluster elect its controller at once, not after 20 s. It is removed afterwards,
/// because at later boots that time keeps a slow node from being fenced.
pub const QUICK_START: &str = "palisade-first-start";

/// What every node needs, and the package that has it.
const REQUIRED: [(&str, &str); 5] = [
    ("corosync", "corosync"),
    ("pacemakerd", "pacemaker"),
    ("cibadmin", "pacemaker-cli-utils"),
    ("/usr/lib/ocf/resource.d/heartbeat/Filesystem", cib::AGENT_PACKAGES),
    ("/usr/lib/ocf/resource.d/palisade/drbd", "palisade-agents"),
];

/// How long to wait for the datagrams of [`Task::Send`], which have all been sent by then.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(1);
const DATAGRAMS: usize = 3;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Answer: [`Facts`].
    Inspect,
    /// Fails if this node cannot open a session with one of these without an ssh agent, as a fence agent must.
    CheckSsh(BTreeSet<String>),
    /// Fails if sbd cannot be set up with this device.
    CheckWatchdog(String),
    /// Fails if a fence agent cannot reach its device with these options.
    CheckDevice {
        agent: String,
        options: Vec<(String, String)>,
    },
    /// Listens on UDP ports until [`Task::Receive`].
    Listen(Vec<SocketAddr>),
    /// Sends this node's name to UDP ports.
    Send(Vec<SocketAddr>),
    /// Answer: the ports, each with a node of these whose name has not arrived there.
    Receive(BTreeSet<String>),
    /// Replaces a placeholder with the configuration of a cluster.
    Configure {
        conf: String,
        key: Option<Vec<u8>>,
    },
    /// Replaces `corosync.conf` on a member.
    Update(String),
    EnableWatchdog(String),
    /// Enables the cluster at boot, and starts Corosync.
    StartCorosync,
    StartPacemaker,
    /// Stops the cluster, and disables it at boot.
    Stop,
    /// Moves the configuration to [`BACKUPS`], and lifts all fences.
    Unconfigure,
}

/// What a node reports about itself. It contains secrets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Facts {
    pub node: message::Facts,
    pub missing_packages: Vec<String>,
    pub has_systemd: bool,
    pub pacemaker: Option<(u32, u32)>,
    pub conf: Option<String>,
    pub key: Option<Vec<u8>>,
    pub cib: Option<String>,
    pub is_running: bool,
    /// The device of sbd, if that is enabled.
    pub watchdog: Option<String>,
    /// If sbd is installed.
    #[serde(default)]
    pub watchdog_timeout_s: Option<u32>,
}

impl Facts {
    /// Whether it is in the cluster of `own`, by name and key. `None` if it is in no cluster.
    pub fn is_in_cluster_of(&self, own: &Self) -> Option<bool> {
        let membership = |facts: &Self| Membership::new(facts.conf.as_deref()?, facts.key.as_deref());
        let theirs = membership(self)?;
        Some(membership(own).is_some_and(|own| own.is_same(&theirs)))
    }
}

/// `sockets` are those of [`Task::Listen`], which last as long as the session.
pub fn execute(task: Task, sockets: &mut Vec<UdpSocket>) -> Result<Value> {
    // Every command begins with `Inspect`, so it fails before it has changed any node.
    if !matches!(
        task,
        Task::Listen(_)
            | Task::Send(_)
            | Task::Receive(_)
            | Task::CheckSsh(_)
            | Task::CheckWatchdog(_)
            | Task::CheckDevice { .. }
    ) {
        corosync::Conf::check_ours()?;
    }
    match task {
        Task::Inspect => return Ok(serde_json::to_value(facts()?)?),
        Task::Receive(senders) => {
            return Ok(serde_json::to_value(receive(std::mem::take(sockets), &senders)?)?);
        }
        Task::CheckSsh(nodes) => check_ssh(&nodes)?,
        Task::CheckWatchdog(device) => check_watchdog(&device)?,
        Task::CheckDevice { agent, options } => check_device(&agent, &options)?,
        Task::Listen(addresses) => {
            let bind =
                |at: &SocketAddr| UdpSocket::bind(at).with_context(|| format!("cannot listen on UDP {at}"));
            *sockets = addresses.iter().map(bind).collect::<Result<_>>()?;
        }
        Task::Send(addresses) => addresses.iter().for_each(send),
        Task::Configure { conf, key } => configure(&conf, key.as_deref())?,
        Task::Update(conf) => {
            back_up(&[corosync::FILE.into()])?;
            file::edit(corosync::FILE.as_ref(), conf)?;
        }
        Task::EnableWatchdog(device) => enable_watchdog(&device)?,
        Task::StartCorosync => {
            tool::change_units("enable", &["corosync", "pacemaker"])?;
            start("corosync")?;
        }
        Task::StartPacemaker => start("pacemaker")?,
        Task::Stop => {
            tool::change_units("disable", &["corosync", "pacemaker"])?;
            stop()?;
            if tool::unit_is("is-enabled", "sbd") {
                tool::change_units("disable", &["sbd"])?;
            }
        }
        Task::Unconfigure => {
            crate::fence::forget()?;
            unconfigure()?;
        }
    }
    Ok(Value::Null)
}

/// Leaves a cluster that has removed this node while it was down. Any other cluster is left alone.
pub fn leave(key: Option<&[u8]>, members: &BTreeSet<String>) -> Result<Option<String>> {
    if corosync::Conf::member_names() != *members || read(KEY_FILE)?.as_deref() != key {
        return Ok(None);
    }
    for task in [Task::Stop, Task::Unconfigure] {
        execute(task, &mut Vec::new())?;
    }
    Ok(Some(format!("its cluster configuration was moved to {BACKUPS}")))
}

fn corosync_conf() -> Result<Option<String>> {
    let text = read(corosync::FILE)?.map(|bytes| palisade_conf::text::decode(&bytes));
    Ok(text.transpose().map_err(failed("read", Path::new(corosync::FILE)))?)
}

fn facts() -> Result<Facts> {
    let missing = REQUIRED.iter().filter(|(needed, _)| program::find(needed).is_err());
    let conf = corosync_conf()?;
    Ok(Facts {
        // No volume can have this name.
        node: message::Facts { name_conflict: None, ..inventory::facts("none", None) },
        missing_packages: missing.map(|(_, package)| (*package).to_owned()).collect(),
        has_systemd: tool::has_systemd(),
        pacemaker: example::installed(),
        conf,
        key: read(KEY_FILE)?,
        cib: cib::stored_cib(),
        is_running: tool::run("corosync-cfgtool", &["-s"]).is_ok(),
        watchdog: sbd_file().filter(|_| tool::unit_is("is-enabled", "sbd")).map(|(_, text)| {
            watchdog::setting(&text, "SBD_WATCHDOG_DEV").unwrap_or("/dev/watchdog").to_owned()
        }),
        watchdog_timeout_s: watchdog_timeout_s(),
    })
}

fn read(path: &str) -> Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => Ok(Some(read.map_err(failed("read", path.as_ref()))?)),
    }
}

fn check_ssh(nodes: &BTreeSet<String>) -> Result<()> {
    let others = nodes.iter().filter(|node| !palisade_conf::hostnames_equal(node, &palisade_os::hostname()));
    let login = |node: &str| {
        let (program, args) = transport(node, CONNECT_TIMEOUT);
        child::Command::new(program, args).envs([("SSH_AUTH_SOCK", "")])
    };
    let logins: Vec<_> = others.map(|node| (node, login(node).start())).collect();
    let mut refused = Vec::new();
    for (node, login) in logins {
        let output = login?.finish(tool::COMMAND_TIMEOUT)?;
        if !output.success() {
            refused.push(format!("{node} ({})", failure_reason(&output.stderr)));
        }
    }
    if !refused.is_empty() {
        bail!(
            "root cannot ssh to {} without a prompt or an agent, and fence_palisade needs that or the managers; see 'palisade manager add'",
            refused.join(" and ")
        );
    }
    Ok(())
}

fn check_device(agent: &str, options: &[(String, String)]) -> Result<()> {
    let mut running = child::Command::new(agent, [""; 0]).stdin(Stdio::piped()).start()?;
    let lines: String = options.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
    running.input(lines + "action=monitor\n");
    running.finish(tool::COMMAND_TIMEOUT)?.checked(agent).map(drop).context("cannot reach a fence device")
}

fn sbd_file() -> Option<(&'static Path, String)> {
    SBD_FILES.into_iter().find_map(|path| Some((Path::new(path), fs::read_to_string(path).ok()?)))
}

/// The timeout of this node's watchdog, if sbd is installed.
pub fn watchdog_timeout_s() -> Option<u32> {
    sbd_file().map(|(_, text)| watchdog::timeout_s(&text))
}

fn check_watchdog(device: &str) -> Result<()> {
    sbd_file().filter(|_| program::find("sbd").is_ok()).context("missing package: sbd")?;
    if !Path::new(device).exists() {
        bail!("{device} does not exist; load the watchdog's driver, or the module softdog, at boot");
    }
    Ok(())
}

fn enable_watchdog(device: &str) -> Result<()> {
    let (path, text) = sbd_file().context("missing package: sbd")?;
    let line = format!("SBD_WATCHDOG_DEV={}", example::shell_word(device));
    let is_setting = |line: &str| line.starts_with("SBD_WATCHDOG_DEV=");
    let mut lines: Vec<&str> = text.lines().map(|old| if is_setting(old) { &line } else { old }).collect();
    if !text.lines().any(is_setting) {
        lines.push(&line);
    }
    file::edit(path, lines.join("\n") + "\n")?;
    tool::change_units("enable", &["sbd"])
}

/// A datagram that is lost or refused shows as missing at its receiver.
fn send(to: &SocketAddr) {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" });
    for socket in std::iter::repeat_n(&socket, DATAGRAMS).flatten() {
        let _ = socket.send_to(palisade_os::hostname().as_bytes(), to);
    }
}

fn receive(sockets: Vec<UdpSocket>, senders: &BTreeSet<String>) -> Result<Vec<(SocketAddr, String)>> {
    let mut missing = Vec::new();
    for socket in sockets {
        let (mut awaited, deadline) = (senders.clone(), Deadline::after(RECEIVE_TIMEOUT));
        let mut name = [0; 256];
        socket.set_read_timeout(Some(RECEIVE_TIMEOUT))?;
        while !awaited.is_empty()
            && !deadline.is_over()
            && let Ok(length) = socket.recv(&mut name)
        {
            awaited.remove(&*String::from_utf8_lossy(name.get(..length).unwrap_or_default()));
        }
        let at = socket.local_addr()?;
        missing.extend(awaited.into_iter().map(|sender| (at, sender)));
    }
    Ok(missing)
}

fn configure(conf: &str, key: Option<&[u8]>) -> Result<()> {
    // Debian starts a cluster of one node when the packages are installed. Its CIB could win over that of the real one.
    stop()?;
    unconfigure()?;
    let owner =
        User::from_name("hacluster")?.context("user hacluster does not exist; reinstall pacemaker")?;
    file::replace(CIB_FILE.as_ref(), first_cib()?, PRIVATE)?;
    chown(CIB_FILE, Some(owner.uid.as_raw()), Some(owner.gid.as_raw()))
        .map_err(failed("chown", CIB_FILE.as_ref()))?;
    fs::File::open(CIB_FILE).and_then(|cib| cib.sync_all()).map_err(failed("sync", CIB_FILE.as_ref()))?;
    if let Some(key) = key {
        file::replace(KEY_FILE.as_ref(), key, PRIVATE)?;
    }
    Ok(file::replace(corosync::FILE.as_ref(), conf, PUBLIC)?)
}

/// Whether a cluster still has [`QUICK_START`].
pub fn is_first_start(cib: &Cib) -> bool {
    cib.root().walk().any(|element| element.id() == Some(QUICK_START))
}

/// An empty configuration with [`QUICK_START`]. That of any running cluster is newer.
fn first_cib() -> Result<String> {
    let mut cib = Element::parse(&tool::run("cibadmin", &["--empty"])?)?;
    let id = format!("{QUICK_START}-deadtime");
    let setting = Element::new("nvpair", &[("id", &id), ("name", "dc-deadtime"), ("value", "2s")]);
    let sections = cib.children.iter_mut().flat_map(|configuration| &mut configuration.children);
    for options in sections.filter(|section| section.name == "crm_config") {
        options
            .children
            .push(Element::new("cluster_property_set", &[("id", QUICK_START)]).with(vec![setting.clone()]));
    }
    Ok(cib.to_xml())
}

/// `corosync.conf` goes last: as long as it is there, the node knows its cluster.
fn unconfigure() -> Result<()> {
    let directory = Path::new(CIB_FILE).parent().unwrap_or(Path::new("/"));
    let cibs = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let files: Vec<PathBuf> =
        cibs.chain([KEY_FILE, corosync::FILE].map(PathBuf::from)).filter(|path| path.is_file()).collect();
    back_up(&files)?;
    files.iter().try_for_each(|path| Ok(file::remove(path)?))
}

fn back_up(files: &[PathBuf]) -> Result<()> {
    let backup = Path::new(BACKUPS).join(jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ").to_string());
    files.iter().try_for_each(|path| {
        let contents = fs::read(path).map_err(failed("read", path))?;
        Ok(file::replace(&backup.join(path.file_name().unwrap_or_default()), contents, PRIVATE)?)
    })
}

fn start(unit: &str) -> Result<()> {
    tool::run("systemctl", &["start", unit])
        .map(drop)
        .map_err(|_| anyhow!("cannot start {unit}; see 'journalctl -u {unit}' there"))
}

fn stop() -> Result<()> {
    tool::run_to_end("systemctl", &["stop", "pacemaker", "corosync"]).map(drop)
}
