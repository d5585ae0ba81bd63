//! The process that renews the lease of an address, and announces it.
//!
//! It does not depend on Pacemaker, so the address outlasts maintenance. If the node hangs, so does the keeper, and the kernel
//! removes the address. It logs only when it exits, because a log can block.

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use nix::sys::mman::{MlockAllFlags, mlockall};
use palisade_os::Deadline;

use super::interface::Interface;
use super::netlink::{self, Address};
use super::parameters::{ARP_COUNT, ARP_INTERVAL, LEASE};
use super::{IpAddress, with_lease};
use crate::agent::{Agent, Call, Result, fail};

pub const NAME: &str = "address-keeper";

const RENEWALS_PER_LEASE: u32 = 5;
/// The kernel collects expired addresses about once a second.
pub const EXPIRY_MARGIN: Duration = Duration::from_secs(2);
const CARRIER_POLL: Duration = Duration::from_secs(1);

pub fn main(_: &[OsString]) -> ExitCode {
    let call = Call::new(IpAddress::DESCRIPTION.name);
    call.finish(run(&call))
}

fn run<T>(call: &Call) -> Result<T> {
    let agent = IpAddress::new(call)?;
    let Some(address) = agent.find(&netlink::addresses()?) else {
        fail!(Generic, "{} was removed", agent.ip)
    };
    // A container may forbid these and the memory lock. The lease then works too, except under overload.
    let _ = rustix::process::setpriority_process(None, -20);
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");

    let lease = Duration::from_secs(call.number(&LEASE).into());
    let interval = Duration::from_millis(call.number(&ARP_INTERVAL).into());
    // Until its lease expires, a former holder that hangs still answers the neighbours' requests.
    let period = (interval * call.number(&ARP_COUNT)).max(lease + EXPIRY_MARGIN);
    // Closing a packet socket waits for the kernel, which must not delay a renewal.
    let announced = address.clone();
    std::thread::Builder::new()
        .stack_size(128 << 10)
        .spawn(move || announce(&announced, interval, period))?;
    let _ = mlockall(MlockAllFlags::MCL_CURRENT);

    // After an error, the next attempt may still be in time.
    while renew(call, &address).unwrap_or(true) {
        std::thread::sleep(if lease.is_zero() { CARRIER_POLL } else { lease / RENEWALS_PER_LEASE });
    }
    fail!(Generic, "{} has expired or was removed", agent.ip)
}

/// Returns false if the address is gone. Another node may have it by now.
pub fn renew(call: &Call, original: &Address) -> io::Result<bool> {
    let is_same = |other: &Address| {
        (other.ip, other.interface, other.prefix) == (original.ip, original.interface, original.prefix)
    };
    let all = netlink::addresses()?;
    let Some(current) =
        all.iter().find(|one| is_same(one) && one.created == original.created && one.valid > 0)
    else {
        return Ok(false);
    };
    if current.valid == netlink::FOREVER && call.number(&LEASE) == 0 {
        return Ok(true);
    }
    with_lease(call, current.clone(), &all).set()?;
    // If it vanished between the check and the request, the request has added it again.
    match netlink::addresses()?.into_iter().find(is_same) {
        Some(added) if added.created != original.created => added.delete().map(|()| false),
        found => Ok(found.is_some()),
    }
}

/// Announces the address for `period`: now, and whenever the carrier returns.
fn announce(address: &Address, interval: Duration, period: Duration) {
    let is_held =
        || netlink::addresses().is_ok_and(|all| all.iter().any(|one| one.ip == address.ip && one.valid > 0));
    let mut end = Deadline::after(period);
    loop {
        match Interface::of(address).ok().flatten().filter(Interface::has_carrier) {
            None => end = Deadline::after(period),
            // One that fails is like one that is lost.
            Some(interface) if !end.is_over() && is_held() => drop(interface.announce(address.ip)),
            Some(_) => {}
        }
        std::thread::sleep(if end.is_over() { CARRIER_POLL } else { interval });
    }
}
