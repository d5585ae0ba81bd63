//! Tells the hosts of an Ethernet who has an IP address, and asks them.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use nix::ifaddrs::InterfaceAddress;
use nix::sys::socket::{self, LinkAddr, MsgFlags, SockaddrIn6, sockopt};
use rustix::io::Errno;
use rustix::net::sockopt::Timeout;
use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType, eth, ipproto};

use crate::Deadline;

/// A hardware address.
pub type Mac = [u8; 6];

/// A kernel on the same network answers within a millisecond.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(50);

const ETHERTYPE_ARP: [u8; 2] = [8, 6];
/// Ethernet, IPv4, and the lengths of their addresses.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const ARP_REPLY: [u8; 2] = [0, 2];

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The type and the length of an option.
const SOURCE_LINK_ADDRESS: [u8; 2] = [1, 1];
const TARGET_LINK_ADDRESS: [u8; 2] = [2, 1];

/// An Ethernet interface. Using it needs `CAP_NET_RAW`.
#[derive(Clone, Copy, Debug)]
pub struct Ethernet {
    link: LinkAddr,
    mac: Mac,
}

impl Ethernet {
    /// Returns `None` unless this is the link layer of an Ethernet interface.
    #[must_use]
    pub fn of(entry: &InterfaceAddress) -> Option<Self> {
        let link = *entry.address.as_ref()?.as_link_addr()?;
        (link.hatype() == nix::libc::ARPHRD_ETHER).then_some(Self { link, mac: link.addr()? })
    }

    /// Updates the neighbours' caches (RFC 5227, section 2.3; RFC 4861, section 7.2.6).
    pub fn announce(&self, ip: IpAddr) -> io::Result<()> {
        /// With a checksum that the kernel fills in, and the override flag.
        const HEADER: [u8; 8] = [ADVERTISEMENT, 0, 0, 0, 0x20, 0, 0, 0];
        const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
        match ip {
            IpAddr::V4(ip) => self.send_arp(&raw_socket(AddressFamily::PACKET, None)?, ip, ip),
            IpAddr::V6(ip) => {
                let fd = icmp_socket()?;
                socket::bind(fd.as_raw_fd(), &self.on_link(ip))?;
                let message = [&HEADER[..], &ip.octets(), &TARGET_LINK_ADDRESS, &self.mac].concat();
                self.send_icmp(&fd, &message, ALL_NODES)
            }
        }
    }

    /// Asks who has these addresses, which are of one family, and returns the answers.
    pub fn ask(&self, targets: &[IpAddr]) -> io::Result<BTreeSet<(IpAddr, Mac)>> {
        /// With a checksum that the kernel fills in.
        const HEADER: [u8; 8] = [SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
        const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
        let is_ipv4 = targets.iter().all(IpAddr::is_ipv4);
        let fd = if is_ipv4 { raw_socket(AddressFamily::PACKET, Some(eth::ARP))? } else { icmp_socket()? };
        for target in targets {
            match *target {
                // Without a sender's address, the request changes no cache (RFC 5227, section 2.1.1).
                IpAddr::V4(target) => self.send_arp(&fd, Ipv4Addr::UNSPECIFIED, target)?,
                IpAddr::V6(target) => {
                    let message = [&HEADER[..], &target.octets(), &SOURCE_LINK_ADDRESS, &self.mac].concat();
                    self.send_icmp(&fd, &message, SOLICITED_NODES | target & Ipv6Addr::from_bits(0xff_ffff))?;
                }
            }
        }
        let parse = if is_ipv4 { parse_reply } else { parse_advertisement };
        let (deadline, mut packet, mut answers) =
            (Deadline::after(ANSWER_TIMEOUT), [0; 128], BTreeSet::new());
        // A busy host may run this only after the deadline, and a flood must not keep it here.
        for _ in 0..1000 {
            let left = deadline.left().max(Duration::from_micros(1));
            rustix::net::sockopt::set_socket_timeout(&fd, Timeout::Recv, Some(left))?;
            match rustix::net::recv(&fd, &mut packet, RecvFlags::empty()) {
                Ok((length, _)) => answers.extend(packet.get(..length).and_then(parse)),
                Err(Errno::AGAIN) => break,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(answers)
    }

    fn send_arp(&self, fd: &OwnedFd, sender: Ipv4Addr, target: Ipv4Addr) -> io::Result<()> {
        let header = [&[0xff; 6][..], &self.mac, &ETHERTYPE_ARP, &ARP_HEADER, &ARP_REQUEST].concat();
        let frame = [&header[..], &self.mac, &sender.octets(), &[0; 6], &target.octets()].concat();
        socket::sendto(fd.as_raw_fd(), &frame, &self.link, MsgFlags::MSG_DONTWAIT)?;
        Ok(())
    }

    fn send_icmp(&self, fd: &OwnedFd, message: &[u8], to: Ipv6Addr) -> io::Result<()> {
        socket::sendto(fd.as_raw_fd(), message, &self.on_link(to), MsgFlags::MSG_DONTWAIT)?;
        Ok(())
    }

    fn on_link(&self, ip: Ipv6Addr) -> SockaddrIn6 {
        SocketAddrV6::new(ip, 0, 0, self.link.ifindex() as u32).into()
    }
}

/// Returns another host that answers for an address of this one. If this host lacks the address, it asks nobody.
pub fn other_holder(ip: IpAddr) -> io::Result<Option<Mac>> {
    let entries = Vec::from_iter(nix::ifaddrs::getifaddrs()?);
    let own = entries.iter().find(|entry| address(entry) == Some(ip));
    own.map_or(Ok(None), |entry| holder_on(interface(entry), ip))
}

/// Returns another host that answers for an address on the interface `name`, if that is an Ethernet interface.
pub fn holder_on(name: &str, ip: IpAddr) -> io::Result<Option<Mac>> {
    let entries = Vec::from_iter(nix::ifaddrs::getifaddrs()?);
    let of_interface = || entries.iter().filter(|entry| interface(entry) == name);
    let Some(ethernet) = of_interface().find_map(Ethernet::of) else { return Ok(None) };
    let is_alike = |own: &IpAddr| match own {
        IpAddr::V4(_) => ip.is_ipv4(),
        IpAddr::V6(own) => ip.is_ipv6() && !own.is_unicast_link_local(),
    };
    let others = of_interface().filter_map(address).filter(|own| *own != ip).filter(is_alike);
    let family = Vec::from_iter(others.chain([ip]));
    let answers = ethernet.ask(&family)?;
    // The networks of some clouds answer for every address.
    let is_proxy = |mac: Mac| family.len() > 1 && family.iter().all(|own| answers.contains(&(*own, mac)));
    // Linux answers for all its addresses on each interface.
    let is_local = |mac: Mac| entries.iter().filter_map(Ethernet::of).any(|own| own.mac == mac);
    let mut holders = answers.iter().filter(|(held, _)| *held == ip).map(|(_, mac)| *mac);
    Ok(holders.find(|mac| !is_proxy(*mac) && !is_local(*mac)))
}

/// Formats a hardware address as `ip link` does.
#[must_use]
pub fn format(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

fn address(entry: &InterfaceAddress) -> Option<IpAddr> {
    let address = entry.address.as_ref()?;
    let ipv4 = address.as_sockaddr_in().map(|address| address.ip().into());
    ipv4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
}

/// Without the label of an address.
fn interface(entry: &InterfaceAddress) -> &str {
    entry.interface_name.split(':').next().unwrap_or_default()
}

fn raw_socket(family: AddressFamily, protocol: Option<Protocol>) -> io::Result<OwnedFd> {
    Ok(rustix::net::socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?)
}

fn icmp_socket() -> io::Result<OwnedFd> {
    let fd = raw_socket(AddressFamily::INET6, Some(ipproto::ICMPV6))?;
    socket::setsockopt(&fd, sockopt::Ipv6MulticastHops, &255)?;
    rustix::net::sockopt::set_ipv6_multicast_loop(&fd, false)?;
    Ok(fd)
}

fn parse_reply(frame: &[u8]) -> Option<(IpAddr, Mac)> {
    let reply = frame.get(12..)?.strip_prefix(&ETHERTYPE_ARP)?.strip_prefix(&ARP_HEADER)?;
    let (mac, rest) = reply.strip_prefix(&ARP_REPLY)?.split_first_chunk()?;
    Some((IpAddr::from(*rest.first_chunk::<4>()?), *mac))
}

fn parse_advertisement(message: &[u8]) -> Option<(IpAddr, Mac)> {
    let (target, options) = message.strip_prefix(&[ADVERTISEMENT])?.get(7..)?.split_first_chunk::<16>()?;
    Some((IpAddr::from(*target), *options.strip_prefix(&TARGET_LINK_ADDRESS)?.first_chunk()?))
}
