//! What `palisade backup set` stores on every replica of a volume. The file has the secrets of the repository.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Error, Result, anyhow, ensure};
use palisade_conf::hostnames_equal;
use palisade_plan::definition;
use palisade_volume::config::layout::Layout;
use palisade_volume::store::{Damaged, Store};
use serde::{Deserialize, Serialize};

use super::job;
use super::record::{self, Record};
use super::repository::Repository;
use crate::schedule::{self, Rules};

const SETTINGS: Store = Store("/var/lib/palisade/backups/settings");

pub const TIMER: &str = "palisade-backups.timer";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub volume: String,
    pub repository: Repository,
    /// Tells the repository from another one at the same location.
    pub repository_id: String,
    /// The replicas that use the repository; all if it is empty.
    pub nodes: BTreeSet<String>,
    /// For the old blocks of the view.
    pub scratch: Option<PathBuf>,
    pub schedule: Option<Rules>,
    /// When the schedule or the repository was set, in seconds since 1970.
    pub since: u64,
    /// Random, and new with each change.
    #[serde(default)]
    pub revision: String,
    /// Where the secrets were read. Earlier releases did not store that.
    #[serde(default)]
    pub password_file: Option<PathBuf>,
    #[serde(default)]
    pub env_file: Option<PathBuf>,
}

impl Settings {
    /// The settings without their secrets.
    pub fn definition(&self) -> definition::Backup {
        definition::Backup {
            repository: self.repository.location.clone(),
            password_file: self.password_file.clone(),
            env_file: self.env_file.clone(),
            nodes: self.nodes.iter().cloned().collect(),
            scratch_dir: self.scratch.clone(),
            schedule: self.schedule.as_ref().map(Rules::definition),
        }
    }

    pub fn is_on(&self, host: &str) -> bool {
        self.nodes.is_empty() || self.nodes.iter().any(|node| hostnames_equal(node, host))
    }

    /// Fails if none of its nodes is a replica, other than `leaver`.
    pub fn check_has_node(&self, layout: &Layout, leaver: Option<&str>) -> Result<()> {
        let (name, mut replicas) = (&self.volume, layout.replicas());
        ensure!(
            replicas.any(|member| Some(&*member.host) != leaver && self.is_on(&member.host)),
            "the backups of '{name}' need a replica on {}; choose another node with 'palisade backup set {name} --on NODE'",
            self.places()
        );
        Ok(())
    }

    /// The nodes of [`Self::nodes`], for a message.
    pub fn places(&self) -> String {
        if self.nodes.is_empty() {
            "any replica".to_owned()
        } else {
            Vec::from_iter(self.nodes.clone()).join(" or ")
        }
    }
}

pub fn read(name: &str) -> Result<Option<Settings>> {
    SETTINGS.read(name)
}

pub fn all() -> Vec<Settings> {
    SETTINGS.all()
}

/// The volumes whose schedule does not run on this node, because the timer is stopped.
pub fn stopped() -> Vec<String> {
    let host = palisade_os::hostname();
    let due = all().into_iter().filter(|settings| settings.schedule.is_some() && settings.is_on(&host));
    schedule::stopped(TIMER, due.map(|settings| settings.volume).collect())
}

/// The settings of a volume, if `repository` is its configured one.
pub fn using(name: &str, repository: &Repository) -> Option<Settings> {
    read(name).ok().flatten().filter(|settings| settings.repository.location == repository.location)
}

pub fn missing(name: &str) -> Error {
    anyhow!(
        "this node has no backup settings for '{name}'; run the command on a replica after 'palisade backup set', or add --target, or --repository and --password-file"
    )
}

/// The repository of a volume, if this node uses it.
pub fn repository_here(name: &str) -> Result<Repository> {
    let settings = read(name)?.ok_or_else(|| missing(name))?;
    let is_here = settings.is_on(&palisade_os::hostname());
    ensure!(is_here, "the backups of '{name}' are on {}; run the command there", settings.places());
    Ok(settings.repository)
}

/// Stores or removes them. The timer runs while there is any schedule. Returns what the administrator should know.
pub fn store(name: &str, settings: Option<&Settings>) -> Result<Option<String>> {
    match settings {
        Some(settings) => SETTINGS.write(name, settings)?,
        None if SETTINGS.has(name) => SETTINGS.remove(name)?,
        None => return Ok(None),
    }
    record::update(name, Record::default())?;
    let is_needed = all().iter().any(|settings| settings.schedule.is_some()) || !damaged_records().is_empty();
    let advice = schedule::switch_timer(TIMER, "backup run", is_needed)?;
    if settings.is_none() {
        job::stop_tracking(name)?;
    }
    Ok(advice.filter(|_| settings.is_some_and(|settings| settings.schedule.is_some())))
}

pub fn damaged_records() -> Vec<Damaged> {
    SETTINGS.damaged::<Settings>(
        "copy it from another replica, or run 'palisade backup set NAME' with all its options",
    )
}
