//! A command that was interrupted on this node, and how to finish it.

use palisade_conf::hostnames_equal;
use palisade_volume::config::edit;

use crate::message::{Change, IntentRecord};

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
    pub fn of(node: &str, record: &IntentRecord) -> Self {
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
                let joined = edit::read(name, &record.text).map_or_default(|joined| joined.members);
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
