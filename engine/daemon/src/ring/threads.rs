//! Threads for calls that wait: what the ring cannot do itself, or not in one step.
//!
//! They are started when there is work for them and end with the ring. A result comes with a signal on an event
//! descriptor, which the ring waits for beside everything else.

use crate::sys;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// A call that may wait; it owns everything it needs.
pub type Work = Box<dyn FnOnce() -> io::Result<u32> + Send>;

/// Calls that wait at once. More would only queue in front of the disks.
const THREADS_MAX: usize = 32;

/// What ended, by the key it was started with.
pub type Ended = (u64, io::Result<u32>);

#[derive(Default)]
struct State {
    queue: VecDeque<(u64, Work)>,
    ended: Vec<Ended>,
    threads: usize,
    idle: usize,
    closed: bool,
}

struct Shared {
    state: Mutex<State>,
    work: Condvar,
    bell: OwnedFd,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Works until the ring is gone.
    fn serve(&self) {
        let mut state = self.state();
        while !state.closed {
            let Some((key, work)) = state.queue.pop_front() else {
                state.idle += 1;
                state = self.work.wait(state).unwrap_or_else(PoisonError::into_inner);
                state.idle -= 1;
                continue;
            };
            drop(state);
            let result = work();
            state = self.state();
            state.ended.push((key, result));
            sys::ring_bell(self.bell.as_fd());
        }
        state.threads -= 1;
    }
}

/// The threads, as the ring sees them.
pub struct Threads {
    shared: Arc<Shared>,
    name: &'static str,
    max: usize,
}

impl Threads {
    /// No thread yet.
    ///
    /// # Errors
    /// No descriptor is left.
    pub fn new() -> io::Result<Self> {
        Self::named("disk", THREADS_MAX)
    }

    /// Up to `max` threads, for calls that must not occupy those of the ring.
    ///
    /// # Errors
    /// No descriptor is left.
    pub fn named(name: &'static str, max: usize) -> io::Result<Self> {
        let shared = Shared { state: Mutex::default(), work: Condvar::new(), bell: sys::bell()? };
        Ok(Self { shared: Arc::new(shared), name, max })
    }

    /// Readable when something ended.
    pub fn bell(&self) -> BorrowedFd<'_> {
        self.shared.bell.as_fd()
    }

    /// Has a call made.
    pub fn start(&self, key: u64, work: Work) {
        let mut state = self.shared.state();
        state.queue.push_back((key, work));
        if state.idle < state.queue.len() && state.threads < self.max {
            let shared = Arc::clone(&self.shared);
            match std::thread::Builder::new().name(self.name.into()).spawn(move || shared.serve()) {
                Ok(_) => state.threads += 1,
                // Another one takes it when it is free.
                Err(_) if state.threads > 0 => {}
                Err(e) => {
                    if let Some((key, _)) = state.queue.pop_back() {
                        state.ended.push((key, Err(e)));
                        sys::ring_bell(self.shared.bell.as_fd());
                    }
                }
            }
        }
        drop(state);
        self.shared.work.notify_one();
    }

    /// What ended since the last call.
    pub fn ended(&self) -> Vec<Ended> {
        sys::clear_bell(self.shared.bell.as_fd());
        std::mem::take(&mut self.shared.state().ended)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.shared.state().closed = true;
        self.shared.work.notify_all();
    }
}
