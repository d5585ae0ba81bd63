//! `palisade backup list`.

use anyhow::Result;
use palisade_commands::backup::list;
use palisade_node::backup::catalog::Backup;
use palisade_node::backup::repository;
use palisade_os::human;
use palisade_ui::print;
use palisade_ui::text::{local_time, table};

use crate::commands::json;

/// List the backups of a volume, or all backups in the repositories of this node
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: Option<String>,
    #[command(flatten)]
    repository: repository::Options,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let (backups, reasons) = list::run(args.name.as_deref(), &args.repository)?;
    let row = |(backup, is_namesake): &(Backup, bool)| {
        let state = backup.state.name().to_owned() + if *is_namesake { ", of another volume" } else { "" };
        let by = if backup.schedule.is_some() { "schedule" } else { "manual" };
        let Backup { id, volume, node, .. } = backup.clone();
        [volume, id, local_time(backup.time_ms / 1000), human::size(backup.size), by.to_owned(), node, state]
    };
    if args.json {
        print(&json(&Vec::from_iter(backups.iter().map(|(backup, _)| backup)))?);
    } else if !backups.is_empty() {
        print(&table(
            ["VOLUME", "ID", "CREATED", "SIZE", "TAKEN BY", "NODE", "STATE"],
            backups.iter().map(row),
        ));
    } else if reasons.is_empty() {
        print("No backups.\n");
    }
    reasons.check()
}
