//! The steps of a merge that run on one node.

pub mod blocks;
pub mod contents;
mod lvm;
pub mod record;

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use palisade_control::{Command, Payload, ResourceStatus, Role};
use palisade_pacemaker::cib::Cib;
use palisade_volume::engines::request;
use palisade_volume::guard::merge::{self, Record, Sectors};
use palisade_volume::storage::Disk;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::{split_brain, tool};
use blocks::{Extent, Files};
use contents::{Part, Volume};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Answer: the [`Record`], if any.
    Record,
    SetRecord(Option<Box<Record>>),
    /// Fails if Pacemaker would react to the role changes.
    CheckUnmanaged,
    /// Answer: [`Survey`], relative to the peer with this node ID.
    Survey(i32),
    /// Answer: only [`Survey::marked`], which needs no readable metadata on the volumes.
    Marked(i32),
    Disconnect(String),
    /// Answer: a digest of these sectors of the disks.
    Digest(Vec<Extent>),
    /// Answer: these sectors of the disks, in Base64.
    Read(Vec<Extent>),
    /// Makes this node Primary and opens its devices exclusively, until [`Step::Close`] or the end of the session.
    Open,
    Write(Vec<Extent>, String),
    /// Writes these sectors back from the copy with this label.
    Undo(Vec<Extent>, String),
    Sync,
    /// Returns to the role before [`Step::Open`].
    Close,
}

/// What a session keeps open.
#[derive(Default)]
pub struct Held {
    disks: Option<Files>,
    target: Option<Target>,
}

struct Target {
    name: String,
    was_primary: bool,
    devices: Option<Files>,
    copies: Option<Files>,
    /// The disks whose copies are open, with the label.
    origins: Vec<(Disk, String)>,
}

impl Held {
    pub fn execute(&mut self, name: &str, step: Step) -> Result<Value> {
        match step {
            Step::Record => return Ok(serde_json::to_value(merge::read(name)?)?),
            Step::Survey(peer) => return Ok(serde_json::to_value(survey(name, peer, self.disks(name)?)?)?),
            Step::Marked(peer) => return Ok(serde_json::to_value(marked(name, peer)?)?),
            Step::Digest(batch) => {
                return Ok(BASE64_STANDARD.encode(Sha256::digest(self.disks(name)?.read(&batch)?)).into());
            }
            Step::Read(batch) => return Ok(BASE64_STANDARD.encode(self.disks(name)?.read(&batch)?).into()),
            Step::SetRecord(record) => record::set(name, record.as_deref()),
            Step::CheckUnmanaged => check_unmanaged(name),
            Step::Disconnect(peer) => tool::drbdadm(&["disconnect", &format!("{name}:{peer}")]).map(drop),
            Step::Open => self.open(name),
            Step::Write(batch, data) => {
                self.target()?.devices()?.write(&batch, &BASE64_STANDARD.decode(data)?)
            }
            Step::Undo(batch, label) => self.target()?.undo(&batch, &label),
            Step::Sync => self.target()?.devices()?.sync(),
            Step::Close => self.target.take().map_or(Ok(()), |target| target.close(false)),
        }?;
        Ok(Value::Null)
    }

    /// At the end of a session. A half-merged Primary must not stay usable.
    pub fn release(&mut self) -> Result<()> {
        self.target.take().map_or(Ok(()), |target| {
            let is_half_merged = merge::blocks_use(&target.name);
            target.close(is_half_merged)
        })
    }

    fn disks(&mut self, name: &str) -> Result<&Files> {
        Ok(match &mut self.disks {
            Some(disks) => disks,
            none => {
                none.insert(Files::open(disk_paths(&split_brain::state(name)?)?, File::options().read(true))?)
            }
        })
    }

    fn target(&mut self) -> Result<&mut Target> {
        self.target.as_mut().context("no merge is open")
    }

    fn open(&mut self, name: &str) -> Result<()> {
        let state = split_brain::state(name)?;
        let was_primary = state.role == Role::Primary;
        let target =
            Target { name: name.to_owned(), was_primary, devices: None, copies: None, origins: Vec::new() };
        let target = self.target.insert(target);
        if !(was_primary && state.devices.iter().all(|device| device.quorum)) {
            split_brain::demote(name)?;
            // Not through drbdsetup's command line, which refuses while the record exists. Force is safe: the other
            // side is Secondary and will discard its data.
            let promote = |force| request::order(name, name, &Command::Primary { force });
            promote(false)
                .or_else(|_| promote(true))
                .map_err(|failure| anyhow!("{}", failure.text.trim_end()))?;
        }
        let state = split_brain::state(name)?;
        if state.suspended_user
            || state.suspended_fencing
            || state.suspended_quorum
            || state.suspended_no_data
        {
            bail!("I/O on '{name}' is suspended; see 'palisade explain {name}'");
        }
        let paths = || state.devices.iter().map(|device| (device.volume, device_path(device.minor)));
        let mut options = File::options();
        options.read(true).write(true).custom_flags(nix::libc::O_EXCL);
        target.devices = Some(tool::retry_while_opening(|| Files::open(paths(), &options))?);
        Ok(())
    }
}

impl Target {
    fn devices(&self) -> Result<&Files> {
        self.devices.as_ref().context("no merge is open")
    }

    fn undo(&mut self, batch: &[Extent], label: &str) -> Result<()> {
        let copies = match &mut self.copies {
            Some(copies) => copies,
            none => {
                let mut paths = Vec::new();
                for (volume, path) in disk_paths(&split_brain::state(&self.name)?)? {
                    let disk = Disk::at(&path)?;
                    paths.push((volume, disk.open_snapshot(label)?));
                    self.origins.push((disk, label.to_owned()));
                }
                none.insert(Files::open(paths, File::options().read(true))?)
            }
        };
        let data = copies.read(batch)?;
        self.devices()?.write(batch, &data)
    }

    fn close(self, must_demote: bool) -> Result<()> {
        drop((self.devices, self.copies));
        let demoted = if must_demote || !self.was_primary { tool::demote(&self.name) } else { Ok(()) };
        demoted.and(self.origins.iter().try_for_each(|(disk, label)| disk.close_snapshot(label)))
    }
}

fn device_path(minor: u32) -> PathBuf {
    format!("/dev/drbd{minor}").into()
}

fn disk_paths(state: &ResourceStatus) -> Result<Vec<(u16, PathBuf)>> {
    let path = |device: &palisade_control::DeviceStatus| {
        let path =
            device.backing_dev.as_ref().with_context(|| format!("volume {} has no disk", device.volume))?;
        Ok((device.volume, path.into()))
    };
    state.devices.iter().map(path).collect()
}

fn survey(name: &str, peer: i32, disks: &Files) -> Result<Survey> {
    let (mut survey, mut volumes) = (Survey::default(), Vec::new());
    for device in split_brain::state(name)?.devices {
        let volume = device.volume;
        let sectors = device.statistics.context("the engine did not report the size")?.size * 2;
        let extent = blocks::address(volume, 0)..blocks::address(volume, sectors);
        let question = Command::GetGi { peer_node_id: u8::try_from(peer)?, volume };
        let Ok(Payload::GenerationInfo(generation)) = request::ask(name, name, &question) else {
            bail!("cannot read the data generation of volume {volume}");
        };
        let has_written = generation.bitmap != 0;
        survey.has_written |= has_written;
        // The lowest bit tells the role.
        survey.ancestors.push(if has_written { generation.bitmap } else { generation.current } & !1);
        let sector_bytes =
            [&device_path(device.minor), &disks.get(volume)?.0].map(|path| logical_block_size(path));
        let sector_bytes = sector_bytes.into_iter().flatten().max().unwrap_or(512);
        survey.volumes.push(extent.clone());
        volumes.push(Volume { number: volume, extent, sector_bytes });
    }
    Ok(Survey { parts: contents::parts(disks, &volumes)?, marked: marked(name, peer)?, ..survey })
}

fn marked(name: &str, peer: i32) -> Result<Sectors> {
    let mut marked = Sectors::new();
    for device in split_brain::state(name)?.devices {
        let at = |sector| blocks::address(device.volume, sector);
        let runs = split_brain::runs(name, peer, device.volume, usize::MAX)?
            .0
            .into_iter()
            .filter(|(_, length)| *length > 0);
        marked.extend(runs.map(|(start, length)| at(start)..at(start + length)));
    }
    Ok(marked)
}

/// From sysfs, because a Secondary's device cannot be opened.
fn logical_block_size(device: &Path) -> Option<u64> {
    let directory = split_brain::sysfs(device)?;
    // A partition has the queue of its disk.
    let read = |queue| fs::read_to_string(directory.join(queue).join("logical_block_size")).ok();
    read("queue").or_else(|| read("../queue"))?.trim().parse().ok()
}

fn check_unmanaged(name: &str) -> Result<()> {
    // The query fails where Pacemaker is not running.
    let Ok(text) = tool::run("cibadmin", &["--query"]) else { return Ok(()) };
    let cib = Cib::parse(&text)?;
    ensure!(
        cib.promotables_of_drbd(name).is_empty() || cib.is_on("maintenance-mode"),
        "Pacemaker manages '{name}'; stop its users, then run 'crm_attribute -n maintenance-mode -v true'"
    );
    Ok(())
}

/// What one side has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Survey {
    pub volumes: Vec<Extent>,
    /// For each volume, the data generation that `marked` counts from.
    pub ancestors: Vec<u64>,
    /// Some volume has a later generation.
    pub has_written: bool,
    pub parts: Vec<Part>,
    /// The bitmap. It has everything that this side wrote, and after a crash also the activity log.
    pub marked: Sectors,
}
