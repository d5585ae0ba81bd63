//! The commands that stand for one line, or for a few that follow from their target. They plan lines and
//! hand them to [`Exec`]; what a command is called and what it accepts is the table's business.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use palisade_conf::view::PeerView;
use palisade_control::ConnectionState;
use palisade_ui::Failure;
use palisade_volume::engines;

use super::exec::{Exec, Invocation};
use super::loaded_config::LoadedConfig;
use super::objects::{Resolved, Target};
use super::request::Request;
use super::running::running;
use super::{bring_up, lines};

pub fn with_extra(line: Invocation, request: &Request) -> Invocation {
    line.with(request.extra.clone())
}

/// `VERB RES {options}`
pub fn on_resource(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    Ok(x.run(&t.view.resource, &with_extra(Invocation::setup([&r.verb, &t.view.resource]), r)))
}

/// `VERB MINOR {options}`
pub fn on_minor(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let Some(v) = &t.volume else { return Ok(0) };
    Ok(x.run(&t.view.resource, &with_extra(Invocation::setup([r.verb.clone(), v.minor.to_string()]), r)))
}

/// `VERB RES NODE {options}`
pub fn on_connection(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let Some(p) = &t.peer else { return Ok(0) };
    Ok(x.run(&t.view.resource, &with_extra(lines::connection(&r.verb, &t.view, p), r)))
}

/// `connect RES NODE {options}` for each peer. One that cannot be connected does not keep the others away. Those that are
/// connected already are passed over if others of the resource are not: after a split brain one peer is lost, and the
/// resource is named.
pub fn connect(_: &LoadedConfig, found: &Resolved, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let mut apart: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for target in found.targets.iter().filter(|_| !x.dry_run() && !x.has_own_drbdsetup()) {
        let name = target.view.resource.as_str();
        if let Entry::Vacant(entry) = apart.entry(name) {
            let connections = running(name)?.map_or_default(|running| running.connections);
            let alone = connections.iter().filter(|c| c.connection_state == ConnectionState::StandAlone);
            entry.insert(alone.map(|connection| u32::from(connection.peer_node_id)).collect());
        }
    }
    let passed_over = |target: &Target| {
        let apart = apart.get(target.view.resource.as_str()).filter(|apart| !apart.is_empty());
        let is_apart = |peer: &PeerView| apart.is_none_or(|apart| apart.contains(&peer.node_id));
        !target.object.contains(':') && !target.peer.as_ref().is_none_or(is_apart)
    };
    let codes = found.targets.iter().filter(|target| !passed_over(target)).map(|t| on_connection(t, x, r));
    Ok(codes.map(|code| code.unwrap_or_else(|failure| failure.report())).max().unwrap_or(0))
}

/// `VERB RES NODE OWN PEER`
pub fn on_path(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let (Some(p), Some(path)) = (&t.peer, &t.path) else { return Ok(0) };
    Ok(x.run(&t.view.resource, &lines::path(&r.verb, &t.view, p, path)))
}

/// `VERB RES NODE VOLUME {options}`
pub fn on_peer_device(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let (Some(v), Some(p)) = (&t.volume, &t.peer) else { return Ok(0) };
    Ok(x.run(&t.view.resource, &with_extra(lines::peer_device(&r.verb, &t.view, p, v.vnr), r)))
}

pub fn attach(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let Some(v) = &t.volume else { return Ok(0) };
    let mut chain = lines::attach(v);
    if let Some(last) = chain.pop() {
        chain.push(with_extra(last, r));
    }
    Ok(bring_up::chain(&t.view.resource, &chain, x))
}

pub fn disk_options(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let Some(v) = &t.volume else { return Ok(0) };
    let line =
        Invocation::setup(["disk-options", &v.minor.to_string()]).with(lines::options(&v.attach_options));
    Ok(x.run(&t.view.resource, &with_extra(line, r)))
}

pub fn new_peer(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let Some(p) = &t.peer else { return Ok(0) };
    Ok(x.run(&t.view.resource, &with_extra(lines::new_peer(&t.view, p), r)))
}

pub fn net_options(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let Some(p) = &t.peer else { return Ok(0) };
    Ok(x.run(&t.view.resource, &with_extra(lines::net_options(&t.view, p, false), r)))
}

pub fn new_resource(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let name = &t.view.resource;
    let code = x.run(name, &with_extra(lines::new_resource(&t.view), r));
    if code != 0 {
        return Ok(code);
    }
    let file = r.config_file.as_deref().unwrap_or_default();
    Ok(x.tell_handlers(name, lines::handlers(&t.view, file)))
}

pub fn new_minor(t: &Target, x: &Exec<'_>, _: &Request) -> Result<i32, Failure> {
    let Some(v) = &t.volume else { return Ok(0) };
    Ok(x.run(&t.view.resource, &lines::new_minor(&t.view, v)))
}

pub fn peer_device_options(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let (Some(v), Some(p)) = (&t.volume, &t.peer) else { return Ok(0) };
    let set = p.volumes.iter().find(|pv| pv.vnr == v.vnr).map(|pv| lines::options(&pv.options));
    let line = lines::peer_device("peer-device-options", &t.view, p, v.vnr).with(set.unwrap_or_default());
    Ok(x.run(&t.view.resource, &with_extra(line, r)))
}

pub fn role(t: &Target, x: &Exec<'_>, _: &Request) -> Result<i32, Failure> {
    let line = match &t.peer {
        Some(p) => lines::connection("peer-role", &t.view, p),
        None => Invocation::setup(["role", &t.view.resource]),
    };
    Ok(x.run(&t.view.resource, &line))
}

/// On a whole resource, one connection or one peer device, as named.
pub fn wait(t: &Target, x: &Exec<'_>, r: &Request) -> Result<i32, Failure> {
    let name = &t.view.resource;
    let line = match (&t.peer, t.named_volume) {
        (Some(p), Some(vnr)) => lines::peer_device(&format!("{}-volume", r.verb), &t.view, p, vnr),
        (Some(p), None) => lines::connection(&format!("{}-connection", r.verb), &t.view, p),
        (None, _) => Invocation::setup([format!("{}-resource", r.verb), name.clone()]),
    };
    let mut startup = lines::startup(&t.view);
    for (option, _) in r.scanned.options.iter() {
        startup.retain(|word| !word.starts_with(&format!("--{option}=")));
    }
    Ok(x.run(name, &with_extra(line.with(startup), r)))
}

pub fn status(exec: &Exec<'_>, request: &Request) -> Result<i32, Failure> {
    let verbose = std::iter::repeat_n("--verbose".to_owned(), request.verbose);
    let names: Vec<Option<String>> = if request.objects.is_empty() {
        vec![None]
    } else {
        request.objects.iter().map(|n| Some(n.clone()).filter(|n| n != "all")).collect()
    };
    let mut worst = 0;
    for name in names {
        let line = Invocation::setup(["status"]).with(name).with(verbose.clone()).with(request.extra.clone());
        // `-v` asks for more about the resources here, not for the line.
        let code = if exec.dry_run() { exec.run("all", &line) } else { exec.run_unshown(&line) };
        exec.complain(&line, code);
        worst = worst.max(code);
    }
    if !exec.dry_run() && !exec.has_own_drbdsetup() && !request.scanned.is_set("json") {
        let all = request.objects.iter().any(|name| name == "all");
        engines::old::tell(if all { &[] } else { &request.objects });
    }
    Ok(worst)
}

pub fn events(exec: &Exec<'_>, request: &Request) -> Result<i32, Failure> {
    let line = Invocation::setup(["events2"]).with(request.objects.clone()).with(request.extra.clone());
    Ok(exec.run("all", &line))
}
