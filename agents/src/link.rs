//! `ocf:palisade:link`: keeps a node attribute at 1 while an interface has a carrier, and at 0 otherwise.
//!
//! The ports of a switch that reboots go down, and return, at slightly different times. Pacemaker's attribute daemon delays an
//! attribute for all nodes together, so the scheduler sees one change, and never a node that is better than the others.

use std::ffi::OsString;
use std::net::IpAddr;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use palisade_os::Deadline;
use palisade_pacemaker::{Pacemaker, PacemakerError};

use crate::address::interface::{CARRIER_GRACE, Interface, neighbour};
use crate::address::netlink::{self, Changes};
use crate::address::parse_ip;
use crate::agent::{Agent, Call, Result, fail, installed};
use crate::description::{Definition, Description, Kind, operations, optional, required};

pub const WATCHER: &str = "link-watcher";

/// How long the attribute daemon waits for the same news from other nodes.
const LOSS_DELAY: &str = "2s";
const RETURN_DELAY: &str = "10s";
/// An attribute daemon that restarts forgets the value.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

const NAME: Definition = required("name", "Node attribute", "The name of the transient node attribute.");
const IP: Definition = optional(
    "ip",
    Kind::String,
    "",
    "Address",
    "Watch the interface that is in the network of this address. The attribute is 0 if there is none.",
);
const NIC: Definition =
    optional("nic", Kind::String, "", "Interface", "Watch this interface. It takes precedence over ip.");

enum Target {
    Interface(String),
    Network(IpAddr),
}

pub struct Link {
    name: String,
    target: Target,
}

impl Agent for Link {
    const DESCRIPTION: Description<'static> = Description {
        name: "link",
        short: "Publishes the carrier of an interface as a node attribute",
        long: "Keeps a transient node attribute at 1 while an interface is up and has a carrier, and at 0 otherwise. Run it as a \
               clone, and prefer nodes by the attribute in a location rule with a finite score. A loss of less than two seconds \
               is ignored. Changes that several nodes see at about the same time reach the scheduler together.",
        parameters: &[&NAME, &IP, &NIC],
        operations: &operations(20, 5),
    };

    fn new(call: &Call) -> Result<Self> {
        let name = call.text(&NAME)?.to_owned();
        if !crate::attr::is_attribute_name(&name) {
            fail!(
                Configured,
                "name must consist of letters, digits and -_.: and not start with '-', got \"{name}\""
            );
        }
        let target = match (call.get(&NIC), call.get(&IP).map(parse_ip).transpose()?) {
            (Some(nic), _) => Target::Interface(nic.to_owned()),
            (None, Some(ip)) => Target::Network(ip),
            (None, None) => fail!(Configured, "parameter ip or nic is required"),
        };
        Ok(Self { name, target })
    }

    fn validate(&self, _: &Call) -> Result {
        installed("attrd_updater").map(drop)
    }

    fn start(&self, call: &Call) -> Result {
        let timeout = call.deadline.step(UPDATE_TIMEOUT);
        if let Err(error) =
            Pacemaker::new(&call.env).set_attribute(&self.name, value(self.is_up()?), "0", timeout)
        {
            tracing::warn!("cannot set the node attribute {} yet: {error}", self.name);
        }
        self.restart_watcher(call)
    }

    fn stop(&self, call: &Call) -> Result {
        let was_started = call.state.get(WATCHER).is_some();
        call.state.kill(WATCHER, call.deadline)?;
        // A failed stop would get the node fenced.
        if was_started
            && let Err(error) = Pacemaker::new(&call.env).remove_attribute(&self.name, call.deadline.left())
        {
            tracing::warn!("cannot remove the node attribute {}: {error}", self.name);
        }
        Ok(())
    }

    fn monitor(&self, call: &Call) -> Result<bool> {
        if call.state.get(WATCHER).is_none() {
            return Ok(false);
        }
        if call.is_probe() {
            // Pacemaker may have restarted, and lost the attribute.
            self.start(call)?;
        } else if call.state.helper(WATCHER).is_none_or(|watcher| watcher.is_stopped()) {
            self.restart_watcher(call)?;
        }
        Ok(true)
    }
}

impl Link {
    fn restart_watcher(&self, call: &Call) -> Result {
        call.state.kill(WATCHER, call.deadline)?;
        call.state.spawn(WATCHER, &[self.name.as_ref()], Stdio::null())?;
        Ok(())
    }

    fn is_up(&self) -> Result<bool> {
        let interface = match &self.target {
            Target::Interface(name) => Interface::named(name)?,
            Target::Network(ip) => {
                neighbour(&netlink::addresses()?, *ip, None).map_or(Ok(None), Interface::of)?
            }
        };
        Ok(interface.is_some_and(|interface| interface.has_carrier()))
    }

    fn watch<T>(&self, pacemaker: &Pacemaker) -> Result<T> {
        let changes = Changes::subscribe()?;
        let (mut published, mut refresh) = (None, Deadline::after(REFRESH_INTERVAL));
        loop {
            let (mut is_up, grace) = (self.is_up()?, Deadline::after(CARRIER_GRACE));
            while !is_up && published != Some(false) && !grace.is_over() {
                changes.wait(grace.left());
                is_up = self.is_up()?;
            }
            if published != Some(is_up) || refresh.is_over() {
                if let Err(error) = self.publish(pacemaker, published, is_up) {
                    // This is normal while Pacemaker is stopped for maintenance.
                    tracing::debug!("cannot set the node attribute {}: {error}", self.name);
                    std::thread::sleep(RETRY_INTERVAL);
                    continue;
                }
                (published, refresh) = (Some(is_up), Deadline::after(REFRESH_INTERVAL));
            }
            changes.wait(refresh.left());
        }
    }

    fn publish(
        &self,
        pacemaker: &Pacemaker,
        was_up: Option<bool>,
        is_up: bool,
    ) -> std::result::Result<(), PacemakerError> {
        if was_up == Some(!is_up) {
            // A new delay makes the daemon write at once, so it is set while the value is still the old one.
            let delay = if is_up { RETURN_DELAY } else { LOSS_DELAY };
            pacemaker.set_attribute(&self.name, value(!is_up), delay, UPDATE_TIMEOUT)?;
            tracing::info!("the link is {}", if is_up { "up" } else { "down" });
        }
        pacemaker.update_attribute(&self.name, value(is_up), UPDATE_TIMEOUT)
    }
}

fn value(is_up: bool) -> &'static str {
    if is_up { "1" } else { "0" }
}

/// Entry point of the process that follows the link.
pub fn watcher(_: &[OsString]) -> ExitCode {
    let call = Call::new(Link::DESCRIPTION.name);
    call.finish(Link::new(&call).and_then(|link| link.watch(&Pacemaker::new(&call.env))))
}
