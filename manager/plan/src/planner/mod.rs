//! Compares a definition with what was observed.

use std::collections::BTreeSet;

use crate::definition::{Backup, Definition, Options, Role, Schedule, Service, Volume};
use crate::observed::{Found, Observed, Resource, Work};
use crate::step::{Action, Part, Step};

/// Adding or removing a node may change these options, and their values depend on the number of nodes.
pub const QUORUM_OPTIONS: [&str; 2] = ["quorum", "on-no-quorum"];

/// What happens to whatever the definition lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extras {
    /// It stays, with a note.
    Keep,
    /// It is removed.
    Remove,
}

/// How to get to a definition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// In their order.
    pub steps: Vec<Step>,
    /// The differences that stay.
    pub notes: Vec<String>,
}

/// Every reason why there is no plan.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct Refusals(pub Vec<String>);

/// Returns the steps from what was observed to what is wanted.
pub fn plan(wanted: &Definition, observed: &Observed, extras: Extras) -> Result<Plan, Refusals> {
    let mut planner = Planner { name: "", extras, plan: Plan::default(), refusals: Vec::new() };
    for name in wanted.services.keys().filter(|name| !wanted.volumes.contains_key(*name)) {
        planner.name = name;
        planner.refuse("the service needs a volume of its name in the file");
    }
    for (name, volume) in &wanted.volumes {
        planner.name = name;
        let service = wanted.services.get(name);
        match observed.get(name) {
            None | Some(Resource::HalfCreated) => planner.create(volume, service),
            Some(Resource::Volume(found)) if volume.nodes.is_empty() => {
                let Volume { nodes, tiebreakers, .. } = found.volume.clone();
                planner.change(&Volume { nodes, tiebreakers, ..volume.clone() }, service, found);
            }
            Some(Resource::Volume(found)) => planner.change(volume, service, found),
            Some(Resource::HalfDeleted(_)) => {
                planner.refuse("its deletion was interrupted; finish that first");
            }
            Some(Resource::Unsettled(why)) => planner.refuse(why),
            Some(Resource::Foreign(why)) => planner.refuse(&format!("{why}; remove it from the file")),
        }
    }
    // Last, so that no volume is deleted by a plan that fails elsewhere.
    for (name, resource) in observed.iter().filter(|(name, _)| !wanted.volumes.contains_key(*name)) {
        planner.name = name;
        match resource {
            Resource::Volume(found) => planner.delete(found),
            Resource::HalfDeleted(nodes) => planner.remove(Part::Volume(nodes.clone())),
            Resource::HalfCreated => planner.note("left alone: its creation was interrupted"),
            Resource::Unsettled(why) | Resource::Foreign(why) => planner.note(&format!("left alone: {why}")),
        }
    }
    if planner.refusals.is_empty() { Ok(planner.plan) } else { Err(Refusals(planner.refusals)) }
}

/// The plug-in names them `STORAGE.vm-ID-…` and `STORAGE.base-ID-…`, and its temporary copies `STORAGE.tmp-HASH-…`.
fn is_proxmox_disk(name: &str) -> bool {
    let is_disk = |rest: &str| match rest.splitn(3, '-').collect::<Vec<_>>()[..] {
        ["vm" | "base" | "tmp", id, _] => u64::from_str_radix(id, 16).is_ok(),
        _ => false,
    };
    name.match_indices('.').any(|(at, _)| is_disk(&name[at + 1..]))
}

struct Planner<'d> {
    /// The volume that is being planned.
    name: &'d str,
    extras: Extras,
    plan: Plan,
    refusals: Vec<String>,
}

impl Planner<'_> {
    fn create(&mut self, wanted: &Volume, service: Option<&Service>) {
        let volume = Volume {
            size: wanted.size,
            replicas: wanted.replicas,
            rebuild_after: wanted.rebuild_after,
            nodes: wanted.nodes.clone(),
            tiebreakers: wanted.tiebreakers.iter().take(1).cloned().collect(),
            pool: wanted.pool.clone(),
            network: wanted.network.clone(),
            ..Volume::default()
        };
        self.push(Action::Create(Box::new(volume.clone()), service.cloned()));
        // The options of a new volume are not known here, so all are set.
        let is_first = |key: &str| wanted.tiebreakers.len() < 2 || !QUORUM_OPTIONS.contains(&key);
        let mut found = Found { volume, ..Found::default() };
        self.set(wanted, &found, |key, _| is_first(key));
        found.all_options.clone_from(&wanted.options);
        self.change(wanted, service, &found);
    }

    fn change(&mut self, wanted: &Volume, service: Option<&Service>, found: &Found) {
        let (old, is_unfinished) = (&found.volume, |work| found.unfinished.contains(&work));
        let is_joining = |node: &str| is_unfinished(Work::Join(node.to_owned()));
        let is_new = |node: &str, role| old.role(node) != Some(role) && !is_joining(node);
        // Nothing else can change a volume while a node is joining it.
        self.add_nodes(wanted, old, |node, _| is_joining(node));
        self.remove_nodes(wanted, found, service.is_some(), is_joining);
        if service.is_none() {
            self.remove_service(found);
        }
        if wanted.size < old.size {
            self.refuse(&format!("it has {}, and cannot shrink to {}", old.size, wanted.size));
        } else if wanted.size > old.size || is_unfinished(Work::Grow) {
            self.push(Action::Grow(old.size, wanted.size));
        }
        // Before new nodes get the data, which may have to be encrypted.
        self.set(wanted, found, |key, differs| {
            !QUORUM_OPTIONS.contains(&key) && (differs || key == "tls" && is_unfinished(Work::Tls))
        });
        let before = self.plan.steps.len();
        self.add_nodes(wanted, old, |node, role| role != Role::Async && is_new(node, role));
        self.remove_nodes(wanted, found, service.is_some(), |node| !is_joining(node));
        let has_moved = self.plan.steps.len() > before || wanted.members().any(|(node, _)| is_joining(node));
        self.set(wanted, found, |key, differs| QUORUM_OPTIONS.contains(&key) && (differs || has_moved));
        let is_pair = self.extras == Extras::Remove && wanted.nodes.len() + wanted.tiebreakers.len() == 2;
        let has_quorum = found.all_options.get("quorum").is_some_and(|value| value != "off");
        if has_moved && is_pair && has_quorum && service.is_none() && !wanted.options.contains_key("quorum") {
            self.note(
                "warning: it is left with quorum on two nodes, and then stops if either is lost; add a tiebreaker, or the option quorum = \"off\"",
            );
        }
        self.add_nodes(wanted, old, |node, role| role == Role::Async && is_new(node, role));
        if let Some(replicas) = wanted.replicas {
            if wanted.network.is_some() && wanted.network != old.network {
                self.refuse("its nodes cannot move to another network");
            }
            if old.nodes.len() > replicas {
                self.note(&format!(
                    "keeping its {} replicas; choose one to remove with 'palisade volume remove-replica {} NODE'",
                    old.nodes.len(),
                    self.name
                ));
            }
            let is_short = (1..replicas).contains(&wanted.nodes.len());
            if is_short
                || wanted.pool.is_some() && wanted.pool != old.pool
                || wanted.replicas != old.replicas
                || wanted.rebuild_after.or(old.rebuild_after) != old.rebuild_after
            {
                self.push(Action::Policy(replicas, wanted.rebuild_after));
            }
        }
        for (key, value) in &old.options {
            if !value.is_empty() && !wanted.options.contains_key(key) {
                self.note(&format!("keeping the option {key}; to remove it, set it to \"\""));
            }
        }
        if let Some(service) = service {
            self.service(service, found);
        }
        match (&old.backup, &wanted.backup) {
            (_, Some(new)) => self.backup(new, wanted, found),
            (Some(_), None) => self.remove(Part::Backup),
            (None, None) => {}
        }
        // Last, so that a pool without snapshots does not hold up the backups.
        match (old.snapshots, wanted.snapshots) {
            (old, Some(new)) if !is_met(new, old) => self.push(Action::Snapshots(old, merged(new, old))),
            (Some(_), None) => self.remove(Part::Snapshots),
            _ => {}
        }
    }

    fn delete(&mut self, found: &Found) {
        if let Some(attachment) = &found.attachment {
            return self.note(&format!("left alone: {attachment}"));
        }
        if is_proxmox_disk(self.name) {
            return self.note("left alone: it is a disk of Proxmox VE");
        }
        self.remove_service(found);
        if let (Some(node), None, Extras::Remove) = (found.users.first(), &found.service, self.extras) {
            self.refuse(&format!("cannot delete it while it is in use on {node}"));
        }
        self.remove(Part::Volume(found.volume.members().map(|(node, _)| node.clone()).collect()));
    }

    /// `is_due` gets each key, and whether its value differs.
    fn set(&mut self, wanted: &Volume, found: &Found, is_due: impl Fn(&str, bool) -> bool) {
        let (mut old, mut new): (Options, Options) = (found.all_options.clone(), wanted.options.clone());
        new.retain(|key, value| {
            is_due(key, !is_same_value(key, value, old.get(key).map_or("", String::as_str)))
        });
        old.retain(|key, _| new.contains_key(key));
        if !new.is_empty() {
            self.push(Action::Set(old, new));
        }
    }

    fn add_nodes(&mut self, wanted: &Volume, old: &Volume, is_due: impl Fn(&str, Role) -> bool) {
        for (node, role) in wanted.members().filter(|(node, role)| is_due(node, *role)) {
            match old.role(node) {
                Some(was) if was != role && (was, role) != (Role::Tiebreaker, Role::Replica) => {
                    self.refuse(&format!("{node} cannot change from {was} to {role}; remove it first"));
                }
                _ => self.push(Action::AddNode(node.clone(), role, wanted.place(node))),
            }
        }
    }

    fn remove_nodes(
        &mut self,
        wanted: &Volume,
        found: &Found,
        has_service: bool,
        is_due: impl Fn(&str) -> bool,
    ) {
        let mut leavers: Vec<_> =
            found.volume.members().filter(|(node, _)| wanted.role(node).is_none() && is_due(node)).collect();
        // An asynchronous replica needs three voters.
        leavers.sort_by_key(|(_, role)| *role != Role::Async);
        let is_stopped_first = found.service.is_some() && !has_service;
        for (node, role) in leavers {
            match self.extras {
                Extras::Remove if found.users.contains(node) && !is_stopped_first => {
                    self.refuse(&format!("cannot remove {node} while the volume is in use there"));
                }
                Extras::Remove if role == Role::Replica && wanted.nodes.len() < 2 => {
                    self.refuse(&format!("without {node}, fewer than two copies would remain"));
                }
                _ => self.remove(Part::Node(node.clone(), role)),
            }
        }
    }

    fn service(&mut self, wanted: &Service, found: &Found) {
        match &found.service {
            Some(old) if !is_same_service(wanted, old) => self.refuse(&format!(
                "the service cannot change from ({old}) to ({wanted}); first run 'palisade service delete {}', which keeps the data",
                self.name
            )),
            Some(old) if !found.unfinished.contains(&Work::Service) => {
if let Some(changes) = changed_settings(wanted.clone(), old.clone()) {
self.push(Action::SetService(changes));
}
}
            _ => self.push(Action::CreateService(wanted.clone())),
        }
    }

    fn remove_service(&mut self, found: &Found) {
        if let Some(attachment) = &found.attachment {
            self.note(&format!("keeping the service: {attachment}"));
        } else if found.service.is_some() || found.unfinished.contains(&Work::Service) {
            self.remove(Part::Service);
        }
    }

    fn backup(&mut self, wanted: &Backup, volume: &Volume, found: &Found) {
        let old = found.volume.backup.clone().unwrap_or_default();
        let is_moved = wanted.repository != old.repository;
        let has_other_files =
            (&wanted.password_file, &wanted.env_file) != (&old.password_file, &old.env_file);
        let opens = is_moved
            || wanted.password_file.is_some()
                && (has_other_files || found.unfinished.contains(&Work::Credentials));
        let members = volume.members().chain(found.volume.members().filter(|_| self.extras == Extras::Keep));
        let replicas: BTreeSet<_> =
            members.filter(|(_, role)| *role != Role::Tiebreaker).map(|(node, _)| node).collect();
        let users = if old.nodes.is_empty() { replicas.clone() } else { old.nodes.iter().collect() };
        let differs = opens
            || !wanted.nodes.is_empty() && BTreeSet::from_iter(&wanted.nodes) != users
            || wanted.scratch_dir.is_some() && wanted.scratch_dir != old.scratch_dir
            || wanted.schedule.is_some_and(|new| !is_met(new, old.schedule));
        if old.schedule.is_some() && wanted.schedule.is_none() {
            self.remove(Part::BackupSchedule);
        }
        if is_moved && wanted.password_file.is_none() {
            self.refuse("a new repository needs a 'password-file'");
        } else if let Some(node) =
            wanted.nodes.iter().find(|node| differs && !replicas.is_empty() && !replicas.contains(node))
        {
            self.refuse(&format!("{node} is not a replica, so it cannot run backups"));
        } else if !is_moved
            && (if wanted.nodes.is_empty() { users } else { wanted.nodes.iter().collect() })
                .is_disjoint(&replicas)
        {
            self.refuse("no replica would run its backups; name one in 'backup.nodes'");
        } else if differs {
            let new = Backup {
                password_file: wanted.password_file.clone().filter(|_| opens),
                env_file: wanted.env_file.clone().filter(|_| opens),
                schedule: wanted.schedule.map(|new| merged(new, old.schedule)),
                ..wanted.clone()
            };
            self.push(Action::Backup(found.volume.backup.clone().map(Box::new), Box::new(new)));
        }
    }

    fn remove(&mut self, part: Part) {
        match self.extras {
            Extras::Remove => self.push(Action::Remove(part)),
            Extras::Keep => self.note(&format!("keeping the {part}, which is not in the file")),
        }
    }

    fn push(&mut self, action: Action) {
        self.plan.steps.push(Step { name: self.name.to_owned(), action });
    }

    fn note(&mut self, text: &str) {
        self.plan.notes.push(format!("{}: {text}", self.name));
    }

    fn refuse(&mut self, why: &str) {
        self.refusals.push(format!("{}: {why}", self.name));
    }
}

/// Nothing expires because a key was left out.
fn merged(new: Schedule, old: Option<Schedule>) -> Schedule {
    let old = old.unwrap_or(new);
    Schedule {
        keep_daily: new.keep_daily.or(old.keep_daily),
        keep_weekly: new.keep_weekly.or(old.keep_weekly),
        keep_monthly: new.keep_monthly.or(old.keep_monthly),
        ..new
    }
}

fn is_met(new: Schedule, old: Option<Schedule>) -> bool {
    let effect = |one: Schedule| {
        (
            one.every,
            one.keep,
            [one.keep_daily, one.keep_weekly, one.keep_monthly].map(Option::unwrap_or_default),
        )
    };
    old.map(effect) == Some(effect(merged(new, old)))
}

/// `1M` is the same as `1024K`.
fn is_same_value(key: &str, one: &str, other: &str) -> bool {
    let spec = match key.split_once('.') {
        Some((section, name)) => palisade_conf::options::find(section, name),
        None => palisade_conf::options::table().iter().find(|spec| spec.name == key),
    };
    let value = |text| spec?.validate(text).ok();
    one == other || value(one).is_some_and(|one| Some(one) == value(other))
}

/// A setting that the file omits is kept, so that no forgotten line opens a service to all.
fn changed_settings(mut wanted: Service, mut old: Service) -> Option<Service> {
    let none = Service { kind: wanted.kind.clone(), ..Service::default() };
    let mut changes = none.clone();
    for (change, (new, old)) in changes.files().into_iter().zip(wanted.files().into_iter().zip(old.files())) {
        *change = new.take_if(|new| Some(new) != old.as_mut());
    }
    if wanted.image != old.image {
        changes.image = wanted.image;
    }
    if wanted.allow != old.allow {
        changes.allow = wanted.allow;
    }
    (changes != none).then_some(changes)
}

fn is_same_service(wanted: &Service, old: &Service) -> bool {
    let fits = |wanted: &Option<String>, old: &Option<String>| wanted.is_none() || wanted == old;
    let address = old.ip.as_deref().and_then(|ip| ip.split('/').next());
    (&wanted.kind, &wanted.unit, &wanted.guest) == (&old.kind, &old.unit, &old.guest)
        && (fits(&wanted.ip, &old.ip) || wanted.ip.as_deref() == address)
        && fits(&wanted.data, &old.data)
        && fits(&wanted.mount, &old.mount)
        && fits(&wanted.fstype, &old.fstype)
}

#[cfg(test)]
mod tests;
