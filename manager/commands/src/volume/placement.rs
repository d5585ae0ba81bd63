//! Chooses the disks, minor, port and addresses of a new volume or replica. All checks run before anything is changed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;

use anyhow::{Context, Result, anyhow, bail};
use palisade_node::message::{Facts, PlannedDisk};
use palisade_os::human;
use palisade_ui::Errors;
use palisade_volume::config::layout::{Member, disk_bytes};
use palisade_volume::config::network::Network;

/// Clocks further apart make logs that cannot be read side by side.
const CLOCK_MS_MAX: u64 = 2000;

const MINORS_FROM: u32 = 100;
const PORTS_FROM: u16 = 7790;

/// Why a node cannot be used at all. `name` is what it was called, `asked_ms` from when to when it was asked.
pub fn node_errors(name: &str, facts: &Facts, version: &str, asked_ms: Range<u64>) -> Errors {
    let mut reasons = Errors::default();
    if facts.host != name {
        reasons.push(anyhow!("{name}: its host name is '{}' (uname -n); use that name", facts.host));
    }
    if facts.version != version {
        let theirs = &facts.version;
        reasons.push(anyhow!(
            "{name}: runs palisade version {theirs}, but this node runs {version}; install the same version"
        ));
    }
    let off = facts.time_ms.saturating_sub(asked_ms.end).max(asked_ms.start.saturating_sub(facts.time_ms));
    if off > CLOCK_MS_MAX {
        reasons.push(anyhow!(
            "{name}: clock is off by {} s; synchronise both clocks, for example with chrony",
            off / 1000
        ));
    }
    reasons.extend(facts.config_error.iter().chain(&facts.name_conflict).map(|why| anyhow!("{name}: {why}")));
    reasons
}

/// The disk for a volume of that size, or why there is none.
pub fn disk<'f>(name: &str, facts: &'f Facts, bytes: u64) -> Result<&'f PlannedDisk> {
    let planned = untaken_disk(name, facts)?;
    check_space(name, planned, disk_bytes(bytes)).map(|()| planned)
}

/// The free space that a thin disk needs at once: that of its metadata.
pub fn thin_bytes(volume_bytes: u64) -> u64 {
    disk_bytes(volume_bytes).saturating_sub(volume_bytes)
}

/// As [`disk`], but it may exceed the free space. A disk that is not zeroed would need an initial sync, which fills the others.
pub fn thin_disk<'f>(name: &str, facts: &'f Facts, bytes: u64) -> Result<&'f PlannedDisk> {
    let planned = untaken_disk(name, facts)?;
    if !planned.disk.pool.is_thin() || !planned.is_zeroed {
        bail!(
            "{name}: pool {} cannot hold a sparse volume; use a thin pool that zeroes new blocks, ZFS or a directory",
            planned.disk.pool
        );
    }
    check_space(name, planned, thin_bytes(bytes)).map(|()| planned)
}

pub fn check_zeroed(name: &str, planned: &PlannedDisk) -> Result<()> {
    if !planned.is_zeroed {
        bail!(
            "{name}: a new disk in pool {} may contain old data; use a thin pool that zeroes new blocks, ZFS or a directory",
            planned.disk.pool
        );
    }
    Ok(())
}

/// The planned disk, whether or not its pool has the space.
pub fn untaken_disk<'f>(name: &str, facts: &'f Facts) -> Result<&'f PlannedDisk> {
    let named = |why: &str| anyhow!("{name}: {why}");
    let planned = facts.disk.as_ref().ok_or_else(|| named("no disk was requested"))?;
    let planned = planned.as_ref().map_err(|why| named(why))?;
    if planned.is_taken { Err(taken(name, planned)) } else { Ok(planned) }
}

pub fn check_space(name: &str, planned: &PlannedDisk, need: u64) -> Result<()> {
    if planned.free < need {
        let (free, need) = (human::size(planned.free), human::size(need));
        bail!("{name}: not enough space: pool {} has {free} free, {need} needed", planned.disk.pool);
    }
    Ok(())
}

/// Fails if the cluster of a node uses `fence_palisade`, and could not fence a member of a volume with these nodes.
pub fn check_fenceable<'f>(
    name: &str,
    hosts: &BTreeSet<String>,
    mut nodes: impl Iterator<Item = &'f Facts>,
) -> Result<()> {
    let Some(facts) = nodes.find(|facts| facts.needs_majority) else { return Ok(()) };
    if hosts.intersection(&facts.cluster_nodes).count().saturating_sub(1) * 2 > hosts.len() {
        return Ok(());
    }
    match hosts.difference(&facts.cluster_nodes).next() {
        Some(outside) if hosts.len() > 2 => bail!(
            "this cluster uses fence_palisade, which cannot fence '{name}' while {outside} is outside the cluster; run 'palisade node add {outside}'"
        ),
        _ => bail!(
            "this cluster uses fence_palisade, which cannot fence '{name}' with only two nodes; it needs a third, as a replica or a --tiebreaker of 'volume create' or 'add-replica'"
        ),
    }
}

fn taken(name: &str, planned: &PlannedDisk) -> anyhow::Error {
    let path = planned.disk.path();
    let rest = match &planned.user {
        Some(user) => format!(" as the disk of '{user}'; choose another name or pool"),
        // It may still be a snapshot, or belong to something other than a volume.
        None => format!(
            "; choose another name or pool, or rename that disk if nothing uses it, as to '{name}-old'"
        ),
    };
    anyhow!("{name}: {} already exists{rest}", path.display())
}

/// Fails unless a member is in the pool and the network, as far as they are given. `facts` have the disk for that pool.
pub fn check_placed(
    member: &Member,
    facts: &Facts,
    pool: Option<&str>,
    network: Option<Network>,
) -> Result<()> {
    let (Member { host, address, .. }, mut reasons) = (member, Errors::default());
    if let (Some(pool), Some(path), Some(planned)) = (pool, &member.disk, &facts.disk)
        && !planned.as_ref().is_ok_and(|planned| planned.disk.path() == *path)
    {
        reasons.push(anyhow!("{host} uses {}, which is not in --pool {pool}", path.display()));
    }
    if let Some(network) = network.filter(|network| !network.has(*address)) {
        reasons.push(anyhow!(
            "{host} uses {address}, which is not in --network {}/{}",
            network.address,
            network.bits
        ));
    }
    reasons.check()
}

/// Disks that somebody else made where an interrupted command had not come to yet.
pub fn taken_since(nodes: &[(String, Facts)]) -> Errors {
    let untouched = nodes.iter().filter(|(_, facts)| facts.unfinished.is_none() && facts.volume.is_none());
    let places = untouched.filter_map(|(name, facts)| Some((name, facts.disk.as_ref()?.as_ref().ok()?)));
    places.filter(|(_, planned)| planned.is_taken).map(|(name, planned)| taken(name, planned)).collect()
}

/// The minors and ports that a new volume must not get.
#[derive(Clone, Debug, Default)]
pub struct Taken {
    pub minors: BTreeSet<u32>,
    pub ports: BTreeSet<u16>,
    /// All even or all odd numbers, as this remainder says.
    parity: Option<u16>,
}

impl Taken {
    /// If exactly half of the nodes are up, the other half may be creating a volume too. Each leaves it half of the numbers.
    pub fn share(&mut self, up: &BTreeSet<String>, down: &BTreeSet<String>) {
        self.parity = (up.len() == down.len()).then(|| u16::from(up < down));
    }

    pub fn add<'f>(&mut self, nodes: impl Iterator<Item = &'f Facts>) {
        for facts in nodes {
            self.minors.extend(&facts.minors);
            self.ports.extend(&facts.ports);
        }
    }

    /// The first minor and port that are free.
    pub fn next(&self) -> Result<(u32, u16)> {
        let is_ours = |number: u32| self.parity.is_none_or(|theirs| number % 2 != u32::from(theirs));
        let minor = (MINORS_FROM..1 << 20).find(|minor| !self.minors.contains(minor) && is_ours(*minor));
        let port = (PORTS_FROM..u16::MAX).find(|port| !self.ports.contains(port) && is_ours((*port).into()));
        minor.zip(port).context("cannot find a minor number and a port that are free on all nodes")
    }
}

/// Where each node replicates: in that network, or where the others reach it.
pub fn addresses(nodes: &[(String, Facts)], network: Option<Network>) -> Result<Vec<IpAddr>> {
    // The node of the command is reached by nobody. The others know its address.
    let asking = nodes.iter().find_map(|(_, facts)| facts.ssh_endpoints).map(|(asking, _)| asking);
    let of = |(name, facts): &(String, Facts)| match network {
        Some(network) => {
            let found = facts.addresses.iter().copied().find(|address| network.has(*address));
            found.with_context(|| format!("{name}: no address in {}/{}", network.address, network.bits))
        }
        None => {
            let found = facts.ssh_endpoints.map(|(_, own)| own).or(asking).filter(|own| !own.is_loopback());
            let hint = "specify the replication network with --network";
            found.with_context(|| format!("{name}: cannot determine its address; {hint}"))
        }
    };
    Errors::try_collect(nodes.iter().map(of))
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_volume::storage::Disk;
    use palisade_volume::storage::Pool;

    fn facts(host: &str) -> Facts {
        let disk = Disk { pool: Pool::Lvm { group: "vg0".to_owned(), thin: None }, name: "web".to_owned() };
        Facts {
            supports_async: true,
            host: host.to_owned(),
            version: "1".to_owned(),
            time_ms: 1_000_000,
            addresses: ["127.0.0.1", "192.168.0.1", "10.0.1.1"].map(|a| a.parse().unwrap()).into(),
            ssh_endpoints: None,
            minors: [100, 102].into(),
            replicas: 0,
            ports: [7790].into(),
            volume: None,
            config_error: None,
            name_conflict: None,
            disk: Some(Ok(PlannedDisk {
                disk,
                free: 20 << 30,
                is_zeroed: true,
                is_taken: false,
                user: None,
            })),
            is_held: false,
            needs_majority: false,
            cluster_nodes: BTreeSet::new(),
            is_in_cluster: false,
            networks: Vec::new(),
            common: BTreeSet::new(),
            is_disk_missing: false,
            has_pool_failed: false,
            dead_mount: None,
            is_mounted: false,
            has_database: false,
            data_outside: None,
            former_disk_bytes: None,
            unfinished: None,
            restore: None,
            is_merging: false,
        }
    }

    #[test]
    fn only_a_zeroed_thin_pool_can_be_overcommitted() {
        let fits = |thin: Option<&str>, is_zeroed, bytes| {
            let pool = Pool::Lvm { group: "vg0".to_owned(), thin: thin.map(str::to_owned) };
            let planned = PlannedDisk {
                disk: Disk { pool, name: "web".to_owned() },
                free: 1 << 30,
                is_zeroed,
                is_taken: false,
                user: None,
            };
            assert_eq!(check_zeroed("alice", &planned).is_ok(), is_zeroed);
            thin_disk("alice", &Facts { disk: Some(Ok(planned)), ..facts("alice") }, bytes).is_ok()
        };
        assert!(fits(Some("thin"), true, 1 << 40));
        assert!(!fits(Some("thin"), true, 1 << 50), "the metadata must fit");
        assert!(!fits(Some("thin"), false, 1 << 20) && !fits(None, false, 1 << 20));
    }

    #[test]
    fn all_that_speaks_against_a_node_is_told() {
        assert_eq!(
            node_errors("alice", &facts("alice"), "1", 990_000..1_000_500).messages(),
            Vec::<String>::new()
        );
        let other = Facts { config_error: Some("a mistake".to_owned()), ..facts("alice.example") };
        let reasons = node_errors("alice", &other, "2", 9_000_000..9_000_100).messages().join("\n");
        for why in ["host name is 'alice.example'", "version 1", "off by 8000 s", "a mistake"] {
            assert!(reasons.contains(why), "{reasons}");
        }
    }

    #[test]
    fn a_disk_needs_room_and_a_free_name() {
        assert_eq!(disk("bob", &facts("bob"), 10 << 30).unwrap().disk.path().to_str(), Some("/dev/vg0/web"));
        let full = disk("bob", &facts("bob"), 20 << 30).unwrap_err().to_string();
        assert!(full.contains("vg0 has 20 GiB free"), "{full}");
        let mut taken = facts("bob");
        taken.disk.as_mut().unwrap().as_mut().unwrap().is_taken = true;
        assert!(
            disk("bob", &taken, 1 << 30)
                .unwrap_err()
                .to_string()
                .contains("already exists; choose another name")
        );
        taken.disk.as_mut().unwrap().as_mut().unwrap().user = Some("db".to_owned());
        let used = disk("bob", &taken, 1 << 30).unwrap_err().to_string();
        assert!(used.ends_with("as the disk of 'db'; choose another name or pool"), "{used}");
        // An interrupted command goes on only where it made the disk itself.
        let known = Facts { volume: Some(Err("it has it".to_owned())), ..taken.clone() };
        let nodes = [("alice", known), ("bob", taken), ("dave", facts("dave"))];
        let found = taken_since(&nodes.map(|(name, facts)| (name.to_owned(), facts))).messages();
        assert!(
            matches!(&found[..], [why] if why.starts_with("bob: /dev/vg0/web already exists")),
            "{found:?}"
        );
    }

    #[test]
    fn two_halves_choose_different_numbers() {
        let next = |up: &str, down: &str| {
            let mut taken = Taken::default();
            taken.share(&[up.to_owned()].into(), &[down.to_owned()].into());
            taken.next().unwrap()
        };
        assert_eq!([next("alice", "bob"), next("bob", "alice")], [(100, 7790), (101, 7791)]);
    }

    #[test]
    fn numbers_and_addresses_suit_all_nodes() {
        let bob = Facts { minors: [101].into(), ports: [7791].into(), ..facts("bob") };
        let both = [facts("alice"), bob];
        let mut taken = Taken::default();
        taken.add(both.iter());
        assert_eq!(taken.next().unwrap(), (103, 7792));

        let ssh_endpoints = |own: &str| Some(("10.0.1.1".parse().unwrap(), own.parse().unwrap()));
        let nodes = [
            ("alice".to_owned(), facts("alice")),
            ("bob".to_owned(), Facts { ssh_endpoints: ssh_endpoints("10.0.1.2"), ..facts("bob") }),
        ];
        let shown = |network: Option<&str>| {
            let found = addresses(&nodes, network.map(|text| text.parse().unwrap()));
            found.map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        assert_eq!(shown(None).unwrap(), ["10.0.1.1", "10.0.1.2"]);
        assert_eq!(shown(Some("192.168.0.0/24")).unwrap(), ["192.168.0.1"; 2]);
        assert_eq!(Errors::from(shown(Some("172.16.0.0/12")).unwrap_err()).messages().len(), 2);
        for text in ["10.0.1.0", "10.0.1.0/33", "x/8"] {
            text.parse::<Network>().unwrap_err();
        }
    }
}
