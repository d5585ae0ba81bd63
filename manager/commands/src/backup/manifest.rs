//! The definition of a volume and its service, as each backup carries it.
//!
//! It is stored in the targets of symbolic links. A file would become part of the image in `restic dump ID / | tar -xO`, and
//! a tag would put the definition of a guest, which may have a password, on restic's command line.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use palisade_node::backup::catalog::Backup;
use palisade_node::backup::manifest::DIRECTORY;
use palisade_node::backup::repository::Repository;
use palisade_node::backup::{damage, restic};
use palisade_node::describe::{self, Descriptions};
use palisade_node::message::Task;
use palisade_node::service::files::Files;
use palisade_node::service::owner::Owner;
use palisade_plan::definition::Definition;
use palisade_plan::observed::Resource;
use palisade_remote::view::View;
use palisade_ui::Errors;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Manifest {
    /// As `palisade config export` prints it, with this volume only.
    pub definition: String,
    pub owner: Option<Owner>,
    /// The contents of the service's file `guest`.
    pub guest: Option<String>,
    /// The service's certificates and secrets.
    #[serde(default)]
    pub files: Files,
}

impl Manifest {
    pub fn of(view: &View) -> Result<Self> {
        let (name, nodes, mut reasons) = (view.name().to_owned(), view.replicas(), Errors::default());
        let all = Descriptions::from_iter(nodes.survey(&Task::Describe(Some(name.clone())), &mut reasons));
        let found = match describe::merge(&name, &all) {
            Some(Resource::Volume(found)) => found,
            Some(Resource::Foreign(why) | Resource::Unsettled(why)) => bail!(why),
            None if !reasons.is_empty() => bail!(reasons),
            _ => bail!("a command was interrupted"),
        };
        ensure!(found.service.is_some() || !view.is_service(), "no reachable replica knows its service");
        let mut guest = None;
        if found.service.as_ref().is_some_and(|service| service.guest.is_some()) {
            let mut copies = nodes
                .survey(&Task::Service(palisade_node::service::Task::ReadGuest(name.clone())), &mut reasons);
            guest = Some(copies.pop().ok_or(reasons)?.1);
        }
        let mut files = Files::new();
        if found.service.clone().is_some_and(|mut service| service.files().iter().any(|path| path.is_some()))
        {
            let mut reasons = Errors::default();
            let copies = nodes.survey::<Files>(
                &Task::Service(palisade_node::service::Task::ReadFiles(name.clone())),
                &mut reasons,
            );
            ensure!(!copies.is_empty(), reasons);
            files.extend(copies.into_iter().flat_map(|(_, files)| files));
        }
        let owner = all.values().find_map(|description| description.parts.get(&name)?.owner);
        let definition = Definition {
            services: found.service.map(|service| (name.clone(), service)).into_iter().collect(),
            volumes: [(name, found.volume)].into(),
            ..Definition::default()
        };
        Ok(Self { definition: definition.text()?, owner, guest, files })
    }

    pub fn encode(&self) -> Result<String> {
        Ok(URL_SAFE.encode(serde_json::to_vec(self)?))
    }

    pub fn read(repository: &Repository, backup: &Backup) -> Result<Self> {
        let read = || {
            ensure!(backup.has_manifest, "it has none");
            let (archive, mut links) =
                (restic::dump(repository, &backup.id, &format!("/{DIRECTORY}"))?, BTreeMap::new());
            for entry in tar::Archive::new(archive.as_bytes()).entries()? {
                let entry = entry?;
                links.insert(
                    entry.path_bytes().into_owned(),
                    entry.link_name_bytes().unwrap_or_default().into_owned(),
                );
            }
            Ok(serde_json::from_slice(&URL_SAFE.decode(Vec::from_iter(links.into_values().flatten()))?)?)
        };
        let manifest: Result<Self> = read();
        if manifest.as_ref().is_err_and(|why| restic::has_lost_data(&why.to_string())) {
            damage::discover(repository, backup);
        }
        manifest.with_context(|| format!("cannot read the definition in backup {}", backup.id))
    }
}
