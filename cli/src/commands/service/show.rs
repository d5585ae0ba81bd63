//! `palisade service show`.

use anyhow::Result;
use palisade_commands::service::show::{self, Details, Resource};
use palisade_node::service::files::File;
use palisade_ui::print;
use palisade_ui::text::table;

use crate::commands::json;

/// Show the state, the settings and the resources of a service
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the service
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let details = show::run(&args.name)?;
    print(&if args.json { json(&details)? } else { text(details) });
    Ok(())
}

fn text(Details { row, no_carrier, mut settings, chap_user, resources }: Details) -> String {
    let list = |all: &[String]| (!all.is_empty()).then(|| all.join(", "));
    let paths = settings.files().map(|path| path.take().map(|path| path.display().to_string()));
    let mut lines = vec![
        ("name", Some(row.name)),
        ("kind", Some(row.kind)),
        ("state", Some(row.state)),
        ("node", row.node),
        ("replicas", list(&row.replicas)),
        ("unavailable", list(&row.unavailable)),
        ("no carrier", list(&no_carrier)),
        ("ip", settings.ip),
        ("mount", settings.mount),
        ("fstype", settings.fstype),
        ("unit", settings.unit),
        ("guest", settings.guest.map(|path| path.display().to_string())),
        ("image", settings.image),
        ("data", settings.data),
        ("allow", list(&settings.allow)),
        ("chap-user", chap_user),
    ];
    lines.extend(File::ALL.map(File::option).into_iter().zip(paths));
    lines.extend(resources.iter().flat_map(|one| &one.failures).map(|text| ("failed", Some(text.clone()))));
    let expired = row.failed_starts.iter().filter(|(node, _)| !row.failed.contains(node));
    lines.extend(expired.map(|(node, why)| ("failed", Some(format!("last start on {node}: {why}")))));
    let head: String =
        lines.into_iter().filter_map(|(key, value)| Some(format!("{key:20}{}\n", value?))).collect();
    let rows = resources.into_iter().map(|Resource { id, agent, roles, .. }| {
        let roles: Vec<_> = roles.iter().map(|(node, role)| format!("{role} on {node}")).collect();
        [id, agent, list(&roles).unwrap_or_else(|| "Stopped".to_owned())]
    });
    format!("{head}\n{}", table(["RESOURCE", "AGENT", "STATE"], rows))
}
