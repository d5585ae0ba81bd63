//! Gives each lab a CPU of its own, so that its timing does not depend on what the other labs do.

use crate::Error;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::{Pid, Uid};
use std::fs::{File, TryLockError};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

const THIS_THREAD: Pid = Pid::from_raw(0);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// CPUs that no other test uses, in any process, until this is dropped.
#[derive(Debug)]
pub struct Turn {
    _locks: Vec<File>,
}

impl Turn {
    /// Waits for a free CPU, and restricts the calling thread to it. All threads and processes that it starts inherit that.
    ///
    /// # Errors
    /// [`Error::NotRoot`], or the CPU cannot be locked or selected.
    pub fn take() -> Result<Self, Error> {
        let cpus = cpus()?;
        loop {
            for &cpu in &cpus {
                let lock = open_lock(cpu)?;
                match lock.try_lock() {
                    Ok(()) => {
                        let mut only = CpuSet::new();
                        only.set(cpu)?;
                        sched_setaffinity(THIS_THREAD, &only)?;
                        return Ok(Self { _locks: vec![lock] });
                    }
                    Err(TryLockError::WouldBlock) => {}
                    Err(TryLockError::Error(source)) => return Err(failed(cpu)(source)),
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits for all CPUs.
    ///
    /// # Errors
    /// As [`Turn::take`].
    pub fn alone() -> Result<Self, Error> {
        let lock = |cpu| open_lock(cpu).and_then(|lock| lock.lock().map(|()| lock).map_err(failed(cpu)));
        // All callers lock in the same order, so they cannot deadlock.
        Ok(Self { _locks: cpus()?.into_iter().map(lock).collect::<Result<_, _>>()? })
    }
}

fn cpus() -> Result<Vec<usize>, Error> {
    if !Uid::effective().is_root() {
        return Err(Error::NotRoot);
    }
    let allowed = sched_getaffinity(THIS_THREAD)?;
    Ok((0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)).collect())
}

fn lock_path(cpu: usize) -> PathBuf {
    format!("/run/palisade-tests-cpu{cpu}.lock").into()
}

fn open_lock(cpu: usize) -> Result<File, Error> {
    File::create(lock_path(cpu)).map_err(failed(cpu))
}

fn failed(cpu: usize) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::File { path: lock_path(cpu), source }
}
