//! A resource file that `palisade volume` wrote and that is missing or differs between nodes, as after an edit or a restore.

use std::collections::{BTreeMap, BTreeSet};

use palisade_conf::{Config, HostView};
use palisade_control::socket_path;
use palisade_node::inventory;
use palisade_record::volume::Volume;
use palisade_volume::config::{edit, is_local};

use crate::problem::{Level, Problem, problem};

/// [`Problem::short`] of a [`difference`].
pub const DIFFER: &str = "resource files differ; see 'palisade manager resolve'";

/// [`Problem::short`] of an [`omission`].
pub const OMITTED: &str = "missing from the resource file of the other nodes";

static CRC: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);

/// The file of a resource, if `palisade volume` wrote it.
pub fn generated(name: &str) -> Option<String> {
    palisade_conf::text::read(inventory::file_of(name)).ok().filter(|text| edit::is_generated(text))
}

/// The checksum of each such resource, without its comments and layout.
pub fn checksums(config: &Config) -> BTreeMap<String, u32> {
    let of = |resource: &palisade_conf::Resource| {
        let text = generated(&resource.name)?;
        Some((
            resource.name.to_string(),
            CRC.checksum(edit::words(&resource.name, &text).ok()?.join("\0").as_bytes()),
        ))
    };
    config.resources().iter().filter_map(of).collect()
}

/// Finds a node whose file is not the most common one.
pub fn difference<'r>(name: &str, nodes: impl Iterator<Item = (&'r str, u32)>) -> Option<(&'r str, Problem)> {
    let nodes = Vec::from_iter(nodes);
    let count = |checksum| nodes.iter().filter(|(_, other)| *other == checksum).count();
    let (first, expected) = *nodes.iter().rev().max_by_key(|(_, checksum)| count(*checksum))?;
    let (node, _) = *nodes.iter().find(|(_, found)| *found != expected)?;
    let text = format!(
        "{} differs between {first} and {node}, which can keep them from connecting.",
        inventory::file_of(name).display()
    );
    let keep = match count(expected) * 2 > nodes.len() {
        true => format!("{first}   # most nodes have its file"),
        false => "NODE   # one whose file was neither restored nor edited by mistake".to_owned(),
    };
    let remedy = vec![format!("palisade manager resolve {name} --keep {keep}")];
    Some((node, problem(Level::Weak, name, DIFFER, text, remedy)))
}

/// The file on `other` does not include `node`, which has the same volume. Only an administrator knows which file is the old one.
pub fn omission(name: &str, other: &str, node: &str) -> Problem {
    let text = format!(
        "{} on {other} does not include {node}, so {node} receives no writes.",
        inventory::file_of(name).display()
    );
    let remedy = vec![
        format!("palisade config history {name}   # shows whether {node} was added or removed last"),
        format!("palisade manager resolve {name} --keep {node}   # if the file on {other} was restored"),
        format!("{node}# palisade volume delete {name}   # if {node} was removed from the volume"),
    ];
    problem(Level::Weak, name, OMITTED, text, remedy)
}

/// The volumes in the record that run on this node, and whose file is gone. They would not start again.
pub fn lost(entries: &[Volume], views: &[HostView]) -> Vec<Problem> {
    let configured = BTreeSet::from_iter(views.iter().map(|view| &view.resource));
    let of = |Volume { name, nodes, .. }: &Volume| {
        let (path, other) = (inventory::file_of(name), nodes.iter().find(|node| !is_local(node))?);
        let is_lost = nodes.iter().any(|node| is_local(node)) && socket_path(name).exists() && !path.exists();
        let text =
            format!("'{name}' runs here, but {} is missing, so it would not start again.", path.display());
        let remedy = vec![format!("scp -p {other}:{0} {0}", path.display())];
        is_lost.then(|| problem(Level::Weak, name, "resource file is missing", text, remedy))
    };
    entries.iter().filter(|entry| !configured.contains(&entry.name)).filter_map(of).collect()
}
