//! The configuration of volumes: loads it, describes a volume, and edits its file as text.

pub mod edit;
pub mod layout;
pub mod network;
pub mod size;

use anyhow::{Result, anyhow};
use palisade_conf::model::Body;
use palisade_conf::options::SetOption;
use palisade_conf::{Config, FileSource, HostIdentity, Source};

use layout::Layout;

/// Whether a name is this node's.
pub fn is_local(name: &str) -> bool {
    palisade_conf::hostnames_equal(name, &palisade_os::hostname())
}

/// The configuration; none where there is no file yet.
pub fn configuration() -> Result<Option<Config>> {
    load(&FileSource)
}

pub fn load(source: &dyn Source) -> Result<Option<Config>> {
    let Some(file) = palisade_conf::default_file("/etc", &FileSource) else { return Ok(None) };
    Ok(Some(Config::load(&file, source)?))
}

/// The options that a resource or the `common` section sets for all its nodes.
pub fn options_of(body: &Body) -> impl Iterator<Item = &SetOption> {
    let disk = &body.disk;
    let lists = [
        &body.options,
        &body.net,
        &body.startup,
        &body.handlers,
        &disk.attach,
        &disk.device,
        &disk.peer_device,
    ];
    lists.into_iter().flatten()
}

/// A volume, as the configuration of this node has it.
pub fn load_layout(name: &str) -> Result<Layout> {
    let none = || anyhow!("volume '{name}' not found on this node; see 'palisade volume list'");
    let file = palisade_conf::default_file("/etc", &FileSource).ok_or_else(none)?;
    let config = Config::load(&file, &FileSource)?;
    Layout::of(config.resource(name).ok_or_else(none)?)
}

/// The host that this one pretends to be.
pub fn pretended_name() -> Option<String> {
    std::env::var("__DRBD_NODE__").ok().filter(|name| !name.is_empty())
}

/// Host name and addresses.
pub fn this_host() -> HostIdentity {
    let addresses = nix::ifaddrs::getifaddrs().map_or_else(
        |_| Vec::new(),
        |all| {
            all.filter_map(|i| i.address)
                .filter_map(|a| {
                    let v4 = a.as_sockaddr_in().map(|a| std::net::IpAddr::V4(a.ip()));
                    v4.or_else(|| a.as_sockaddr_in6().map(|a| std::net::IpAddr::V6(a.ip())))
                })
                .collect()
        },
    );
    HostIdentity { name: host_name(), addresses }
}

pub fn host_name() -> String {
    pretended_name().unwrap_or_else(palisade_os::hostname)
}
