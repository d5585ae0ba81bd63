//! A volume as all its nodes have it, and the file in `/etc/drbd.d` that says so.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use palisade_conf::Resource;
use palisade_metadata::{Geometry, Kind, Layout as Metadata};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::is_local;

/// Nodes that a volume can get later without new metadata.
pub const PEERS_MAX: u32 = 7;

/// Disks are made in steps of this many bytes.
const STEP: u64 = 1 << 20;

/// How the file of a volume begins.
pub const HEADER: &str = "# Made by 'palisade volume";

/// The line in the file of a volume that a container engine created.
const CONTAINER_MARK: &str =
    "# Created by a container engine, which may delete it. Remove this line to prevent that.";

/// Whether a file allows a container engine to delete its volume.
pub fn is_for_containers(text: &str) -> bool {
    text.lines().any(|line| line == CONTAINER_MARK)
}

/// How the line begins that tells a volume from all others of its name. See [`palisade_node::leftover`].
pub const IDENTITY_MARK: &str = "# Identity: ";

/// The identity of the volume that was created with this random secret.
pub fn identity_of(secret: &str) -> String {
    palisade_os::hex(&Sha256::digest(secret)[..16])
}

/// `rs-discard-granularity`: a resync does not allocate areas of this size that are all zeroes. It is the smallest chunk
/// of a thin pool of LVM.
pub const THIN_RESYNC_BYTES: u32 = 64 << 10;

/// The value of the option `size`, which keeps a volume from taking the excess of its disks.
pub fn size_value(bytes: u64) -> String {
    format!("{}K", bytes / 1024)
}

/// One volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The name, also of the resource.
    pub name: String,
    /// What can be written.
    pub bytes: u64,
    /// Of `/dev/drbdN`.
    pub minor: u32,
    /// Two nodes may use it at once, for live migration.
    pub migrates: bool,
    /// A container engine created it.
    #[serde(default)]
    pub for_containers: bool,
    /// By which the nodes know each other.
    pub secret: String,
    /// Its nodes.
    pub members: Vec<Member>,
}

/// A node of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// As `uname -n` says.
    pub host: String,
    /// Node id.
    pub id: u32,
    /// Where it replicates.
    pub address: IpAddr,
    /// And the port.
    pub port: u16,
    /// Its disk; none on a tiebreaker.
    pub disk: Option<PathBuf>,
    /// It is at another site, and all its connections use protocol A.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_async: bool,
}

/// A string of drbd.conf.
pub fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

impl Member {
    /// Where it listens.
    pub fn endpoint(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.port)
    }

    /// The same, as drbd.conf has it.
    pub fn address_value(&self) -> String {
        format!("{}{}", if self.address.is_ipv6() { "ipv6 " } else { "" }, self.endpoint())
    }

    /// Its section of the file.
    pub fn section(&self, volume: u32, minor: u32) -> String {
        self.section_with(minor, |statements| format!("volume {volume} {{ {statements} }}"))
    }

    /// For a resource whose nodes have no `volume` section.
    pub fn implicit_section(&self, minor: u32) -> String {
        self.section_with(minor, |statements| statements)
    }

    fn section_with(&self, minor: u32, wrap: impl Fn(String) -> String) -> String {
        let (Self { host, id, disk, .. }, address) = (self, self.address_value());
        let disk = match disk {
            Some(disk) => format!("disk {}; meta-disk internal;", quoted(&disk.to_string_lossy())),
            None => "disk none;".to_owned(),
        };
        let host = quoted(host);
        let volume = wrap(format!("device /dev/drbd{minor} minor {minor}; {disk}"));
        format!(
            "    on {host} {{\n        node-id {id};\n        address {address};\n        {volume}\n    }}\n"
        )
    }
}

impl Layout {
    /// The file.
    pub fn text(&self) -> String {
        let Self { name, minor, secret, members, .. } = self;
        let migrates = if self.migrates { "        allow-two-primaries yes;\n" } else { "" };
        let mark = if self.for_containers { format!("{CONTAINER_MARK}\n") } else { String::new() };
        let (size, identity) = (size_value(self.bytes), identity_of(secret));
        // Two nodes have no majority without each other.
        let quorum = if members.len() > 2 { "majority;\n        on-no-quorum io-error" } else { "off" };
        let mut text = format!(
            "{HEADER}'. You may edit this file: do so on every node, then run 'drbdadm adjust {name}'.\n\
             {mark}{IDENTITY_MARK}{identity}\nresource \"{name}\" {{\n    options {{\n        quorum {quorum};\n    }}\n    \
             disk {{\n        size {size};   # 'palisade volume grow' raises this limit; 'drbdadm resize' does not\n        \
             rs-discard-granularity {THIN_RESYNC_BYTES};\n    }}\n    \
             net {{\n        cram-hmac-alg sha256;\n        shared-secret \"{secret}\";\n{migrates}    }}\n"
        );
        for member in members {
            text += &member.section(0, *minor);
        }
        let hosts: Vec<String> = members.iter().map(|member| quoted(&member.host)).collect();
        let _ = writeln!(text, "    connection-mesh {{ hosts {}; }}\n}}", hosts.join(" "));
        text
    }

    /// The volume that a resource is; an error says why it is none of those that this program can change.
    pub fn of(resource: &Resource) -> Result<Self> {
        let name = resource.name.to_string();
        let other = |why: &str| anyhow!("'{name}' {why}; change it manually (see drbdadm.md)");
        let mut members = Vec::new();
        let mut minors = Vec::new();
        let remote = resource.asynchronous_hosts();
        for (index, host) in resource.body.hosts.iter().enumerate() {
            let names = host.names();
            let [called] = &names[..] else {
                return Err(other(&format!("has one section for several hosts ({})", names.join(", "))));
            };
            let address = resource.addresses_of(index).next();
            let address = address.ok_or_else(|| other(&format!("has no address for {called}")))?;
            let id = host.node_id.ok_or_else(|| other(&format!("has no node ID for {called}")))?;
            let [volume] = &host.volumes[..] else { return Err(other("has several volumes")) };
            minors.push(volume.minor.ok_or_else(|| other("has a volume without a minor number"))?);
            members.push(Member {
                host: called.to_string(),
                id,
                address: address
                    .host
                    .parse()
                    .map_err(|_| other("has a replication address that is not a plain IP address"))?,
                port: address.port,
                disk: volume.disk.as_deref().filter(|disk| *disk != "none").map(PathBuf::from),
                is_async: remote.contains(&index),
            });
        }
        minors.dedup();
        let [minor] = minors[..] else { return Err(other("uses different minor numbers on its nodes")) };
        Ok(Self {
            bytes: 0,
            migrates: false,
            for_containers: false,
            minor,
            secret: String::new(),
            members,
            name,
        })
    }

    pub fn member(&self, host: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.host == host)
    }

    /// Whether another node's resource of the same name is this volume. The two may differ in a node that is being
    /// moved, so two common nodes are enough.
    pub fn is_same(&self, other: &Self) -> bool {
        let common: Vec<_> =
            self.members.iter().filter_map(|own| Some((own, other.member(&own.host)?))).collect();
        self.minor == other.minor
            && common.len() >= self.members.len().min(2)
            && common.iter().all(|(own, theirs)| (own.id, own.port) == (theirs.id, theirs.port))
    }

    /// The names of all its nodes.
    pub fn hosts(&self) -> BTreeSet<String> {
        self.members.iter().map(|member| member.host.clone()).collect()
    }

    pub fn is_replica(&self, host: &str) -> bool {
        self.member(host).is_some_and(|member| member.disk.is_some())
    }

    pub fn is_async(&self, host: &str) -> bool {
        self.member(host).is_some_and(|member| member.is_async)
    }

    /// The volume without its asynchronous replicas.
    pub fn main_site(&self) -> Self {
        Self {
            members: self.members.iter().filter(|member| !member.is_async).cloned().collect(),
            ..self.clone()
        }
    }

    /// The nodes with a disk.
    pub fn replicas(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.disk.is_some())
    }
}

/// How large a disk has to be for a volume of that many bytes.
pub fn disk_bytes(volume: u64) -> u64 {
    let fits = |disk: u64| {
        Metadata::compute(Kind::Internal, disk, None, Geometry::new(PEERS_MAX))
            .is_ok_and(|metadata| metadata.usable_sectors.saturating_mul(512) >= volume)
    };
    // The metadata of 7 peers take 7/32768 of the disk, and some blocks.
    let mut disk = volume.saturating_add(volume / 32_768 * u64::from(PEERS_MAX)).div_ceil(STEP) * STEP;
    while !fits(disk) && disk < u64::MAX - 2 * STEP && disk - volume < volume / 1024 + 64 * STEP {
        disk += STEP;
    }
    disk
}

/// Checks a name: it is one of a resource, a logical volume, a file and a mount point.
pub fn check_name(name: &str) -> Result<()> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "_-+.".contains(c);
    if name.is_empty() || name.len() > 64 || !name.chars().all(allowed) || name.starts_with(['-', '.']) {
        bail!(
            "invalid name '{}': use up to 64 letters, digits, '_', '+', '-' and '.', and do not start with '-' or '.'",
            name.escape_debug()
        );
    }
    if matches!(name, "all" | "none") {
        bail!("'{name}' is a reserved word in drbdadm; choose another name");
    }
    Ok(())
}

/// As [`check_name`], for a name that drbdadm is given.
pub fn check_volume_name(name: &str) -> Result<()> {
    if name.starts_with("minor-") {
        bail!("drbdadm would interpret '{name}' as a minor number; choose another name");
    }
    check_name(name)
}

/// The disk of this node, as the configuration has it.
pub fn own_path(layout: &Layout) -> Option<PathBuf> {
    layout.members.iter().find(|member| is_local(&member.host))?.disk.clone()
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use palisade_conf::{Config, HostIdentity, MemorySource};

    pub fn layout() -> Layout {
        let member = |id: u32, host: &str, disk: Option<&str>| Member {
            is_async: false,
            host: host.to_owned(),
            id,
            address: format!("10.0.0.{}", id + 1).parse().unwrap(),
            port: 7790,
            disk: disk.map(PathBuf::from),
        };
        Layout {
            name: "web".to_owned(),
            bytes: 10 << 30,
            minor: 100,
            migrates: false,
            for_containers: false,
            secret: "secret".to_owned(),
            members: vec![
                member(0, "alice", Some("/dev/vg0/web")),
                member(1, "bob", Some(r#"/srv/3.5" disks\ #{/web"#)),
                member(2, "charlie", None),
            ],
        }
    }

    #[test]
    fn an_identity_keeps_its_stored_form() {
        assert_eq!(identity_of("abc"), "ba7816bf8f01cfea414140de5dae2223");
    }

    #[test]
    fn a_file_says_what_the_volume_is() {
        let wanted = layout();
        let source = MemorySource::new().with("/etc/drbd.conf", wanted.text());
        let config = Config::load("/etc/drbd.conf", &source).unwrap();
        let host = HostIdentity { name: "alice".to_owned(), addresses: vec!["10.0.0.1".parse().unwrap()] };
        config.check(&host).unwrap();
        let resource = config.resource("web").unwrap();
        assert_eq!(resource.view_as(&host).unwrap().peers.len(), 2);
        let options = &resource.view_as(&host).unwrap().volumes[0].attach_options;
        assert_eq!(["size", "rs-discard-granularity"].map(|name| options.value(name).is_some()), [true; 2]);
        let found = Layout::of(resource).unwrap();
        assert_eq!(found, Layout { bytes: 0, secret: String::new(), ..wanted });
        assert!(Layout { migrates: true, ..layout() }.text().contains("allow-two-primaries yes;"));
    }

    #[test]
    fn a_disk_holds_the_volume_and_its_metadata() {
        for volume in [4 << 20, 100 << 20, 10 << 30, 16 << 40] {
            let disk = disk_bytes(volume);
            let usable = Metadata::compute(Kind::Internal, disk, None, Geometry::new(PEERS_MAX))
                .unwrap()
                .usable_sectors
                * 512;
            assert!(usable >= volume && disk - volume <= volume / 4000 + 4 * STEP, "{volume} {disk}");
        }
    }

    #[test]
    fn names_are_safe_everywhere() {
        for name in ["web", "vm-100-disk-0", "a+b_c.d"] {
            check_name(name).unwrap();
        }
        for name in ["", "a b", "-x", ".x", "a/b", "ä", "all", &"x".repeat(65)] {
            check_name(name).unwrap_err();
        }
    }

    #[test]
    fn a_resource_of_the_same_name_may_be_another_volume() {
        let changed = |edit: fn(&mut Layout)| {
            let mut other = layout();
            edit(&mut other);
            layout().is_same(&other)
        };
        assert!(changed(|other| other.members[1].host = "dave".to_owned()));
        assert!(!changed(|other| other.minor = 7));
        assert!(!changed(|other| other.members[1].port = 7999));
        assert!(!changed(|other| other.members.truncate(1)));
    }
}
