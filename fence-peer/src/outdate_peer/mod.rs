//! `outdate-peer.sh` tells the lost peer, over another network, that its data is outdated (`spec/fence-peer.md` §10).
//! It asks by ssh, or through the peer's outdater ([`crate::outdater`]).
//!
//! It reports the peer as outdated only if the peer said so, and as unreachable only if no path gave an answer
//! ([`verdict`]).

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use palisade_os::log::syslog::LOCAL5;
use tracing::{error, info, warn};

pub mod sections;
pub mod ssh;
pub mod verdict;

use crate::args::Args;
use crate::call::Call;
use crate::host::Host;
use crate::outcome::Outcome;
use crate::outdater::client;
use crate::outdater::config::{Config, PATH, PORT_DEFAULT, Secret};
use crate::peers::{PeersError, lost_peers};
use palisade_os::Deadline;
use sections::Section;
use verdict::Answer;

/// Time for all paths together, which are asked at the same time.
const TIMEOUT: Duration = Duration::from_secs(6);

/// Most paths asked in one call.
const PATHS_MAX: usize = 32;

const HELP: &str = "Usage: outdate-peer.sh [OPTION]... [on HOST ADDRESS... on HOST ADDRESS...]\n\
    Fence-peer handler: ask the peer to outdate the resource named in the environment.\n\n  \
    --via ssh|outdater  transport (default: outdater if the configuration file exists, else ssh)\n  \
    --timeout SECONDS   total timeout for all addresses (default: 6)\n  \
    --config FILE       configuration file (default: /etc/palisade/outdater.toml)\n\n\
    Without 'on' sections, the addresses come from the configuration file. Exit codes: 3: peer is\n\
    Inconsistent; 4: peer is Outdated; 5: peer is unreachable at every address; 6: peer is Primary;\n\
    1: undecided; 10: usage error.";

/// The handler.
pub fn handler(call: &Call) -> Outcome {
    if !call.begins(HELP, &call.name, LOCAL5) {
        return Outcome::Done;
    }
    call.ends(outdate(call, &Host::this()))
}

/// How a peer is asked.
enum Channel {
    Ssh,
    Outdater(Secret),
}

/// Everything that is known before the first question.
struct Plan {
    resource: String,
    channel: Channel,
    peers: Vec<Section>,
}

fn outdate(call: &Call, host: &Host) -> Outcome {
    let mut words = Args::new(&call.args, &["via", "timeout", "config"]);
    let timeout = words.seconds("timeout", TIMEOUT);
    words.report();
    info!("{}", call.environment.to_log());
    let plan = match plan(call, host, &words) {
        Ok(plan) => plan,
        Err((outcome, text)) => {
            error!("{text}");
            return outcome;
        }
    };
    verdict::of_all(ask_all(&plan, host, Deadline::after(timeout)))
}

fn plan(call: &Call, host: &Host, words: &Args) -> Result<Plan, (Outcome, String)> {
    let usage = |text: String| (Outcome::Usage, text);
    let undecided = |text: String| (Outcome::Undecided, text);
    let resource = call.environment.resource().ok_or_else(|| {
        usage("DRBD_RESOURCE is not set; run this program as a DRBD fence-peer handler.".to_owned())
    })?;
    if resource.starts_with('-') || resource.chars().any(char::is_control) {
        return Err(usage(format!("Invalid resource name '{}'.", resource.escape_default())));
    }
    let path = words.get("config").map_or_else(|| PathBuf::from(PATH), PathBuf::from);
    let config = Config::load(&path).map_err(|error| undecided(error.to_string()));
    let (channel, config) = match (words.get("via"), config) {
        (Some("ssh"), _) | (None, Ok(None)) => (Channel::Ssh, None),
        (Some("outdater"), Ok(None)) => {
            return Err(undecided(format!("{} does not exist; --via outdater requires it.", path.display())));
        }
        (None | Some("outdater"), Ok(Some(config))) => {
            let secret = config.secret().map_err(|error| undecided(error.to_string()))?;
            (Channel::Outdater(secret), Some(config))
        }
        (None | Some("outdater"), Err(error)) => return Err(error),
        (Some(other), _) => return Err(usage(format!("Invalid --via '{other}': expected ssh or outdater."))),
    };
    let lost = match lost_peers(&call.environment, None, host) {
        Ok(lost) => lost,
        // Called by hand, or by a DRBD that names no peer. The sections may leave only one.
        Err(PeersError::Unnamed) => Vec::new(),
        Err(error) => return Err(undecided(error.to_string())),
    };
    let peers = match config {
        Some(config) if words.plain.is_empty() => {
            configured(&config, &lost).map_err(|error| undecided(error.to_string()))?
        }
        _ => sections::parse(&words.plain)
            .and_then(|all| sections::of_peers(all, &lost, host))
            .map_err(|error| usage(format!("{error} See --help for usage.")))?,
    };
    Ok(Plan { resource: resource.to_owned(), channel, peers })
}

/// The lost peers, as the configuration has them. If no peer was named, the only one of the configuration.
fn configured(config: &Config, lost: &[String]) -> anyhow::Result<Vec<Section>> {
    let all: Vec<Section> = config
        .peers
        .iter()
        .map(|(host, addresses)| Section {
            host: host.clone(),
            addresses: addresses.iter().map(SocketAddr::to_string).collect(),
        })
        .collect();
    let is_lost = |section: &Section| lost.iter().any(|name| name.eq_ignore_ascii_case(&section.host));
    let chosen: Vec<Section> =
        if lost.is_empty() && all.len() == 1 { all } else { all.into_iter().filter(is_lost).collect() };
    if chosen.is_empty() {
        bail!("The configuration has no peer '{}' in [peers].", lost.join(" "));
    }
    Ok(chosen)
}

/// Asks every path at once and gives the outcome for each host.
fn ask_all(plan: &Plan, host: &Host, deadline: Deadline) -> Vec<Outcome> {
    let paths: Vec<(&Section, &String)> = plan
        .peers
        .iter()
        .flat_map(|section| section.addresses.iter().map(move |address| (section, address)))
        .collect();
    if paths.len() > PATHS_MAX {
        warn!("Too many addresses ({}); trying only the first {PATHS_MAX}.", paths.len());
    }
    let answers: Vec<(&Section, Answer)> = std::thread::scope(|scope| {
        let asked: Vec<_> = paths
            .iter()
            .take(PATHS_MAX)
            .map(|&(section, address)| {
                (section, address, scope.spawn(move || ask(plan, host, section, address, deadline)))
            })
            .collect();
        asked
            .into_iter()
            .map(|(section, address, thread)| {
                let failed = |_| Answer::Undecided("internal error: the request thread panicked".to_owned());
                let answer = thread.join().unwrap_or_else(failed);
                report(section, address, &answer);
                (section, answer)
            })
            .collect()
    });
    let of = |section: &Section| {
        let mine = answers.iter().filter(|(of, _)| std::ptr::eq(*of, section)).map(|(_, answer)| answer);
        verdict::of_host(mine)
    };
    plan.peers.iter().map(of).collect()
}

fn ask(plan: &Plan, host: &Host, section: &Section, address: &str, deadline: Deadline) -> Answer {
    match &plan.channel {
        Channel::Ssh => ssh::ask(host, address, &plan.resource, deadline),
        Channel::Outdater(secret) => {
            let parsed = address
                .parse::<SocketAddr>()
                .or_else(|_| address.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT_DEFAULT)));
            match parsed {
                Ok(to) => client::ask(to, &section.host, &plan.resource, secret, deadline),
                Err(_) => {
                    Answer::Undecided("not an IP address; the outdater transport requires one".to_owned())
                }
            }
        }
    }
}

fn report(section: &Section, address: &str, answer: &Answer) {
    let host = &section.host;
    match answer {
        Answer::Definite(word) => info!("{host} ({address}) reports {word:?}."),
        Answer::Undecided(text) => warn!("{host} ({address}) did not outdate the resource: {text}"),
        Answer::Unreachable(text) => warn!("{host} ({address}) is unreachable: {text}"),
    }
}

#[cfg(test)]
mod tests;
