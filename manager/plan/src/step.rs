//! The changes that a plan consists of, and their lines in a diff.

use std::fmt;

use crate::definition::{Backup, Options, Place, Role, Schedule, Service, Volume};
use crate::units::{Delay, Size};

/// One change. If it is interrupted, the next plan has it again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The name of the volume.
    pub name: String,
    /// What happens to it.
    pub action: Action,
}

/// Where a variant has two values of one type, they are the old and the new one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates it on its replicas and at most one tiebreaker, with the file system that this service needs.
    Create(Box<Volume>, Option<Service>),
    /// Grows it.
    Grow(Size, Size),
    /// Sets or removes options.
    Set(Options, Options),
    /// Adds a node, or gives a tiebreaker a disk.
    AddNode(String, Role, Place),
    /// Sets its policy, and adds the replicas that this asks for.
    Policy(usize, Option<Delay>),
    /// Runs a service on it.
    CreateService(Service),
    /// Changes the settings that this names, and restarts the service.
    SetService(Service),
    /// Sets the snapshot schedule.
    Snapshots(Option<Schedule>, Schedule),
    /// Changes the backup settings. The new ones have a password file only if it has to be read.
    Backup(Option<Box<Backup>>, Box<Backup>),
    /// Removes something.
    Remove(Part),
}

/// What can be removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The volume with its data, from these nodes.
    Volume(Vec<String>),
    /// A node with its copy.
    Node(String, Role),
    /// The service, but not its data.
    Service,
    /// The schedule, but not its snapshots.
    Snapshots,
    /// The settings, but not the backups.
    Backup,
    /// Only their schedule.
    BackupSchedule,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match &self.action {
            Action::Create(volume, _) => {
                let chosen = volume.replicas.map(|count| format!("{count} nodes"));
                write!(
                    f,
                    "+ {name}: volume of {} on {}",
                    volume.size,
                    chosen.unwrap_or_else(|| volume.nodes.join(", "))
                )?;
                detail(f, "tiebreaker", volume.tiebreakers.first())?;
                detail(f, "pool", volume.pool.as_ref())?;
                detail(f, "network", volume.network.as_ref())
            }
            Action::Grow(old, new) => write!(f, "~ {name}: size {old} -> {new}"),
            Action::Set(old, new) => {
                let shown = |options: &Options, key| {
                    options
                        .get(key)
                        .filter(|value| !value.is_empty())
                        .map_or("(not set)", String::as_str)
                        .to_owned()
                };
                let changes = new
                    .keys()
                    .map(|key: &String| format!("{key} {} -> {}", shown(old, key), shown(new, key)));
                write!(f, "~ {name}: {}", changes.collect::<Vec<_>>().join("; "))
            }
            Action::AddNode(node, role, _) => write!(f, "+ {name}: {role} {node}"),
            Action::Policy(replicas, delay) => {
                write!(f, "~ {name}: policy of {replicas} replicas")?;
                detail(f, "rebuild-after", *delay)
            }
            Action::SetService(changes) => write!(f, "~ {name}: service {changes}, with a restart"),
            Action::CreateService(service) => write!(f, "+ {name}: service {service}"),
            Action::Snapshots(None, new) => write!(f, "+ {name}: snapshots {new}"),
            Action::Snapshots(Some(old), new) => write!(f, "~ {name}: snapshots {old} -> {new}"),
            Action::Backup(old, new) => {
                match old {
                    Some(old) => write!(f, "~ {name}: backups to {old} -> {new}")?,
                    None => write!(f, "+ {name}: backups to {new}")?,
                }
                detail(f, "password-file", new.password_file.as_ref().map(|path| path.display()))?;
                detail(f, "env-file", new.env_file.as_ref().map(|path| path.display()))
            }
            Action::Remove(part) => write!(f, "- {name}: {part}"),
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(_) => f.write_str("volume with all its data"),
            Self::Node(node, role) => write!(f, "{role} {node}"),
            Self::Service => f.write_str("service"),
            Self::Snapshots => f.write_str("snapshot schedule"),
            Self::Backup => f.write_str("backup settings"),
            Self::BackupSchedule => f.write_str("backup schedule"),
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Replica => "replica",
            Self::Tiebreaker => "tiebreaker",
            Self::Async => "asynchronous replica",
        })
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "every {}, keep {}", self.every, self.keep)?;
        detail(f, "keep-daily", self.keep_daily)?;
        detail(f, "keep-weekly", self.keep_weekly)?;
        detail(f, "keep-monthly", self.keep_monthly)
    }
}

impl fmt::Display for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.repository)?;
        detail(f, "from", (!self.nodes.is_empty()).then(|| self.nodes.join(" or ")))?;
        detail(f, "scratch-dir", self.scratch_dir.as_ref().map(|path| path.display()))?;
        self.schedule.map_or(Ok(()), |schedule| write!(f, ", {schedule}"))
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.kind)?;
        detail(f, "unit", self.unit.as_ref())?;
        detail(f, "guest", self.guest.as_ref().map(|path| path.display()))?;
        detail(f, "image", self.image.as_ref())?;
        detail(f, "data", self.data.as_ref())?;
        detail(f, "allow", (!self.allow.is_empty()).then(|| self.allow.join(" ")))?;
        for (key, path) in ["tls-cert", "tls-key", "tls-ca", "chap-password-file", "env-file"]
            .iter()
            .zip(self.clone().files())
        {
            detail(f, key, path.as_ref().map(|path| path.display()))?;
        }
        detail(f, "ip", self.ip.as_ref())?;
        detail(f, "mount", self.mount.as_ref())?;
        detail(f, "fstype", self.fstype.as_ref())
    }
}

fn detail(f: &mut fmt::Formatter<'_>, key: &str, value: Option<impl fmt::Display>) -> fmt::Result {
    value.map_or(Ok(()), |value| write!(f, ", {key} {value}"))
}
