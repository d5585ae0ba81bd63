//! The progress of work that counts its own bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{Progress, Work};

/// It is shown until it is dropped.
pub struct Counter {
    done: Arc<AtomicU64>,
    _progress: Progress,
}

impl Counter {
    pub fn start(about: String, bytes: u64) -> Self {
        let done = Arc::new(AtomicU64::new(0));
        let shown = Arc::clone(&done);
        let look = move || vec![Work::moves(about.clone(), shown.load(Ordering::Relaxed), bytes)];
        Self { done, _progress: Progress::anywhere(look) }
    }

    pub fn set(&self, done: u64) {
        self.done.store(done, Ordering::Relaxed);
    }
}
