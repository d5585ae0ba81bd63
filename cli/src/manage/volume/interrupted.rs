//! Commands that were interrupted on this node, for `palisade explain` and `palisade doctor`. It changes no note.

use palisade_conf::hostnames_equal;

use crate::manage::backup::recover;
use crate::manage::remote::message::{Change, IntentRecord};
use crate::manage::remote::node;
use crate::manage::split_brain::merge;
use crate::manage::volume::edit;
use crate::manage::volume::restore::{Kind, record};

/// A command that left its note on this node.
#[derive(Debug)]
pub struct Interrupted {
    /// The volume.
    pub name: String,
    /// The command or its step, as the subject of a sentence.
    pub what: &'static str,
    /// Command lines that finish it. One that ends in `# only …` is an alternative.
    pub remedy: Vec<String>,
}

/// All that belong to no running command. Empty for users other than root, who cannot read the notes.
#[must_use]
pub fn interrupted() -> Vec<Interrupted> {
    let restores = node::abandoned(record::all, |restore| &restore.volume);
    // A restore also finishes the volume that it creates.
    let mut records = node::abandoned_records();
    records.retain(|record| restores.iter().all(|restore| restore.volume != record.layout.name));
    let restores = restores.into_iter().map(|restore| Interrupted {
        what: match restore.kind {
            Kind::Snapshot => "'palisade snapshots restore'",
            Kind::Clone => "'palisade volume clone'",
            Kind::Backup => "'palisade backup restore'",
        },
        name: restore.volume,
        remedy: vec![restore.command],
    });
    let merges = node::abandoned(merge::record::all, |merge| &merge.resource).into_iter().map(|merge| {
        let command = format!("palisade volume split-brain merge {}", merge.resource);
        let undo = format!("{command} --abort   # only to undo it instead");
        Interrupted {
            name: merge.resource,
            what: "'palisade volume split-brain merge'",
            remedy: vec![command, undo],
        }
    });
    let recoveries =
        node::abandoned(recover::unfinished, String::as_str).into_iter().map(|name| Interrupted {
            what: "'palisade backup recover'",
            remedy: vec![format!(
                "palisade backup recover {name}   # on this node, with the same options as before"
            )],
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

/// The error of a command that finds the note of another one on a node.
pub fn refusal(node: &str, record: &IntentRecord) -> anyhow::Error {
    let Interrupted { name, remedy, .. } = Interrupted::of(node, record);
    let quoted = |line: &String| match line.split_once("   # ") {
        Some((command, comment)) => format!("'{command}' ({comment})"),
        None => format!("'{line}'"),
    };
    let commands = remedy.iter().map(quoted).collect::<Vec<_>>().join(" or ");
    anyhow::anyhow!("{node}: another operation on '{name}' was interrupted; first run {commands}")
}

impl Interrupted {
    fn of(node: &str, record: &IntentRecord) -> Self {
        let (layout, name) = (&record.layout, &record.layout.name);
        let delete = format!("palisade volume delete {name}");
        let (what, remedy) = match record.change {
            Change::Create => {
                let on: Vec<&str> = layout.replicas().map(|member| member.host.as_str()).collect();
                let diskless = layout.members.iter().find(|member| member.disk.is_none());
                let tiebreaker =
                    diskless.map_or_else(String::new, |member| format!(" --tiebreaker {}", member.host));
                // Exact, because a repeated command has to ask for the same size.
                let mib = layout.bytes as f64 / f64::from(1 << 20);
                let create = format!(
                    "palisade volume create {name} --size {mib}M --on {}{tiebreaker}   # add --pool, --mkfs and --mount as before",
                    on.join(",")
                );
                (
                    "'palisade volume create'",
                    vec![create, format!("{delete}   # only to remove the volume instead")],
                )
            }
            Change::Join if record.command.is_some() => {
                ("Adding this node to the volume", Vec::from_iter(record.command.clone()))
            }
            // The released version recorded no command line.
            Change::Join => {
                let from = record.replaces.as_deref().unwrap_or("FROM");
                // Only the file in the note has the new node in it.
                let joined = edit::read(name, &record.text).map(|joined| joined.members).unwrap_or_default();
                let to = joined
                    .iter()
                    .find(|member| hostnames_equal(&member.host, node))
                    .map_or("TO", |member| &member.host);
                ("'palisade volume move'", vec![format!("palisade volume move {name} {from} {to}")])
            }
            // The last step of a move leaves the same note on the old node, and a delete would remove every replica.
            Change::Delete => (
                "Removing the volume from this node",
                vec![
                    format!("{delete}   # only if it was being deleted: removes it from all nodes"),
                    format!(
                        "palisade volume move {name} FROM TO   # only if it was being moved off this node"
                    ),
                ],
            ),
        };
        Self { name: name.clone(), what, remedy }
    }
}
