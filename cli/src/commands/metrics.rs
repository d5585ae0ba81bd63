//! `palisade monitor metrics`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::Result;
use palisade_inspect::metrics;
use palisade_os::error::report;
use palisade_ui::{errln, print};

/// Where drbd-reactor has its metrics, so that dashboards find them.
const PORT: u16 = 9942;

/// Export the state of all resources as Prometheus metrics
///
/// Uses drbd-reactor's metric names, and adds more metrics. Does not require root.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Address to listen on; a bare port listens on localhost only
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = address, default_value_t = own(PORT))]
    listen: SocketAddr,
    /// Print the metrics once and exit, for node_exporter's textfile collector
    #[arg(long)]
    once: bool,
}

fn own(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let alone = text.parse().map(own);
    alone
        .or_else(|_| text.parse())
        .map_err(|_| "expected PORT or ADDRESS:PORT, where ADDRESS is an IP address".to_owned())
}

/// Runs the command; prints, and gives the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    let ended =
        if args.once { metrics::once().map(|text| print(&text)) } else { metrics::serve(args.listen) };
    match ended {
        Ok(()) => 0,
        Err(why) => {
            errln!("palisade monitor metrics: {}.", report(&*why));
            1
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_alone_is_for_this_host() {
        assert_eq!(address("9100").unwrap().to_string(), "127.0.0.1:9100");
        assert_eq!(address("0.0.0.0:9942").unwrap().to_string(), "0.0.0.0:9942");
        for text in ["", "host:1", "99999", "10.0.0.1"] {
            address(text).unwrap_err();
        }
    }
}
