//! `palisade monitor metrics`: the state of all resources of this node in numbers, for Prometheus.

mod collect;
mod http;
mod since;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use palisade_control::running_resources;
use palisade_os::error::report;

use crate::inspect::doctor::record::Record;
use crate::inspect::engines::{Answer, Engines, of_kernel};
use crate::inspect::requests::Requests;
use crate::node::backup;
use http::Page;
use since::Since;

/// An engine that does not answer within this time is reported as down. Prometheus waits 10 s by default.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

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
    let ended = if args.once {
        collect(&Engines::new(STATUS_TIMEOUT), &mut Since::default()).map(|text| print!("{text}"))
    } else {
        serve(args.listen)
    };
    match ended {
        Ok(()) => 0,
        Err(why) => {
            eprintln!("palisade metrics: {}.", report(&*why));
            1
        }
    }
}

fn serve(at: SocketAddr) -> Result<()> {
    let given = listenfd::ListenFd::from_env().take_tcp_listener(0)?;
    let listener = given.map_or_else(|| TcpListener::bind(at), Ok);
    let listener = listener.with_context(|| format!("cannot listen on {at}"))?;
    let engines = Engines::new(STATUS_TIMEOUT);
    let shared = Mutex::new((Since::default(), None::<(Instant, Page)>));
    http::serve(&listener, || {
        let asked = Instant::now();
        let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
        let (since, last) = &mut *shared;
        // Scrapes that arrive during a collection share its result, so that a slow engine does not queue them up.
        match last.as_ref().filter(|(finished, _)| *finished > asked) {
            Some((_, page)) => page.clone(),
            None => {
                let page = collect(&engines, since).map_err(Arc::new);
                *last = Some((Instant::now(), page.clone()));
                page
            }
        }
    });
    Ok(())
}

fn collect(engines: &Engines, since: &mut Since) -> Result<String> {
    let began = Instant::now();
    let mut all = of_kernel(None, STATUS_TIMEOUT)?;
    let names = running_resources().context("cannot list the running engines")?;
    let names: BTreeSet<String> =
        names.into_iter().filter(|name| all.iter().all(|known| known.name != *name)).collect();
    let mut up = BTreeMap::new();
    for (name, answer) in engines.answers(names) {
        match answer {
            Answer::Runs(status) => {
                all.push(*status);
                up.insert(name, true);
            }
            // It is starting, or was taken down.
            Answer::None if !engines.has_died(&name) => {}
            Answer::None | Answer::Silent(_) => drop(up.insert(name, false)),
            Answer::Denied(error) => return Err(error.into()),
        }
    }
    since.look(&all, began);
    Ok(collect::text(
        &all,
        &up,
        &Requests::of_all(&all),
        Record::read().as_ref(),
        &backup::record::public(),
        since,
        began,
    ))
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
