//! `palisade config export`.

use anyhow::{Result, anyhow};
use palisade_plan::definition::Definition;
use palisade_plan::observed::Resource;
use palisade_ui::{Errors, notice};

use super::observe;

pub fn run() -> Result<Definition> {
    let (mut definition, mut reasons) = (Definition::default(), Errors::default());
    for (name, resource) in observe::cluster(&definition, "config export")? {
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
    reasons.check().map(|()| definition)
}
