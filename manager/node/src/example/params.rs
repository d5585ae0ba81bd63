//! The names an example is filled in with: the volume's, and what was said on the command line.

use std::cell::RefCell;
use std::net::IpAddr;

use anyhow::{Context, Result, anyhow, bail};
use serde::{Deserialize, Serialize};

use super::cluster::RoleNames;
use super::volume::Volume;

/// An address that moves with the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    pub ip: IpAddr,
    /// Bits of the network. Without them `IPaddr2` takes those of the interface.
    pub prefix: Option<u8>,
}

/// Values from the command line that `drbd.conf` does not provide.
#[derive(Debug, Clone, Default)]
pub struct Overrides {
    pub mount: Option<String>,
    pub fstype: Option<String>,
    pub ip: Option<Address>,
    /// Without `.service`.
    pub unit: Option<String>,
    /// The directory of `pg_ctl` on this node, if PostgreSQL is installed.
    pub postgresql: Option<String>,
    /// The identifiers of the volume's iSCSI disk, if the cluster has one already. Empty if it uses the agent's defaults.
    pub disk_ids: Option<Vec<(String, String)>>,
}

/// The parameters of one example. It remembers which of the options the example asked for, so that the others are
/// refused and not ignored.
#[derive(Debug)]
pub struct Params {
    pub volume: Volume,
    pub roles: RoleNames,
    given: Overrides,
    asked: RefCell<Vec<&'static str>>,
}

const MOUNT: &str = "/srv/data";
const FSTYPE: &str = "ext4";
const IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 100));

impl Params {
    pub fn new(volume: Volume, given: Overrides, roles: RoleNames) -> Self {
        Self { volume, roles, given, asked: RefCell::default() }
    }

    fn ask(&self, option: &'static str) {
        let mut asked = self.asked.borrow_mut();
        if !asked.contains(&option) {
            asked.push(option);
        }
    }

    /// The directory of PostgreSQL's programs; Debian 12's if none is installed.
    pub fn postgresql(&self) -> &str {
        self.given.postgresql.as_deref().unwrap_or("/usr/lib/postgresql/15/bin")
    }

    /// See [`Overrides::disk_ids`].
    pub fn loaded_disk_ids(&self) -> Option<Vec<(String, String)>> {
        self.given.disk_ids.clone()
    }

    /// Where the file system is mounted.
    pub fn mount(&self) -> String {
        self.ask("--mount");
        self.given.mount.clone().unwrap_or_else(|| MOUNT.to_owned())
    }

    /// A path below the mount point.
    pub fn below_mount(&self, name: &str) -> String {
        format!("{}/{name}", self.mount())
    }

    pub fn fstype(&self) -> String {
        self.ask("--fstype");
        self.given.fstype.clone().unwrap_or_else(|| FSTYPE.to_owned())
    }

    /// The systemd unit to run.
    pub fn unit(&self) -> &str {
        self.ask("--unit");
        self.given.unit.as_deref().unwrap_or("app")
    }

    /// The address that clients use.
    pub fn ip(&self) -> Address {
        self.ask("--ip");
        self.given.ip.unwrap_or(Address { ip: IP, prefix: None })
    }

    /// The address of the command line alone.
    pub fn given_ip(&self) -> Option<Address> {
        self.ask("--ip");
        self.given.ip
    }

    /// An option that was given and that the example has no use for.
    pub fn unused(&self) -> Option<&'static str> {
        let given = [
            ("--mount", self.given.mount.is_some()),
            ("--fstype", self.given.fstype.is_some()),
            ("--ip", self.given.ip.is_some()),
            ("--unit", self.given.unit.is_some()),
        ];
        let asked = self.asked.borrow();
        given.into_iter().find(|(name, is_given)| *is_given && !asked.contains(name)).map(|(name, _)| name)
    }

    /// Whether the address in the example is made up.
    pub fn invents_ip(&self) -> bool {
        self.given.ip.is_none() && self.asked.borrow().contains(&"--ip")
    }
}

/// Checks a mount point, and returns it without a trailing slash.
pub fn mount_point(text: &str) -> Result<String> {
    let path = text.trim_end_matches('/');
    if !path.starts_with('/') {
        bail!("invalid mount point '{}'; use an absolute path such as /srv/data", text.escape_debug());
    }
    Ok(path.to_owned())
}

/// Checks the name of a systemd service, and returns it as Pacemaker's tools list it.
pub fn unit_name(text: &str) -> Result<String> {
    let name = text.strip_suffix(".service").unwrap_or(text);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    if name.is_empty() || name.starts_with('-') || name.ends_with('@') || !name.chars().all(is_allowed) {
        bail!("invalid unit '{}'; use a name such as app.service or app@1.service", text.escape_debug());
    }
    Ok(name.to_owned())
}

impl Address {
    /// Reads `ADDRESS` or `ADDRESS/BITS`.
    pub fn parse(text: &str) -> Result<Self> {
        let (ip, prefix) = text.split_once('/').map_or((text, None), |(ip, bits)| (ip, Some(bits)));
        let ip: IpAddr = ip.parse().map_err(|_| anyhow!("invalid IP address '{text}'"))?;
        if ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() {
            bail!("{ip} cannot be used as a virtual IP address");
        }
        let bits_max = if ip.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.map(|bits| {
            let bits = bits.parse().ok().filter(|bits| (1..=bits_max).contains(bits));
            bits.with_context(|| format!("invalid prefix length in '{text}'; use 1 to {bits_max}"))
        });
        Ok(Self { ip, prefix: prefix.transpose()? })
    }

    /// The network around it, as exports name their clients. Without a prefix it has the usual size.
    pub fn network(self) -> String {
        match self.ip {
            IpAddr::V4(ip) => {
                let bits = self.prefix.unwrap_or(24).min(32);
                let mask = u32::MAX.checked_shl(32 - u32::from(bits)).unwrap_or(0);
                format!("{}/{bits}", std::net::Ipv4Addr::from_bits(ip.to_bits() & mask))
            }
            IpAddr::V6(ip) => {
                let bits = self.prefix.unwrap_or(64).min(128);
                let mask = u128::MAX.checked_shl(128 - u32::from(bits)).unwrap_or(0);
                format!("{}/{bits}", std::net::Ipv6Addr::from_bits(ip.to_bits() & mask))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_checked() {
        assert_eq!(Address::parse("10.0.0.7/24").unwrap().network(), "10.0.0.0/24");
        assert_eq!(Address::parse("10.1.2.3").unwrap().network(), "10.1.2.0/24");
        assert_eq!(Address::parse("2001:db8::7").unwrap().network(), "2001:db8::/64");
        for bad in ["", "r0", "10.0.0", "10.0.0.256", "10.0.0.7/", "10.0.0.7/0", "10.0.0.7/33", "10.0.0.7/x"]
        {
            assert!(Address::parse(bad).is_err(), "{bad}");
        }
        for fixed in ["0.0.0.0", "127.0.0.1", "::1", "224.0.0.1"] {
            assert!(
                Address::parse(fixed).unwrap_err().to_string().contains("cannot be used as a virtual IP"),
                "{fixed}"
            );
        }
    }
}
