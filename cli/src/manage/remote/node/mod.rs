//! The part of a command that runs on each node: `palisade volume serve` reads tasks from its standard input.
//!
//! A session ends when its input ends, or when the node that asks has been silent for [`SILENCE_MAX`]: it may have lost
//! its power. What holds up others (the lock, a frozen file system, suspended writes) ends with the session.

pub mod filesystem;
pub mod holders;
mod look;
mod note;
mod remove;
pub mod tool;
pub mod work;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use palisade_pacemaker::lock::{Lock, LockError};
use serde_json::Value;

use crate::manage::remote::message::{Note, Task};
use crate::manage::split_brain::side;
use crate::manage::storage::Disk;
use crate::manage::tls;
use crate::manage::volume::layout::Layout;

/// The asking node sends an empty line more often.
pub const SILENCE_MAX: Duration = Duration::from_secs(10);

/// How long somebody else may take. A session whose node is gone ends sooner.
const LOCK_MAX: Duration = Duration::from_secs(30);

/// No task is longer.
const LINE_BYTES_MAX: u64 = 4 << 20;

/// The volume of a command that was interrupted on this node.
pub fn begun(name: &str) -> Option<Layout> {
    note::read(name).ok().flatten().map(|note| note.layout)
}

/// The notes on this node, unless a command is running: then they may be its own.
pub fn abandoned_notes() -> Vec<Note> {
    // Without notes the lock file is not created.
    if note::all().is_empty() {
        return Vec::new();
    }
    let lock = Lock::take(&lock_folder().join("lock"), Duration::ZERO);
    if matches!(lock, Err(LockError::Held { .. })) { Vec::new() } else { note::all() }
}

fn lock_folder() -> std::path::PathBuf {
    palisade_control::runtime_dir().join("volume")
}

/// What this session holds.
#[derive(Default)]
struct Session {
    lock: Option<Lock>,
    suspended: BTreeSet<String>,
    /// Mount points.
    frozen: Vec<String>,
    snapshots: Vec<Disk>,
    listener: Option<TcpListener>,
}

/// Serves one session.
pub fn serve(input: impl Read + Send + 'static, mut output: impl Write) -> Result<(), String> {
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
        let line = match inbox.recv_timeout(SILENCE_MAX) {
            Ok(line) => line,
            Err(RecvTimeoutError::Disconnected) => break Ok(()),
            Err(RecvTimeoutError::Timeout) => break Err("the node that asks is gone".to_owned()),
        };
        if line.trim_ascii().is_empty() {
            continue;
        }
        let answer = match serde_json::from_slice(&line) {
            Ok(task) => session.carry_out(task),
            Err(e) => Err(format!("the task is not understood: {e}")),
        };
        let mut text = serde_json::to_vec(&answer).unwrap_or_default();
        text.push(b'\n');
        if output.write_all(&text).and_then(|()| output.flush()).is_err() {
            break Ok(());
        }
    };
    let _ = session.release();
    result
}

impl Session {
    fn carry_out(&mut self, task: Task) -> Result<Value, String> {
        let value = match task {
            Task::Lock { who } => return self.take_lock(&who).map(|()| Value::Null),
            Task::Look { name, disk } => serde_json::to_value(look::facts(&name, disk.as_ref())),
            Task::State { name } => serde_json::to_value(tool::state(&name)?),
            Task::CheckRemove { name } => serde_json::to_value(remove::check(&name)?),
            Task::Room { name } => serde_json::to_value(work::room(&name)?),
            Task::File { name } => serde_json::to_value(work::file(&name)?),
            Task::Snapshot { name, label } => {
                let disk = work::own_disk(&name)?;
                let created = disk.snapshot(&label)?;
                self.snapshots.push(disk.snapshot_of(&label));
                Ok(Value::from(created))
            }
            Task::Listen(at) => {
                let listen = |at| TcpListener::bind(at).map_err(|e| format!("cannot listen on {at}: {e}"));
                self.listener = at.map(listen).transpose()?;
                Ok(Value::Null)
            }
            Task::Probe(addresses) => serde_json::to_value(look::unreachable(&addresses)),
            Task::DropSnapshots => {
                self.snapshots.drain(..).try_for_each(|snapshot| snapshot.remove())?;
                Ok(Value::Null)
            }
            Task::Freeze { name } => {
                self.frozen.extend(filesystem::freeze(&name)?);
                Ok(Value::Null)
            }
            Task::Side { name } => serde_json::to_value(side::tell(&name)?),
            Task::Files { name, volume, sectors } => {
                serde_json::to_value(side::files(&name, volume, &sectors)?)
            }
            Task::Copy { name, label, changes } => serde_json::to_value(side::copy(&name, &label, changes)?),
            Task::TlsKey { replace } => serde_json::to_value(tls::side::key(&replace)?),
            Task::TlsShow { name } => serde_json::to_value(tls::side::tell(&name)),
            Task::Stretch { name } => serde_json::to_value(filesystem::stretch(&name)?),
            Task::Suspend { name } => {
                // No engine serves it on a node with palisade-tiebreaker. I/O that was suspended by hand stays so.
                if tool::state(&name)?.is_some_and(|state| !state.suspended_user) {
                    self.suspended.insert(name.clone());
                    tool::drbdadm(&["suspend-io", &name])?;
                }
                Ok(Value::Null)
            }
            Task::Resume { .. } => return self.release().map(|()| Value::Null),
            task => return work::carry_out(task).map(|()| Value::Null),
        };
        value.map_err(|e| e.to_string())
    }

    /// Resumes I/O first: thawing writes to the device. One failure does not keep the rest frozen.
    fn release(&mut self) -> Result<(), String> {
        let resumed = std::mem::take(&mut self.suspended).into_iter().map(|name| work::resume(&name));
        let thawed = self.frozen.drain(..).map(|at| filesystem::thaw(&at));
        resumed.chain(thawed).collect::<Vec<_>>().into_iter().collect()
    }

    fn take_lock(&mut self, who: &str) -> Result<(), String> {
        let folder = lock_folder();
        let owner = folder.join("owner");
        match Lock::take(&folder.join("lock"), LOCK_MAX) {
            Ok(lock) => {
                self.lock = Some(lock);
                // Only for the others' message.
                let _ = std::fs::write(owner, who);
                Ok(())
            }
            Err(LockError::Held { .. }) => {
                let owner = std::fs::read_to_string(owner).unwrap_or_else(|_| "another command".to_owned());
                Err(format!("{owner} is at work there; try again when it has ended"))
            }
            Err(error) => Err(error.to_string()),
        }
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
        assert_eq!(output.lines().filter(|line| line.contains("is not understood")).count(), 2, "{output}");
    }
}
