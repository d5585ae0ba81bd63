//! Whether the peers answer at the addresses of the configuration.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use palisade_conf::view::{HostView, PathView};
use palisade_control::{ConnectionState, ResourceStatus};

use super::report::Finding;
use crate::host::links::open_port;

const AREA: &str = "ports";

/// A peer in reach answers much faster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Tries every path of every connection that is not there, all at once.
pub fn look(views: &[HostView], running: &[ResourceStatus], findings: &mut Vec<Finding>) {
    let mut connected = 0;
    let mut open = Vec::new();
    let mut apart = false;
    for view in views {
        let status = running.iter().find(|status| status.name == view.resource);
        for peer in &view.peers {
            let connection = status.and_then(|status| {
                let of_peer = |id: i64| id == i64::from(peer.node_id);
                status.connections.iter().find(|connection| of_peer(i64::from(connection.peer_node_id)))
            });
            match connection.map(|connection| connection.connection_state) {
                Some(ConnectionState::Connected) => connected += 1,
                // `resources.rs` tells of it. A peer to which nobody connects need not listen either.
                Some(ConnectionState::StandAlone) => apart = true,
                _ => open
                    .extend(peer.paths.iter().map(|path| (view.resource.as_str(), peer.host_name(), path))),
            }
        }
    }
    let found = std::thread::scope(|scope| {
        let looks: Vec<_> = open
            .into_iter()
            .map(|(resource, peer, path)| scope.spawn(move || try_path(resource, peer, path)))
            .collect();
        looks.into_iter().filter_map(|look| look.join().ok()).collect::<Vec<_>>()
    });
    if found.is_empty() && !apart && connected > 0 {
        findings.push(Finding::good(AREA, "", format!("all peers are connected ({connected}).")));
    }
    findings.extend(found);
}

fn try_path(resource: &str, peer: &str, path: &PathView) -> Finding {
    let about = format!("{resource}:{peer}");
    let shown = format!("{}:{}", path.peer.host, path.peer.port);
    let Some(address) = address(path) else {
        return Finding::advice(AREA, &about, format!("skipped {shown}: not a plain IP address."));
    };
    let answer = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT);
    if let Some(proxy) = &path.own_proxy {
        return through_proxy(&about, resource, &shown, &proxy.hosts.join(" or "), answer.err());
    }
    match answer {
        Ok(_) => {
            let text = format!("{shown} is reachable, but the nodes are not connected.");
            let remedy = format!(
                "palisade drbdadm adjust {resource}   # on both nodes; see the log for why the connection \
                 fails"
            );
            Finding::advice(AREA, &about, text).remedy(remedy)
        }
        Err(error) => refused(&about, resource, peer, &shown, path.peer.port, &error),
    }
}

/// A path with a proxy leads to the proxy of this site, so the probe says nothing about the peer.
fn through_proxy(
    about: &str,
    resource: &str,
    shown: &str,
    host: &str,
    error: Option<std::io::Error>,
) -> Finding {
    let show =
        format!("{host}# drbd-proxy-ctl show hconnections   # shows why the remote side is not connected");
    let Some(error) = error else {
        let text = format!("the local proxy is reachable at {shown}, but the nodes are not connected.");
        return Finding::advice(AREA, about, text).remedy(show);
    };
    let text = format!(
        "cannot connect to the local proxy at {shown} ({error}): it is stopped, is not configured for this \
         resource, or is not connected to the remote proxy."
    );
    let start = format!("{host}# systemctl start palisade-proxy && palisade drbdadm proxy-up {resource}");
    Finding::warning(AREA, about, text).remedy(format!("{start}\n{show}"))
}

fn refused(
    about: &str,
    resource: &str,
    peer: &str,
    shown: &str,
    port: u16,
    error: &std::io::Error,
) -> Finding {
    if error.kind() == ErrorKind::ConnectionRefused {
        let text = format!(
            "{peer} is there, but nothing listens at {shown}: the resource is down on that node, or StandAlone."
        );
        return Finding::warning(AREA, about, text)
            .remedy(format!("{peer}# palisade drbdadm adjust {resource}"));
    }
    let text = format!(
        "cannot connect to {shown} ({error}): {peer} is down, or a firewall is dropping the packets."
    );
    Finding::error(AREA, about, text).remedy(open_port(peer, port).join("\n"))
}

fn address(path: &PathView) -> Option<SocketAddr> {
    let ip = path.peer.host.parse().ok()?;
    Some(SocketAddr::new(ip, path.peer.port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_port_is_told_from_a_silent_one() {
        let told = |kind| format!("{:?}", refused("r0:bob", "r0", "bob", "10.0.0.2:7789", 7789, &kind));
        let refused = told(ErrorKind::ConnectionRefused.into());
        assert!(refused.contains("bob# palisade drbdadm adjust r0"), "{refused}");
        let silent = told(ErrorKind::TimedOut.into());
        assert!(silent.contains("--add-port=7789/tcp"), "{silent}");
    }

    #[test]
    fn a_stopped_proxy_is_not_blamed_on_the_peer() {
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let text = format!(
            "resource r0 {{ device minor 0; disk /d; meta-disk internal;
              on alice {{ address 127.0.0.1:1; proxy on alice {{ inside 127.0.0.1:{port}; outside 10.0.0.1:3; }} }}
              on bob {{ address 127.0.0.1:1; proxy on bob {{ inside 127.0.0.1:{port}; outside 10.0.0.2:3; }} }} }}"
        );
        let config =
            palisade_conf::Config::load("/c", &palisade_conf::MemorySource::new().with("/c", text)).unwrap();
        let bob = palisade_conf::HostIdentity { name: "bob".to_owned(), addresses: Vec::new() };
        let mut findings = Vec::new();
        look(&[config.resources()[0].view_as(&bob).unwrap()], &[], &mut findings);
        let said = format!("{findings:?}");
        assert!(said.contains("bob# systemctl start palisade-proxy") && !said.contains("alice#"), "{said}");
    }
}
