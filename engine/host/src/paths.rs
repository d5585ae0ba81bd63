//! Paths as they are configured become pairs of socket addresses.

use crate::dial::Path;
use crate::sockets;
use palisade_control::{AddressFamily, Endpoint, Refusal, code};
use std::net::SocketAddr;

/// The addresses of a path.
///
/// # Errors
/// A family without TCP, ends of two families, or an interface that is not there.
pub fn resolve(local: &Endpoint, remote: &Endpoint) -> Result<Path, Refusal> {
    let refuse = |code: i32, why: String| Refusal::new(code).with_info(why);
    for end in [local, remote] {
        if !matches!(end.family, AddressFamily::Ipv4 | AddressFamily::Ipv6) {
            let why = format!("Address family '{}' is not supported; use ipv4 or ipv6.", end.family.as_str());
            return Err(refuse(code::CREATE_TRANSPORT, why));
        }
    }
    if local.address.is_ipv4() != remote.address.is_ipv4() {
        let why = "Both ends of a path must use the same address family.".to_owned();
        return Err(refuse(code::INVALID_REQUEST, why));
    }
    // Both ends of a link-local path get the interface of this node: that of the peer may have another name.
    let scope = match local.zone.as_ref().or(remote.zone.as_ref()) {
        None => 0,
        Some(zone) => zone.parse().ok().or_else(|| sockets::interface_number(zone)).ok_or_else(|| {
            let why = format!("Invalid address {local}: no such interface '{zone}'.");
            refuse(code::INVALID_REQUEST, why)
        })?,
    };
    Ok(Path { local: address(local, scope), remote: address(remote, scope) })
}

/// `scope` is the number of the interface, for an address that is valid on one link.
fn address(end: &Endpoint, scope: u32) -> SocketAddr {
    let mut address = SocketAddr::new(end.address, end.port);
    if let SocketAddr::V6(v6) = &mut address {
        v6.set_scope_id(scope);
    }
    address
}
