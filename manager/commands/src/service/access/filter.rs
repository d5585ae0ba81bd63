//! The nftables table that keeps other clients from the address of a service.

use std::net::IpAddr;

use anyhow::Result;
use palisade_node::example::volume::id;
use palisade_node::tool;

fn table(service: &str) -> String {
    format!("table inet {}", id("palisade_access", service))
}

/// Replaces the table in one transaction. It tracks no connections, which would slow down the replication too.
pub fn install(service: &str, ip: IpAddr, networks: &[String]) -> Result<()> {
    let (table, family) = (table(service), if ip.is_ipv4() { "ip" } else { "ip6" });
    let others: String = networks.iter().map(|network| format!(" {family} saddr != {network}")).collect();
    let refused = format!("iif != lo {family} daddr {ip}{others}");
    let rules = format!("{refused} tcp flags & (syn | ack) == syn drop; {refused} meta l4proto udp drop;");
    // Before any NAT changes the destination.
    let chain = format!("chain clients {{ type filter hook prerouting priority mangle; {rules} }}");
    tool::run("nft", &[&format!("add {table}; delete {table}; {table} {{ {chain}; }}")]).map(drop)
}

pub fn is_installed(service: &str) -> bool {
    tool::run("nft", &[&format!("list {}", table(service))]).is_ok_and(|rules| rules.contains(" drop"))
}

pub fn remove(service: &str) -> Result<()> {
    tool::run("nft", &[&format!("add {0}; delete {0}", table(service))]).map(drop)
}
