//! What a service is, and the part of `palisade service` that runs on each node. Every task is idempotent.
//!
//! A service is a configuration of [`palisade config example`](crate::example) with two constraints that name its nodes. The CIB is
//! the only record of it, so pcs and crmsh can change it.
//!
//! | file | job |
//! | --- | --- |
//! | [`kind`] | the kinds, and the configuration of each |
//! | [`native`] | Palisade's own agents in that configuration |
//! | [`in_cluster`], [`constraints`] | a service as the CIB and the status have it |
//! | [`settings`] | allowed clients, [`tls`] and CHAP; [`files`] stores the secrets |
//! | [`container`], [`migration`], [`vhost`], [`nfs`] | what only a container, a guest or an NFS server needs |
//! | [`outside`], [`mariadb`], [`unit_guard`] | keep all its state on its volume |
//! | [`edit`], [`hold`] | lasting and temporary changes of its resources |
//! | [`requirements`], [`data`], [`owner`], [`pg_hba`], [`selinux`], [`handover`] | the tasks |

pub mod constraints;
pub mod container;
pub mod data;
pub mod edit;
pub mod failed_starts;
pub mod files;
pub mod handover;
pub mod hold;
pub mod in_cluster;
pub mod kind;
pub mod logs;
pub mod mariadb;
pub mod migration;
pub mod native;
pub mod nfs;
mod open_files;
pub mod outside;
pub mod owner;
pub mod pg_hba;
mod postgresql_conf;
pub mod requirements;
mod selinux;
pub mod settings;
pub mod tls;
pub mod unit_guard;
pub mod vhost;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
use palisade_volume::store::{Damaged, Store};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::example::params::Address;
use crate::intent::abandoned;
use crate::interrupted::Interrupted;
use crate::{inventory, tool};
use data::Preparation;
use requirements::Question;

const INTENTS: Store = Store("/var/lib/palisade/services");

/// A command that has begun on this node. It is stored until the command is complete or rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    pub name: String,
    /// The command line that resumes it.
    pub command: String,
    /// The nodes of the volume.
    pub nodes: Vec<String>,
    /// The file of a guest is to be removed with the volume.
    pub is_guest: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Answer: the [`Intent`] for this name, if any.
    ReadIntent(String),
    RecordIntent(Intent),
    RemoveIntent(String),
    /// Answer: [`requirements::Findings`].
    Inspect(Question),
    /// Fails if another host on the network has this address.
    CheckAddress(Address),
    /// Answer: the type of the file system on this node's disk of a volume, if any.
    FindFilesystem(String),
    /// Sets up what the service needs outside its volume. Answer: whether that has created the file of a guest.
    Install(Question),
    /// Answer: the definition of a guest.
    ReadGuest(String),
    /// Removes the file of a guest, unless it is the administrator's.
    RemoveGuest(String),
    /// Creates the file system and the data directory, unless the volume has them. Answer: a remark, if any.
    Prepare(Preparation),
    /// Unmounts and demotes a volume whose preparation was interrupted.
    Release(String),
    /// Brings a volume up.
    Up(String),
    /// Lets Pacemaker alone start and promote a volume.
    HandOver {
        name: String,
        token_ms: u32,
    },
    /// Undoes that, and brings the volume up.
    TakeBack(String),
    /// Answer: why no TCP connection to this address can be opened, if so.
    Probe(SocketAddr),
    /// Answer: [`requirements::Findings`], for a service that exists.
    Readiness(Question),
    /// Answer: the [`files::Files`] of a service.
    ReadFiles(String),
    InstallFiles(Question),
    /// Removes all files of a service but these.
    PruneFiles(String, Vec<files::File>),
    /// Lets systemd start and restart a unit again.
    ReleaseUnit(String),
    /// Answer: [`logs::Log`].
    Logs(logs::Query),
    /// Fails unless libvirt answers at this URI.
    CheckLibvirt(String),
    /// Fails unless this `pg_hba.conf` has a rule for this network.
    CheckHba(String, String),
    /// See [`mariadb::adopt`].
    AdoptOptions {
        mount: PathBuf,
        former: Option<PathBuf>,
    },
}

pub fn execute(task: Task) -> Result<Value> {
    let done = |result: Result<()>| result.map(|()| Value::Null);
    match task {
        Task::ReadIntent(name) => Ok(serde_json::to_value(INTENTS.read::<Intent>(&name)?)?),
        Task::RecordIntent(intent) => done(INTENTS.write(&intent.name, &intent)),
        Task::RemoveIntent(name) => done(INTENTS.remove(&name)),
        Task::Inspect(question) => Ok(serde_json::to_value(requirements::inspect(&question))?),
        Task::CheckAddress(address) => done(requirements::check_unused(address)),
        Task::FindFilesystem(name) => Ok(data::filesystem_on_disk(&name)?.into()),
        Task::Install(question) => Ok(requirements::install(&question)?.into()),
        Task::ReadGuest(name) => Ok(requirements::read_guest(&name)?.into()),
        Task::RemoveGuest(name) => done(requirements::remove_guest(&name)),
        Task::Prepare(preparation) => Ok(data::prepare(&preparation)?.into()),
        Task::Release(name) => done(data::release(&name)),
        Task::Up(name) => done(
            tool::drbdadm(&["adjust", &name])
                .and_then(|_| {
                    tool::drbdadm(&[
                        "wait-connect",
                        "--wfc-timeout=10",
                        "--degr-wfc-timeout=10",
                        "--outdated-wfc-timeout=10",
                        &name,
                    ])
                })
                .map(drop),
        ),
        Task::HandOver { name, token_ms } => done(handover::hand_over(&name, token_ms)),
        Task::TakeBack(name) => done(data::release(&name).and_then(|()| handover::take_back(&name))),
        Task::Readiness(question) => Ok(serde_json::to_value(requirements::readiness(&question))?),
        Task::ReadFiles(name) => Ok(serde_json::to_value(files::read(&name)?)?),
        Task::InstallFiles(question) => done(requirements::install_files(&question)),
        Task::PruneFiles(name, kept) => done(files::prune(&name, &kept)),
        Task::ReleaseUnit(unit) => done(handover::release_unit(&unit)),
        Task::Logs(query) => Ok(serde_json::to_value(logs::read(&query)?)?),
        Task::CheckHba(path, network) => done(pg_hba::check_covers(path.as_ref(), &network)),
        Task::AdoptOptions { mount, former } => done(mariadb::adopt(&mount, former.as_deref())),
        Task::CheckLibvirt(uri) => done(migration::check_libvirt(&uri)),
        Task::Probe(address) => Ok(inventory::unreachable(&[address]).pop().map(|(_, why)| why).into()),
    }
}

/// Whether a command has begun to create or delete a service, and has not ended.
pub fn is_unfinished(name: &str) -> bool {
    INTENTS.has(name)
}

/// The commands that were interrupted on this node, for `palisade explain` and `palisade doctor`.
pub fn interrupted() -> Vec<Interrupted> {
    let of = |Intent { name, command, .. }| {
        let undo = format!("palisade service delete {name}");
        let undo =
            (!command.starts_with(&undo)).then(|| format!("{undo}   # only to remove the service instead"));
        Interrupted {
            name,
            what: "'palisade service'",
            remedy: std::iter::once(command).chain(undo).collect(),
        }
    };
    abandoned(|| INTENTS.all(), |intent: &Intent| &intent.name).into_iter().map(of).collect()
}

pub fn damaged_records() -> Vec<Damaged> {
    INTENTS.damaged::<Intent>(
        "move it away, then repeat the 'palisade service' command for 'NAME' that was interrupted",
    )
}
