//! What a node needs to run a service: programs, units, users, a mount point and a network. Only [`install`] and
//! [`remove_guest`] change anything.

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};
use nix::unistd::User;
use palisade_os::{file, program};
use serde::{Deserialize, Serialize};

use super::kind::{self, Kind};
use super::selinux;
use crate::manage::errors::Errors;
use crate::manage::example::params::Address;
use crate::manage::example::{self, catalogue};
use crate::manage::pacemaker::AGENT_PACKAGES;
use crate::manage::remote::node::intent::{Damaged, Store};
use crate::manage::remote::node::{filesystem, inventory, tool};

/// How long another host may take to answer for an address.
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_millis(700);

/// The port of the discard protocol: a connection to it has no effect.
const DISCARD_PORT: u16 = 9;

/// The definitions of guests as [`install`] has written them.
const GUESTS: Store = Store("/var/lib/palisade/guests");

const AGENTS: &str = "/usr/lib/ocf/resource.d/heartbeat";
const TARGET_AGENT: &str = "/usr/lib/ocf/resource.d/palisade/iSCSITarget";

const NFSDCLD_FILE: &str = "/etc/systemd/system/nfsdcld.service.d/palisade.conf";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Question {
    pub name: String,
    pub kind: Kind,
    /// The mount point, and the type of the file system.
    pub filesystem: Option<(String, String)>,
    pub address: Option<Address>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    pub problems: Vec<String>,
    /// The user ID and the group ID of [`Kind::user`].
    pub owner: Option<(u32, u32)>,
    /// The directory of PostgreSQL's programs.
    pub postgresql: Option<String>,
    /// The release of a database server, as far as it decides the format of the files.
    pub release: Option<String>,
    /// The prefix length of the network that has the address.
    pub prefix: Option<u8>,
    /// It has [`TARGET_AGENT`]. Release 0.2 neither has it nor reports that as a problem.
    #[serde(default)]
    pub has_target_agent: bool,
}

pub fn inspect(question: &Question) -> Findings {
    let (mut found, mut problems) = (Findings::default(), Errors::default());
    let Question { name, kind, .. } = question;
    found.postgresql = example::postgresql_programs(Path::new("/usr")).filter(|_| *kind == Kind::Postgresql);
    let missing = programs(kind)
        .iter()
        .filter(|(needed, _)| program::find(needed).is_err())
        .map(|(_, package)| *package);
    let missing: Vec<&str> = missing
        .chain((*kind == Kind::Postgresql && found.postgresql.is_none()).then_some("postgresql"))
        .collect();
    if missing.is_empty() {
        problems.ok(check_kind(name, kind));
        found.owner = kind.user().and_then(|user| problems.ok(owner(user)));
        found.release = problems.ok(release(kind, found.postgresql.as_deref())).flatten();
    } else {
        problems.push(anyhow!("missing packages: {}", missing.join(" ")));
    }
    problems.ok(check_agents(question));
    if let Some((at, fstype)) = &question.filesystem {
        problems.ok(filesystem::check(name, fstype, Some(at)));
    }
    if let Some(address) = question.address {
        found.prefix = problems.ok(network(address));
        // The servers of the other kinds listen on all addresses.
        let port = kind::port(kind.example())
            .filter(|_| matches!(kind, Kind::Postgresql | Kind::Mariadb | Kind::Nbd));
        problems.extend(port.and_then(|port| check_port(SocketAddr::new(address.ip, port)).err()));
    }
    Findings { problems: problems.messages(), has_target_agent: Path::new(TARGET_AGENT).exists(), ..found }
}

/// Why two nodes could not run the service on the same files.
pub fn mismatches(kind: &Kind, (first, own): (&str, &Findings), (node, theirs): (&str, &Findings)) -> Errors {
    let mut reasons = Errors::default();
    if let (Some(user), Some(one), Some(other)) = (kind.user(), own.owner, theirs.owner)
        && one != other
    {
        let [one, other] = [one, other].map(|(uid, gid)| format!("{uid}:{gid}"));
        reasons.push(anyhow!("user {user} is {one} on {first} and {other} on {node}; they must be equal to share files, see usermod(8) and groupmod(8)"));
    }
    if let (Some(one), Some(other)) = (&own.release, &theirs.release)
        && (one != other || own.postgresql != theirs.postgresql)
    {
        reasons.push(anyhow!("{first} has release {one} of the server and {node} has {other}; install the same one, at the same path"));
    }
    reasons
}

/// What a kind runs, and Debian's package of each.
fn programs(kind: &Kind) -> &'static [(&'static str, &'static str)] {
    match kind {
        Kind::Unit(_) | Kind::Postgresql => &[],
        Kind::Mariadb => &[("mariadb-install-db", "mariadb-server")],
        Kind::Nfs => &[("exportfs", "nfs-kernel-server")],
        Kind::Lio => &[("targetcli", "targetcli-fb")],
        Kind::Tgt => &[("tgtadm", "tgt")],
        Kind::Nbd => &[("/usr/bin/qemu-nbd", "qemu-utils")],
        Kind::Guest(_) => &[("virsh", "libvirt-daemon-system")],
    }
}

/// Distributions split the agents into several packages, or omit some.
fn check_agents(Question { kind, filesystem, address, .. }: &Question) -> Result<()> {
    let shared = [filesystem.as_ref().map(|_| "Filesystem"), address.map(|_| "IPaddr2")];
    let needed = shared.into_iter().flatten().chain(kind.agents().iter().copied());
    let missing: Vec<&str> = needed.filter(|agent| !Path::new(AGENTS).join(agent).exists()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let hint =
        if missing.contains(&"anything") { ". RHEL does not ship 'anything'; use --iscsi there" } else { "" };
    bail!("missing resource agents in {AGENTS}: {}; install {AGENT_PACKAGES}{hint}", missing.join(", "))
}

fn check_kind(name: &str, kind: &Kind) -> Result<()> {
    match kind {
        Kind::Unit(unit) => check_idle(&format!("{unit}.service")),
        Kind::Nfs => check_idle("nfs-server.service"),
        Kind::Tgt => {
            let is_ready = ["tgt", "tgtd"]
                .iter()
                .any(|unit| tool::unit_is("is-active", unit) && tool::unit_is("is-enabled", unit));
            if is_ready {
                Ok(())
            } else {
                Err(anyhow!("tgtd must always run; run 'systemctl enable --now tgt' there"))
            }
        }
        Kind::Guest(definition) => check_guest(name, definition),
        Kind::Postgresql | Kind::Mariadb | Kind::Lio | Kind::Nbd => Ok(()),
    }
}

/// Fails unless a unit exists and nothing but Pacemaker would start it.
fn check_idle(unit: &str) -> Result<()> {
    let shown =
        tool::run("systemctl", &["show", "--property=LoadState,ActiveState,UnitFileState", "--", unit])?;
    let is = |state: &str| shown.lines().any(|line| line == state);
    if is("LoadState=not-found") {
        bail!("unit {unit} does not exist");
    } else if !is("LoadState=loaded") {
        bail!("unit {unit} is masked or invalid; see 'systemctl status {unit}' there");
    } else if is("UnitFileState=enabled") || !is("ActiveState=inactive") && !is("ActiveState=failed") {
        bail!(
            "{unit} is running or enabled, but only Pacemaker may start it; run 'systemctl disable --now {unit}' there"
        );
    }
    Ok(())
}

fn guest_file(name: &str) -> PathBuf {
    catalogue::guest_file(name).into()
}

fn check_guest(name: &str, definition: &str) -> Result<()> {
    let path = guest_file(name);
    if file::exists(&path) && !fs::read(&path).is_ok_and(|found| found == definition.as_bytes()) {
        bail!("{} already exists with different contents", path.display());
    }
    let domain = domain_name(definition)?;
    let known = tool::run("virsh", &["--connect", "qemu:///system", "list", "--all", "--name"])?;
    if known.lines().any(|line| line == domain) {
        bail!(
            "libvirt already has a guest named '{domain}'; Pacemaker would take it over. Undefine it, or choose another name"
        );
    }
    Ok(())
}

/// The resource agent finds it only on a line of its own, as `virsh dumpxml` prints it.
pub fn domain_name(definition: &str) -> Result<&str> {
    let name =
        definition.lines().find_map(|line| line.trim().strip_prefix("<name>")?.strip_suffix("</name>"));
    name.context("the guest's <name> must be on a line of its own")
}

pub fn owner(user: &str) -> Result<(u32, u32)> {
    let found = User::from_name(user)?.with_context(|| format!("user {user} does not exist"))?;
    Ok((found.uid.as_raw(), found.gid.as_raw()))
}

/// As `15` for PostgreSQL, and `10.11` for MariaDB.
pub fn release(kind: &Kind, postgresql: Option<&str>) -> Result<Option<String>> {
    let (program, parts) = match (kind, postgresql) {
        (Kind::Postgresql, Some(programs)) => (format!("{programs}/pg_ctl"), 1),
        (Kind::Mariadb, _) => ("mariadbd".to_owned(), 2),
        _ => return Ok(None),
    };
    let printed = tool::run(&program, &["--version"])?;
    let version = printed.split_whitespace().find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    Ok(version.map(|version| version.split('.').take(parts).collect::<Vec<_>>().join(".")))
}

/// The prefix length of the local network that an address belongs to.
fn network(address: Address) -> Result<u8> {
    let Address { ip, prefix } = address;
    let networks = inventory::networks();
    if networks.iter().any(|network| network.address == ip) {
        bail!("{ip} is already an address of this node; the service needs an unused one");
    }
    let found = networks.iter().filter(|network| network.has(ip)).map(|network| network.bits).max();
    let bits = found
        .and_then(|bits| u8::try_from(bits).ok())
        .with_context(|| format!("{ip} is not in any of its networks"))?;
    match prefix {
        Some(given) if given != bits => {
            Err(anyhow!("its network is a /{bits}, not a /{given}; use --ip {ip}/{bits}"))
        }
        _ => Ok(bits),
    }
}

/// Fails if a program listens on the port of every address.
fn check_port(at: SocketAddr) -> Result<()> {
    let family = if at.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let probe = socket::socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    socket::setsockopt(&probe, sockopt::IpFreebind, &true)?;
    socket::setsockopt(&probe, sockopt::ReuseAddr, &true)?;
    if socket::bind(probe.as_raw_fd(), &SockaddrStorage::from(at)) == Err(Errno::EADDRINUSE) {
        bail!(
            "another program listens on TCP port {} of all addresses; stop it, or bind it to its own address",
            at.port()
        );
    }
    Ok(())
}

/// A firewall may drop the connection, but its host still answers ARP or neighbour discovery.
pub fn check_unused(Address { ip, .. }: Address) -> Result<()> {
    let neighbour = |verb: &str| tool::run("ip", &["neighbour", verb, "to", &IpAddr::to_string(&ip)]);
    neighbour("flush")?;
    let _ = TcpStream::connect_timeout(&SocketAddr::new(ip, DISCARD_PORT), NEIGHBOUR_TIMEOUT);
    let entry = neighbour("show")?;
    match entry.split_whitespace().skip_while(|word| *word != "lladdr").nth(1) {
        Some(hardware) => Err(anyhow!(
            "{ip} is in use by the host with the MAC address {hardware}; choose an unused address"
        )),
        None => Ok(()),
    }
}

/// Returns whether it has created the file of a guest.
pub fn install(Question { name, kind, .. }: &Question) -> Result<bool> {
    match kind {
        Kind::Guest(definition) if !file::exists(&guest_file(name)) => {
            // First, so that no crash leaves a copy that would pass for the administrator's.
            GUESTS.write(name, definition)?;
            file::replace(&guest_file(name), definition, file::PRIVATE)?;
            return Ok(true);
        }
        Kind::Nfs if !file::exists(NFSDCLD_FILE.as_ref()) => {
            let text = format!(
                "# Created by 'palisade service': nfsdcld keeps files on the volume open.\n[Unit]\n{}\n",
                catalogue::NFSDCLD
            );
            file::replace(NFSDCLD_FILE.as_ref(), text, file::PUBLIC)?;
            tool::run("systemctl", &["daemon-reload"])?;
        }
        _ => selinux::install_socket_directory(name, kind)?,
    }
    Ok(false)
}

pub fn read_guest(name: &str) -> Result<String> {
    let path = guest_file(name);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// Removes the file of a guest, if [`install`] created it and nobody has edited it since.
pub fn remove_guest(name: &str) -> Result<()> {
    if GUESTS
        .read::<String>(name)?
        .is_some_and(|created| read_guest(name).is_ok_and(|found| found == created))
    {
        file::remove(&guest_file(name))?;
    }
    GUESTS.remove(name)
}

pub fn damaged_records() -> Vec<Damaged> {
    GUESTS.damaged::<String>("copy it from another replica of 'NAME', or remove it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listener_on_all_addresses_is_in_the_way() {
        let is_free = |listener: &str| {
            let listener = std::net::TcpListener::bind(listener).unwrap();
            check_port(SocketAddr::from(([127, 0, 0, 2], listener.local_addr().unwrap().port()))).is_ok()
        };
        assert_eq!([is_free("127.0.0.1:0"), is_free("0.0.0.0:0")], [true, false]);
    }
}
