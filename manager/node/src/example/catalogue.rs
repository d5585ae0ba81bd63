//! The examples. Each is written once, here; every form and the files in `crm-examples/` follow from it.

use std::net::SocketAddr;

use anyhow::{Result, bail};
use palisade_volume::engines::systemd_escape;
use sha2::{Digest, Sha256};

use super::cluster::{Action, Cluster, Constraint, Primitive, Resource, Role, Setting};
use super::needs::Need;
use super::params::{Address, Params};
use super::volume::{Shape, Volume, id};
use super::{guest, shell_word};
use crate::cib::FENCE_AGENT;

/// A configuration that administrators ask for.
pub struct Example {
    pub name: &'static str,
    /// What it is.
    pub about: &'static str,
    /// When to use it.
    pub when: &'static str,
    /// The `drbd.conf` whose names it has as long as there is no other.
    pub sample: &'static Sample,
    pub needs: &'static [Need],
    pub build: fn(&Params) -> Result<Filled>,
    /// The virtual machine of libvirt that belongs to it.
    pub guest: Option<fn(&Params) -> String>,
}

/// A file of `crm-examples/conf`.
pub struct Sample {
    #[cfg(test)]
    pub file: &'static str,
    pub text: &'static str,
    pub resource: &'static str,
}

/// An example with names.
#[derive(Debug, Default)]
pub struct Filled {
    /// What has to be done before it is loaded, a line each.
    pub before: Vec<String>,
    pub cluster: Cluster,
}

macro_rules! sample {
    ($constant:ident, $file:literal, $resource:literal) => {
        static $constant: Sample = Sample {
            #[cfg(test)]
            file: $file,
            text: include_str!(concat!("../../../../crm-examples/conf/", $file)),
            resource: $resource,
        };
    };
}

sample!(TWO_NODES, "two-nodes.res", "r0");
sample!(TWO_PRIMARIES, "two-primaries.res", "r0");
sample!(TIEBREAKER, "tiebreaker.res", "r0");
sample!(AUTO_PROMOTE, "auto-promote.res", "r0");
sample!(STACKED, "stacked.res", "r0-far");
sample!(FLOATING, "floating-peers.res", "r0");

const ONLY_PACEMAKER: Need = Need::Option("options", "auto-promote", "no");
const ONE_PRIMARY: &[Need] = &[ONLY_PACEMAKER, Need::Protection];
const BOTH_PRIMARY: &[Need] = &[
    ONLY_PACEMAKER,
    Need::Option("net", "protocol", "C"),
    Need::Option("net", "allow-two-primaries", "yes"),
    Need::Fencing,
];

/// An example of one Primary whose service follows it.
const fn service(
    name: &'static str,
    about: &'static str,
    when: &'static str,
    build: fn(&Params) -> Result<Filled>,
) -> Example {
    Example { name, about, when, sample: &TWO_NODES, needs: ONE_PRIMARY, build, guest: None }
}

/// All examples, in the order of the list.
pub static EXAMPLES: &[Example] = &[
    service(
        "filesystem",
        "A file system on the replicated volume, with a virtual IP address.",
        "Start here, and add your own service to the group.",
        filesystem,
    ),
    service(
        "systemd",
        "Any systemd service with its data on the replicated volume.",
        "For a program that has no resource agent. Name its unit with --unit.",
        systemd,
    ),
    service(
        "mariadb",
        "MariaDB or MySQL with its data on the replicated volume.",
        "For an active/passive database. Clients connect to the virtual IP address.",
        mariadb,
    ),
    service(
        "postgresql",
        "PostgreSQL with its data on the replicated volume.",
        "For an active/passive database that does not use PostgreSQL's own replication.",
        postgresql,
    ),
    service(
        "nfs",
        "An NFS server that exports a directory on the replicated volume.",
        "For files shared by many hosts. Clients continue after a failover without remounting.",
        nfs,
    ),
    service(
        "iscsi-lio",
        "The volume as an iSCSI target, using the kernel's LIO.",
        "For hosts that need block storage. LIO is faster than tgt and requires targetcli.",
        |params| iscsi(params, "lio-t"),
    ),
    service(
        "iscsi-tgt",
        "The volume as an iSCSI target, using tgt.",
        "For hosts that need block storage when the kernel has no LIO. tgt runs in user space.",
        |params| iscsi(params, "tgt"),
    ),
    service(
        "nbd",
        "The volume as an NBD export, using qemu-nbd.",
        "Block storage for virtual machines and hosts. The export is unauthenticated: use a dedicated \
         network.",
        nbd,
    ),
    service(
        "web",
        "nginx with its document root on the replicated volume.",
        "For a web server whose content changes. For static content, two independent servers are simpler.",
        web,
    ),
    Example {
        guest: Some(|params| guest::text(params, &guest::block(params))),
        ..service(
            "kvm",
            "A virtual machine that runs on the Primary, with the volume as its disk.",
            "The simplest way. The guest boots again after a failover, and when it is moved.",
            kvm,
        )
    },
    Example {
        guest: Some(|params| guest::text(params, &guest::nbd(params))),
        ..service(
            "kvm-nbd",
            "A virtual machine whose disk follows the Primary, over NBD.",
            "The guest can run on a node other than the Primary, and keeps running during a failover.",
            |params| virtual_machine(params, nbd(params)?),
        )
    },
    Example {
        guest: Some(|params| guest::text(params, &guest::iscsi(params))),
        ..service(
            "kvm-iscsi",
            "A virtual machine whose disk follows the Primary, over iSCSI.",
            "Like kvm-nbd, for hosts that already use iSCSI.",
            |params| virtual_machine(params, iscsi(params, "tgt")?),
        )
    },
    Example {
        needs: &[ONLY_PACEMAKER, Need::Fencing],
        ..service(
            "resource-fencing",
            "A location constraint prevents a disconnected peer from being promoted with stale data.",
            "For any two-node cluster without quorum. Use it together with stonith.",
            resource_fencing,
        )
    },
    Example {
        needs: &[],
        ..service(
            "stonith",
            "A fencing device for each node, using IPMI.",
            "An unresponsive node is powered off before another takes over. Two nodes need such a device.",
            stonith,
        )
    },
    Example {
        sample: &TIEBREAKER,
        needs: &[Need::Option("options", "quorum", "majority")],
        ..service(
            "fence-palisade",
            "Fencing without a power switch: the other nodes revoke a node's right to write.",
            "For three or more nodes that keep all shared data on replicated volumes.",
            |_| {
                Ok(Filled {
                    before: vec!["Root must be able to ssh between all nodes.".to_owned()],
                    cluster: fence_palisade(),
                })
            },
        )
    },
    Example {
        sample: &TIEBREAKER,
        needs: &[
            ONLY_PACEMAKER,
            Need::Option("options", "quorum", "majority"),
            Need::Protection,
            Need::DisklessNode,
        ],
        ..service(
            "tiebreaker",
            "Two nodes with disks, and a diskless tiebreaker that is never promoted.",
            "For two servers and a small machine. The partition with quorum keeps running.",
            filesystem,
        )
    },
    Example {
        sample: &AUTO_PROMOTE,
        needs: &[Need::Option("options", "auto-promote", "yes"), Need::PromoteTimeout, Need::Quorum],
        ..service(
            "auto-promote",
            "A file system without a promotable clone: mounting it promotes the node.",
            "The smallest configuration. Pacemaker does not know which node has the most recent data.",
            auto_promote,
        )
    },
    service(
        "lvm",
        "LVM on the replicated volume: its logical volumes fail over together.",
        "For several file systems that share the space. The LVM system ID restricts them to one node.",
        |params| lvm(params, "system_id"),
    ),
    service(
        "ha-lvm",
        "HA-LVM with tagging on the replicated volume.",
        "Like lvm, for nodes whose lvm.conf restricts activation with volume_list.",
        |params| lvm(params, "tagging"),
    ),
    Example {
        sample: &TWO_PRIMARIES,
        needs: BOTH_PRIMARY,
        ..service(
            "ocfs2",
            "OCFS2 in dual-Primary mode.",
            "For applications that write to the same file system on both nodes at once.",
            |params| shared_filesystem(params, "ocfs2"),
        )
    },
    Example {
        sample: &TWO_PRIMARIES,
        needs: BOTH_PRIMARY,
        ..service(
            "gfs2",
            "GFS2 in dual-Primary mode.",
            "For applications that write to the same file system on both nodes at once.",
            |params| shared_filesystem(params, "gfs2"),
        )
    },
    Example {
        sample: &TWO_PRIMARIES,
        needs: BOTH_PRIMARY,
        ..service(
            "shared-lvm",
            "LVM in dual-Primary mode, with one logical volume for each guest.",
            "For guests that migrate live. Pacemaker promotes and fences the nodes; it does not run the guests.",
            shared_lvm,
        )
    },
    Example {
        sample: &STACKED,
        needs: &[ONLY_PACEMAKER],
        ..service(
            "stacked",
            "A third copy at another site, using a stacked resource.",
            "For an off-site copy with DRBD 8.4, which allows only one peer. DRBD 9 supports a third node \
             without stacking.",
            stacked,
        )
    },
    Example {
        sample: &FLOATING,
        needs: &[ONLY_PACEMAKER],
        ..service(
            "floating-peers",
            "Replication between two clusters, each with shared storage: the active cluster.",
            "For two sites. Pacemaker handles failover within a site; failover between sites is manual.",
            |params| floating(params, true),
        )
    },
    Example {
        sample: &FLOATING,
        needs: &[ONLY_PACEMAKER],
        ..service(
            "floating-peers-standby",
            "The standby cluster for floating-peers: it receives the data and is never promoted.",
            "To switch sites, load this on the active cluster, then load floating-peers on the standby.",
            |params| floating(params, false),
        )
    },
];

// Parts that examples share.

/// The replicated volume as a promotable clone.
fn replicated(volume: &Volume, promoted_max: u32, drbd: Primitive) -> Resource {
    // Instances of a floating or stacked resource need an address that only one node has.
    let instances = if matches!(volume.shape, Shape::Plain) { volume.nodes.len() } else { 1 };
    let meta = vec![
        ("promotable", "true".to_owned()),
        ("promoted-max", promoted_max.to_string()),
        ("promoted-node-max", "1".to_owned()),
        ("clone-max", instances.to_string()),
        ("clone-node-max", "1".to_owned()),
        ("notify", "true".to_owned()),
    ];
    Resource::Clone { id: volume.id("ms"), of: drbd, meta }
}

fn drbd(volume: &Volume) -> Primitive {
    Primitive::new(volume.id("drbd"), "ocf:palisade:drbd").with("drbd_resource", &volume.resource)
}

/// Nodes without a disk could serve the data over the network, but are not meant to.
pub fn never_promoted(volume: &Volume) -> impl Iterator<Item = Constraint> + '_ {
    volume.nodes.iter().filter(|node| node.is_diskless).map(|node| Constraint::NeverPromoted {
        id: format!("{}_never_on_{}", volume.id("ms"), plain(&node.name)),
        rsc: volume.id("ms"),
        node: node.name.clone(),
    })
}

/// A part of an identifier.
fn plain(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() || "-.".contains(c) { c } else { '_' }).collect()
}

/// `who` runs where the volume is Primary, once it is.
fn follow(volume: &Volume, rsc: &str) -> [Constraint; 2] {
    let (rsc, with) = (rsc.to_owned(), volume.id("ms"));
    let (id, first, then) = (format!("{rsc}_after_promote"), (Action::Promote, with.clone()), rsc.clone());
    [
        Constraint::Colocation { id: format!("{rsc}_on_primary"), rsc, with, promoted: true },
        Constraint::Order { id, first, then, mandatory: true },
    ]
}

/// The volume, and a group that follows its Primary.
fn served(params: &Params, members: Vec<Primitive>) -> Filled {
    served_by(params, drbd(&params.volume), members)
}

fn served_by(params: &Params, drbd: Primitive, members: Vec<Primitive>) -> Filled {
    let volume = &params.volume;
    let group = volume.id("service");
    let mut constraints: Vec<Constraint> = follow(volume, &group).into();
    constraints.extend(never_promoted(volume));
    let resources =
        vec![replicated(volume, 1, drbd), Resource::Group { id: group, members, meta: Vec::new() }];
    Filled { before: Vec::new(), cluster: Cluster { properties: Vec::new(), resources, constraints } }
}

fn mounted(params: &Params) -> Primitive {
    mounted_from(params, &params.volume.device)
}

fn mounted_from(params: &Params, device: &str) -> Primitive {
    Primitive::new(params.volume.id("fs"), "ocf:heartbeat:Filesystem")
        .with("device", device)
        .with("directory", params.mount())
        .with("fstype", params.fstype())
}

/// The address of the service. A server that listens only on it follows it in the group, and can share its nodes with
/// others of its kind. Otherwise it stands last, so that clients never reach a node that is not ready.
fn address(params: &Params) -> Primitive {
    address_of(params.volume.id("ip"), params.ip())
}

fn address_of(id: String, address: Address) -> Primitive {
    let ip = Primitive::new(id, "ocf:heartbeat:IPaddr2").with("ip", address.ip.to_string());
    match address.prefix {
        Some(bits) => ip.with("cidr_netmask", bits.to_string()),
        None => ip,
    }
}

fn not_at_boot(unit: &str) -> String {
    format!("On every node: systemctl disable --now {unit}")
}

// One function for each example, or for some that differ in a word.

fn filesystem(params: &Params) -> Result<Filled> {
    Ok(served(params, vec![mounted(params), address(params)]))
}

fn systemd(params: &Params) -> Result<Filled> {
    let unit = Primitive::new(params.volume.id("unit"), format!("systemd:{}", params.unit()));
    // The unit may listen on the address, if it has one.
    let ip = params.given_ip().map(|_| address(params));
    let members = [Some(mounted(params)), ip, Some(unit)].into_iter().flatten().collect();
    Ok(Filled { before: vec![not_at_boot(params.unit())], ..served(params, members) })
}

/// The directory of a database server's socket. The distribution's own instance keeps the usual one.
pub fn socket_directory(server: &str, resource: &str) -> String {
    format!("/run/{}", id(server, resource))
}

fn mariadb(params: &Params) -> Result<Filled> {
    let (data, run) = (params.below_mount("mysql"), socket_directory("mysqld", &params.volume.resource));
    let options = params.below_mount("my.cnf");
    let server = Primitive::new(params.volume.id("mariadb"), "ocf:heartbeat:mysql")
        .with("config", &options)
        .with("datadir", &data)
        // The agent's own choice is a directory that Debian 12 does not have, and then the server does not start.
        .with("log", format!("{data}/error.log"))
        .with("socket", format!("{run}/mysqld.sock"))
        .with("pid", format!("{run}/mysqld.pid"))
        .with("additional_parameters", format!("--bind-address={}", params.ip().ip));
    let (options, data) = (shell_word(&options), shell_word(&data));
    let before = vec![
        format!(
            "Put the server's options into {options}. Every path in them must be on the volume, and a binary log needs sync_binlog = 1."
        ),
        format!(
            "On the node that has the volume mounted: mariadb-install-db --defaults-file={options} --user=mysql --datadir={data}"
        ),
    ];
    Ok(Filled { before, ..served(params, vec![mounted(params), address(params), server]) })
}

fn postgresql(params: &Params) -> Result<Filled> {
    let data = params.below_mount("postgresql");
    let (programs, run) = (params.postgresql(), socket_directory("postgresql", &params.volume.resource));
    let server = Primitive::new(params.volume.id("postgresql"), "ocf:heartbeat:pgsql")
        .with("pgctl", format!("{programs}/pg_ctl"))
        .with("psql", format!("{programs}/psql"))
        .with("pgdata", &data)
        .with("config", format!("{data}/postgresql.conf"))
        .with("socketdir", &run)
        // A server that restarts itself after an I/O error takes five seconds longer to stop.
        .with("start_opt", format!("-h {} -k {run} -c restart_after_crash=off", params.ip().ip));
    let before = vec![
        format!(
            "On the node that has the volume mounted, as root: install -d -o postgres -g postgres -m 700 {}",
            shell_word(&data)
        ),
        format!(
            "On the node that has the volume mounted, as postgres: {programs}/initdb {}",
            shell_word(&data)
        ),
        "pgctl must exist on every node. With --resource, palisade config example detects its path on this host."
            .to_owned(),
    ];
    Ok(Filled { before, ..served(params, vec![mounted(params), address(params), server]) })
}

/// The agent stops only nfs-server. nfsdcld would keep its database on the volume open, and the unmount would fail.
pub const NFSDCLD: &str = "PartOf=nfs-server.service";

fn nfs(params: &Params) -> Result<Filled> {
    let volume = &params.volume;
    let (address, exported) = (params.ip(), params.below_mount("export"));
    // Locks and leases move with the data.
    let server = Primitive::new(volume.id("nfs"), "ocf:heartbeat:nfsserver")
        .with("nfs_shared_infodir", params.below_mount("nfs"))
        .with("nfs_ip", address.ip.to_string())
        // An NFSv4.1 client reclaims its locks only from a server with the same scope.
        .with("nfs_server_scope", address.ip.to_string());
    // Clients keep their file handles only if the export has the same number on every node.
    let export = Primitive::new(volume.id("export"), "ocf:heartbeat:exportfs")
        .with("directory", &exported)
        .with("clientspec", address.network())
        .with("options", "rw,sync")
        .with("fsid", "1");
    let before = vec![
        not_at_boot("nfs-server"),
        format!("On every node: systemctl edit nfsdcld, and add [Unit] {NFSDCLD}"),
        format!("On the node that has the volume mounted: mkdir {}", shell_word(&exported)),
    ];
    Ok(Filled { before, ..served(params, vec![mounted(params), server, export, self::address(params)]) })
}

/// The name of the iSCSI target.
pub fn iqn(resource: &str) -> String {
    // RFC 3720 has no capital letters in such names.
    format!("iqn.2001-04.com.example:{}", plain(resource).replace('_', "-").to_lowercase())
}

/// The parameters of a logical unit from which tgt and LIO derive its WWID.
pub const DISK_ID_PARAMETERS: [&str; 2] = ["scsi_id", "scsi_sn"];

/// An initiator takes two disks with one WWID for two paths to one disk. The agent's defaults depend only on the name, so
/// they repeat in other clusters, and tgt uses only their hexadecimal digits.
fn disk_ids(params: &Params, implementation: &str) -> Vec<(String, String)> {
    params.loaded_disk_ids().unwrap_or_else(|| {
        let digest = Sha256::digest(format!("{} {}", params.volume.resource, params.ip().ip));
        let id = digest.iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte));
        // With LIO, the agent ignores `scsi_id` and logs a warning.
        let names =
            DISK_ID_PARAMETERS.into_iter().filter(|name| implementation == "tgt" || *name != "scsi_id");
        names.map(|name| (name.to_owned(), format!("{id:016x}"))).collect()
    })
}

fn iscsi(params: &Params, implementation: &str) -> Result<Filled> {
    let volume = &params.volume;
    let provider = if implementation == "tgt" { "palisade" } else { "heartbeat" };
    let mut target = Primitive::new(volume.id("target"), format!("ocf:{provider}:iSCSITarget"))
        .with("implementation", implementation)
        .with("iqn", iqn(&volume.resource));
    if implementation == "tgt" {
        // tgt knows its targets by number. Without one not even a stop succeeds, and the node is fenced. It also refuses
        // every initiator that is not named.
        target = target
            .with("tid", (u64::from(volume.minor) + 1).to_string())
            .with("allowed_initiators", params.ip().network());
    } else {
        // The agent creates no portal by default.
        target = target.with("portals", SocketAddr::new(params.ip().ip, 3260).to_string());
    }
    let mut unit = Primitive::new(volume.id("lun"), "ocf:heartbeat:iSCSILogicalUnit")
        .with("implementation", implementation)
        .with("target_iqn", iqn(&volume.resource))
        .with("lun", "1")
        .with("path", &volume.device);
    unit.parameters.extend(disk_ids(params, implementation));
    if implementation == "tgt" {
        // By default, tgt acknowledges a write that is only in this node's page cache. With `direct`, its 512-byte sectors
        // would fail on a volume with larger blocks.
        unit = unit.with("tgt_bsoflags", "sync");
    }
    let mut filled = served(params, vec![target, unit, address(params)]);
    if implementation == "tgt" {
        filled.before.push("On every node: systemctl enable --now tgt".to_owned());
    } else {
        filled.before.push("Any initiator may log in. To restrict that, set allowed_initiators.".to_owned());
    }
    Ok(filled)
}

fn nbd(params: &Params) -> Result<Filled> {
    let volume = &params.volume;
    // The agent gives this line to a shell.
    let options = format!(
        "--persistent --shared=0 --format=raw --cache=directsync --bind={} --export-name={} {}",
        params.ip().ip,
        shell_word(&volume.resource),
        shell_word(&volume.device)
    );
    let server = Primitive::new(volume.id("nbd"), "ocf:heartbeat:anything")
        .with("binfile", "/usr/bin/qemu-nbd")
        .with("cmdline_options", options);
    Ok(served(params, vec![address(params), server]))
}

fn web(params: &Params) -> Result<Filled> {
    let server = Primitive::new(params.volume.id("web"), "ocf:heartbeat:nginx")
        .with("httpd", "/usr/sbin/nginx")
        .with("configfile", "/etc/nginx/nginx.conf");
    let pages = params.below_mount("www");
    let before =
        vec![not_at_boot("nginx"), format!("In the nginx configuration: root \"{}\";", in_quotes(&pages))];
    Ok(Filled { before, ..served(params, vec![mounted(params), server, address(params)]) })
}

/// A text between quotation marks of another program's configuration.
fn in_quotes(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

/// Where every node has the definition of a virtual machine.
pub fn guest_file(resource: &str) -> String {
    format!("/etc/pacemaker/{}.xml", id("guest", resource))
}

/// A virtual machine, and what has to be done for it.
fn domain(volume: &Volume) -> (Primitive, String) {
    let file = guest_file(&volume.resource);
    let before = format!("On every node: {file}, as printed by --format libvirt");
    (Primitive::new(volume.id("guest"), "ocf:heartbeat:VirtualDomain").with("config", file), before)
}

fn kvm(params: &Params) -> Result<Filled> {
    let (guest, before) = domain(&params.volume);
    Ok(Filled { before: vec![before], ..served(params, vec![guest]) })
}

fn virtual_machine(params: &Params, mut filled: Filled) -> Result<Filled> {
    let (guest, before) = domain(&params.volume);
    let (id, export) = (guest.id.clone(), params.volume.id("service"));
    filled.cluster.resources.push(Resource::Primitive(guest));
    // Not binding: the machine waits for its disk during a fail-over and is not restarted.
    filled.cluster.constraints.push(Constraint::Order {
        id: format!("{id}_after_disk"),
        first: (Action::Start, export),
        then: id,
        mandatory: false,
    });
    filled.before.push(before);
    Ok(filled)
}

fn resource_fencing(params: &Params) -> Result<Filled> {
    // Removes a constraint that was left behind, by a handler that was killed for one.
    let drbd = drbd(&params.volume).with("unfence_if_all_uptodate", "true");
    let mut filled = served_by(params, drbd, vec![mounted(params), address(params)]);
    filled
        .before
        .push(format!("To test it: palisade cluster fence test {}", shell_word(&params.volume.resource)));
    Ok(filled)
}

fn stonith(params: &Params) -> Result<Filled> {
    let mut cluster =
        Cluster { properties: vec![("stonith-enabled", "true".to_owned())], ..Cluster::default() };
    for (index, node) in params.volume.nodes.iter().enumerate() {
        let id = format!("fence_{}", plain(&node.name));
        let mut device = Primitive::new(id.clone(), "stonith:fence_ipmilan")
            .with("pcmk_host_list", &node.name)
            .with("ip", format!("{}-ipmi", node.name))
            .with("username", "admin")
            .with("password", "secret")
            .with("lanplus", "1");
        if index == 0 {
            // Of two nodes that shoot each other this one survives.
            device = device.with("pcmk_delay_base", "5s");
        }
        cluster.resources.push(Resource::Primitive(device));
        // A node cannot be trusted to shoot itself.
        cluster.constraints.push(Constraint::Never {
            id: format!("{id}_elsewhere"),
            rsc: id,
            node: node.name.clone(),
        });
    }
    let before = vec!["Fill in the address, user name and password of each node's IPMI device.".to_owned()];
    Ok(Filled { before, cluster })
}

pub fn fence_palisade() -> Cluster {
    // Pacemaker would cache the agent's list, and find no device for a node that has just been added.
    let mut device = Primitive::new(FENCE_AGENT.to_owned(), format!("stonith:{FENCE_AGENT}"))
        .with("pcmk_host_check", "none");
    device.meta = vec![
        ("provides", "unfencing".to_owned()),
        ("failure-timeout", "60s".to_owned()),
        ("resource-stickiness", "1".to_owned()),
    ];
    // A node that learns of its own fencing still has its addresses. A reboot releases them, and the node rejoins.
    let properties = vec![
        ("stonith-enabled", "true".to_owned()),
        ("fence-reaction", "panic".to_owned()),
        // By default, Pacemaker gives up after ten attempts, and nothing fails over once the cause is gone.
        ("stonith-max-attempts", "INFINITY".to_owned()),
    ];
    Cluster { properties, resources: vec![Resource::Primitive(device)], constraints: Vec::new() }
}

fn auto_promote(params: &Params) -> Result<Filled> {
    let members = vec![mounted(params), address(params)];
    let group = Resource::Group { id: params.volume.id("service"), members, meta: Vec::new() };
    let diskless = params.volume.nodes.iter().filter(|node| node.is_diskless);
    let constraints = diskless.map(|node| Constraint::Never {
        id: format!("{}_never_on_{}", params.volume.id("service"), plain(&node.name)),
        rsc: params.volume.id("service"),
        node: node.name.clone(),
    });
    let cluster =
        Cluster { properties: Vec::new(), resources: vec![group], constraints: constraints.collect() };
    // This unit is up before Pacemaker starts and does not wait for peers. A mount without the device would count as a
    // failure that only an administrator takes back.
    let unit = format!("palisade@{}", systemd_escape(&params.volume.resource));
    let before = vec![format!("On every node: systemctl enable --now {}", shell_word(&unit))];
    Ok(Filled { before, cluster })
}

fn lvm(params: &Params, mode: &str) -> Result<Filled> {
    let group = params.volume.id("vg");
    let activated = Primitive::new(params.volume.id("lvm"), "ocf:heartbeat:LVM-activate")
        .with("vgname", &group)
        .with("vg_access_mode", mode);
    let logical = format!("/dev/{group}/data");
    let setting = match mode {
        "system_id" => "system_id_source = \"uname\"",
        _ => "volume_list with the node's local volume groups",
    };
    let device = shell_word(&params.volume.device);
    let before = vec![
        format!("In lvm.conf on every node: {setting}, and a global_filter that hides the backing disk"),
        format!("On the Primary: vgcreate {group} {device}; lvcreate -n data -l 100%FREE {group}"),
    ];
    Ok(Filled { before, ..served(params, vec![activated, mounted_from(params, &logical), address(params)]) })
}

/// The replicated volume, promoted on both of its nodes.
fn two_primaries(volume: &Volume) -> Result<Resource> {
    if volume.nodes.len() != 2 {
        let (name, nodes) = (&volume.resource, volume.nodes.len());
        bail!("dual-Primary mode requires exactly two nodes, but '{name}' has {nodes}");
    }
    let mut replicated = replicated(volume, 2, drbd(volume));
    if let Resource::Clone { meta, .. } = &mut replicated {
        meta.push(("interleave", "true".to_owned()));
    }
    Ok(replicated)
}

fn shared_lvm(params: &Params) -> Result<Filled> {
    let volume = &params.volume;
    let resources = vec![two_primaries(volume)?];
    let (group, device) = (volume.id("vg"), shell_word(&volume.device));
    let before = vec![
        "In lvm.conf on every node: a global_filter that hides the backing disk".to_owned(),
        format!("On one Primary: vgcreate --setautoactivation n {group} {device}"),
        "There is no lock manager: never change the volume group on both nodes at once.".to_owned(),
    ];
    Ok(Filled { before, cluster: Cluster { resources, ..Cluster::default() } })
}

fn shared_filesystem(params: &Params, kind: &str) -> Result<Filled> {
    let volume = &params.volume;
    let replicated = two_primaries(volume)?;
    let everywhere: Vec<Setting> = vec![("interleave", "true".to_owned())];
    let (dlm, files) = ("dlm-clone".to_owned(), format!("{}-clone", volume.id("fs")));
    let lock_manager = Primitive::new("dlm".to_owned(), "ocf:pacemaker:controld");
    let filesystem = Primitive::new(volume.id("fs"), "ocf:heartbeat:Filesystem")
        .with("device", &volume.device)
        .with("directory", params.mount())
        .with("fstype", kind)
        .with("options", "noatime");
    let mut constraints: Vec<Constraint> = follow(volume, &files).into();
    constraints.extend(after("dlm", &dlm, &files));
    let resources = vec![
        replicated,
        Resource::Clone { id: dlm, of: lock_manager, meta: everywhere.clone() },
        Resource::Clone { id: files, of: filesystem, meta: everywhere },
    ];
    // Without quorum the file system waits: its locks cannot be recovered, so it could not be unmounted either.
    let properties = vec![("no-quorum-policy", "freeze".to_owned())];
    let device = shell_word(&volume.device);
    let make = match kind {
        "ocfs2" => format!("mkfs.ocfs2 --cluster-stack=pcmk --cluster-name=CLUSTER -N 2 {device}"),
        _ => format!("mkfs.gfs2 -p lock_dlm -t CLUSTER:{} -j 2 {device}", plain(&volume.resource)),
    };
    let before =
        vec![format!("On one Primary: {make}"), "CLUSTER is the cluster_name from corosync.conf.".to_owned()];
    Ok(Filled { before, cluster: Cluster { properties, resources, constraints } })
}

fn stacked(params: &Params) -> Result<Filled> {
    let upper = &params.volume;
    let Shape::Stacked { lower, address } = &upper.shape else {
        bail!("'{}' is not a stacked resource; specify one that uses 'stacked-on-top-of'", upper.resource);
    };
    let link = upper.id("link");
    let mut filled = served(params, vec![mounted(params), self::address(params)]);
    let own = address_of(link.clone(), Address::parse(address)?);
    let below = replicated(lower, 1, drbd(lower));
    filled.cluster.resources.splice(0..0, [below, Resource::Primitive(own)]);
    let mut constraints = Vec::new();
    constraints.extend(follow(lower, &link));
    constraints.extend(follow(lower, &upper.id("ms")));
    constraints.extend(after("link", &link, &upper.id("ms")));
    constraints.append(&mut filled.cluster.constraints);
    filled.cluster.constraints = constraints;
    filled.before = vec!["On the node at the remote site: systemctl enable --now palisade".to_owned()];
    Ok(filled)
}

/// `clone` runs where `first` runs, once it does. `what` names `first` in the IDs.
///
/// A volume that replicates over an address of the cluster needs it from the start.
fn after(what: &str, first: &str, clone: &str) -> [Constraint; 2] {
    let (rsc, with) = (clone.to_owned(), first.to_owned());
    let (id, first, then) = (format!("{clone}_after_{what}"), (Action::Start, with.clone()), rsc.clone());
    [
        Constraint::Colocation { id: format!("{clone}_with_{what}"), rsc, with, promoted: false },
        Constraint::Order { id, first, then, mandatory: true },
    ]
}

fn floating(params: &Params, serves: bool) -> Result<Filled> {
    let volume = &params.volume;
    let Shape::Floating = volume.shape else {
        bail!("'{}' has no 'floating' addresses", volume.resource);
    };
    // Each cluster has one of the addresses; the serving one of the sample has the first.
    let own = match params.given_ip() {
        Some(address) if volume.owner_of(address.ip).is_some() => address,
        Some(address) => {
            let known: Vec<&str> = volume.nodes.iter().map(|node| node.address.as_str()).collect();
            let (ip, name, known) = (address.ip, &volume.resource, known.join(" or "));
            bail!("{ip} is not a floating address of '{name}'; --ip must be {known}");
        }
        None => {
            let node = volume.nodes.get(usize::from(!serves));
            Address::parse(node.map_or("", |node| &node.address))?
        }
    };
    let link = volume.id("link");
    let address = Resource::Primitive(address_of(link.clone(), own));
    let mut constraints: Vec<Constraint> = after("link", &link, &volume.id("ms")).into();
    let mut resources = vec![address];
    let mut replicated = replicated(volume, 1, drbd(volume));
    if let Resource::Clone { meta, .. } = &mut replicated {
        let role = if serves { Role::Promoted } else { Role::Unpromoted };
        meta.push(("target-role", params.roles.name(role).to_owned()));
    }
    resources.push(replicated);
    if serves {
        let files = mounted(params);
        constraints.extend(follow(volume, &files.id));
        resources.push(Resource::Primitive(files));
    }
    let before = vec!["--ip selects which of the two floating addresses belongs to this cluster.".to_owned()];
    Ok(Filled { before, cluster: Cluster { properties: Vec::new(), resources, constraints } })
}
