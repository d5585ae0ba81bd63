//! `palisade backup set`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail};
use palisade_node::backup::settings::Settings;
use palisade_node::backup::{Task, repository};
use palisade_node::schedule;
use palisade_os::clock::unix_seconds;
use palisade_remote::backups::{Survey, distribute};
use palisade_remote::dry_run;
use palisade_remote::view::{View, report_pending};
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::is_local;

use super::lock_holder;

/// Set where and when a volume is backed up
///
/// Creates the repository if it does not exist, checks that the replicas can open it, and stores the settings on them.
/// Settings that you do not name stay as they are.
#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// Name of the volume
    pub name: String,
    #[command(flatten)]
    pub repository: repository::Options,
    #[command(flatten)]
    pub schedule: schedule::Options,
    /// Remove the schedule, and keep its backups
    #[arg(long, conflicts_with = "schedule")]
    pub no_schedule: bool,
    /// The replicas that can reach the repository (default for a new repository: all)
    #[arg(long, value_delimiter = ',', value_name = "NODE,NODE")]
    pub on: Vec<String>,
    /// Directory for the blocks that are overwritten during a backup (default: /var/lib/drbd)
    #[arg(long, value_name = "DIRECTORY")]
    pub scratch_dir: Option<PathBuf>,
    /// Remove all settings from the nodes, and keep the backups
    #[arg(long, conflicts_with_all = ["access", "schedule", "no_schedule", "on", "scratch_dir"])]
    pub off: bool,
    /// The nodes to ask if this one does not have the volume.
    #[arg(skip)]
    pub via: Vec<String>,
}

impl Args {
    /// Whether the nodes have to be asked if they can do it.
    fn changes_access(&self) -> bool {
        self.repository.is_given() || !self.on.is_empty()
    }

    fn changes_any(&self) -> bool {
        self.changes_access()
            || self.schedule.is_given()
            || self.no_schedule
            || self.scratch_dir.is_some()
            || self.off
    }

    fn apply_to(&self, view: &View, old: Option<Settings>) -> Result<Settings> {
        let name = &self.name;
        if let Some(host) = self.on.iter().find(|host| !view.layout.is_replica(host)) {
            bail!("{} is not a replica of '{name}'", host.escape_debug());
        }
        let access = &self.repository;
        let mut settings = match (access.given()?, old) {
            (None, None) => bail!("'{name}' has no repository yet; add --repository and --password-file"),
            (None, Some(old)) => old,
            (Some(repository), Some(old)) if repository.location == old.repository.location => {
                Settings { repository, ..old }
            }
            (Some(repository), old) => Settings {
                volume: name.clone(),
                repository,
                repository_id: String::new(),
                nodes: BTreeSet::new(),
                scratch: old.as_ref().and_then(|old| old.scratch.clone()),
                schedule: old.and_then(|old| old.schedule),
                since: unix_seconds(),
                revision: String::new(),
                password_file: None,
                env_file: None,
            },
        };
        if access.is_given() {
            (settings.password_file, settings.env_file) = access.lasting_files();
        }
        if !self.on.is_empty() {
            let is_all = view.layout.replicas().all(|member| self.on.contains(&member.host));
            settings.nodes = self.on.iter().filter(|_| !is_all).cloned().collect();
        }
        if let Some(directory) = &self.scratch_dir {
            settings.scratch = Some(std::path::absolute(directory).context("invalid --scratch-dir")?);
        }
        if self.schedule.is_given() || self.no_schedule {
            if settings.schedule.is_none() {
                settings.since = unix_seconds();
            }
            settings.schedule = self.schedule.rules(settings.schedule.as_ref())?;
        }
        let scratch = settings.scratch.as_deref().map(|path| (path, true));
        for (path, must_exist) in
            scratch.into_iter().chain(settings.repository.directory().map(|path| (path, false)))
        {
            let task = Task::CheckDirectory { name: name.clone(), path: path.to_owned(), must_exist };
            view.replicas().chosen::<()>(|_| true, &task.into())?;
        }
        if self.changes_access() && !dry_run::is_enabled() {
            settings.repository_id = open_everywhere(view, &settings, access.is_given())?;
        }
        Ok(Settings { revision: palisade_os::random_hex()?, ..settings })
    }
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    let view = View::lock_via(name, &args.via, &[], &lock_holder("set", name))?;
    let mut settings = Survey::of(&view).stored.map(|(settings, _)| settings);
    if args.changes_any() {
        view.check_may_change()?;
        if dry_run::is_enabled() {
            let wanted = (!args.off).then(|| args.apply_to(&view, settings)).transpose()?;
            print_settings(name, wanted.as_ref());
            return dry_run::stop(|| {
                [format!("{name}: would be set as above; access to the repository was not checked")]
            });
        }
        view.claim()?;
        let is_new = settings.is_none();
        settings = if args.off { None } else { Some(args.apply_to(&view, settings)?) };
        distribute(
            &view,
            settings.clone(),
            view.layout.replicas().map(|member| member.host.clone()).collect(),
        )?;
        report_pending(&view.absent_replicas());
        if is_new && settings.is_some() {
            notice(
                "Keep a copy of the password outside this cluster. Without it, nobody can restore the backups.",
            );
        }
    }
    print_settings(name, settings.as_ref());
    Ok(())
}

/// The settings of a volume, with the replicas that can reach its repository.
pub fn read(name: &str) -> Result<Option<(Settings, Vec<String>)>> {
    let view = View::lock_to_read(name, &lock_holder("show", name))?;
    Ok(Survey::of(&view).stored.map(|(settings, _)| {
        let replicas = view.layout.replicas().map(|member| member.host.clone());
        let nodes = replicas.filter(|host| settings.is_on(host)).collect();
        (settings, nodes)
    }))
}

pub fn print_settings(name: &str, settings: Option<&Settings>) {
    let Some(settings) = settings else {
        outln!("{name}: no backup settings");
        return;
    };
    outln!("{name}: backups go to {}, from {}", settings.repository.location, settings.places());
    outln!(
        "{name}: {}",
        settings
            .schedule
            .as_ref()
            .map_or_else(|| "no schedule".to_owned(), |rules| format!("a backup {rules}"))
    );
    settings.scratch.iter().for_each(|directory| outln!("{name}: scratch directory {}", directory.display()));
}

/// Returns the ID of the repository, if all of its nodes that are up find the same one.
fn open_everywhere(view: &View, settings: &Settings, may_create: bool) -> Result<String> {
    let open = |may_create| Task::Open { repository: settings.repository.clone(), may_create }.into();
    let nodes = view.replicas().only(|host| settings.is_on(host));
    let first = nodes.sessions.iter().min_by_key(|node| !is_local(&node.name));
    let first = first.with_context(|| {
        format!("{} is unreachable, so the repository cannot be checked", settings.places())
    })?;
    let id: String = first.request(&open(may_create))?;
    let mut reasons = Errors::default();
    let others = nodes.only(|host| host != first.name).survey::<String>(&open(false), &mut reasons);
    for (node, _) in others.iter().filter(|(_, other)| *other != id) {
        reasons.push(anyhow!(
            "{node}: {} is not the same repository as on {}",
            settings.repository.location,
            first.name
        ));
    }
    // `--on` does not help with a node that has failed.
    let is_up = |node| palisade_remote::nodes::state(node, view.name()).is_ok();
    if !reasons.is_empty() && nodes.sessions.iter().all(is_up) {
        reasons
            .push(anyhow!("the settings are unchanged, but the repository exists on {0}; to back up from there only, add --on {0}", first.name));
    }
    reasons.check().map(|()| id)
}
