//! Lists, sets and deletes addresses, and waits for changes (`rtnetlink(7)`).

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use netlink_packet_core::{DefaultMessage, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REPLACE, Parseable};
use netlink_packet_route::address::{AddressAttribute, AddressCacheInfo, AddressFlags, AddressMessage};
use netlink_packet_route::{AddressFamily as Family, AddressScope, RouteNetlinkMessage};
use nix::libc;
use palisade_os::netlink::request;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{self, AddressFamily, RecvFlags, SocketFlags, SocketType};

use crate::process::readable;

/// The lifetime of a permanent address.
pub const FOREVER: u32 = u32::MAX;

/// An address of an interface.
#[derive(Debug, Clone)]
pub struct Address {
    pub ip: IpAddr,
    pub prefix: u8,
    pub interface: u32,
    /// `IFA_F_*`.
    pub flags: u32,
    /// Remaining lifetimes in seconds.
    pub valid: u32,
    pub preferred: u32,
    /// When it was added, in hundredths of a second. A renewal does not change it.
    pub created: u32,
    /// These two are used only to add an IPv4 address.
    pub broadcast: Option<Ipv4Addr>,
    pub label: Option<String>,
}

impl Address {
    pub fn new(ip: IpAddr, prefix: u8, interface: u32) -> Self {
        Self {
            ip,
            prefix,
            interface,
            flags: 0,
            valid: FOREVER,
            preferred: FOREVER,
            created: 0,
            broadcast: None,
            label: None,
        }
    }

    /// Whether `ip` is in its network.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let common = match (self.ip, ip) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        common >= self.prefix.into()
    }

    /// Adds the address, or changes its lifetimes. The kernel has no request that does only the latter.
    pub fn set(&self) -> io::Result<()> {
        let mut times = AddressCacheInfo::default();
        (times.ifa_preferred, times.ifa_valid) = (self.preferred, self.valid);
        let flags = AddressAttribute::Flags(AddressFlags::from_bits_retain(self.flags));
        let mut message = self.key();
        message.attributes.extend([flags, AddressAttribute::CacheInfo(times)]);
        message.attributes.extend(self.broadcast.map(AddressAttribute::Broadcast));
        message.attributes.extend(self.label.clone().map(AddressAttribute::Label));
        let message = RouteNetlinkMessage::NewAddress(message);
        request(socket()?, NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE, message).map(drop)
    }

    /// Succeeds also if it is gone already.
    pub fn delete(&self) -> io::Result<()> {
        match request(socket()?, NLM_F_ACK, RouteNetlinkMessage::DelAddress(self.key())) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::ENODEV)) => Ok(()),
            result => result.map(drop),
        }
    }

    fn key(&self) -> AddressMessage {
        let mut message = AddressMessage::default();
        message.header.family = if self.ip.is_ipv4() { Family::Inet } else { Family::Inet6 };
        message.header.scope =
            if self.ip.is_loopback() { AddressScope::Host } else { AddressScope::Universe };
        (message.header.prefix_len, message.header.index) = (self.prefix, self.interface);
        message.attributes = vec![AddressAttribute::Local(self.ip), AddressAttribute::Address(self.ip)];
        message
    }

    fn parse(reply: &DefaultMessage) -> Option<Self> {
        let AddressMessage { header, attributes, .. } = AddressMessage::parse(reply.payload()).ok()?;
        let (mut ip, mut flags, mut times) = (None, None, None);
        for attribute in attributes {
            match attribute {
                AddressAttribute::Local(local) => ip = Some(local),
                // Beside a local address, this is the other end of a point-to-point link.
                AddressAttribute::Address(address) => ip = ip.or(Some(address)),
                AddressAttribute::Flags(found) => flags = Some(found.bits()),
                AddressAttribute::CacheInfo(found) => times = Some(found),
                _ => {}
            }
        }
        let AddressCacheInfo { ifa_preferred: preferred, ifa_valid: valid, cstamp: created, .. } = times?;
        Some(Self {
            flags: flags?,
            preferred,
            valid,
            created,
            ..Self::new(ip?, header.prefix_len, header.index)
        })
    }
}

/// All addresses of this node.
pub fn addresses() -> io::Result<Vec<Address>> {
    loop {
        match request(socket()?, NLM_F_DUMP, RouteNetlinkMessage::GetAddress(AddressMessage::default())) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return Ok(result?.iter().filter_map(Address::parse).collect()),
        }
    }
}

/// A subscription to the changes of links and addresses.
pub struct Changes(OwnedFd);

impl Changes {
    pub fn subscribe() -> io::Result<Self> {
        let (socket, groups) =
            (socket()?, libc::RTMGRP_LINK | libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR);
        net::bind(&socket, &SocketAddrNetlink::new(0, groups as u32))?;
        Ok(Self(socket))
    }

    /// Returns after a change or the timeout. The caller reads the state again, so lost events do no harm.
    pub fn wait(&self, timeout: Duration) {
        readable(&[self.0.as_fd()], timeout);
        while net::recv(&self.0, &mut [0; 1], RecvFlags::DONTWAIT).is_ok() {}
    }
}

fn socket() -> io::Result<OwnedFd> {
    Ok(net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?)
}
