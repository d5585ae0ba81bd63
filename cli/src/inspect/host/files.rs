//! A resource file that `palisade volume` wrote and that differs between nodes, as after an edit or a restore on one of them.

use std::collections::BTreeMap;

use palisade_conf::Config;

use crate::inspect::problem::{Level, Problem, problem};
use crate::manage::remote::node::inventory;
use crate::manage::volume::edit;

static CRC: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);

/// The checksum of each such resource, without its comments and layout.
pub fn checksums(config: &Config) -> BTreeMap<String, u32> {
    let of = |resource: &palisade_conf::Resource| {
        let text = std::fs::read_to_string(inventory::file_of(&resource.name))
            .ok()
            .filter(|text| edit::is_generated(text))?;
        Some((
            resource.name.to_string(),
            CRC.checksum(edit::words(&resource.name, &text).ok()?.join("\0").as_bytes()),
        ))
    };
    config.resources().iter().filter_map(of).collect()
}

/// Finds a node that disagrees with the first one.
pub fn difference<'r>(
    name: &str,
    mut nodes: impl Iterator<Item = (&'r str, u32)>,
) -> Option<(&'r str, Problem)> {
    let (first, expected) = nodes.next()?;
    let (node, _) = nodes.find(|(_, found)| *found != expected)?;
    let text = format!("{} differs between {first} and {node}.", inventory::file_of(name).display());
    let remedy = vec![format!("palisade manager resolve {name} --keep NODE")];
    Some((
        node,
        problem(Level::Weak, name, "resource files differ; see 'palisade manager resolve'", text, remedy),
    ))
}
