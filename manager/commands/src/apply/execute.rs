//! Carries out each step with the command that an administrator would type.

use anyhow::{Context, Result, anyhow, ensure};
use palisade_node::backup::repository;
use palisade_node::describe::{BEGUN, begun};
use palisade_node::service::owner::Owner;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_node::{state, tool};
use palisade_os::Deadline;
use palisade_plan::definition::{Definition, Options, Role, Schedule, Service, Volume};
use palisade_plan::observed::{Found, Observed, Resource, Work};
use palisade_plan::step::{Action, Part, Step};
use palisade_remote::nodes::{self, Node, Nodes};
use palisade_remote::{attempt, operation};
use palisade_ui::{Errors, notice};

use super::input;
use crate::backup::setup;
use crate::service;
use crate::volume::delete::Confirmed;
use crate::volume::snapshot::schedule;
use crate::volume::{self, add_replica, create, delete, grow, policy, rebuild, remove_replica, set};

pub struct Executor<'a> {
    pub wanted: &'a Definition,
    pub observed: &'a Observed,
    /// Options are set despite the warnings of lint.
    pub force: bool,
    /// Of the files of a service whose data comes from other servers.
    pub former_owner: Option<Owner>,
}

impl Executor<'_> {
    /// Stops at the first step that fails.
    pub fn run(&self, steps: &[Step]) -> Result<()> {
        for (step, number) in steps.iter().zip(1..) {
            attempt::check_cancelled()?;
            notice(&format!("[{number}/{}] {step}", steps.len()));
            operation::end(self.step(step, steps)).map_err(|why| {
                Errors::from(why).and(anyhow!(
                    "stopped at step {number} of {}; fix the cause, and repeat the command to continue",
                    steps.len()
                ))
            })?;
        }
        Ok(())
    }

    fn step(&self, step: &Step, plan: &[Step]) -> Result<()> {
        let (name, via) = (step.name.clone(), self.nodes(&step.name));
        let options = |schedule: Option<Schedule>| schedule.map_or_default(Into::into);
        let leavers = || {
            plan.iter().filter_map(|other| match other.action {
                Action::Remove(Part::Node(_, role)) if other.name == step.name => Some(role),
                _ => None,
            })
        };
        // No lock is held between the steps, and an earlier one may have taken hours.
        let confirmed = match self.observed.get(&name) {
            Some(Resource::Volume(found)) => found.identity.clone().map(Confirmed::Volume),
            Some(Resource::HalfDeleted(_)) => Some(Confirmed::Remains),
            _ => None,
        };
        if let Some(confirmed @ Confirmed::Volume(_)) = &confirmed {
            confirmed.check(&Nodes::unlocked(&via.iter().cloned().collect(), CONNECT_TIMEOUT).0, &name)?;
        }
        match step.action.clone() {
            Action::Create(volume, service) => {
                BEGUN.remove(&name)?;
                create::run(&creation(&name, &volume, service.as_ref())?)?;
                wait_demoted(&name, &volume)
            }
            Action::Grow(_, size) => noted(&step.name, &Work::Grow, || {
                grow::run(&grow::Args { name, size: size.0, sparse: false, via })
            }),
            Action::Set(_, new) if new.contains_key("tls") => {
                noted(&name, &Work::Tls, || set::run(&self.setting(&name, &new)))
            }
            Action::Set(_, new) => set::run(&self.setting(&name, &new)),
            Action::AddNode(node, role, place) => add_replica::run(&add_replica::Args {
                is_swap: self.wanted.volumes.get(&name).is_some_and(|volume| volume.members().count() == 2)
                    && leavers().next().is_some(),
                // A leaving replica takes its snapshots with it.
                with_snapshots: role == Role::Replica && leavers().any(|role| role == Role::Replica),
                name,
                node,
                tiebreaker: role == Role::Tiebreaker,
                is_async: role == Role::Async,
                network: input::network(place.network.as_deref())?,
                pool: place.pool,
                via,
            }),
            Action::Policy(replicas, rebuild_after) => {
                let pool = self.wanted.volumes.get(&name).and_then(|volume| volume.pool.clone());
                policy::run(&policy::Args {
                    name: name.clone(),
                    replicas: Some(replicas),
                    rebuild_after,
                    pool,
                    off: false,
                })?;
                rebuild::run(&rebuild::Args { name, only: Some(Vec::new()) })
            }
            Action::CreateService(service) => service::create::run(&self.service(&name, &service)?),
            Action::SetService(changes) => service::set::run(&service::set::Args::of(&name, &changes)),
            Action::Snapshots(_, new) => {
                schedule::run(&schedule::Args { name, options: new.into(), off: false, via })
            }
            Action::Backup(_, new) => setup::run(&setup::Args {
                name,
                repository: repository::Options::of(&new),
                schedule: options(new.schedule),
                on: new.nodes,
                scratch_dir: new.scratch_dir,
                via,
                ..setup::Args::default()
            }),
            Action::Remove(Part::Volume(on)) => {
                BEGUN.remove(&name)?;
                delete::run(&delete::Args {
                    name,
                    yes: true,
                    on,
                    id: None,
                    removed_on: None,
                    force: false,
                    confirmed,
                })
            }
            Action::Remove(Part::Node(node, _)) => {
                // Its errors advise --force, which is not that of `apply`.
                let command = format!("palisade volume remove-replica {name} {node}");
                remove_replica::run(&remove_replica::Args { name, node, force: false, via }).context(command)
            }
            Action::Remove(Part::Service) => {
                service::delete::run(&service::delete::Args { name, delete_volume: None })
            }
            Action::Remove(Part::Snapshots) => {
                schedule::run(&schedule::Args { name, options: options(None), off: true, via })
            }
            Action::Remove(Part::Backup) => {
                setup::run(&setup::Args { name, off: true, via, ..setup::Args::default() })
            }
            Action::Remove(Part::BackupSchedule) => {
                setup::run(&setup::Args { name, no_schedule: true, via, ..setup::Args::default() })
            }
        }
    }

    pub(super) fn found(&self, name: &str) -> Option<&Found> {
        if let Resource::Volume(found) = self.observed.get(name)? { Some(found) } else { None }
    }

    /// At every step, one of these has the volume.
    fn nodes(&self, name: &str) -> Vec<String> {
        let volumes =
            self.found(name).map(|found| &found.volume).into_iter().chain(self.wanted.volumes.get(name));
        volumes.flat_map(|volume| volume.nodes.clone()).collect()
    }

    pub(super) fn setting(&self, name: &str, options: &Options) -> set::Args {
        let settings = options.iter().map(|(key, value)| format!("{key}={value}")).collect();
        set::Args {
            name: name.to_owned(),
            settings,
            force: self.force,
            dry_run: false,
            via: self.nodes(name),
        }
    }

    pub(super) fn service(&self, name: &str, service: &Service) -> Result<service::create::Args> {
        let mut args = service::create::Args::of(name, service)?;
        (args.via, args.former_owner) = (self.nodes(name), self.former_owner);
        Ok(args)
    }
}

/// The file system is part of this step, so that no later one has to format a volume that exists.
pub(super) fn creation(name: &str, volume: &Volume, service: Option<&Service>) -> Result<create::Args> {
    let Volume { size, nodes, tiebreakers, pool, network, .. } = volume.clone();
    let mut args = create::Args::new(name, size.0, nodes, tiebreakers.into_iter().next(), pool);
    (args.replicas, args.rebuild_after) = (volume.replicas, volume.rebuild_after);
    args.network = input::network(network.as_deref())?;
    if let Some(service) = service {
        args.mkfs = service::create::Args::of(name, service)?.filesystem()?;
    }
    let is_known = args.mkfs.as_deref().is_none_or(|kind| create::KINDS.contains(&kind));
    ensure!(is_known, "'fstype' must be {}", create::KINDS.join(" or "));
    Ok(args)
}

/// The node that has created the file system stays Primary for a moment. If it is longer, the next step reports that.
fn wait_demoted(name: &str, created: &Volume) -> Result<()> {
    let deadline = Deadline::after(volume::DEMOTE_TIMEOUT);
    for host in &palisade_remote::view::find_layout(name, &created.nodes)?.hosts() {
        let node = Node::connect(host, CONNECT_TIMEOUT)?;
        while nodes::state(&node, name)?.as_ref().is_some_and(state::is_in_use) && !deadline.is_over() {
            deadline.sleep(tool::POLL_INTERVAL);
        }
    }
    Ok(())
}

fn noted(name: &str, work: &Work, run: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut all = begun(name);
    all.insert(work.clone());
    BEGUN.write(name, &all)?;
    run()?;
    all.remove(work);
    if all.is_empty() { BEGUN.remove(name) } else { BEGUN.write(name, &all) }
}
