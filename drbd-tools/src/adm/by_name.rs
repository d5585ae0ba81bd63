//! Commands on running resources while the configuration cannot be read, or does not have them any more. The engine knows
//! the resource, its volumes, its connections and its handlers. Without them a mistake in a file would keep a resource
//! Primary, and the cluster would fence the node.

use std::sync::Arc;

use palisade_conf::Loc;
use palisade_conf::error::FileName;
use palisade_conf::options::{Class, OptionList, SetOption, find_in};
use palisade_conf::view::{HostView, PeerView, VolumeView};
use palisade_control::{Backend, ResourceStatus};
use palisade_ui::{Failure, errln};
use palisade_volume::config::this_host;
use palisade_volume::engines::QUERY_TIMEOUT;

use super::EXIT_FATAL;
use super::objects::{self, Target};
use super::request::Request;
use super::verbs::{Group, Verb};
use crate::setup;

/// What the objects of a command stand for, as the engines say. `why` tells what is wrong with the configuration: an
/// error if the engines do not know all that the command needs, else a warning.
pub fn targets(verb: &Verb, request: &Request, why: Failure) -> Result<Vec<Target>, Failure> {
    let mut targets = Vec::new();
    for text in &request.objects {
        let running = running(verb, request, text)?;
        if running.is_empty() {
            return Err(why);
        }
        targets.extend(running);
    }
    if targets.is_empty() {
        return Err(why);
    }
    errln!("{}", why.text.trim_end_matches('\n'));
    errln!("Cannot load the configuration; {} uses the running state instead.", verb.name);
    Ok(targets)
}

/// What an object stands for that the configuration does not have, if its resource runs. Programs remove the file of a
/// resource before they take it down.
pub fn without_file(verb: &Verb, request: &Request, text: &str) -> Result<Vec<Target>, Failure> {
    let running = running(verb, request, text)?;
    if !running.is_empty() {
        errln!("'{text}' is not in the configuration; {} uses the running state instead.", verb.name);
    }
    Ok(running)
}

/// What an object stands for, as the engine says; nothing if that does not know all that the command needs.
fn running(verb: &Verb, request: &Request, text: &str) -> Result<Vec<Target>, Failure> {
    let mut targets = Vec::new();
    if !verb.by_name || request.dry_run || text == "all" || text.starts_with("minor-") {
        return Ok(targets);
    }
    let object = objects::take_apart(text)?;
    if let Some(view) = view(object.resource, verb.group == Group::Handler)? {
        objects::add(verb, text, &Arc::new(view), object.volume, object.peer, &mut targets);
    }
    Ok(targets)
}

/// A running resource as the commands want it; `None` if it does not run, or its handlers are asked for and not
/// known.
fn view(name: &str, with_handlers: bool) -> Result<Option<HostView>, Failure> {
    let fail = |e: palisade_control::BackendError| Failure::new(EXIT_FATAL, format!("{name}: {e}."));
    let backend = Backend::of(name, QUERY_TIMEOUT).map_err(fail)?;
    let Some(status) = backend.status(name, QUERY_TIMEOUT).map_err(fail)? else { return Ok(None) };
    let handlers = match (&backend, with_handlers) {
        (_, false) => OptionList::default(),
        (Backend::Bundled, true) => handlers(name)?,
        // The kernel runs one program for all events, which reads the configuration.
        (Backend::Kernel(_), true) => return Ok(None),
    };
    Ok(Some(HostView { handlers, ..of_status(&status) }))
}

fn handlers(name: &str) -> Result<OptionList, Failure> {
    let mut list = OptionList::default();
    for (handler, text) in setup::running(name)?.map_or_default(|running| running.handlers) {
        if let Some(spec) = find_in(Class::Handler, &handler) {
            list.push(SetOption::new(spec, text));
        }
    }
    Ok(list)
}

fn of_status(status: &ResourceStatus) -> HostView {
    let volume = |device: &palisade_control::DeviceStatus| VolumeView {
        vnr: device.volume.into(),
        minor: device.minor,
        device: format!("/dev/drbd{}", device.minor),
        disk: device.backing_dev.clone(),
        meta_disk: None,
        implicit: false,
        has_numbered_link: true,
        attach_options: OptionList::default(),
        device_options: OptionList::default(),
    };
    let peer = |connection: &palisade_control::ConnectionStatus| {
        Some(PeerView {
            node_id: u32::try_from(connection.peer_node_id).ok()?,
            host_names: vec![connection.name.clone()],
            connection_name: connection.name.clone(),
            paths: Vec::new(),
            net: OptionList::default(),
            volumes: Vec::new(),
            diskless: false,
            implicit: false,
        })
    };
    HostView {
        resource: status.name.clone(),
        at: Loc::new(&Arc::new(FileName::new("", "")), 0),
        host_names: vec![this_host().name],
        node_id: u32::try_from(status.node_id).unwrap_or_default(),
        volumes: status.devices.iter().map(volume).collect(),
        peers: status.connections.iter().filter_map(peer).collect(),
        options: OptionList::default(),
        handlers: OptionList::default(),
        startup: OptionList::default(),
        stacked_timeouts: false,
        becomes_primary: false,
        stacked_on: None,
    }
}
