//! Lists, sets and deletes addresses, and waits for changes (`rtnetlink(7)`).

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::libc;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};

use crate::process::readable;

/// The lifetime of a permanent address.
pub const FOREVER: u32 = u32::MAX;

/// Sizes of `nlmsghdr`, `ifaddrmsg` and `rtattr`.
const HEADER_BYTES: usize = 16;
const ADDRESS_BYTES: usize = 8;
const ATTRIBUTE_BYTES: usize = 4;
/// The kernel sends no larger part of a dump.
const DATAGRAM_BYTES: usize = 32 << 10;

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
    pub broadcast: Option<IpAddr>,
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
        let mut body = self.key();
        push(&mut body, libc::IFA_FLAGS, &self.flags.to_ne_bytes());
        push(
            &mut body,
            libc::IFA_CACHEINFO,
            [self.preferred, self.valid, 0, 0].map(u32::to_ne_bytes).as_flattened(),
        );
        if let Some(broadcast) = self.broadcast {
            push(&mut body, libc::IFA_BROADCAST, &octets(broadcast));
        }
        if let Some(label) = &self.label {
            push(&mut body, libc::IFA_LABEL, format!("{label}\0").as_bytes());
        }
        request(libc::RTM_NEWADDR, libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_REPLACE, &body)
            .map(drop)
    }

    /// Succeeds also if it is gone already.
    pub fn delete(&self) -> io::Result<()> {
        match request(libc::RTM_DELADDR, libc::NLM_F_ACK, &self.key()) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::ENODEV)) => Ok(()),
            result => result.map(drop),
        }
    }

    fn key(&self) -> Vec<u8> {
        let family = if self.ip.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
        let scope = if self.ip.is_loopback() { libc::RT_SCOPE_HOST } else { libc::RT_SCOPE_UNIVERSE };
        let mut body = [[family as u8, self.prefix, 0, scope], self.interface.to_ne_bytes()].concat();
        push(&mut body, libc::IFA_LOCAL, &octets(self.ip));
        push(&mut body, libc::IFA_ADDRESS, &octets(self.ip));
        body
    }

    fn parse(body: &[u8]) -> Option<Self> {
        let find = |kind| attribute(body.get(ADDRESS_BYTES..)?, kind);
        let ip = find(libc::IFA_LOCAL).or_else(|| find(libc::IFA_ADDRESS))?;
        let ip =
            <[u8; 4]>::try_from(ip).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(ip).map(IpAddr::from));
        let times = find(libc::IFA_CACHEINFO)?;
        Some(Self {
            flags: u32_at(find(libc::IFA_FLAGS)?, 0)?,
            preferred: u32_at(times, 0)?,
            valid: u32_at(times, 4)?,
            created: u32_at(times, 8)?,
            ..Self::new(ip.ok()?, *body.get(1)?, u32_at(body, 4)?)
        })
    }
}

/// All addresses of this node.
pub fn addresses() -> io::Result<Vec<Address>> {
    loop {
        match request(libc::RTM_GETADDR, libc::NLM_F_DUMP, &[0; ADDRESS_BYTES]) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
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

fn request(kind: u16, flags: i32, body: &[u8]) -> io::Result<Vec<Address>> {
    let (socket, length, flags) =
        (socket()?, (HEADER_BYTES + body.len()) as u32, (flags | libc::NLM_F_REQUEST) as u16);
    let message =
        [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat();
    net::send(&socket, &message, SendFlags::empty())?;
    let (mut buffer, mut addresses) = (vec![0; DATAGRAM_BYTES], Vec::new());
    loop {
        let (received, _) = net::recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let mut rest = &buffer[..received];
        while let (Some(length), Some(kind), Some(flags)) =
            (u32_at(rest, 0), u16_at(rest, 4), u16_at(rest, 6))
        {
            let body = rest.get(HEADER_BYTES..length as usize).ok_or(io::ErrorKind::InvalidData)?;
            // The list changed during the dump, which may therefore lack an address.
            if i32::from(flags) & libc::NLM_F_DUMP_INTR != 0 {
                return Err(io::ErrorKind::Interrupted.into());
            }
            if matches!(kind.into(), libc::NLMSG_DONE | libc::NLMSG_ERROR) {
                return match u32_at(body, 0).unwrap_or(0).cast_signed() {
                    0 => Ok(addresses),
                    error => Err(io::Error::from_raw_os_error(-error)),
                };
            }
            addresses.extend(Address::parse(body));
            rest = rest.get((length as usize).next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

fn push(body: &mut Vec<u8>, kind: u16, value: &[u8]) {
    body.extend(((ATTRIBUTE_BYTES + value.len()) as u16).to_ne_bytes());
    body.extend(kind.to_ne_bytes());
    body.extend(value);
    body.resize(body.len().next_multiple_of(4), 0);
}

fn attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16_at(attributes, 0)?);
        let value = attributes.get(ATTRIBUTE_BYTES..length)?;
        if u16_at(attributes, 2)? == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().into(),
        IpAddr::V6(ip) => ip.octets().into(),
    }
}

fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}
