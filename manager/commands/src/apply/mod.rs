//! `palisade config apply` and `palisade config export` (`docs/apply.md`). [`palisade_plan`] decides, and the other commands do the work.
//!
//! | file | job |
//! | --- | --- |
//! | [`input`] | reads a definition, and checks what needs no node |
//! | [`observe`] | what all nodes have together |
//! | [`check`] | asks the nodes whether a plan can succeed |
//! | [`execute`] | carries out its steps |

mod check;
pub(crate) mod execute;
pub mod export;
pub(crate) mod input;
pub(crate) mod observe;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use palisade_plan::definition::Definition;
use palisade_plan::observed::Observed;
use palisade_plan::planner::{self, Extras, Plan};
use palisade_plan::step::{Action, Step};
use palisade_remote::attempt::{self, Script};
use palisade_ui::journal::is_unattended;
use palisade_ui::{Errors, notice, print};

use crate::confirmed;
use crate::manager::job;
use execute::Executor;

/// Create and change volumes and services so that they match a file
///
/// Prints the differences and checks them before it changes anything. Nothing is removed without --prune. Unless it
/// removes something, the manager resumes the command if it is killed. 'palisade config export' writes such a file.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The definition in TOML, or '-' for standard input
    #[arg(value_hint = clap::ValueHint::FilePath)]
    file: PathBuf,
    /// Print the differences and run the checks, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Also remove the volumes, replicas, services, schedules and backup settings that are not in the file
    #[arg(long)]
    prune: bool,
    /// Do not prompt; these are the volumes that may be deleted or lose a part
    #[arg(long, value_delimiter = ',', value_name = "NAME,NAME", requires = "prune")]
    confirm: Vec<String>,
    /// Set options even if lint warns about them, as 'palisade volume set --force' does
    #[arg(long)]
    force: bool,
    /// Change only these volumes and their services; a resumed job keeps to its plan this way
    #[arg(long, hide = true, value_name = "NAME")]
    only: Vec<String>,
}

impl Args {
    fn covers(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|one| one == name)
    }

    fn observe(&self, wanted: &Definition) -> Result<Observed> {
        let mut observed = observe::cluster(wanted, "config apply")?;
        observed.retain(|name, _| self.covers(name));
        Ok(observed)
    }

    /// The same work for the manager. `text` goes with it, because the file may have changed by then.
    fn script(&self, text: String, steps: &[Step]) -> Script {
        let volumes: BTreeSet<String> = steps.iter().map(|step| step.name.clone()).collect();
        let words = ["config", "apply", "-"].into_iter().chain(self.force.then_some("--force"));
        let args =
            words.map(str::to_owned).chain(volumes.iter().map(|name| format!("--only={name}"))).collect();
        Script { command: format!("config apply {}", self.file.display()), args, input: text, volumes }
    }
}

pub fn run(args: &Args) -> Result<()> {
    let (mut wanted, text) = input::read(&args.file)?;
    wanted.volumes.retain(|name, _| args.covers(name));
    wanted.services.retain(|name, _| args.covers(name));
    let extras = if args.prune { Extras::Remove } else { Extras::Keep };
    if !is_unattended() {
        // An earlier file must not take effect after this one.
        for earlier in job::planned(|name| args.prune || wanted.volumes.contains_key(name))? {
            if args.dry_run {
                notice(&format!(
                    "job {} ('{}') is not finished, so this plan may change",
                    earlier.id, earlier.command
                ));
            } else {
                job::await_end(earlier)?;
            }
        }
    }
    let observed = args.observe(&wanted)?;
    let planned = plan(&wanted, &observed, extras)?;
    planned.notes.iter().for_each(|note| notice(note));
    planned.steps.iter().for_each(|step| print(&format!("{step}\n")));
    let executor = Executor { wanted: &wanted, observed: &observed, force: args.force, former_owner: None };
    executor.check(&planned.steps)?;
    if planned.steps.is_empty() {
        notice("Nothing to change.");
    }
    if args.dry_run {
        return Ok(());
    }
    let removals = planned.steps.iter().filter(|step| matches!(step.action, Action::Remove(_)));
    let losers: BTreeSet<&str> = removals.map(|step| step.name.as_str()).collect();
    if !losers.iter().all(|name| args.confirm.iter().any(|confirmed| confirmed == name)) {
        let names = Vec::from_iter(losers.iter().copied()).join(",");
        let may_ask = args.confirm.is_empty() && palisade_ui::is_interactive();
        ensure!(may_ask, "nothing was changed; to remove what is marked with '-', use --confirm {names}");
        let question = format!("This removes what is marked with '-'. Type '{names}' to confirm");
        ensure!(
            confirmed(&question, &names, &Vec::from_iter(losers.iter().copied())),
            "aborted; nothing was changed"
        );
        let now = plan(&wanted, &args.observe(&wanted)?, extras)?;
        ensure!(now.steps == planned.steps, "the cluster has changed meanwhile; repeat the command");
    }
    // Removals are never resumed: the user may have killed the command to stop one.
    if losers.is_empty() {
        attempt::resume_here_as(args.script(text, &planned.steps));
    }
    executor.run(&planned.steps)
}

/// Plans, also for the contents of the files that the definition refers to.
pub fn plan(wanted: &Definition, observed: &Observed, extras: Extras) -> Result<Plan> {
    let mut observed = observed.clone();
    observe::compare_files(wanted, &mut observed)?;
    planner::plan(wanted, &observed, extras)
        .map_err(|refusals| refusals.0.into_iter().map(anyhow::Error::msg).collect::<Errors>().into())
}
