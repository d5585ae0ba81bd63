//! `ocf:palisade:IPaddr2`: an IPv4 or IPv6 address, as a lease that the [`keeper`] renews.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Stdio;

use anyhow::Context;
use nix::libc;
use palisade_os::Deadline;

use crate::agent::{Agent, Call, Result, fail};
use crate::description::Description;

mod conflict;
pub mod interface;
pub mod keeper;
pub mod netlink;
mod parameters;

use interface::{CARRIER_GRACE, Interface, neighbour};
use netlink::{Address, Changes, FOREVER};
use parameters::{
    ARP_INTERVAL, BROADCAST, CHECK_LINK, IP, LABEL, LEASE, NETMASK, NIC, NO_PREFIX_ROUTE, PREFERRED,
};

/// State: the interface and prefix length with which the address's network was last seen.
const NETWORK: &str = "network";

const LOOPBACK_INDEX: u32 = 1;

pub struct IpAddress {
    ip: IpAddr,
    nic: Option<String>,
}

pub fn parse_ip(text: &str) -> Result<IpAddr> {
    match text.parse::<IpAddr>() {
        Ok(ip) if !ip.is_unspecified() && !ip.is_multicast() => Ok(ip),
        _ => fail!(
            Configured,
            "ip must be a unicast IPv4 or IPv6 address without a prefix length, got \"{text}\""
        ),
    }
}

impl Agent for IpAddress {
    const DESCRIPTION: Description<'static> = parameters::DESCRIPTION;
    const UNSUPPORTED: &'static str = parameters::UNSUPPORTED;

    fn new(call: &Call) -> Result<Self> {
        let nic = call.get(&NIC).and_then(|nic| nic.split(':').next()).map(str::to_owned);
        Ok(Self { ip: parse_ip(call.text(&IP)?)?, nic })
    }

    fn validate(&self, call: &Call) -> Result {
        self.broadcast(call, self.prefix(call)?.unwrap_or(0))?;
        if call.number(&LEASE) == 1 {
            fail!(Configured, "lease must be at least 2 seconds, or 0 for a permanent address");
        }
        if call.number(&ARP_INTERVAL) == 0 {
            fail!(Configured, "arp_interval must be at least 1 millisecond");
        }
        if !matches!(call.text(&PREFERRED)?, "forever" | "0") {
            fail!(Configured, "preferred_lft must be forever or 0");
        }
        if let IpAddr::V6(ip) = self.ip {
            if label(call).or(call.get(&BROADCAST)).is_some() {
                fail!(Configured, "iflabel and broadcast apply only to IPv4; remove them");
            }
            if ip.is_unicast_link_local() && self.nic.is_none() {
                fail!(Configured, "{ip} is link-local, so nic is required");
            }
        }
        Ok(())
    }

    fn start(&self, call: &Call) -> Result {
        let all = netlink::addresses()?;
        let held = self.find(&all);
        let address = held.clone().map_or_else(|| self.plan(call, &all), Ok)?;
        check_link(call, &address)?;
        if held.is_none() {
            conflict::check(call, &address)?;
        }
        call.state.kill(keeper::NAME, call.deadline)?;
        protect_secondaries(&address, &all)?;
        with_lease(call, address, &all).set().with_context(|| format!("cannot add {}", self.ip))?;
        self.spawn_keeper(call)
    }

    fn stop(&self, call: &Call) -> Result {
        // Its exit takes milliseconds, so the address goes first. The second pass undoes a renewal that was under way.
        self.delete()?;
        call.state.kill(keeper::NAME, call.deadline)?;
        self.delete()
    }

    fn monitor(&self, call: &Call) -> Result<bool> {
        let all = netlink::addresses()?;
        let network = self.network(call, &all);
        let Some(address) = self.find(&all) else {
            // An interface that is set down loses its IPv6 addresses. A restart cannot help until it is up.
            let is_excused =
                !call.is_probe() && !call.flag(&CHECK_LINK) && call.state.get(keeper::NAME).is_some();
            return Ok(is_excused && network.is_ok_and(|(interface, _)| !interface.has_carrier()));
        };
        let is_kept = call.state.helper(keeper::NAME).is_some_and(|keeper| !keeper.is_stopped());
        // What a probe finds may belong to the administrator, or to a DHCP client.
        let may_keep =
            !call.is_probe() || (address.valid != FOREVER && call.state.get(keeper::NAME).is_some());
        if !is_kept && may_keep {
            tracing::info!("starting a keeper for {}", self.ip);
            call.state.kill(keeper::NAME, call.deadline)?;
            protect_secondaries(&address, &all)?;
            self.spawn_keeper(call)?;
            if !keeper::renew(call, &address)? {
                return Ok(false);
            }
        }
        if !call.is_probe() {
            check_link(call, &address)?;
        }
        Ok(true)
    }
}

impl IpAddress {
    fn find(&self, all: &[Address]) -> Option<Address> {
        let is_ours = |address: &&Address| match &self.nic {
            Some(nic) => nix::net::if_::if_nametoindex(nic.as_str()) == Ok(address.interface),
            // The servers behind a load balancer have its address on their loopback interface.
            None => address.interface != LOOPBACK_INDEX || self.ip.is_loopback(),
        };
        all.iter().filter(|address| address.ip == self.ip).find(is_ours).cloned()
    }

    fn delete(&self) -> Result {
        let all = netlink::addresses()?;
        let Some(address) = self.find(&all) else { return Ok(()) };
        protect_secondaries(&address, &all)?;
        Ok(address.delete().with_context(|| format!("cannot remove {}", self.ip))?)
    }

    fn spawn_keeper(&self, call: &Call) -> Result {
        // The argument is for the reader of a process list.
        call.state.spawn(keeper::NAME, &[self.ip.to_string().as_ref()], Stdio::null())?;
        Ok(())
    }

    /// The interface for the address, and the prefix length of its network if that is known.
    fn network(&self, call: &Call, all: &[Address]) -> Result<(Interface, Option<u8>)> {
        let ip = self.ip.to_string();
        let given = self.nic.as_deref().map(Interface::named).transpose()?.flatten();
        if let (Some(nic), None) = (&self.nic, &given) {
            fail!(Installed, "interface {nic} does not exist");
        }
        if let Some(other) = neighbour(all, self.ip, given.as_ref().map(|interface| interface.index))
            && let Some(interface) = Interface::of(other)?
        {
            call.state.cache_for(NETWORK, &ip, &format!("{} {}", interface.name, other.prefix));
            return Ok((interface, Some(other.prefix)));
        }
        // An interface may lose its own addresses together with its link.
        if let Some((name, prefix)) =
            call.state.get_for(NETWORK, &ip).as_deref().and_then(|text| text.split_once(' '))
            && self.nic.as_deref().is_none_or(|nic| nic == name)
            && let Some(interface) = Interface::named(name)?.filter(|interface| !interface.has_carrier())
        {
            return Ok((interface, prefix.parse().ok()));
        }
        let Some(interface) = given else {
            fail!(Generic, "no interface is in the network of {ip}; set nic and cidr_netmask")
        };
        Ok((interface, None))
    }

    /// The address to add.
    fn plan(&self, call: &Call, all: &[Address]) -> Result<Address> {
        let (Interface { name, index, .. }, found) = self.network(call, all)?;
        let Some(prefix) = self.prefix(call)?.or(found) else {
            fail!(Generic, "{name} is not in the network of {}; set cidr_netmask", self.ip);
        };
        let label = label(call).map(|label| format!("{name}:{label}"));
        if let Some(label) = label.as_ref().filter(|label| label.len() >= libc::IFNAMSIZ) {
            fail!(Args, "the label {label} has more than 15 characters; shorten iflabel");
        }
        Ok(Address {
            label,
            broadcast: self.broadcast(call, prefix)?,
            ..Address::new(self.ip, prefix, index)
        })
    }

    fn prefix(&self, call: &Call) -> Result<Option<u8>> {
        let Some(text) = call.get(&NETMASK) else { return Ok(None) };
        let mask = text
            .parse()
            .ok()
            .map(Ipv4Addr::to_bits)
            .filter(|mask| self.ip.is_ipv4() && mask.leading_ones() == mask.count_ones());
        let bits = if self.ip.is_ipv4() { 32 } else { 128 };
        match mask.map(|mask| mask.count_ones() as u8).or_else(|| text.parse().ok()) {
            Some(prefix) if (1..=bits).contains(&prefix) => Ok(Some(prefix)),
            _ => fail!(Configured, "cidr_netmask must be a prefix length from 1 to {bits}, got \"{text}\""),
        }
    }

    fn broadcast(&self, call: &Call, prefix: u8) -> Result<Option<Ipv4Addr>> {
        let IpAddr::V4(ip) = self.ip else { return Ok(None) };
        let hosts = (prefix < 31).then(|| Ipv4Addr::from_bits(u32::MAX >> prefix));
        Ok(match call.get(&BROADCAST) {
            None | Some("+") => hosts.map(|hosts| ip | hosts),
            Some("-") => hosts.map(|hosts| ip & !hosts),
            Some(text) => match text.parse() {
                Ok(address) => Some(address),
                Err(_) => fail!(Configured, "broadcast must be an IPv4 address, + or -, got \"{text}\""),
            },
        })
    }
}

fn label(call: &Call) -> Option<&str> {
    call.get(&LABEL).or_else(|| Some(call.get(&NIC)?.split_once(':')?.1))
}

/// Whether another address of the interface has the same network, and is the reason for its route.
fn is_secondary(address: &Address, all: &[Address]) -> bool {
    all.iter().any(|other| {
        let is_sibling =
            other.ip != address.ip && (other.interface, other.prefix) == (address.interface, address.prefix);
        let is_own = if other.ip.is_ipv4() {
            other.flags & libc::IFA_F_SECONDARY == 0
        } else {
            other.valid == FOREVER || other.flags & libc::IFA_F_NODAD == 0
        };
        is_sibling && is_own && other.contains(address.ip)
    })
}

/// The address with a full lease.
fn with_lease(call: &Call, mut address: Address, all: &[Address]) -> Address {
    address.valid = Some(call.number(&LEASE)).filter(|lease| *lease > 0).unwrap_or(FOREVER);
    address.preferred = if call.get(&PREFERRED) == Some("0") { 0 } else { address.valid };
    // Duplicate address detection takes a second, and fails while a former holder hangs.
    address.flags = if address.ip.is_ipv6() { libc::IFA_F_NODAD } else { 0 };
    // IPv6 has one route for all addresses of a network. It would expire with the lease.
    if call.flag(&NO_PREFIX_ROUTE) || (address.ip.is_ipv6() && is_secondary(&address, all)) {
        address.flags |= libc::IFA_F_NOPREFIXROUTE;
    }
    address
}

/// By default, the first IPv4 address of a network takes all later ones with it when it is removed or expires.
fn protect_secondaries(address: &Address, all: &[Address]) -> Result {
    if address.ip.is_ipv4()
        && !is_secondary(address, all)
        && let Some(interface) = Interface::of(address)?
    {
        let path = format!("/proc/sys/net/ipv4/conf/{}/promote_secondaries", interface.name);
        if let Err(error) = std::fs::write(&path, "1") {
            tracing::warn!("cannot write {path}: {error}");
        }
    }
    Ok(())
}

fn check_link(call: &Call, address: &Address) -> Result {
    if !call.flag(&CHECK_LINK) {
        return Ok(());
    }
    let (changes, grace) = (Changes::subscribe()?, Deadline::after(call.deadline.step(CARRIER_GRACE)));
    loop {
        match Interface::of(address)? {
            Some(interface) if interface.has_carrier() => return Ok(()),
            Some(interface) if grace.is_over() => fail!(Generic, "{} has no carrier", interface.name),
            Some(_) => changes.wait(grace.left()),
            None => fail!(Generic, "the interface of {} was removed", address.ip),
        }
    }
}
