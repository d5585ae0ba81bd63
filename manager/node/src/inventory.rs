//! Takes inventory of this node: its configuration, addresses, and the minors and ports in use.

use std::cell::{LazyCell, RefCell};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use palisade_api::holders;
use palisade_api::types::Pool;
use palisade_conf::{Config, FileSource, MetaDisk, Resource, Source};
use palisade_os::clock::unix_millis;
use palisade_os::error::report;
use palisade_os::{file, mounts};
use palisade_pacemaker::cib::Cib;
use palisade_volume::config::layout::{self, Layout};
use palisade_volume::config::network::Network;
use palisade_volume::config::{is_local, load, options_of};
use palisade_volume::guard;
use palisade_volume::storage::{self, Disk};

use crate::cluster::corosync::Conf;
use crate::message::{COMPATIBLE_VERSION, DiskRequest, Facts, PlannedDisk, for_wire};
use crate::service::in_cluster::Service;
use crate::service::outside;
use crate::{cib, filesystem, intent, tool};

pub const NOT_INCLUDED: &str =
    "drbd.conf does not include /etc/drbd.d/*.res; add 'include \"drbd.d/*.res\";'";

/// Long enough for three SYNs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// About one row of `/proc/net/tcp`.
const ROW_BYTES: usize = 150;

pub fn facts(name: &str, disk: Option<&DiskRequest>) -> Facts {
    // These may not be in the configuration yet. Read them first, because their commands may finish meanwhile.
    let begun =
        Vec::from_iter(intent::all().into_iter().map(|one| one.layout).filter(|one| one.name != name));
    let (loaded, includes_file) = load_for(&file_of(name));
    let (config, mut config_error) = match loaded {
        Ok(config) => (config, None),
        Err(why) => (None, Some(report(&*why))),
    };
    let unfinished = intent::read(name).unwrap_or_else(|why| {
        config_error = Some(report(&*why));
        None
    });
    let restore = guard::restore::read(name).unwrap_or_else(|why| {
        config_error = Some(report(&*why));
        None
    });
    let resource = config.as_ref().and_then(|config| config.resource(name));
    let cib = cib::stored_cib().and_then(|text| Cib::parse(&text).ok());
    let former = disk.and_then(|wanted| wanted.former.as_deref());
    let layout = resource.and_then(|resource| Layout::of(resource).ok());
    let device = layout.as_ref().map(|layout| PathBuf::from(format!("/dev/drbd{}", layout.minor)));
    let mount = device.as_ref().and_then(|device| filesystem::mounts(device).ok()?.into_iter().next());
    let dead_mount = device.as_ref().and_then(|device| filesystem::dead_mount(device, || !serves_io(name)));
    let readable =
        mount.as_ref().map(|mount| &mount.mount_point).filter(|_| dead_mount.is_none() && serves_io(name));
    let data_outside = match readable.map(|at| (outside::not_copied(at), at)) {
        // A file system that was unmounted meanwhile has shown nothing.
        Some((found, at)) if filesystem::is_mount_point(at) => found,
        _ => cib.as_ref().and_then(|cib| outside::recorded(cib, name)),
    };
    let members = layout.into_iter().flat_map(|layout| layout.members);
    let own_disk = members.filter(|member| is_local(&member.host)).find_map(|member| member.disk);
    let has_tiebreaker = LazyCell::new(tool::tiebreaker_shares_configuration);
    Facts {
        supports_async: true,
        host: palisade_os::hostname(),
        version: COMPATIBLE_VERSION.to_owned(),
        time_ms: unix_millis(),
        addresses: networks().iter().map(|network| network.address).collect(),
        ssh_endpoints: session_endpoints(),
        minors: &minors(config.as_ref()) | &begun.iter().map(|layout| layout.minor).collect(),
        ports: &ports(config.as_ref())
            | &begun.iter().flat_map(|layout| &layout.members).map(|one| one.port).collect(),
        replicas: config
            .iter()
            .flat_map(Config::resources)
            .filter_map(|one| layout::own_path(&Layout::of(one).ok()?))
            .chain(begun.iter().filter_map(layout::own_path))
            .collect::<BTreeSet<_>>()
            .len(),
        volume: resource.map(Layout::of).map(for_wire),
        config_error,
        name_conflict: (resource.is_none() && unfinished.is_none())
            .then(|| conflict(name, includes_file, *has_tiebreaker))
            .flatten(),
        disk: disk.map(|wanted| for_wire(plan_disk(name, wanted, config.as_ref(), *has_tiebreaker))),
        is_held: holders::is_held(name),
        needs_majority: cib.as_ref().is_some_and(cib::has_fence_agent),
        cluster_nodes: Conf::member_names(),
        is_in_cluster: cib.as_ref().is_some_and(|cib| !cib.promotables_of_drbd(name).is_empty()),
        networks: networks(),
        common: common(config.as_ref()),
        has_pool_failed: own_disk
            .as_ref()
            .is_some_and(|path| !path.starts_with("/dev") && mounts::has_shut_down(path)),
        is_disk_missing: own_disk.is_some_and(|path| path.try_exists().is_ok_and(|exists| !exists)),
        dead_mount,
        is_mounted: mount.is_some(),
        has_database: cib
            .is_some_and(|cib| Service::find(&cib, name).is_ok_and(|service| service.is_database())),
        data_outside,
        former_disk_bytes: former
            .filter(|path| users(config.as_ref(), path).is_empty() && has_metadata(path))
            .and_then(|path| File::open(path).ok()?.seek(SeekFrom::End(0)).ok()),
        unfinished,
        restore,
        is_merging: guard::merge::blocks_use(name),
    }
}

/// An engine that is slow to answer counts as suspended, because the commands that repair it need the facts too.
fn serves_io(name: &str) -> bool {
    let state = palisade_control::bundled_status(name, Duration::from_secs(1));
    state.ok().flatten().is_some_and(|state| !state.suspended())
}

/// The disks of this name that have metadata but no resource, such as one that a replaced node has kept.
pub fn unused_disks(name: &str) -> Vec<Disk> {
    // An engine continues to use its disk if the resource file is lost.
    let (Ok(config), Ok(pools), Ok(None)) = (load(&FileSource), storage::all(), tool::state(name)) else {
        return Vec::new();
    };
    let disks = pools.into_values().map(|pool| Disk { pool, name: name.to_owned() });
    let is_unused =
        |path: &Path| storage::superblock(path).is_some() && users(config.as_ref(), path).is_empty();
    disks.filter(|disk| is_unused(&disk.path())).collect()
}

/// The file that `create` writes.
pub fn file_of(name: &str) -> PathBuf {
    Path::new("/etc/drbd.d").join(format!("{name}.res"))
}

/// What uses a name that no configured resource has, or will at the next boot.
pub fn name_conflict(name: &str) -> Option<String> {
    conflict(name, load_for(&file_of(name)).1, tool::tiebreaker_shares_configuration())
}

fn conflict(name: &str, includes_file: bool, has_tiebreaker: bool) -> Option<String> {
    let file = file_of(name);
    if file::exists(&file) {
        return Some(format!("{} already exists; choose another name", file.display()));
    }
    if !includes_file {
        return Some(NOT_INCLUDED.to_owned());
    }
    if has_tiebreaker && !tool::tiebreaker_runs() {
        return Some("palisade-tiebreaker is enabled but not running; start it or disable it".to_owned());
    }
    (!matches!(tool::state(name), Ok(None)))
        .then(|| format!("resource '{name}' is up but is not in drbd.conf; choose another name"))
}

/// The configuration, and whether it may include a file that does not exist yet. A missing `drbd.conf` will be created.
fn load_for(file: &Path) -> (Result<Option<Config>>, bool) {
    struct Recorder(RefCell<Vec<PathBuf>>);
    impl Source for Recorder {
        fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
            FileSource.read(path)
        }
        fn glob(&self, pattern: &str) -> Vec<String> {
            self.0.borrow_mut().extend(pattern.contains(['*', '?', '[']).then(|| pattern.into()));
            FileSource.glob(pattern)
        }
        fn canonical(&self, path: &str) -> String {
            FileSource.canonical(path)
        }
    }
    let recorder = Recorder(RefCell::default());
    let directory = |path: &Path| path.parent().map(|parent| FileSource.canonical(&parent.to_string_lossy()));
    let loaded = load(&recorder);
    let includes_file = !matches!(loaded, Ok(Some(_)))
        || recorder.0.take().iter().any(|pattern| directory(pattern) == directory(file));
    (loaded, includes_file)
}

/// The resources that have a path as disk or meta-disk on this node, whether or not it exists now.
pub fn users<'c>(config: Option<&'c Config>, path: &Path) -> Vec<&'c str> {
    let real = |path: &Path| std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let path = real(path);
    let uses = |resource: &&Resource| {
        let own = resource.body.hosts.iter().filter(|host| host.names().iter().any(|name| is_local(name)));
        own.flat_map(|host| host.volumes.iter()).any(|volume| {
            let meta = match &volume.meta_disk {
                Some(MetaDisk::Flexible(device) | MetaDisk::Indexed { device, .. }) => Some(device),
                _ => None,
            };
            volume.disk.iter().chain(meta).any(|disk| real(Path::new(disk.as_str())) == path)
        })
    };
    config
        .into_iter()
        .flat_map(Config::resources)
        .filter(uses)
        .map(|resource| resource.name.as_str())
        .collect()
}

/// Whether every replica of a resource keeps its metadata on its disk.
pub fn is_metadata_internal(resource: &Resource) -> bool {
    let mut volumes = resource.body.hosts.iter().flat_map(|host| host.volumes.iter());
    volumes.all(|volume| matches!(volume.meta_disk, None | Some(MetaDisk::Internal)))
}

/// Whether a disk ends with internal metadata.
pub fn has_metadata(path: &Path) -> bool {
    let is_valid = |format| {
        tool::drbdmeta(&["-", format, &path.to_string_lossy(), "internal", "dump-superblock"]).is_ok()
    };
    ["v09", "v08"].into_iter().any(is_valid)
}

fn common(config: Option<&Config>) -> BTreeSet<(String, String)> {
    let options = config
        .and_then(|config| config.common.as_ref())
        .into_iter()
        .flat_map(|common| options_of(&common.body));
    options.map(|option| (option.name().to_owned(), option.value().to_owned())).collect()
}

fn plan_disk(
    name: &str,
    wanted: &DiskRequest,
    config: Option<&Config>,
    has_tiebreaker: bool,
) -> Result<PlannedDisk> {
    ensure!(
        !has_tiebreaker,
        "palisade-tiebreaker reads drbd.conf on this node, and would not start with a replica in it; choose another \
         node, or disable that service and run engines for its resources"
    );
    let pool = storage::choose(wanted.pool.as_deref()).or_else(|why| {
        let pools = storage::all().ok().filter(|_| wanted.pool.is_none()).unwrap_or_default();
        let gives = |path: &PathBuf| {
            pools.values().find(|pool| Disk { pool: (*pool).clone(), name: name.to_owned() }.path() == *path)
        };
        wanted.like.iter().find_map(gives).cloned().ok_or(why)
    })?;
    let (space, is_zeroed) = (pool.space()?, pool.is_zeroed()?);
    ensure!(!space.skips_zeroing, storage::skips_zeroing(&pool.to_string()));
    ensure!(!pool.is_read_only(), "pool {pool} is on a read-only file system");
    let disk = Disk { pool, name: name.to_owned() };
    disk.check_name()?;
    let users = users(config, &disk.path());
    let is_taken = disk.exists()? || users.iter().any(|user| *user != name);
    Ok(PlannedDisk {
        disk,
        free: space.free,
        is_zeroed,
        is_taken,
        user: users.first().map(ToString::to_string),
    })
}

/// The addresses to which no TCP connection can be opened, each with the error.
pub fn unreachable(addresses: &[SocketAddr]) -> Vec<(SocketAddr, String)> {
    let probe =
        |at: &SocketAddr| Some((*at, TcpStream::connect_timeout(at, PROBE_TIMEOUT).err()?.to_string()));
    std::thread::scope(|scope| {
        let probes: Vec<_> = addresses.iter().map(|at| scope.spawn(move || probe(at))).collect();
        probes.into_iter().filter_map(|probe| probe.join().ok().flatten()).collect()
    })
}

/// The addresses of this node, each with the length of its prefix.
pub fn networks() -> Vec<Network> {
    networks_with(InterfaceFlags::empty())
}

/// Those whose interface is up and has a carrier.
pub fn linked_networks() -> Vec<Network> {
    networks_with(InterfaceFlags::IFF_RUNNING)
}

fn networks_with(flags: InterfaceFlags) -> Vec<Network> {
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
    };
    let network = |interface: nix::ifaddrs::InterfaceAddress| {
        let bits = match ip(interface.netmask?)? {
            IpAddr::V4(mask) => mask.to_bits().count_ones(),
            IpAddr::V6(mask) => mask.to_bits().count_ones(),
        };
        Some(Network { address: ip(interface.address?)?, bits })
    };
    nix::ifaddrs::getifaddrs()
        .into_iter()
        .flatten()
        .filter(|interface| interface.flags.contains(flags))
        .filter_map(network)
        .collect()
}

/// The addresses of the asking node and of this one. The manager passes them on as sshd does.
pub fn session_endpoints() -> Option<(IpAddr, IpAddr)> {
    ssh_endpoints(&std::env::var("SSH_CONNECTION").ok()?)
}

/// The asking node and this one, out of what sshd says: both addresses, each before its port.
fn ssh_endpoints(connection: &str) -> Option<(IpAddr, IpAddr)> {
    let words: Vec<&str> = connection.split_whitespace().collect();
    let [asking, _, own, _] = words[..] else { return None };
    Some((asking.parse().ok()?, own.parse().ok()?))
}

fn minors(config: Option<&Config>) -> BTreeSet<u32> {
    let hosts = config.into_iter().flat_map(Config::resources).flat_map(|resource| &resource.body.hosts);
    let configured = hosts.flat_map(|host| host.volumes.iter()).filter_map(|volume| volume.minor);
    let names = std::fs::read_dir("/dev").into_iter().flatten().flatten().map(|entry| entry.file_name());
    let present = names.filter_map(|name| name.to_str()?.strip_prefix("drbd")?.parse().ok());
    configured.chain(present).collect()
}

fn ports(config: Option<&Config>) -> BTreeSet<u16> {
    let configured = config.into_iter().flat_map(Config::resources).flat_map(|resource| {
        (0..resource.body.hosts.len())
            .flat_map(|host| resource.addresses_of(host))
            .map(|address| address.port)
    });
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(File::open);
    configured.chain(tables.flat_map(|table| listening(BufReader::with_capacity(ROW_BYTES, table)))).collect()
}

/// The ports of a table of `/proc/net` at which somebody listens.
///
/// The kernel lists those first. For the rest, it would walk a hash table of all connections, which takes milliseconds.
fn listening(table: impl BufRead) -> impl Iterator<Item = u16> {
    const LISTEN: &str = "0A";
    table.lines().map_while(Result::ok).skip(1).map_while(|line| {
        let mut words = line.split_whitespace().skip(1);
        let port = words.next()?.rsplit(':').next()?;
        (words.nth(1)? == LISTEN).then(|| u16::from_str_radix(port, 16).ok())?
    })
}

/// One pool of this node, or all.
pub fn local(name: Option<&str>) -> Result<Vec<Pool>> {
    let pools = match name {
        Some(name) => [(name.to_owned(), storage::choose(Some(name))?)].into(),
        None => storage::all()?,
    };
    let (default, mut rows) = (storage::choose(None).ok(), Vec::new());
    for (name, pool) in pools {
        let space = pool.space()?;
        rows.push(Pool {
            node: palisade_os::hostname(),
            name,
            place: pool.to_string(),
            free: space.free,
            size: space.total,
            zeroed: pool.is_zeroed().unwrap_or(false),
            default: default.as_ref() == Some(&pool),
        });
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_and_variables_are_understood() {
        let table = "  sl  local_address rem_address   st tx_queue\n   0: 0100007F:1E6D 00000000:0000 0A 00000000\n   \
                     1: 0100007F:1E6E 0100007F:D431 01 00000000\n";
        assert_eq!(listening(table.as_bytes()).collect::<Vec<_>>(), [7789]);
        let found = ssh_endpoints("10.0.0.1 51234 10.0.0.2 22").unwrap();
        assert_eq!(found, ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap()));
        assert_eq!(ssh_endpoints("nonsense"), None);
    }
}
