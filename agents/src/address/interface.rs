//! Network interfaces: their carrier, and the announcement of an address to their neighbours.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{
    self, AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, sockopt,
};

use super::netlink::Address;

/// A shorter loss of the carrier is ignored.
pub const CARRIER_GRACE: Duration = Duration::from_secs(2);

pub struct Interface {
    pub name: String,
    pub index: u32,
    flags: InterfaceFlags,
    link: Option<LinkAddr>,
}

impl Interface {
    pub fn named(name: &str) -> io::Result<Option<Self>> {
        // The first entry of an interface is that of its link layer.
        let entry = nix::ifaddrs::getifaddrs()?.find(|entry| entry.interface_name == name);
        Ok(entry.zip(nix::net::if_::if_nametoindex(name).ok()).map(|(entry, index)| Self {
            link: entry.address.and_then(|address| address.as_link_addr().copied()),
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

    /// Updates the neighbours' caches, if this is an Ethernet interface.
    pub fn announce(&self, ip: IpAddr) -> nix::Result<()> {
        let ethernet = self.link.filter(|link| link.hatype() == nix::libc::ARPHRD_ETHER);
        let Some((link, mac)) = ethernet.and_then(|link| Some((link, link.addr()?))) else { return Ok(()) };
        match ip {
            IpAddr::V4(ip) => send_arp(&link, mac, ip),
            IpAddr::V6(ip) => send_advertisement(self.index, mac, ip),
        }
    }
}

/// The other address of this node whose network is the smallest that contains `ip`.
pub fn neighbour(addresses: &[Address], ip: IpAddr, interface: Option<u32>) -> Option<&Address> {
    let candidates = addresses.iter().filter(|other| interface.is_none_or(|index| index == other.interface));
    candidates
        .filter(|other| other.ip != ip && other.contains(ip))
        .min_by_key(|other| std::cmp::Reverse(other.prefix))
}

/// An ARP announcement (RFC 5227, section 2.3).
fn send_arp(link: &LinkAddr, mac: [u8; 6], ip: Ipv4Addr) -> nix::Result<()> {
    const ETHERTYPE: [u8; 2] = [8, 6];
    /// Ethernet, IPv4, the lengths of their addresses, and the operation.
    const REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
    let frame =
        [&[0xff; 6][..], &mac, &ETHERTYPE, &REQUEST, &mac, &ip.octets(), &[0; 6], &ip.octets()].concat();
    let fd = socket::socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
    socket::sendto(fd.as_raw_fd(), &frame, link, MsgFlags::MSG_DONTWAIT).map(drop)
}

/// An unsolicited neighbour advertisement (RFC 4861, section 7.2.6).
fn send_advertisement(interface: u32, mac: [u8; 6], ip: Ipv6Addr) -> nix::Result<()> {
    /// The type, a checksum that the kernel fills in, and the override flag.
    const HEADER: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
    const TARGET_LINK_ADDRESS: [u8; 2] = [2, 1];
    const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    let on_link = |ip| SockaddrIn6::from(SocketAddrV6::new(ip, 0, 0, interface));
    let message = [&HEADER[..], &ip.octets(), &TARGET_LINK_ADDRESS, &mac].concat();
    let fd =
        socket::socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6)?;
    socket::setsockopt(&fd, sockopt::Ipv6MulticastHops, &255)?;
    rustix::net::sockopt::set_ipv6_multicast_loop(&fd, false)
        .map_err(|error| nix::Error::from_raw(error.raw_os_error()))?;
    socket::bind(fd.as_raw_fd(), &on_link(ip))?;
    socket::sendto(fd.as_raw_fd(), &message, &on_link(ALL_NODES), MsgFlags::MSG_DONTWAIT).map(drop)
}
