//! Whether the peers have the same configuration, the same time and the same version.
//!
//! The request goes through a session to a member, and over ssh to `palisade doctor --answer` elsewhere. It holds everything
//! that this node has configured, shared secrets included: the peer has the same. The answer holds no secret.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::{IpAddr, ToSocketAddrs};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use palisade_conf::view::HostView;
use palisade_conf::{Config, FileSource, HostIdentity};
use palisade_node::manager;
use palisade_node::message::Task;
use palisade_os::child::{self, ChildError};
use palisade_os::clock::unix_millis;
use palisade_os::ssh;
use palisade_remote::nodes::Node;
use serde::{Deserialize, Serialize};

use super::configuration::Setup;
use super::report::Finding;
use super::settings::{self, Settings};

/// For one peer, logging in included.
const SSH_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Logs of nodes further apart cannot be read side by side.
const CLOCK_SKEW_MAX: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
struct Request {
    /// The name and addresses of the asking host: they choose its section.
    host: String,
    addresses: Vec<IpAddr>,
    resources: BTreeMap<String, Settings>,
}

#[derive(Serialize, Deserialize)]
struct Response {
    version: String,
    /// Milliseconds since 1970.
    time_ms: u64,
    /// The differences of each resource; none where the peer does not know the resource, or not this host in it.
    resources: BTreeMap<String, Option<Vec<Difference>>>,
}

#[derive(Serialize, Deserialize)]
struct Difference {
    place: String,
    asking: String,
    answering: String,
}

/// Asks every peer of every resource, all at once.
pub fn look(setup: &Setup, findings: &mut Vec<Finding>) {
    let mut peers: BTreeMap<&str, (String, Vec<&HostView>)> = BTreeMap::new();
    for view in &setup.views {
        for peer in &view.peers {
            let address = peer.paths.first().map_or_else(String::new, |path| path.peer.host.to_string());
            peers.entry(peer.host_name()).or_insert_with(|| (address, Vec::new())).1.push(view);
        }
    }
    let found = std::thread::scope(|scope| {
        let asked: Vec<_> = peers
            .iter()
            .map(|(name, (address, views))| {
                let request = Request {
                    host: setup.host.name.clone(),
                    addresses: setup.host.addresses.clone(),
                    resources: views.iter().map(|view| (view.resource.clone(), settings::of(view))).collect(),
                };
                scope.spawn(move || ask(name, address, &request))
            })
            .collect();
        asked.into_iter().filter_map(|peer| peer.join().ok()).flatten().collect::<Vec<_>>()
    });
    findings.extend(found);
}

fn ask(peer: &str, address: &str, request: &Request) -> Vec<Finding> {
    // Sessions work without the local manager.
    let is_member = manager::is_member(peer).unwrap_or(true);
    let begun = unix_millis();
    let answer = if is_member { send_to_member(peer, request) } else { send(&login(peer, address), request) };
    let ended = unix_millis();
    match answer {
        Ok(answer) => judge(peer, &request.host, &answer, begun, ended),
        Err(why) => {
            let text =
                format!("cannot compare configuration and clock: {}.", palisade_os::error::report(&*why));
            let is_login = text.contains("Permission denied") || text.contains("Host key verification");
            let command = if is_member {
                "palisade manager status   #".to_owned()
            } else if is_login {
                format!("ssh-copy-id root@{peer}   #")
            } else {
                format!("ssh root@{peer} true   # check that this works,")
            };
            let remedy = format!("{command} or run 'palisade doctor' on that node too");
            vec![Finding::advice("peers", peer, text).remedy(remedy)]
        }
    }
}

/// The peer by its name, or by its replication address where nobody knows the name.
fn login(peer: &str, address: &str) -> String {
    const SSH: u16 = 22;
    let known = (peer, SSH).to_socket_addrs().is_ok_and(|mut found| found.next().is_some());
    if known || address.parse::<IpAddr>().is_err() { peer.to_owned() } else { address.to_owned() }
}

fn send_to_member(peer: &str, request: &Request) -> Result<Response> {
    let response: String =
        Node::connect(peer, CONNECT_TIMEOUT)?.request(&Task::Compare(serde_json::to_string(request)?))?;
    serde_json::from_str(&response).with_context(|| format!("invalid response from {peer}"))
}

fn send(to: &str, request: &Request) -> Result<Response> {
    let ssh = child::Command::new("ssh", ssh::args(to, &ssh::palisade("doctor --answer"), CONNECT_TIMEOUT));
    let mut ssh = ssh.stdin(Stdio::piped()).output_bytes_max(MESSAGE_BYTES_MAX).in_foreground().start()?;
    ssh.input(serde_json::to_vec(request)?);
    let output = match ssh.finish(SSH_TIMEOUT) {
        Err(ChildError::TimedOut { .. }) => bail!("ssh to {to} timed out after {} s", SSH_TIMEOUT.as_secs()),
        output => output?,
    };
    if !output.success() {
        let reason = ssh::reason(&output.stderr).unwrap_or("failed with no error message");
        bail!("ssh to {to}: {}", reason.trim_end_matches('.'));
    }
    serde_json::from_str(&output.stdout).with_context(|| format!("invalid response from {to}"))
}

fn judge(peer: &str, host: &str, answer: &Response, begun: u64, ended: u64) -> Vec<Finding> {
    let mut findings = Vec::new();
    let own = palisade_os::version!();
    if answer.version != own {
        let text =
            format!("version mismatch: the peer has palisade {}, this node has {own}.", answer.version);
        findings.push(Finding::advice("peers", peer, text).remedy("install the same version on all nodes"));
    }
    let off = answer.time_ms.saturating_sub(ended).max(begun.saturating_sub(answer.time_ms));
    if Duration::from_millis(off) > CLOCK_SKEW_MAX {
        let text = format!("the peer's clock is off by {} s.", Duration::from_millis(off).as_secs_f32());
        findings.push(
            Finding::warning("clock", peer, text).remedy("systemctl enable --now chrony   # on both nodes"),
        );
    }
    for (resource, differences) in &answer.resources {
        let about = format!("{resource}:{peer}");
        let copy = format!(
            "use the same drbd.conf on both nodes, then run on the node you changed: palisade \
                 drbdadm adjust {resource}; or, after a restore, palisade manager resolve {resource} --keep NODE"
        );
        let Some(differences) = differences else {
            let text = format!("{peer} does not have this resource configured for host {host}.");
            findings.push(Finding::error("configuration", &about, text).remedy(copy));
            continue;
        };
        for Difference { place, asking, answering } in differences {
            let text = format!("'{place}' differs: {asking} on {host}, {answering} on {peer}.");
            findings.push(Finding::error("configuration", &about, text).remedy(copy.clone()));
        }
    }
    if findings.is_empty() {
        findings.push(Finding::good("peers", peer, "same configuration, version and time as this node."));
    }
    findings
}

pub fn respond(request: impl Read, file: Option<&str>) -> Result<String> {
    let request: Request = serde_json::from_reader(request.take(MESSAGE_BYTES_MAX as u64))
        .map_err(|why| anyhow!("invalid request: {why}"))?;
    let file = file.map(str::to_owned).or_else(|| palisade_conf::default_file("/etc", &FileSource));
    let config = Config::load(&file.context("/etc/drbd.conf not found on this node")?, &FileSource)?;
    let answer = Response {
        version: palisade_os::version!().to_owned(),
        time_ms: unix_millis(),
        resources: compared(&request, &config),
    };
    Ok(serde_json::to_string(&answer)?)
}

fn compared(request: &Request, config: &Config) -> BTreeMap<String, Option<Vec<Difference>>> {
    let asking = HostIdentity { name: request.host.clone(), addresses: request.addresses.clone() };
    let of = |name: &String| config.resource(name).and_then(|resource| resource.view_as(&asking).ok());
    let compare = |(name, theirs): (&String, &Settings)| {
        let ours = of(name).map(|view| settings::of(&view));
        (name.clone(), ours.map(|ours| settings::differences(theirs, &ours).map(difference).collect()))
    };
    request.resources.iter().map(compare).collect()
}

fn difference((place, asking, answering): (&str, Option<&str>, Option<&str>)) -> Difference {
    let shown = |value: Option<&str>| match value {
        None => "not set".to_owned(),
        Some(_) if settings::is_secret(place) => "(hidden)".to_owned(),
        Some(value) => value.to_owned(),
    };
    Difference { place: place.to_owned(), asking: shown(asking), answering: shown(answering) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONF: &str =
        "resource r0 { net { shared-secret GEHEIM-1; } device minor 0; disk /dev/sdb; meta-disk internal;
        on alice { node-id 0; address 127.0.0.1:7789; } on bob { node-id 1; address 127.0.0.2:7789; } }";

    fn asked(request: &Request, conf: &str) -> Response {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("drbd.conf");
        std::fs::write(&file, conf).unwrap();
        let text = respond(&*serde_json::to_vec(request).unwrap(), file.to_str()).unwrap();
        assert!(!text.contains("GEHEIM"), "{text}");
        serde_json::from_str(&text).unwrap()
    }

    fn request(conf: &str) -> Request {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("drbd.conf");
        std::fs::write(&file, conf).unwrap();
        let host = HostIdentity { name: "alice".to_owned(), addresses: vec!["127.0.0.1".parse().unwrap()] };
        let config = Config::load(file.to_str().unwrap(), &FileSource).unwrap();
        let resources = config
            .resources()
            .iter()
            .map(|resource| (resource.name.to_string(), settings::of(&resource.view_as(&host).unwrap())));
        Request { resources: resources.collect(), host: host.name, addresses: host.addresses }
    }

    #[test]
    fn peers_that_agree_are_told_from_others() {
        let told = |conf: &str| {
            let answer = asked(&request(CONF), conf);
            super::super::report::text(&judge("bob", "alice", &answer, answer.time_ms, answer.time_ms))
        };
        assert!(told(CONF).starts_with("ok "), "{}", told(CONF));
        let secret = told(&CONF.replace("GEHEIM-1", "GEHEIM-2"));
        assert!(secret.contains("'net of bob: shared-secret' differs: (hidden) on alice"), "{secret}");
        let port = told(&CONF.replace("127.0.0.2:7789", "127.0.0.2:7790"));
        assert!(port.contains("127.0.0.2:7789 on alice") && port.contains("127.0.0.2:7790 on bob"), "{port}");
        let missing = told(&CONF.replace("resource r0", "resource r1"));
        assert!(missing.contains("bob does not have this resource"), "{missing}");
    }

    #[test]
    fn a_clock_counts_as_off_only_beyond_the_time_of_the_question() {
        let answer = Response {
            version: palisade_os::version!().to_owned(),
            time_ms: 10_000,
            resources: BTreeMap::new(),
        };
        let told = |begun, ended| format!("{:?}", judge("bob", "alice", &answer, begun, ended));
        assert!(told(9_000, 12_000).contains("same configuration"));
        assert!(told(12_000, 12_100).contains("clock is off by 2 s"));
        assert!(told(7_000, 7_100).contains("clock is off by 2.9 s"));
    }
}
