//! Reads what the cluster record has about volumes and earlier commands.

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_api::call;
use palisade_api::types::Member;
use palisade_node::{inventory, manager};
use palisade_plan::placement::Domains;
use palisade_record::operation::{Operation, Outcome};
use palisade_record::volume::{Edit, Update, Volume};
use palisade_ui::notice;
use palisade_volume::config::layout::{Layout, identity_of};
use palisade_volume::config::{edit, is_local};
use serde::de::DeserializeOwned;

/// The volumes in this node's copy. It is empty while the manager is down, so use it only for hints.
pub fn known() -> Vec<Volume> {
    manager::peek(&call::known_volumes()).unwrap_or_default()
}

/// The nodes of the volume with this name, if there is exactly one.
pub fn locate(name: &str) -> BTreeSet<String> {
    let all = manager::peek(&call::volumes()).unwrap_or_default();
    let mut found = all.into_iter().filter(|volume| volume.name == name);
    found.next().filter(|_| found.next().is_none()).map_or_default(|volume| volume.nodes)
}

/// The volumes, as the majority has them if it answers.
pub fn current() -> Result<Vec<Volume>> {
    if manager::is_set_up() { manager::send(&call::volumes()) } else { Ok(Vec::new()) }
}

/// The entry of a volume. It is empty if there is none.
pub fn find(layout: &Layout) -> Result<Volume> {
    let identity = identity(layout);
    let is_it = |volume: &Volume| {
        volume.name == layout.name
            && !volume.nodes.is_disjoint(&layout.hosts())
            && !volume.contradicts(identity.as_deref())
    };
    Ok(current()?.into_iter().find(is_it).unwrap_or_default())
}

/// Whether this node has a newer volume under the name of an entry.
pub fn is_stale(volume: &Volume) -> bool {
    volume.contradicts(local_identity(&volume.name).as_deref())
}

/// It is known for a volume that is being created, and for one that this node has.
fn identity(layout: &Layout) -> Option<String> {
    if layout.secret.is_empty() {
        layout.hosts().iter().any(|host| is_local(host)).then(|| local_identity(&layout.name))?
    } else {
        Some(identity_of(&layout.secret))
    }
}

fn local_identity(name: &str) -> Option<String> {
    edit::identity(name, &palisade_conf::text::read(inventory::file_of(name)).ok()?).map(str::to_owned)
}

/// A new entry for a volume.
pub fn entry(layout: &Layout) -> Volume {
    let port = layout.members.first().map_or(0, |member| member.port);
    Volume {
        identity: identity(layout),
        name: layout.name.clone(),
        minor: layout.minor,
        port,
        nodes: layout.hosts(),
        ..Volume::default()
    }
}

pub fn update(layout: &Layout, edit: Edit) -> Update {
    Update { name: layout.name.clone(), among: layout.hosts(), edit }
}

/// The operations, oldest first.
pub fn history() -> Vec<Operation> {
    manager::is_set_up().then(|| manager::send(&call::history()).ok()).flatten().unwrap_or_default()
}

/// Whether this command has run before. That tells something that it has removed from a mistyped name.
pub fn has_run(command: &str) -> bool {
    history().iter().any(|operation| operation.command == command)
}

/// Whether this command is the last one that has changed a volume, and has succeeded.
pub fn was_last(command: &str, volume: &str) -> bool {
    let last = history().into_iter().rfind(|one| one.volumes.contains(volume));
    last.is_some_and(|last| last.command == command && last.outcome == Outcome::Done)
}

pub fn domains(members: &[Member]) -> Domains {
    Domains(members.iter().filter_map(|member| Some((member.name.clone(), member.domain.clone()?))).collect())
}

/// Returns a list from the record, with a warning if it may be out of date.
pub fn list<T: DeserializeOwned>(request: &call::Call<Vec<T>>) -> Result<Vec<T>> {
    if !manager::is_set_up() {
        return Ok(Vec::new());
    }
    let list = manager::send(request)?;
    if !manager::peek(&call::known_group())?.writable {
        notice("warning: this node's copy may be out of date; see 'palisade manager status'");
    }
    Ok(list)
}
