//! Network interfaces: their carrier, and the announcement of an address to their neighbours.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use nix::net::if_::InterfaceFlags;
use palisade_os::neighbours::{Ethernet, Mac};

use super::netlink::Address;

/// A shorter loss of the carrier is ignored.
pub const CARRIER_GRACE: Duration = Duration::from_secs(2);

pub struct Interface {
    pub name: String,
    pub index: u32,
    flags: InterfaceFlags,
    ethernet: Option<Ethernet>,
}

impl Interface {
    pub fn named(name: &str) -> io::Result<Option<Self>> {
        // The first entry of an interface is that of its link layer.
        let entry = nix::ifaddrs::getifaddrs()?.find(|entry| entry.interface_name == name);
        Ok(entry.zip(nix::net::if_::if_nametoindex(name).ok()).map(|(entry, index)| Self {
            ethernet: Ethernet::of(&entry),
            name: entry.interface_name,
            flags: entry.flags,
            index,
        }))
    }

    pub fn of(address: &Address) -> io::Result<Option<Self>> {
        nix::net::if_::if_indextoname(address.interface)
            .map_or(Ok(None), |name| Self::named(&name.to_string_lossy()))
    }

    pub fn has_carrier(&self) -> bool {
        self.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_LOWER_UP)
    }

    /// The hardware addresses of the hosts that answer here for any of these addresses.
    pub fn hosts_with(&self, ips: &[IpAddr]) -> BTreeSet<Mac> {
        let (four, six): (Vec<_>, Vec<_>) = ips.iter().copied().partition(IpAddr::is_ipv4);
        // The interface may have only one of the families.
        let ask = |family: Vec<_>| self.ethernet?.ask(&family).ok();
        let answers = [four, six].into_iter().filter(|family| !family.is_empty()).filter_map(ask);
        // They include replies to the kernel's own requests.
        answers.flatten().filter(|(ip, _)| ips.contains(ip)).map(|(_, mac)| mac).collect()
    }

    /// Updates the neighbours' caches, if this is an Ethernet interface.
    pub fn announce(&self, ip: IpAddr) -> io::Result<()> {
        self.ethernet.map_or(Ok(()), |ethernet| ethernet.announce(ip))
    }
}

/// The other address of this node whose network is the smallest that contains `ip`.
pub fn neighbour(addresses: &[Address], ip: IpAddr, interface: Option<u32>) -> Option<&Address> {
    let candidates = addresses.iter().filter(|other| interface.is_none_or(|index| index == other.interface));
    candidates
        .filter(|other| other.ip != ip && other.contains(ip))
        .min_by_key(|other| std::cmp::Reverse(other.prefix))
}
