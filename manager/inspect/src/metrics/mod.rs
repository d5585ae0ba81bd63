//! `palisade monitor metrics`: the state of all resources of this node in numbers, for Prometheus.

mod collect;
mod http;
mod since;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use palisade_control::running_resources;
use palisade_node::backup;

use crate::doctor::record::Record;
use crate::engines::{Answer, Engines, of_kernel};
use crate::requests::Requests;
use http::Page;
use since::Since;

/// An engine that does not answer within this time is reported as down. Prometheus waits 10 s by default.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

pub fn once() -> Result<String> {
    collect(&Engines::new(STATUS_TIMEOUT), &mut Since::default())
}

pub fn serve(at: SocketAddr) -> Result<()> {
    let given = listenfd::ListenFd::from_env().take_tcp_listener(0)?;
    let listener = given.map_or_else(|| TcpListener::bind(at), Ok);
    let listener = listener.with_context(|| format!("cannot listen on {at}"))?;
    let engines = Engines::new(STATUS_TIMEOUT);
    let shared = Mutex::new((Since::default(), None::<(Instant, Page)>));
    http::serve(listener, move || {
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
    })
    .with_context(|| format!("cannot listen on {at}"))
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
