//! The sites of a resource: groups of hosts that only protocol A connects.

use crate::model::{Body, Connection, Resource};
use crate::options::OptionList;
use crate::view::PeerView;

fn has_protocol_a(net: &OptionList) -> bool {
    net.value("protocol").is_some_and(|protocol| protocol.eq_ignore_ascii_case("A"))
}

impl PeerView {
    /// Whether it is connected with protocol A.
    #[must_use]
    pub fn is_asynchronous(&self) -> bool {
        has_protocol_a(&self.net)
    }
}

impl Connection {
    pub(crate) fn is_asynchronous(&self) -> bool {
        has_protocol_a(&self.net)
    }

    /// The index of the host section of each endpoint.
    pub fn hosts(&self) -> impl Iterator<Item = usize> {
        self.paths.iter().flat_map(|path| &path.endpoints).filter_map(|endpoint| endpoint.host)
    }
}

impl Body {
    /// The site of each host of an expanded resource, named by its first host.
    pub(crate) fn sites(&self) -> Vec<usize> {
        let mut sites: Vec<usize> = (0..self.hosts.len()).collect();
        for connection in self.connections.iter().filter(|connection| !connection.is_asynchronous()) {
            let joined: Vec<usize> = connection.hosts().filter_map(|host| sites.get(host).copied()).collect();
            let first = joined.iter().copied().min().unwrap_or(0);
            sites.iter_mut().filter(|site| joined.contains(site)).for_each(|site| *site = first);
        }
        sites
    }
}

impl Resource {
    /// The indices of the hosts that use only protocol A, while others replicate synchronously.
    #[must_use]
    pub fn asynchronous_hosts(&self) -> Vec<usize> {
        let Ok(body) = self.expanded() else { return Vec::new() };
        let hosts = |is_asynchronous| {
            body.connections
                .iter()
                .filter(move |one| one.is_asynchronous() == is_asynchronous)
                .flat_map(Connection::hosts)
        };
        let is_apart =
            |host: &usize| hosts(true).any(|one| one == *host) && !hosts(false).any(|one| one == *host);
        (0..body.hosts.len()).filter(|host| is_apart(host) && hosts(false).next().is_some()).collect()
    }
}
