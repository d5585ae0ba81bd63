//! `palisade config export`.

use std::io::Write;

use anyhow::{Context, Result, anyhow};
use palisade_plan::definition::Definition;
use palisade_plan::observed::Resource;

use super::observe;
use crate::errors::Errors;
use crate::journal::notice;
use crate::remote::outcome::exit_status;

/// Print all volumes and services as a file for 'palisade config apply'
///
/// The file has no secrets. Resources that it cannot describe, such as hand-written ones, are named on standard error.
#[derive(Debug, clap::Args)]
pub struct Args {}

/// Runs the command, and returns its exit status.
pub fn run() -> i32 {
    exit_status("export", export())
}

fn export() -> Result<()> {
    let (mut definition, mut reasons) = (Definition::default(), Errors::default());
    for (name, resource) in observe::cluster(&definition, "export")? {
        match resource {
            Resource::Volume(mut found) => {
                if found.volume.replicas.is_some() {
                    (found.volume.nodes, found.volume.tiebreakers) = Default::default();
                }
                if found.attachment.is_some() {
                    notice(&format!(
                        "{name}: exported without what was attached to its service in Pacemaker"
                    ));
                }
                definition.services.extend(found.service.map(|service| (name.clone(), service)));
                definition.volumes.insert(name, found.volume);
            }
            Resource::Foreign(why) => notice(&format!("{name}: not exported: {why}")),
            // Once it is repaired, a file without it would ask for its deletion.
            Resource::Unsettled(why) => reasons.push(anyhow!("{name}: {why}")),
            Resource::HalfCreated | Resource::HalfDeleted(_) => {
                reasons.push(anyhow!("{name}: a command was interrupted; see 'palisade explain {name}'"));
            }
        }
    }
    reasons.check()?;
    std::io::stdout().write_all(definition.text()?.as_bytes()).context("cannot write the definition")
}
