//! `palisade backup show`.

use anyhow::Result;
use palisade_commands::backup::setup;
use palisade_ui::print;

use crate::commands::json;

/// Show where and when a volume is backed up
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let found = setup::read(&args.name)?;
    if args.json {
        // The settings themselves contain the password.
        let shown = found.map(|(settings, nodes)| {
            serde_json::json!({
                "repository": settings.repository.location,
                "nodes": nodes,
                "schedule": settings.schedule.as_ref().map(ToString::to_string),
                "scratch-dir": settings.scratch,
            })
        });
        print(&json(&shown)?);
    } else {
        setup::print_settings(&args.name, found.as_ref().map(|(settings, _)| settings));
    }
    Ok(())
}
