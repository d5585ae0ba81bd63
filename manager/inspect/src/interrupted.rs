//! Commands that were interrupted on this node, for `palisade explain` and `palisade doctor`. It changes no note.

use palisade_node::backup::recover;
use palisade_node::interrupted::Interrupted;
use palisade_node::restore::record;
use palisade_node::{intent, merge, service};
use palisade_volume::guard::restore::Kind;

use crate::problem::{self, Problem};

const RECOVER: &str = "'palisade backup recover'";

/// All that belong to no running command. Empty for users other than root, who cannot read the notes.
#[must_use]
pub fn interrupted() -> Vec<Interrupted> {
    let restores = intent::abandoned(record::all, |restore| &restore.volume);
    // A restore also finishes the volume that it creates.
    let mut records = intent::abandoned_records();
    records.retain(|record| restores.iter().all(|restore| restore.volume != record.layout.name));
    let restores = restores.into_iter().map(|restore| {
        let undo = format!(
            "palisade volume delete {}   # only to start again, as after the loss of a node",
            restore.volume
        );
        let (what, undo) = match restore.kind {
            Kind::Snapshot => ("'palisade snapshots restore'", None),
            Kind::Clone => ("'palisade volume clone'", None),
            Kind::Backup if restore.is_recovery() => (RECOVER, Some(undo)),
            Kind::Backup => ("'palisade backup restore'", None),
        };
        let repeat = restore.command + &restore.node.map_or_default(|node| format!("   # on {node}"));
        Interrupted { what, name: restore.volume, remedy: [repeat].into_iter().chain(undo).collect() }
    });
    let merges = intent::abandoned(merge::record::all, |merge| &merge.resource).into_iter().map(|merge| {
        let command = format!("palisade volume split-brain merge {}", merge.resource);
        let undo = format!("{command} --abort   # only to undo it instead");
        Interrupted {
            name: merge.resource,
            what: "'palisade volume split-brain merge'",
            remedy: vec![command, undo],
        }
    });
    let recoveries = intent::abandoned(recover::unfinished, |(name, _)| name).into_iter();
    let recoveries = recoveries.map(|(name, recovery)| Interrupted {
        what: RECOVER,
        remedy: vec![format!("{}   # on {}", recovery.command, recovery.node)],
        name,
    });
    records
        .iter()
        .map(|record| Interrupted::of(&palisade_os::hostname(), record))
        .chain(restores)
        .chain(merges)
        .chain(recoveries)
        .collect()
}

/// The commands that have to be repeated.
pub fn interrupted_commands() -> Vec<Problem> {
    let (mut volumes, mut services) = (interrupted(), service::interrupted());
    // A recovery also finishes the command of its service, and that one the command of its volume.
    services.retain(|service| !volumes.iter().any(|one| one.name == service.name && one.what == RECOVER));
    volumes.retain(|one| services.iter().all(|service| service.name != one.name));
    services
        .into_iter()
        .chain(volumes)
        .map(|one| problem::interrupted(&one.name, one.what, one.remedy))
        .collect()
}
