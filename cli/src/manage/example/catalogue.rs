//! The examples. Each is written once, here; every form and the files in `crm-examples/` follow from it.

use super::cluster::{Action, Cluster, Constraint, Primitive, Resource, Role, Setting};
use super::guest;
use super::needs::Need;
use super::shell_word;
use super::site::{Address, Site};
use super::volume::{Shape, Volume};
use crate::engines::systemd_escape;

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
    pub build: fn(&Site) -> Result<Filled, String>,
    /// The virtual machine of libvirt that belongs to it.
    pub guest: Option<fn(&Site) -> String>,
}

/// A file of `crm-examples/conf`.
pub struct Sample {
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
    build: fn(&Site) -> Result<Filled, String>,
) -> Example {
    Example { name, about, when, sample: &TWO_NODES, needs: ONE_PRIMARY, build, guest: None }
}

/// All examples, in the order of the list.
pub static EXAMPLES: &[Example] = &[
    service(
        "filesystem",
        "A file system on the replicated volume, and an address that moves with it.",
        "Begin with it, and put your own service into the group.",
        filesystem,
    ),
    service(
        "mariadb",
        "MariaDB or MySQL with its data on the replicated volume.",
        "For a database that one node serves at a time. Clients use the address, wherever it is.",
        mariadb,
    ),
    service(
        "postgresql",
        "PostgreSQL with its data on the replicated volume.",
        "For a database that one node serves at a time, without replication by PostgreSQL itself.",
        postgresql,
    ),
    service(
        "nfs",
        "An NFS server that exports a directory of the replicated volume.",
        "For files that many hosts share. Clients go on after a fail-over without mounting anew.",
        nfs,
    ),
    service(
        "iscsi-lio",
        "The volume as an iSCSI target, by LIO in the kernel.",
        "For hosts that need a disk. LIO is the faster target, and needs targetcli.",
        |site| iscsi(site, "lio-t"),
    ),
    service(
        "iscsi-tgt",
        "The volume as an iSCSI target, by tgt.",
        "For hosts that need a disk, where the kernel has no LIO. tgt runs as an ordinary program.",
        |site| iscsi(site, "tgt"),
    ),
    service(
        "nbd",
        "The volume as an NBD export, by qemu-nbd.",
        "For virtual machines and hosts that need a disk. NBD has no login: use a network of its own.",
        nbd,
    ),
    service(
        "web",
        "nginx with its pages on the replicated volume.",
        "For a web server whose content changes. For pages that never change two servers are simpler.",
        web,
    ),
    Example {
        guest: Some(|site| guest::text(site, &guest::nbd(site))),
        ..service(
            "kvm-nbd",
            "A virtual machine whose disk follows the Primary, by NBD.",
            "The machine may run on another node than the Primary, and runs on during a fail-over.",
            |site| virtual_machine(site, nbd(site)?),
        )
    },
    Example {
        guest: Some(|site| guest::text(site, &guest::iscsi(site))),
        ..service(
            "kvm-iscsi",
            "A virtual machine whose disk follows the Primary, by iSCSI.",
            "As kvm-nbd, for hosts that have iSCSI already.",
            |site| virtual_machine(site, iscsi(site, "tgt")?),
        )
    },
    Example {
        needs: &[ONLY_PACEMAKER, Need::Fencing],
        ..service(
            "resource-fencing",
            "A lost peer is kept from being promoted with old data, by a constraint in the cluster.",
            "For every pair of nodes without quorum. Use it together with stonith.",
            resource_fencing,
        )
    },
    Example {
        needs: &[],
        ..service(
            "stonith",
            "A fencing device for each node, here by IPMI.",
            "Every cluster needs one: a node that does not answer must be off before another takes over.",
            stonith,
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
            "Two nodes with disks, and a third one that votes and is never promoted.",
            "For two servers and a small machine. The side with the majority goes on.",
            filesystem,
        )
    },
    Example {
        sample: &AUTO_PROMOTE,
        needs: &[Need::Option("options", "auto-promote", "yes"), Need::Patience, Need::Protection],
        ..service(
            "auto-promote",
            "A file system without a promotable clone: mounting it makes the node Primary.",
            "The smallest configuration. Pacemaker does not know which node has the better data.",
            auto_promote,
        )
    },
    service(
        "lvm",
        "LVM on the replicated volume: its logical volumes move together.",
        "For several file systems that share the space. The system ID of LVM keeps them to one node.",
        |site| lvm(site, "system_id"),
    ),
    service(
        "ha-lvm",
        "HA-LVM by tags on the replicated volume.",
        "As lvm, for nodes whose lvm.conf limits activation by volume_list.",
        |site| lvm(site, "tagging"),
    ),
    Example {
        sample: &TWO_PRIMARIES,
        needs: BOTH_PRIMARY,
        ..service(
            "ocfs2",
            "OCFS2 on two Primaries.",
            "For files that programs on both nodes write at the same time.",
            |site| shared_filesystem(site, "ocfs2"),
        )
    },
    Example {
        sample: &TWO_PRIMARIES,
        needs: BOTH_PRIMARY,
        ..service(
            "gfs2",
            "GFS2 on two Primaries.",
            "For files that programs on both nodes write at the same time.",
            |site| shared_filesystem(site, "gfs2"),
        )
    },
    Example {
        sample: &STACKED,
        needs: &[ONLY_PACEMAKER],
        ..service(
            "stacked",
            "A third copy at another site, by a resource on top of the cluster's own.",
            "For an off-site copy where DRBD 8.4 allows one peer only. DRBD 9 needs no stack for a third node.",
            stacked,
        )
    },
    Example {
        sample: &FLOATING,
        needs: &[ONLY_PACEMAKER],
        ..service(
            "floating-peers",
            "Two clusters replicate to each other, each with shared disks: the cluster that serves.",
            "For two sites. Inside of a site Pacemaker moves the volume. Between sites you decide.",
            |site| floating(site, true),
        )
    },
    Example {
        sample: &FLOATING,
        needs: &[ONLY_PACEMAKER],
        ..service(
            "floating-peers-standby",
            "The other of the two clusters: it receives the data and promotes nothing.",
            "To move the service, load it where the service was, then floating-peers here.",
            |site| floating(site, false),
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
fn never_promoted(volume: &Volume) -> impl Iterator<Item = Constraint> + '_ {
    volume.nodes.iter().filter(|node| node.is_diskless).map(|node| Constraint::NeverPromoted {
        id: format!("{}_never_on_{}", volume.id("ms"), plain(&node.name)),
        who: volume.id("ms"),
        node: node.name.clone(),
    })
}

/// A part of an identifier.
fn plain(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() || "-.".contains(c) { c } else { '_' }).collect()
}

/// `who` runs where the volume is Primary, once it is.
fn follow(volume: &Volume, who: &str) -> [Constraint; 2] {
    let (who, with) = (who.to_owned(), volume.id("ms"));
    [
        Constraint::Together {
            id: format!("{who}_on_primary"),
            who: who.clone(),
            with: with.clone(),
            promoted: true,
        },
        Constraint::Order {
            id: format!("{who}_after_promote"),
            first: (Action::Promote, with),
            then: who,
            binding: true,
        },
    ]
}

/// The volume, and a group that follows its Primary.
fn served(site: &Site, members: Vec<Primitive>) -> Filled {
    served_by(site, drbd(&site.volume), members)
}

fn served_by(site: &Site, drbd: Primitive, members: Vec<Primitive>) -> Filled {
    let volume = &site.volume;
    let group = volume.id("service");
    let mut constraints: Vec<Constraint> = follow(volume, &group).into();
    constraints.extend(never_promoted(volume));
    let resources = vec![replicated(volume, 1, drbd), Resource::Group { id: group, members }];
    Filled { before: Vec::new(), cluster: Cluster { properties: Vec::new(), resources, constraints } }
}

fn mounted(site: &Site) -> Primitive {
    mounted_from(site, &site.volume.device)
}

fn mounted_from(site: &Site, device: &str) -> Primitive {
    Primitive::new(site.volume.id("fs"), "ocf:heartbeat:Filesystem")
        .with("device", device)
        .with("directory", site.mount())
        .with("fstype", site.fstype())
}

/// The address of the service. It stands last in its group: clients never reach a node that is not ready.
fn address(site: &Site) -> Primitive {
    address_of(site.volume.id("ip"), site.ip())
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

fn filesystem(site: &Site) -> Result<Filled, String> {
    Ok(served(site, vec![mounted(site), address(site)]))
}

fn mariadb(site: &Site) -> Result<Filled, String> {
    let data = site.below_mount("mysql");
    let listen = site.ip().any();
    let server = Primitive::new(site.volume.id("mariadb"), "ocf:heartbeat:mysql")
        .with("datadir", &data)
        // The agent's own choice is a folder that Debian 12 does not have, and then the server does not start.
        .with("log", format!("{data}/error.log"))
        .with("additional_parameters", format!("--bind-address={listen}"));
    let mut filled = served(site, vec![mounted(site), server, address(site)]);
    filled.before = vec![
        not_at_boot("mariadb"),
        format!(
            "Where the volume is mounted: mariadb-install-db --user=mysql --datadir={}",
            shell_word(&data)
        ),
    ];
    Ok(filled)
}

fn postgresql(site: &Site) -> Result<Filled, String> {
    let data = site.below_mount("postgresql");
    let programs = site.postgresql();
    let server = Primitive::new(site.volume.id("postgresql"), "ocf:heartbeat:pgsql")
        .with("pgctl", format!("{programs}/pg_ctl"))
        .with("pgdata", &data)
        .with("config", format!("{data}/postgresql.conf"))
        .with("socketdir", "/run/postgresql")
        .with("start_opt", format!("-h {}", site.ip().any()));
    let mut filled = served(site, vec![mounted(site), server, address(site)]);
    filled.before = vec![
        not_at_boot("postgresql"),
        format!(
            "Where the volume is mounted, as root: install -d -o postgres -g postgres -m 700 {}",
            shell_word(&data)
        ),
        format!("Where the volume is mounted, as postgres: {programs}/initdb {}", shell_word(&data)),
        "pgctl must exist on every node. For a resource of this host, palisade example finds it.".to_owned(),
    ];
    Ok(filled)
}

fn nfs(site: &Site) -> Result<Filled, String> {
    let volume = &site.volume;
    let (address, exported) = (site.ip(), site.below_mount("export"));
    // Locks and leases move with the data.
    let server = Primitive::new(volume.id("nfs"), "ocf:heartbeat:nfsserver")
        .with("nfs_shared_infodir", site.below_mount("nfs"))
        .with("nfs_ip", address.ip.to_string());
    // Clients keep their file handles only if the export has the same number on every node.
    let export = Primitive::new(volume.id("export"), "ocf:heartbeat:exportfs")
        .with("directory", &exported)
        .with("clientspec", address.network())
        .with("options", "rw")
        .with("fsid", "1");
    let mut filled = served(site, vec![mounted(site), server, export, self::address(site)]);
    filled.before = vec![
        not_at_boot("nfs-server"),
        format!("Where the volume is mounted: mkdir {}", shell_word(&exported)),
    ];
    Ok(filled)
}

/// The name of the iSCSI target.
pub fn iqn(volume: &Volume) -> String {
    // RFC 3720 has no capital letters in such names.
    format!("iqn.2001-04.com.example:{}", plain(&volume.resource).replace('_', "-").to_lowercase())
}

fn iscsi(site: &Site, implementation: &str) -> Result<Filled, String> {
    let volume = &site.volume;
    let mut target = Primitive::new(volume.id("target"), "ocf:heartbeat:iSCSITarget")
        .with("implementation", implementation)
        .with("iqn", iqn(volume));
    if implementation == "tgt" {
        // tgt knows its targets by number. Without one not even a stop succeeds, and the node is fenced. It also refuses
        // every initiator that is not named.
        target = target.with("tid", "1").with("allowed_initiators", site.ip().network());
    }
    let unit = Primitive::new(volume.id("lun"), "ocf:heartbeat:iSCSILogicalUnit")
        .with("implementation", implementation)
        .with("target_iqn", iqn(volume))
        .with("lun", "1")
        .with("path", &volume.device);
    let mut filled = served(site, vec![target, unit, address(site)]);
    if implementation == "tgt" {
        filled.before.push("On every node: systemctl enable --now tgt".to_owned());
    }
    Ok(filled)
}

fn nbd(site: &Site) -> Result<Filled, String> {
    let volume = &site.volume;
    // The agent gives this line to a shell.
    let options = format!(
        "--persistent --shared=0 --format=raw --cache=none --bind={} --export-name={} {}",
        site.ip().any(),
        shell_word(&volume.resource),
        shell_word(&volume.device)
    );
    let server = Primitive::new(volume.id("nbd"), "ocf:heartbeat:anything")
        .with("binfile", "/usr/bin/qemu-nbd")
        .with("cmdline_options", options);
    Ok(served(site, vec![server, address(site)]))
}

fn web(site: &Site) -> Result<Filled, String> {
    let server = Primitive::new(site.volume.id("web"), "ocf:heartbeat:nginx")
        .with("httpd", "/usr/sbin/nginx")
        .with("configfile", "/etc/nginx/nginx.conf");
    let mut filled = served(site, vec![mounted(site), server, address(site)]);
    let pages = site.below_mount("www");
    filled.before =
        vec![not_at_boot("nginx"), format!("In the configuration of nginx: root \"{}\";", in_quotes(&pages))];
    Ok(filled)
}

/// A text between quotation marks of another program's configuration.
fn in_quotes(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

fn virtual_machine(site: &Site, mut filled: Filled) -> Result<Filled, String> {
    let id = site.volume.id("guest");
    let file = format!("/etc/pacemaker/{id}.xml");
    let export = site.volume.id("service");
    let guest = Primitive::new(id.clone(), "ocf:heartbeat:VirtualDomain").with("config", &file);
    filled.cluster.resources.push(Resource::Primitive(guest));
    // Not binding: the machine waits for its disk during a fail-over and is not restarted.
    filled.cluster.constraints.push(Constraint::Order {
        id: format!("{id}_after_disk"),
        first: (Action::Start, export),
        then: id,
        binding: false,
    });
    filled.before.push(format!("On every node: {file}, which --format libvirt prints"));
    Ok(filled)
}

fn resource_fencing(site: &Site) -> Result<Filled, String> {
    // Removes a constraint that was left behind, by a handler that was killed for one.
    let drbd = drbd(&site.volume).with("unfence_if_all_uptodate", "true");
    let mut filled = served_by(site, drbd, vec![mounted(site), address(site)]);
    filled.before.push(format!("Try it: palisade fence test {}", shell_word(&site.volume.resource)));
    Ok(filled)
}

fn stonith(site: &Site) -> Result<Filled, String> {
    let mut cluster =
        Cluster { properties: vec![("stonith-enabled", "true".to_owned())], ..Cluster::default() };
    for (index, node) in site.volume.nodes.iter().enumerate() {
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
            who: id,
            node: node.name.clone(),
        });
    }
    let before = vec!["Put in the address, name and password of each node's own device.".to_owned()];
    Ok(Filled { before, cluster })
}

fn auto_promote(site: &Site) -> Result<Filled, String> {
    let group =
        Resource::Group { id: site.volume.id("service"), members: vec![mounted(site), address(site)] };
    let diskless = site.volume.nodes.iter().filter(|node| node.is_diskless);
    let constraints = diskless.map(|node| Constraint::Never {
        id: format!("{}_never_on_{}", site.volume.id("service"), plain(&node.name)),
        who: site.volume.id("service"),
        node: node.name.clone(),
    });
    let cluster =
        Cluster { properties: Vec::new(), resources: vec![group], constraints: constraints.collect() };
    // This unit is up before Pacemaker starts and does not wait for peers. A mount without the device would count as a
    // failure that only an administrator takes back.
    let unit = format!("palisade@{}", systemd_escape(&site.volume.resource));
    let before = vec![format!("On every node: systemctl enable --now {}", shell_word(&unit))];
    Ok(Filled { before, cluster })
}

fn lvm(site: &Site, mode: &str) -> Result<Filled, String> {
    let group = site.volume.id("vg");
    let activated = Primitive::new(site.volume.id("lvm"), "ocf:heartbeat:LVM-activate")
        .with("vgname", &group)
        .with("vg_access_mode", mode);
    let logical = format!("/dev/{group}/data");
    let mut filled = served(site, vec![activated, mounted_from(site, &logical), address(site)]);
    let setting = match mode {
        "system_id" => "system_id_source = \"uname\"",
        _ => "volume_list with the volume groups of the node itself",
    };
    let device = shell_word(&site.volume.device);
    filled.before = vec![
        format!(
            "In lvm.conf of every node: {setting}, and a global_filter that hides the disk below the volume"
        ),
        format!(
            "Where the volume is Primary: vgcreate {group} {device}; lvcreate -n data -l 100%FREE {group}"
        ),
    ];
    Ok(filled)
}

fn shared_filesystem(site: &Site, kind: &str) -> Result<Filled, String> {
    let volume = &site.volume;
    if volume.nodes.len() != 2 {
        let (name, nodes) = (&volume.resource, volume.nodes.len());
        return Err(format!("two Primaries are for resources of two nodes, and '{name}' has {nodes}"));
    }
    let everywhere: Vec<Setting> = vec![("interleave", "true".to_owned())];
    let (dlm, files) = ("dlm-clone".to_owned(), format!("{}-clone", volume.id("fs")));
    let lock_manager = Primitive::new("dlm".to_owned(), "ocf:pacemaker:controld");
    let filesystem = Primitive::new(volume.id("fs"), "ocf:heartbeat:Filesystem")
        .with("device", &volume.device)
        .with("directory", site.mount())
        .with("fstype", kind)
        .with("options", "noatime");
    let mut replicated = replicated(volume, 2, drbd(volume));
    if let Resource::Clone { meta, .. } = &mut replicated {
        meta.extend(everywhere.clone());
    }
    let mut constraints: Vec<Constraint> = follow(volume, &files).into();
    constraints.push(Constraint::Together {
        id: format!("{files}_with_dlm"),
        who: files.clone(),
        with: dlm.clone(),
        promoted: false,
    });
    constraints.push(Constraint::Order {
        id: format!("{files}_after_dlm"),
        first: (Action::Start, dlm.clone()),
        then: files.clone(),
        binding: true,
    });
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
        vec![format!("On one Primary: {make}"), "CLUSTER is cluster_name of corosync.conf.".to_owned()];
    Ok(Filled { before, cluster: Cluster { properties, resources, constraints } })
}

fn stacked(site: &Site) -> Result<Filled, String> {
    let upper = &site.volume;
    let Shape::Stacked { lower, address } = &upper.shape else {
        return Err(format!(
            "'{}' does not lie on another resource: name one with 'stacked-on-top-of'",
            upper.resource
        ));
    };
    let link = upper.id("link");
    let mut filled = served(site, vec![mounted(site), self::address(site)]);
    let own = address_of(link.clone(), Address::parse(address)?);
    let below = replicated(lower, 1, drbd(lower));
    filled.cluster.resources.splice(0..0, [below, Resource::Primitive(own)]);
    let mut constraints = Vec::new();
    constraints.extend(follow(lower, &link));
    constraints.extend(follow(lower, &upper.id("ms")));
    constraints.extend(after_address(&link, &upper.id("ms")));
    constraints.append(&mut filled.cluster.constraints);
    filled.cluster.constraints = constraints;
    filled.before = vec!["On the node at the other site: systemctl enable --now palisade".to_owned()];
    Ok(filled)
}

/// A volume that replicates over an address of the cluster needs it from the start.
fn after_address(link: &str, clone: &str) -> [Constraint; 2] {
    [
        Constraint::Together {
            id: format!("{clone}_with_link"),
            who: clone.to_owned(),
            with: link.to_owned(),
            promoted: false,
        },
        Constraint::Order {
            id: format!("{clone}_after_link"),
            first: (Action::Start, link.to_owned()),
            then: clone.to_owned(),
            binding: true,
        },
    ]
}

fn floating(site: &Site, serves: bool) -> Result<Filled, String> {
    let volume = &site.volume;
    let Shape::Floating = volume.shape else {
        return Err(format!("'{}' has no 'floating' addresses", volume.resource));
    };
    // Each cluster has one of the addresses; the serving one of the sample has the first.
    let own = match site.given_ip() {
        Some(address) if volume.owner_of(address.ip).is_some() => address,
        Some(address) => {
            let known: Vec<&str> = volume.nodes.iter().map(|node| node.address.as_str()).collect();
            let (ip, name, known) = (address.ip, &volume.resource, known.join(" or "));
            return Err(format!("{ip} is no address of '{name}': --ip takes {known}"));
        }
        None => {
            let node = volume.nodes.get(usize::from(!serves));
            Address::parse(node.map_or("", |node| &node.address))?
        }
    };
    let link = volume.id("link");
    let address = Resource::Primitive(address_of(link.clone(), own));
    let mut constraints: Vec<Constraint> = after_address(&link, &volume.id("ms")).into();
    let mut resources = vec![address];
    let mut replicated = replicated(volume, 1, drbd(volume));
    if let Resource::Clone { meta, .. } = &mut replicated {
        let role = if serves { Role::Promoted } else { Role::Unpromoted };
        meta.push(("target-role", site.roles.name(role).to_owned()));
    }
    resources.push(replicated);
    if serves {
        let files = mounted(site);
        constraints.extend(follow(volume, &files.id));
        resources.push(Resource::Primitive(files));
    }
    let before = vec!["--ip says which of the two floating addresses this cluster has.".to_owned()];
    Ok(Filled { before, cluster: Cluster { properties: Vec::new(), resources, constraints } })
}
