//! The part of a command that runs on each node: `palisade volume serve` reads tasks from its standard input.
//!
//! A session ends when its input ends, or when the node that asks has been silent for [`HEARTBEAT_TIMEOUT`]: it may have
//! lost power. What holds up others (the lock, a frozen file system, suspended writes, a volume that is being restored or
//! merged, a backup) ends with the session, and so does a discard that has not taken effect.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::sync::mpsc::{self, RecvTimeoutError};

use anyhow::{Context, Result, anyhow};
use palisade_inspect::lint::edits;
use palisade_inspect::{doctor, report, status};
use palisade_node::cluster::membership::Membership;
use palisade_node::message::{HEARTBEAT_TIMEOUT, Task, for_wire};
use palisade_node::restore;
use palisade_node::restore::transfer::{self, Transfer};
use palisade_node::snapshot::hook::Hook;
use palisade_node::{
    describe, filesystem, inventory, lock, manager, overview, pending, reader, remove, rename, seed,
    split_brain, tasks, tls, tool,
};
use palisade_volume::storage::Disk;
use serde_json::Value;

/// No task is longer.
const LINE_BYTES_MAX: u64 = 4 << 20;

/// What this session holds.
#[derive(Default)]
struct Session {
    /// These two come first, so that they are closed before the next command gets the lock.
    reader: Option<reader::Reader>,
    seeded: Option<std::fs::File>,
    lock: lock::Held,
    suspended: BTreeSet<String>,
    /// Mount points.
    frozen: Vec<String>,
    hook: Option<Hook>,
    snapshots: Vec<Disk>,
    transfer: Option<Transfer>,
    merge: palisade_node::merge::Held,
    /// Resource and peer.
    discards: BTreeSet<(String, String)>,
    backup: palisade_node::backup::Held,
    listener: Option<TcpListener>,
    link_sockets: Vec<UdpSocket>,
    has_stored_pending: bool,
}

/// Serves one session.
pub fn serve(input: impl Read + Send + 'static, mut output: impl Write) -> Result<()> {
    let (tasks, inbox) = mpsc::channel();
    // It ends with the process: nothing else can end a read.
    std::thread::spawn(move || {
        let mut input = BufReader::new(input);
        loop {
            let mut line = Vec::new();
            match input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
                Ok(1..) if line.ends_with(b"\n") && tasks.send(line).is_ok() => {}
                _ => return,
            }
        }
    });
    let mut session = Session::default();
    let result = loop {
        let line = match inbox.recv_timeout(HEARTBEAT_TIMEOUT) {
            Ok(line) => line,
            Err(RecvTimeoutError::Disconnected) => break Ok(()),
            Err(RecvTimeoutError::Timeout) => {
                break Err(anyhow!("timed out waiting for a heartbeat from the requesting node"));
            }
        };
        if line.trim_ascii().is_empty() {
            continue;
        }
        let task = serde_json::from_slice(&line).context("cannot parse the request");
        let mut text = match task {
            // It can have megabytes, and the detour through a `Value` costs more than collecting it.
            Ok(Task::Report { timeout }) => serde_json::to_vec(&for_wire(Ok(status::local::report(timeout)))),
            task => serde_json::to_vec(&for_wire(task.and_then(|task| session.execute(task)))),
        }
        .unwrap_or_default();
        text.push(b'\n');
        if output.write_all(&text).and_then(|()| output.flush()).is_err() {
            break Ok(());
        }
    };
    let _ = session.release();
    if session.has_stored_pending {
        pending::start_retries();
    }
    result
}

impl Session {
    fn execute(&mut self, task: Task) -> Result<Value> {
        let value = match task {
            Task::Lock { holder, volumes, timeout } => serde_json::to_value(self.lock.take(
                holder,
                volumes.as_ref(),
                timeout.unwrap_or(lock::TIMEOUT),
            )?),
            Task::Reserve(volumes) => serde_json::to_value(self.lock.reserve(volumes)?),
            Task::Manager(call) => return manager::send(&call),
            Task::Candidate => serde_json::to_value(manager::candidate()?),
            Task::Membership => serde_json::to_value(Membership::of_this_node()?),
            Task::Compare(request) => {
                serde_json::to_value(doctor::compare::respond(request.as_bytes(), None)?)
            }
            Task::Inspect { name, disk } => serde_json::to_value(inventory::facts(&name, disk.as_ref())),
            Task::Status { name } => serde_json::to_value(tool::state(&name)?),
            Task::CheckPool { name } => serde_json::to_value(tasks::check_pool(&name)?),
            Task::CheckRemove { name } => serde_json::to_value(remove::check(&name)?),
            Task::CheckRename { name, new } => serde_json::to_value(rename::check_here(&name, &new)?),
            Task::PoolSpace { name } => serde_json::to_value(tasks::disk_space(&name)?),
            Task::ReadConfig { name } => serde_json::to_value(tasks::file(&name)?),
            Task::Snapshots(task) => return palisade_node::snapshot::execute(task),
            Task::Backups(task) => return self.backup.execute(task),
            Task::DigestDisk { name, bytes } => {
                serde_json::to_value(palisade_node::digest::digests(&name, bytes)?)
            }
            Task::SetGuard(restore) => serde_json::to_value(restore::record::set(&restore)?),
            Task::Transfer(step) => {
                serde_json::to_value(transfer::execute(step, &mut self.transfer, &mut self.reader)?)
            }
            Task::Reader(task) => return reader::execute(task, &mut self.reader),
            Task::Seed { name, step } => return seed::execute(&name, step, &mut self.seeded),
            Task::Unlock => {
                self.lock = lock::Held::default();
                Ok(Value::Null)
            }
            Task::Snapshot { name, label, tag } => {
                let disk = tasks::own_disk(&name)?;
                let created = disk.snapshot(&label, tag.as_ref())?;
                self.snapshots.push(disk.snapshot_of(&label));
                Ok(Value::from(created))
            }
            Task::Listen(at) => {
                let listen = |at| TcpListener::bind(at).with_context(|| format!("cannot listen on {at}"));
                self.listener = at.map(listen).transpose()?;
                Ok(Value::Null)
            }
            Task::ProbePorts(addresses) => serde_json::to_value(inventory::unreachable(&addresses)),
            Task::DropSnapshots => {
                self.snapshots.drain(..).try_for_each(|snapshot| snapshot.remove())?;
                Ok(Value::Null)
            }
            Task::Freeze { name, label } => {
                if let Some(hook) = Hook::find(&name, &label)? {
                    // A hook that fails may have done half of its work, so it gets its 'thaw' too.
                    self.hook.insert(hook).freeze()?;
                }
                self.frozen.extend(filesystem::freeze(&name)?);
                Ok(Value::Null)
            }
            Task::SplitBrainInfo { name } => serde_json::to_value(split_brain::report(&name)?),
            Task::ChangedFiles { name, volume, sectors } => {
                serde_json::to_value(split_brain::files(&name, volume, &sectors)?)
            }
            Task::CopyDisks { name, label, .. } => {
                serde_json::to_value(split_brain::copy(&name, &label, &mut self.snapshots)?)
            }
            Task::DiscardMyData { name, peer } => {
                self.discards.insert((name.clone(), peer.clone()));
                serde_json::to_value(split_brain::discard_my_data(&name, &peer)?)
            }
            Task::Merge { name, step } => return self.merge.execute(&name, step),
            Task::TlsKey { replace } => serde_json::to_value(tls::files::key(&replace)?),
            Task::TlsShow { name } => serde_json::to_value(tls::files::report(&name)),
            Task::GrowFilesystem { name } => serde_json::to_value(filesystem::grow(&name)?),
            Task::Suspend { name } => {
                // No engine serves it on a node with palisade-tiebreaker. I/O that was suspended by hand stays so.
                if tool::state(&name)?.is_some_and(|state| !state.suspended_user) {
                    self.suspended.insert(name.clone());
                    tool::drbdadm(&["suspend-io", &name])?;
                }
                Ok(Value::Null)
            }
            Task::Resume { .. } => return self.release().map(|()| Value::Null),
            Task::LintEdits { name, edits } => serde_json::to_value(edits::lint(&name, &edits)?),
            Task::Describe(name) => serde_json::to_value(describe::describe(name.as_deref())?),
            Task::Overview => serde_json::to_value(overview::Overview::of_this_node()),
            Task::Pools => serde_json::to_value(inventory::local(None)?),
            Task::Collect { hours } => serde_json::to_value(report::collect::files(hours)),
            Task::Tls(task) => return palisade_node::tls::execute(task),
            Task::Upgrade(task) => return palisade_node::upgrade::execute(task),
            Task::Pending(task) => {
                self.has_stored_pending |= matches!(task, pending::Task::Store(_));
                return pending::execute(task);
            }
            Task::Cluster(task) => return palisade_node::cluster::execute(task, &mut self.link_sockets),
            Task::Service(task) => return palisade_node::service::execute(task),
            Task::Fence(task) => serde_json::to_value(palisade_node::fence::execute(&task)?),
            Task::Pacemaker(call) => Ok(Value::from(call.run()?)),
            task => return tasks::execute(task).map(|()| Value::Null),
        };
        Ok(value?)
    }

    /// Resumes I/O first: thawing writes to the device. One failure does not keep the rest frozen.
    fn release(&mut self) -> Result<()> {
        let resumed = std::mem::take(&mut self.suspended).into_iter().map(|name| tasks::resume(&name));
        let thawed = self.frozen.drain(..).map(|at| filesystem::thaw(&at));
        let hook = self.hook.take().into_iter().map(|hook| hook.thaw());
        let transfer = self.transfer.take().into_iter().map(Transfer::close);
        let merge = std::iter::once_with(|| self.merge.release());
        let discards = std::mem::take(&mut self.discards).into_iter();
        let cancelled = discards.map(|(name, peer)| split_brain::cancel_discard(&name, &peer));
        resumed
            .chain(thawed)
            .chain(hook)
            .chain(transfer)
            .chain(cancelled)
            .chain(merge)
            .collect::<Vec<_>>()
            .into_iter()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_task_gets_an_answer_and_silence_is_no_task() {
        let mut output = Vec::new();
        serve(&b"\n\nno JSON\n{\"Fly\":{}}\n"[..], &mut output).unwrap();
        let output = String::from_utf8(output).unwrap();
        assert_eq!(
            output.lines().filter(|line| line.contains("cannot parse the request")).count(),
            2,
            "{output}"
        );
    }
}
