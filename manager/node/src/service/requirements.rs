//! What a node needs to run a service: programs, units, users, a mount point and a network. Only [`install`], [`install_files`] and
//! [`remove_guest`] change anything.

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};
use palisade_os::{file, program};
use palisade_ui::Errors;
use palisade_volume::store::{Damaged, Store};
use serde::{Deserialize, Serialize};

use super::kind::{self, Kind};
use super::settings::Settings;
use super::{container, files, native, outside, owner, postgresql_conf, selinux, tls, unit_guard, vhost};
use crate::cib::{self, AGENT_PACKAGES};
use crate::example::params::Address;
use crate::example::{self, catalogue};
use crate::{filesystem, inventory, tool};

/// How long another host may take to answer for an address.
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_millis(700);

/// The port of the discard protocol: a connection to it has no effect.
const DISCARD_PORT: u16 = 9;

/// The definitions of guests as [`install`] has written them.
const GUESTS: Store = Store("/var/lib/palisade/guests");

pub const NO_TGTD: &str = "tgtd is not running";

const AGENTS: &str = "/usr/lib/ocf/resource.d/heartbeat";
const OWN_AGENTS: &str = "/usr/lib/ocf/resource.d/palisade";

const NFSDCLD_FILE: &str = "/etc/systemd/system/nfsdcld.service.d/palisade.conf";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Question {
    pub name: String,
    pub kind: Kind,
    /// The mount point, and the type of the file system.
    pub filesystem: Option<(String, String)>,
    pub address: Option<Address>,
    /// It uses [`native::AGENTS`].
    #[serde(default)]
    pub is_native: bool,
    #[serde(default)]
    pub settings: Settings,
    /// The directory of PostgreSQL's programs, if the service exists. A new one gets the newest release.
    #[serde(default)]
    pub postgresql: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    pub problems: Vec<String>,
    /// The user that the service runs as.
    #[serde(default)]
    pub user: Option<String>,
    /// That user's ID and group ID.
    pub owner: Option<(u32, u32)>,
    /// The directory of PostgreSQL's programs.
    pub postgresql: Option<String>,
    /// The release of a database server, as far as it decides the format of the files.
    pub release: Option<String>,
    /// The prefix length of the network that has the address.
    pub prefix: Option<u8>,
    /// It has `ocf:palisade:iSCSITarget`. Only release 0.3.0 checks this.
    pub has_target_agent: bool,
    /// It has all of [`native::AGENTS`]. Only release 0.3.0 checks this.
    pub has_native_agents: bool,
    /// The service is a database that runs here, and has no space for the files that it creates at its start.
    #[serde(default)]
    pub is_full: bool,
    /// The service runs here, and has this [outside its volume](outside::left_behind).
    #[serde(default)]
    pub data_outside: Option<String>,
    /// What the administrator has to do about that.
    #[serde(default)]
    pub outside_remedy: Option<String>,
    /// It would put the options of a new MariaDB on the volume. Release 0.3.0 would not.
    #[serde(default)]
    pub stores_options: bool,
    /// The service runs here, and its configuration on the volume has this error.
    #[serde(default)]
    pub invalid: Option<String>,
    /// See [`files::checksum`].
    #[serde(default)]
    pub files: Option<String>,
}

impl Findings {
    /// Fails if the service would not start again after a stop.
    pub fn check_volume(&self, name: &str) -> Result<()> {
        if let Some(why) = &self.invalid {
            bail!("'{name}' would not start again: {why}");
        }
        ensure!(
            !self.is_full,
            "the file system of '{name}' is full, so it would not start again; free some space or inodes, or run 'palisade volume grow {name} SIZE'"
        );
        Ok(())
    }

    /// What is outside the volume, and what to do about it.
    pub fn outside(&self) -> Option<String> {
        let what = self.data_outside.as_ref()?;
        Some(format!("{what}; {}", self.outside_remedy.as_deref().unwrap_or("move it onto the volume")))
    }

    /// The problems of a node.
    pub fn errors(&self, node: &str) -> Errors {
        self.problems.iter().map(|why| anyhow!("{node}: {why}")).collect()
    }
}

/// Checks the programs, the agents and the user. `check_more` runs if the programs are there.
fn software(question: &Question, check_more: impl FnOnce() -> Result<()>) -> Findings {
    let (mut found, mut problems) = (Findings::default(), Errors::default());
    let kind = &question.kind;
    found.postgresql = match &question.postgresql {
        Some(programs) => Path::new(programs).join("pg_ctl").exists().then(|| programs.clone()),
        None => example::postgresql_programs(Path::new("/usr")).filter(|_| *kind == Kind::Postgresql),
    };
    let missing = programs(kind)
        .iter()
        .filter(|(needed, _)| program::find(needed).is_err())
        .map(|(_, package)| *package);
    let missing: Vec<&str> = missing
        .chain((*kind == Kind::Postgresql && found.postgresql.is_none()).then_some("postgresql"))
        .collect();
    if missing.is_empty() {
        problems.ok(check_more());
        found.user = problems.ok(owner::user(kind)).flatten();
        found.owner = found.user.as_ref().and_then(|user| problems.ok(owner::ids(user)));
        found.release = problems.ok(release(kind, found.postgresql.as_deref())).flatten();
    } else {
        let wanted =
            question.postgresql.as_ref().map(|programs| format!(" (the service runs {programs}/pg_ctl)"));
        problems.push(anyhow!("missing packages: {}{}", missing.join(" "), wanted.unwrap_or_default()));
    }
    problems.extend(missing_agents(question));
    found.files = problems.ok(check_settings(question));
    let has = |agent: &str| Path::new(OWN_AGENTS).join(agent).exists();
    Findings {
        problems: problems.messages(),
        stores_options: true,
        has_target_agent: has("iSCSITarget"),
        has_native_agents: native::AGENTS.into_iter().all(has),
        ..found
    }
}

/// A file without contents has to be here. One with contents is about to be installed. Returns the checksum of all.
fn check_settings(Question { name, kind, settings, .. }: &Question) -> Result<String> {
    ensure!(settings.allow.is_empty() || program::find("nft").is_ok(), "missing packages: nftables");
    let (stored, mut all): (files::Files, files::Files) =
        settings.files.clone().into_iter().partition(|(_, contents)| contents.0.is_empty());
    let is_installed = all.is_empty();
    if !is_installed {
        files::check(name, &all)?;
    }
    for one in stored.into_keys() {
        check_file(&one.path(name))?;
        all.insert(one, files::Contents::read(&one.path(name))?);
    }
    if all.contains_key(&files::File::TlsKey) {
        tls::check(&all).map_err(|why| match is_installed {
            true => anyhow!(
                "{why}; remove that copy from {}, and repeat 'palisade service set'",
                files::directory(name).display()
            ),
            false => why,
        })?;
    }
    if *kind == Kind::Nbd && !all.is_empty() {
        tls::check_for_qemu(&all)?;
    }
    Ok(files::checksum(&all))
}

fn check_file(path: &Path) -> Result<()> {
    ensure!(path.exists(), "{} is missing; copy it from another replica", path.display());
    Ok(())
}

/// What this replica lacks to take over a service that exists. The service may be running here.
pub fn readiness(question: &Question) -> Findings {
    let mount = question.filesystem.as_ref().map(|(at, _)| Path::new(at));
    let mounted = mount.filter(|at| filesystem::is_mount_point(at));
    let space = mounted
        .filter(|_| matches!(question.kind, Kind::Postgresql | Kind::Mariadb))
        .and_then(filesystem::usage);
    let found = software(question, || match &question.kind {
        Kind::Unit(unit) => check_startable(&format!("{unit}.service"), mount),
        Kind::Nfs => {
            check_startable("nfs-server.service", mount).and_then(|()| check_file(NFSDCLD_FILE.as_ref()))
        }
        Kind::Tgt if !tgtd_runs() => bail!("{NO_TGTD}; run 'systemctl enable --now tgt' there"),
        Kind::Guest(_) => check_file(&guest_file(&question.name)),
        _ => Ok(()),
    });
    let (data_outside, outside_remedy) =
        mounted.and_then(outside::left_behind).map(|part| (part.what, part.remedy)).unzip();
    let invalid = mounted.zip(found.postgresql.as_deref()).and_then(|(at, programs)| {
        postgresql_conf::Server { programs, data: &at.join("postgresql") }.error(&question.name)
    });
    Findings {
        is_full: space.is_some_and(|(free, _)| free < filesystem::FULL_BYTES),
        data_outside,
        outside_remedy,
        invalid,
        ..found
    }
}

/// What this node lacks to become a replica of a service, and what is in the way.
pub fn inspect(question: &Question) -> Findings {
    let Question { name, kind, .. } = question;
    let (mut found, mut problems) = (software(question, || check_kind(name, kind)), Errors::default());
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
    found.problems.extend(problems.messages());
    found
}

/// Why two nodes could not run the service on the same files.
pub fn mismatches(kind: &Kind, (first, own): (&str, &Findings), (node, theirs): (&str, &Findings)) -> Errors {
    let mut reasons = Errors::default();
    if let (Some(user), Some(one), Some(other)) =
        (own.user.as_deref().or(kind.user()), own.owner, theirs.owner)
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
    if own.files.as_ref().zip(theirs.files.as_ref()).is_some_and(|(one, other)| one != other) {
        reasons.push(anyhow!(
            "the certificates or secrets differ between {first} and {node}; remove the wrong copy from {}, and repeat 'palisade service set'", files::ROOT
        ));
    }
    reasons
}

/// What a kind runs, and Debian's package of each.
fn programs(kind: &Kind) -> &'static [(&'static str, &'static str)] {
    match kind {
        Kind::Unit(_) | Kind::Postgresql => &[],
        Kind::Mariadb => &[("mariadb-install-db", "mariadb-server"), ("mariadbd", "mariadb-server-core")],
        Kind::Nfs => &[("exportfs", "nfs-kernel-server")],
        Kind::Lio => &[("targetcli", "targetcli-fb")],
        Kind::Tgt => &[("tgtadm", "tgt")],
        Kind::Nbd => &[("/usr/bin/qemu-nbd", "qemu-utils")],
        Kind::Container(_) => &[("podman", "podman")],
        Kind::Guest(_) => &[("virsh", "libvirt-daemon-system")],
    }
}

/// Distributions split the agents into several packages, or omit some.
fn missing_agents(Question { kind, filesystem, address, is_native, settings, .. }: &Question) -> Errors {
    let shared = [filesystem.as_ref().map(|_| "Filesystem"), address.map(|_| "IPaddr2")];
    let needed = shared.into_iter().flatten().chain(kind.agents().iter().copied());
    let (mut own, packaged): (Vec<_>, Vec<_>) =
        needed.partition(|agent| *is_native && native::AGENTS.contains(agent));
    own.extend((!settings.is_empty()).then_some(cib::ACCESS_AGENT));
    own.extend((*kind == Kind::Tgt).then_some("iSCSITarget"));
    if *is_native {
        own.extend(address.map(|_| "link"));
        own.extend(matches!(kind, Kind::Unit(_)).then_some("systemd"));
    }
    let check = |(directory, mut agents, packages): (&str, Vec<&str>, &str)| {
        agents.retain(|agent| !Path::new(directory).join(agent).exists());
        let hint = if agents.contains(&"anything") {
            ". RHEL does not ship 'anything'; use --iscsi there"
        } else {
            ""
        };
        let names = agents.join(", ");
        (!agents.is_empty())
            .then(|| anyhow!("missing resource agents in {directory}: {names}; install {packages}{hint}"))
    };
    [(AGENTS, packaged, AGENT_PACKAGES), (OWN_AGENTS, own, "Palisade's agents")]
        .into_iter()
        .filter_map(check)
        .collect()
}

pub fn tgtd_runs() -> bool {
    tool::run("tgtadm", &["--mode", "system", "--op", "show"]).is_ok()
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
        Kind::Container(own) => {
            container::check_name_is_free(name)?;
            outside::of_image(own).map_or(Ok(()), |part| Err(part.into()))
        }
        Kind::Guest(definition) => check_guest(name, definition),
        Kind::Postgresql | Kind::Mariadb | Kind::Lio | Kind::Nbd => Ok(()),
    }
}

/// The properties of a unit, a line each. Fails unless systemd has loaded it.
fn loaded_unit(unit: &str, properties: &str) -> Result<String> {
    let shown = tool::run("systemctl", &["show", &format!("--property=LoadState,{properties}"), "--", unit])?;
    match shown.lines().find_map(|line| line.strip_prefix("LoadState=")) {
        Some("loaded") => Ok(shown),
        Some("not-found") => bail!("unit {unit} does not exist"),
        _ => bail!("unit {unit} is masked or invalid; see 'systemctl status {unit}' there"),
    }
}

/// Fails if a unit, its program or its environment file is missing. Files on the volume cannot be checked.
fn check_startable(unit: &str, mount: Option<&Path>) -> Result<()> {
    let shown = loaded_unit(unit, "ExecStart,EnvironmentFiles,RootDirectory,RootImage")?;
    let has_own_root = shown.lines().any(|line| line.starts_with("Root") && !line.ends_with('='));
    let required = shown.lines().filter(|line| line.contains("ignore_errors=no"));
    let paths = required.filter_map(|line| match line.split_once('=')? {
        ("ExecStart", command) if !has_own_root => command.strip_prefix("{ path=")?.split(" ; ").next(),
        ("EnvironmentFiles", file) => file.split(" (").next().filter(|path| !path.contains(['*', '?', '['])),
        _ => None,
    });
    // A link may lead to the volume, and files in /run are created at the start.
    let is_local = |path: &&Path| {
        path.is_absolute() && !path.starts_with("/run") && !mount.is_some_and(|at| path.starts_with(at))
    };
    let is_missing = |path: &&Path| {
        !path.exists()
            && !path
                .ancestors()
                .any(|part| fs::read_link(part).is_ok_and(|to| mount.is_some_and(|at| to.starts_with(at))))
    };
    match paths.map(Path::new).filter(is_local).find(is_missing) {
        Some(path) => bail!("unit {unit} needs {}, which is missing", path.display()),
        None => Ok(()),
    }
}

/// Fails unless a unit exists and nothing but Pacemaker would start it.
fn check_idle(unit: &str) -> Result<()> {
    let is_armed = |shown: &str| {
        let is = |state: &str| shown.lines().any(|line| line == state);
        is("UnitFileState=enabled") || !is("ActiveState=inactive") && !is("ActiveState=failed")
    };
    let shown = loaded_unit(unit, "ActiveState,UnitFileState,TriggeredBy")?;
    // Sockets, timers and paths.
    let triggers =
        shown.lines().filter_map(|line| line.strip_prefix("TriggeredBy=")).flat_map(str::split_whitespace);
    let armed = triggers
        .filter(|one| loaded_unit(one, "ActiveState,UnitFileState").is_ok_and(|shown| is_armed(&shown)));
    let armed = Vec::from_iter(armed.chain(is_armed(&shown).then_some(unit)));
    if let Some(first) = armed.first() {
        bail!(
            "{first} is running or enabled, but only Pacemaker may start {unit}; run 'systemctl disable --now {}' there",
            armed.join(" ")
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

/// As `15` for PostgreSQL, `10.11` for MariaDB, and the ID of the image for a container.
pub fn release(kind: &Kind, postgresql: Option<&str>) -> Result<Option<String>> {
    let (program, parts) = match (kind, postgresql) {
        (Kind::Postgresql, Some(programs)) => (format!("{programs}/postgres"), 1),
        (Kind::Container(container), _) => return container.image_id().map(Some),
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
pub fn install(question: &Question) -> Result<bool> {
    let Question { name, kind, .. } = question;
    install_files(question)?;
    if let Kind::Guest(definition) = kind {
        vhost::allow(name, definition)?;
    }
    if let (Kind::Unit(unit), Some((mount, _))) = (kind, &question.filesystem) {
        unit_guard::install(unit, mount)?;
    }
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

pub fn install_files(Question { name, kind, settings, .. }: &Question) -> Result<()> {
    if settings.files.is_empty() {
        return Ok(());
    }
    files::install(name, &settings.files, kind.user().map(owner::ids).transpose()?.map_or(0, |(_, gid)| gid))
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
    vhost::revoke(name)?;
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
