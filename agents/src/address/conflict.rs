//! Keeps a node from taking an address that a host outside its cluster has.
//!
//! Servers that were replaced may boot, form their old cluster, and start the service with old data. To them, a survivor that has
//! joined the new cluster looks like a fenced node. So a host belongs to the cluster only if this node's Corosync has seen it as a
//! member. Such a host may keep the address for a while after its fence, and must not delay the failover.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use palisade_os::Deadline;
use palisade_os::child::Command;
use palisade_os::neighbours::{self, Mac};

use super::interface::Interface;
use super::keeper::EXPIRY_MARGIN;
use super::netlink::Address;
use super::parameters::{CHECK_CONFLICT, LEASE};
use crate::agent::{Call, Result, fail};

/// State: the address for which the check has passed since the boot.
const CHECKED: &str = "checked";

/// A request or its answer may be lost.
const REQUESTS: usize = 4;
const COROSYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// The nodes that have been members since Corosync started on this one.
#[derive(Debug, Default, PartialEq, Eq)]
struct Members {
    addresses: Vec<IpAddr>,
    has_lost_one: bool,
}

impl Members {
    /// Without Corosync there are none.
    fn read(timeout: Duration) -> Self {
        let printed = Command::new("corosync-cmapctl", ["runtime.members."]).run(timeout);
        printed.map_or_default(|output| Self::parse(&output.stdout))
    }

    fn parse(text: &str) -> Self {
        let address = |word: &str| word.strip_prefix("ip(")?.strip_suffix(')')?.parse().ok();
        Self {
            addresses: text.split_whitespace().filter_map(address).collect(),
            has_lost_one: text.lines().any(|line| line.ends_with(".status (str) = left")),
        }
    }

    /// `answering` are the hosts that answer for [`Self::addresses`]. Linux does that on every interface, unless `arp_ignore` is
    /// set or the addresses are of IPv6. If none answers, the holder may be the member that was lost.
    fn include(&self, holder: Mac, answering: &BTreeSet<Mac>) -> bool {
        answering.contains(&holder) || (answering.is_empty() && self.has_lost_one)
    }
}

/// Fails if a host outside the cluster has the address, and keeps it for longer than a lease. It checks once after each boot.
pub fn check(call: &Call, address: &Address) -> Result {
    let ip = address.ip.to_string();
    if !call.flag(&CHECK_CONFLICT) || call.state.get(CHECKED).as_ref() == Some(&ip) {
        return Ok(());
    }
    let Some(interface) = Interface::of(address)?.filter(Interface::has_carrier) else { return Ok(()) };
    match stranger(call, &interface, address.ip) {
        Ok(None) => call.state.cache(CHECKED, &ip),
        Ok(Some(holder)) => fail!(
            Generic,
            "{ip} is in use by {}, a host outside this cluster; was this server replaced?",
            neighbours::format(holder)
        ),
        Err(error) => tracing::warn!("cannot check whether another host has {ip}: {error}"),
    }
    Ok(())
}

fn stranger(call: &Call, interface: &Interface, ip: IpAddr) -> io::Result<Option<Mac>> {
    let members = Members::read(call.deadline.step(COROSYNC_TIMEOUT));
    let ask = |requests| {
        (0..requests).find_map(|_| neighbours::holder_on(&interface.name, ip).transpose()).transpose()
    };
    // A node that was fenced before this one booted has this long to release the address.
    let lease = Duration::from_secs(call.number(&LEASE).into());
    let grace = Deadline::after(call.deadline.step(lease + EXPIRY_MARGIN).min(call.deadline.left() / 2));
    // In a failover, clients are waiting.
    let mut requests = if members.has_lost_one { 1 } else { REQUESTS };
    while let Some(holder) = ask(requests)? {
        if members.include(holder, &interface.hosts_with(&members.addresses)) {
            break;
        }
        if grace.is_over() {
            return Ok(Some(holder));
        }
        requests = REQUESTS;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: &str = "\
        runtime.members.1.config_version (u64) = 0\n\
        runtime.members.1.ip (str) = r(0) ip(10.0.0.1) r(1) ip(fd00::1) \n\
        runtime.members.1.status (str) = left\n\
        runtime.members.2.ip (str) = r(0) ip(10.0.0.2) \n\
        runtime.members.2.status (str) = joined\n";

    #[test]
    fn the_addresses_of_all_links_are_read() {
        let addresses = ["10.0.0.1", "fd00::1", "10.0.0.2"].map(|ip| ip.parse().unwrap()).to_vec();
        assert_eq!(Members::parse(MEMBERS), Members { addresses, has_lost_one: true });
        assert_eq!(Members::parse(""), Members::default());
    }

    #[test]
    fn an_unknown_holder_is_a_member_only_if_one_was_lost_and_none_can_be_identified() {
        let (holder, peer) = ([1; 6], [2; 6]);
        let verdicts = |text: &str| {
            [vec![holder, peer], vec![peer], vec![]]
                .map(|answering| Members::parse(text).include(holder, &answering.into_iter().collect()))
        };
        assert_eq!(verdicts(MEMBERS), [true, false, true]);
        assert_eq!(verdicts(&MEMBERS.replace("left", "joined")), [true, false, false]);
    }
}
