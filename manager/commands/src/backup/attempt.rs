//! The steps of one backup: take views of one moment, compare them, repair the repository if it needs that, and upload.
//!
//! The nodes are locked only until every current replica has its view.

use anyhow::{Context, Result, anyhow, bail};
use palisade_control::Role;
use palisade_node::backup::catalog::State;
use palisade_node::backup::ledger::Moment;
use palisade_node::backup::record::{Failure, Record, Success};
use palisade_node::backup::repository::Repository;
use palisade_node::backup::upload::{Created, Order, Progress};
use palisade_node::backup::{Task, locks, restic, settings};
use palisade_node::message;
use palisade_node::service::outside;
use palisade_node::state::is_up_to_date;
use palisade_os::clock::{unix_millis, unix_seconds, unix_time};
use palisade_remote::backups::{Survey, publish, share_damage};
use palisade_remote::nodes::Node;
use palisade_remote::view::View;
use palisade_ui::progress::{self, Counter};
use palisade_ui::{Errors, notice};
use palisade_volume::config::is_local;

use super::manifest::Manifest;
use super::proof::{Findings, Witnesses};
use super::{Finished, PARTIAL};
use crate::volume::{compare, moment};

pub struct Attempt<'a> {
    pub view: &'a View,
    pub survey: &'a Survey,
    /// Instead of the stored one. Only this node is known to reach it.
    pub other: Option<Repository>,
    pub schedule: Option<String>,
    pub is_full: bool,
}

/// A backup that exists.
struct Stored {
    created: Created,
    /// Why it does not count as a success.
    flaw: Option<String>,
}

impl Attempt<'_> {
    /// Creates the backup, and records the result on the replicas. It releases the locks of the nodes.
    pub fn run(&self) -> Result<(Created, Finished)> {
        let configured = self.survey.stored.as_ref().map(|(settings, _)| &settings.repository);
        let repository =
            self.other.as_ref().or(configured).ok_or_else(|| settings::missing(self.view.name()))?;
        let volume_id = self.survey.ids.first().cloned().map_or_else(palisade_os::random_hex, Ok)?;
        // The data matters more than its description.
        let manifest = Manifest::of(self.view).and_then(|manifest| manifest.encode()).inspect_err(|why| {
            notice(&format!(
                "{}: the backup will have the data, but no definition: {why:#}",
                self.view.name()
            ));
        });
        let is_unmounted = !self.view.facts.iter().any(|(_, facts)| facts.is_mounted);
        let order = Order {
            repository: repository.clone(),
            schedule: self.schedule.clone(),
            volume_id,
            state: self.best_state(is_unmounted),
            is_unmounted,
            manifest: manifest.ok(),
        };
        let (start, mut reader, mut disk_damage) = (unix_seconds(), None, None);
        let result = self.begin(&order).and_then(|mut witnesses| {
            reader = Some(witnesses.reader.to_owned());
            let stored = self.store(&mut witnesses, &order);
            disk_damage = witnesses.has_new_damage().then(|| witnesses.findings.disk_damage(start));
            stored
        });
        if let Some((settings, mut record)) = self.survey.stored.clone() {
            record.disk_damage = disk_damage.or(record.disk_damage);
            if settings.repository == *repository {
                self.enter(&mut record, &result, reader);
            }
            publish(self.view, record);
        }
        let Stored { created, flaw } = result?;
        flaw.iter().for_each(|why| notice(&format!("warning: {why}")));
        Ok((created, flaw.map_or(Finished::Fully, |_| Finished::WithDamage)))
    }

    /// The state of the backup if its blocks turn out to be right.
    fn best_state(&self, is_unmounted: bool) -> State {
        if outside::among(&self.view.facts).is_some() {
            State::Partial
        } else if is_unmounted && self.view.facts.iter().any(|(_, facts)| facts.has_database) {
            // A restore, or a change since the last check, may have brought a link to such data.
            notice(&format!(
                "{}: not mounted, so its database cannot be checked for data outside the volume; create another backup while it runs",
                self.view.name()
            ));
            State::Unproven
        } else {
            State::Good
        }
    }

    fn enter(&self, record: &mut Record, result: &Result<Stored>, reader: Option<String>) {
        let ended_ms = unix_millis();
        match result {
            Ok(Stored { created: Created { backup, .. }, flaw }) => {
                let (time, is_proven) = (backup.time_ms / 1000, backup.state == State::Good);
                match flaw.clone() {
                    Some(error) => record.failure = Some(Failure { ended_ms, node: reader, error }),
                    None => {
                        record.success =
                            Some(Success { ended_ms, revision: 0, time: Some(time), is_proven, lost: None });
                    }
                }
                if self.schedule.is_some() {
                    record.scheduled = time;
                }
            }
            Err(why) => record.failure = Some(Failure { ended_ms, node: reader, error: format!("{why:#}") }),
        }
    }

    /// The replicas that may upload, the best first.
    fn readers(&self) -> Result<Vec<&str>> {
        let (view, name) = (self.view, self.view.name());
        view.check_not_half_written()?;
        // A node that is cut off may have old data.
        view.current_replica(&[])?;
        let settings =
            self.survey.stored.as_ref().map(|(settings, _)| settings).filter(|_| self.other.is_none());
        let is_allowed =
            |host: &str| settings.map_or_else(|| is_local(host), |settings| settings.is_on(host));
        let failed = self.survey.stored.as_ref().and_then(|(_, record)| record.failing()?.node.as_ref());
        let mut readers: Vec<_> =
            view.states.iter().filter(|(node, state)| is_allowed(node) && is_up_to_date(state)).collect();
        readers.sort_by_key(|(node, state)| {
            (Some(node) == failed, state.is_asynchronous(), state.role == Role::Primary, !is_local(node))
        });
        settings.map_or(Ok(()), |settings| settings.check_has_node(&view.layout, None))?;
        match settings {
            Some(settings) if readers.is_empty() => bail!(
                "the backups of '{name}' run on {}, where it is down or not UpToDate; see 'palisade explain {name}'",
                settings.places()
            ),
            None if readers.is_empty() => {
                bail!("with --repository, run the command on an UpToDate replica of '{name}'")
            }
            None => restic::version().map(drop)?,
            Some(_) => {}
        }
        Ok(readers.into_iter().map(|(node, _)| node.as_str()).collect())
    }

    /// Takes the moment.
    fn begin(&self, order: &Order) -> Result<Witnesses<'_>> {
        let (view, name, readers) = (self.view, self.view.name(), self.readers()?);
        let Survey { stored, ids, .. } = self.survey;
        let scratch = stored.as_ref().and_then(|(settings, _)| settings.scratch.clone());
        let mut reasons = Errors::default();
        let identify = Task::Identify { name: name.to_owned(), ids: ids | &[order.volume_id.clone()].into() };
        let replicas = view.replicas();
        replicas.survey::<()>(&identify.into(), &mut reasons);
        let (begun, resumed) = moment::hold(view, "backup", |held| {
            let moment = Moment::try_from(unix_time().as_nanos()).context("the clock is wrong")?;
            let task = Task::CreateView { name: name.to_owned(), moment, scratch };
            Ok((held.bytes, replicas.only(|host| held.has(host)).survey::<()>(&task.into(), &mut reasons)))
        });
        let (bytes, begun) = begun.and_then(|begun| resumed.map(|()| begun))?;
        // A replica that has no view keeps its older checkpoint.
        let nodes = view.nodes.only(|host| begun.iter().any(|(node, ())| node == host));
        let Some(reader) = readers.into_iter().find(|host| nodes.has(host)) else {
            let none = anyhow!("no node that can reach the repository has a current view of '{name}'");
            return Err(reasons.and(none).into());
        };
        reasons.warn();
        // A node that was lost meanwhile has released its lock too.
        view.nodes.survey::<()>(&message::Task::Unlock, &mut Errors::default());
        Ok(Witnesses::new(view, nodes, reader, bytes))
    }

    fn store(&self, witnesses: &mut Witnesses<'_>, order: &Order) -> Result<Stored> {
        let (name, repository, reader) =
            (self.view.name(), &order.repository, self.view.nodes.get(witnesses.reader)?);
        let configured = self.survey.stored.as_ref().filter(|_| self.other.is_none());
        let id =
            configured.map_or_else(|| repository.id(), |(settings, _)| Ok(settings.repository_id.clone()))?;
        let damage = || share_damage(&self.view.replicas(), &id);
        witnesses.compare(self.is_full)?;
        if damage().stage.is_some() {
            notice(&format!("{}: checking and repairing {}", reader.name, repository.location));
            maintain(reader, Task::Repair { repository: repository.clone() });
        }
        let start = unix_seconds();
        let uploaded = self.upload(witnesses, order);
        self.view.replicas().survey::<()>(&Task::DeleteView.into(), &mut Errors::default());
        self.report(witnesses);
        let (mut known, mut created) = (damage(), uploaded?);
        // restic 0.14 continues after its lock has become stale, when a prune may have deleted its data.
        if known.stage.is_some() || unix_seconds().abs_diff(start) > locks::STALE_SECONDS {
            maintain(reader, Task::Assess { repository: repository.clone(), id: created.backup.id.clone() });
            known = damage();
        }
        created.backup.state = known.state_of(&created.backup);
        let (backup, mut advice) = (&created.backup, known.advice(name));
        let flaw = match backup.state {
            State::Good | State::Unproven => None,
            State::Partial => Some(format!(
                "{PARTIAL}; 'palisade explain {name}' names it while the database runs. Move it onto the volume"
            )),
            State::Undecided => Some(format!(
                "no copy of {} is known to be right, so it may have damaged data; run 'palisade volume scrub start {name} --wait', and settle what it finds",
                compare::describe(&witnesses.findings.undecided)
            )),
            State::Unchecked | State::Damaged => advice.take(),
        };
        advice.iter().for_each(|advice| notice(&format!("warning: {advice}")));
        let flaw = flaw.map(|why| format!("backup {} is {}: {why}", backup.id, backup.state.name()));
        Ok(Stored { created, flaw })
    }

    fn upload(&self, witnesses: &mut Witnesses<'_>, order: &Order) -> Result<Created> {
        if let Some(created) = self.try_upload(witnesses, order)? {
            return Ok(created);
        }
        witnesses.compare(true)?;
        let unstable = format!("{}: the disk returns other data at each read; check it", witnesses.reader);
        self.try_upload(witnesses, order)?.context(unstable)
    }

    /// Returns `None` if restic needs a piece whose recorded content no replica has any more.
    fn try_upload(&self, witnesses: &mut Witnesses<'_>, order: &Order) -> Result<Option<Created>> {
        let node = self.view.nodes.get(witnesses.reader)?;
        node.request::<()>(
            &Task::Upload(Order { state: order.state.max(witnesses.findings.state()), ..order.clone() })
                .into(),
        )?;
        let counter = Counter::start(format!("{}: backing up", self.view.name()), witnesses.pieces.bytes);
        let mut has_warned = false;
        loop {
            match node.request(&Task::Wait.into())? {
                Progress::At { position, warning } => {
                    counter.set(position);
                    if let Some(warning) = warning.filter(|_| !std::mem::replace(&mut has_warned, true)) {
                        notice(&format!("warning: {}: {warning}", node.name));
                    }
                }
                Progress::Needs { piece, digest } if witnesses.supply(piece, digest)? => {}
                Progress::Needs { .. } => return Ok(None),
                Progress::Done(created) => return Ok(Some(created)),
            }
        }
    }

    /// Prints what the comparison has found. A scrub then repairs the disks, or shows the damage in `status`.
    fn report(&self, witnesses: &Witnesses<'_>) {
        let (view, name, Findings { unproven, wrong, .. }) =
            (self.view, self.view.name(), &witnesses.findings);
        if !unproven.is_empty() {
            notice(&format!(
                "warning: {name}: no second replica and no recorded digest confirms {}",
                compare::describe(unproven)
            ));
        }
        for (node, ranges) in wrong {
            notice(&format!(
                "warning: {node}: '{name}' is damaged in {}; the backup uses another replica there",
                compare::describe(ranges)
            ));
        }
        if !witnesses.has_new_damage() {
            return;
        }
        let mut devices = view.states.iter().flat_map(|(_, state)| &state.devices);
        let is_scheduled =
            devices.any(|device| device.scrub.as_ref().is_some_and(|scrub| scrub.interval > 0));
        let task = Task::StartScrub { name: name.to_owned(), minor: view.layout.minor };
        if is_scheduled
            && view.nodes.get(witnesses.reader).and_then(|node| node.request::<()>(&task.into())).is_ok()
        {
            notice(&format!("{name}: started a scrub; see 'palisade volume scrub show {name}'"));
        } else {
            notice(&format!("{name}: run 'palisade volume scrub start {name}' when all replicas are up"));
        }
    }
}

/// Runs a task of [`palisade_node::backup::repair`]. If it fails, the backups stay unchecked, which is better than no new one.
fn maintain(node: &Node, task: Task) {
    let progress = progress::Progress::lasting(format!("{}: checking the repository", node.name));
    let run = || {
        node.request::<()>(&task.into())?;
        while !node.request::<bool>(&Task::AwaitRepair.into())? {}
        anyhow::Ok(())
    };
    let reasons = Errors::from_iter(run().err());
    drop(progress);
    reasons.warn();
}
