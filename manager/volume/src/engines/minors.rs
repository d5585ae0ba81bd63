//! Which resource has a minor. Commands name minors, engines are found by resource: without a note, every engine of the
//! node would have to be asked for each command, and one that is busy would hold up the others' resources.
//!
//! A note is a link `minor-N` in the runtime directory that points to the name of the resource. It is a hint: what
//! counts is the answer of the engine it names.

use std::path::{Path, PathBuf};

use palisade_control::{Client, ClientError, ResourceStatus, bundled_status, running_resources, runtime_dir};
use palisade_ui::Failure;

use crate::engines::{EXIT_COMMUNICATION, QUERY_TIMEOUT};

const PREFIX: &str = "minor-";

fn note(minor: u32) -> PathBuf {
    runtime_dir().join(format!("{PREFIX}{minor}"))
}

fn noted(path: &Path) -> Option<String> {
    std::fs::read_link(path).ok()?.to_str().map(str::to_owned)
}

/// Remembers whose minor it is. Without the note it only takes longer to find out.
pub fn remember(minor: u32, resource: &str) {
    let path = note(minor);
    if noted(&path).as_deref() != Some(resource) {
        let _ = std::fs::remove_file(&path);
        let _ = std::os::unix::fs::symlink(resource, &path);
    }
}

/// Forgets whose minor it was.
pub fn forget(minor: u32) {
    let _ = std::fs::remove_file(note(minor));
}

/// The minors of a resource, to forget them when it is down.
///
/// Its engine is asked: there is a note for each minor of the node, and all resources may go down together. Only if it does
/// not answer are all notes read.
pub fn of(resource: &str) -> Vec<u32> {
    if let Ok(found) = Client::statuses(&runtime_dir(), &[resource.to_owned()], PROBE_TIMEOUT)
        && let [status] = found.as_slice()
    {
        return status.devices.iter().map(|device| device.minor).collect();
    }
    let entries = std::fs::read_dir(runtime_dir()).into_iter().flatten().flatten();
    let minors = entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix(PREFIX)?.parse().ok());
    minors.filter(|minor| noted(&note(*minor)).as_deref() == Some(resource)).collect()
}

fn has(status: &ResourceStatus, minor: u32) -> bool {
    status.devices.iter().any(|device| device.minor == minor)
}

fn failed(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(EXIT_COMMUNICATION, format!("{error}."))
}

/// The resource of ours that has a minor, by its note alone; an engine that is noted and does not answer is an error.
fn by_note(minor: u32) -> Result<Option<ResourceStatus>, Failure> {
    let Some(resource) = noted(&note(minor)) else { return Ok(None) };
    match bundled_status(&resource, QUERY_TIMEOUT) {
        Ok(status) => Ok(status.filter(|status| has(status, minor))),
        Err(error) => Err(failed(&error)),
    }
}

/// The resource of ours that has a minor.
///
/// An engine that does not answer is an error only if it may be the one: there is no note about the minor, and no other
/// engine has it.
pub fn holder(minor: u32) -> Result<Option<ResourceStatus>, Failure> {
    if let Some(status) = by_note(minor)? {
        return Ok(Some(status));
    }
    let names = running_resources()
        .map_err(|e| failed(&format!("Cannot list the engines in the runtime directory: {e}")))?;
    let found = match Client::statuses(&runtime_dir(), &names, QUERY_TIMEOUT) {
        Ok(all) => all.into_iter().find(|status| has(status, minor)),
        Err(error) => Some(among(&names, minor).ok_or_else(|| failed(&error))?),
    };
    if let Some(status) = &found {
        remember(minor, &status.name);
    }
    Ok(found)
}

/// The resource among these that has the minor, if its engine answers.
fn among(names: &[String], minor: u32) -> Option<ResourceStatus> {
    let asked = |name: &String| -> Result<Option<ResourceStatus>, ClientError> {
        Client::connect(name, PROBE_TIMEOUT)?.status(PROBE_TIMEOUT)
    };
    names.iter().filter_map(|name| asked(name).ok().flatten()).find(|status| has(status, minor))
}

/// For an engine that is asked because another one did not answer.
const PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(500);

/// The resource other than `resource` that has a minor. A minor without note and device node is free: both are there
/// from `new-minor` on.
pub fn other_holder(minor: u32, resource: &str) -> Result<Option<String>, Failure> {
    if noted(&note(minor)).is_none() && !Path::new(&format!("/dev/drbd{minor}")).exists() {
        return Ok(None);
    }
    Ok(holder(minor)?.map(|status| status.name).filter(|name| name != resource))
}
