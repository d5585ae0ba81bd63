//! What waits for the link. All streams of a connection share its `memlimit`; each may always keep a little, so that DRBD's
//! control stream goes on while the data stream fills the rest.

use crate::packet::DATA_MAX;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// What a stream may keep whatever the others have.
const RESERVE: u64 = 2 * DATA_MAX as u64;
/// First size of a block in an empty backlog.
const BLOCK_MIN: usize = 4 << 10;

/// The memory of a connection.
#[derive(Debug, Default)]
pub struct Budget {
    limit: AtomicU64,
    used: AtomicU64,
    room: Notify,
}

impl Budget {
    /// Changes the limit. What is there already stays.
    pub fn limit_to(&self, bytes: u64) {
        self.limit.store(bytes, Ordering::Relaxed);
        self.room.notify_waiters();
    }

    /// Bytes in use.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    fn try_take(&self, bytes: u64, at_any_rate: bool) -> bool {
        let limit = self.limit.load(Ordering::Relaxed);
        let fits = |used: u64| (at_any_rate || used + bytes <= limit).then_some(used + bytes);
        self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, fits).is_ok()
    }

    fn give_back(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
        self.room.notify_waiters();
    }
}

/// The bytes of one stream on their way to the link, in order.
#[derive(Debug)]
pub struct Backlog {
    budget: Arc<Budget>,
    state: Mutex<State>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<Block>,
    /// Taken, and not sent yet: when the first byte came, and the memory.
    leaving: VecDeque<(Instant, u64)>,
    held: u64,
    ended: bool,
}

/// Never grows, so its memory is what it was counted with.
#[derive(Debug)]
struct Block {
    bytes: Vec<u8>,
    room: usize,
    since: Instant,
}

impl Backlog {
    /// An empty one.
    pub fn new(budget: Arc<Budget>) -> Self {
        Self { budget, state: Mutex::default(), filled: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds bytes behind the others; waits while there is no memory for them.
    pub async fn push(&self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let mut room = pin!(self.budget.room.notified());
            // From here on no change is missed.
            room.as_mut().enable();
            match self.add(bytes) {
                0 => room.await,
                count => {
                    self.filled.notify_one();
                    bytes = bytes.get(count..).unwrap_or_default();
                }
            }
        }
    }

    /// Adds what fits into one block; 0 if there is no memory.
    fn add(&self, bytes: &[u8]) -> usize {
        let mut state = self.state();
        if let Some(last) = state.waiting.back_mut().filter(|last| last.bytes.len() < last.room) {
            let count = bytes.len().min(last.room - last.bytes.len());
            last.bytes.extend_from_slice(bytes.get(..count).unwrap_or_default());
            return count;
        }
        let room = if state.waiting.is_empty() { bytes.len().clamp(BLOCK_MIN, DATA_MAX) } else { DATA_MAX };
        let memory = room as u64;
        if !self.budget.try_take(memory, state.held + memory <= RESERVE) {
            return 0;
        }
        state.held += memory;
        let count = bytes.len().min(room);
        let mut block = Vec::with_capacity(room);
        block.extend_from_slice(bytes.get(..count).unwrap_or_default());
        state.waiting.push_back(Block { bytes: block, room, since: Instant::now() });
        count
    }

    /// Nothing more will come.
    pub fn end(&self) {
        self.state().ended = true;
        self.filled.notify_one();
    }

    /// The next bytes, at most [`DATA_MAX`]; waits for them. `None`: the end. Their memory counts until [`Self::sent`].
    pub async fn take(&self) -> Option<Vec<u8>> {
        loop {
            {
                let mut state = self.state();
                if let Some(block) = state.waiting.pop_front() {
                    state.leaving.push_back((block.since, block.room as u64));
                    return Some(block.bytes);
                }
                if state.ended {
                    return None;
                }
            }
            self.filled.notified().await;
        }
    }

    /// The first bytes that were taken are on the link.
    pub fn sent(&self) {
        let mut state = self.state();
        if let Some((_, memory)) = state.leaving.pop_front() {
            state.held -= memory;
            self.budget.give_back(memory);
        }
    }

    /// Bytes that wait, as memory.
    pub fn held(&self) -> u64 {
        self.state().held
    }

    /// How long the oldest byte has waited.
    pub fn behind(&self) -> Duration {
        let state = self.state();
        let first = state.leaving.front().map(|(since, _)| *since);
        first
            .or_else(|| state.waiting.front().map(|block| block.since))
            .map_or(Duration::ZERO, |at| at.elapsed())
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.budget.give_back(self.held());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::task::{Context, Poll, Waker};

    fn is_done(future: std::pin::Pin<&mut impl Future<Output = ()>>) -> bool {
        matches!(future.poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(()))
    }

    #[tokio::test]
    async fn bytes_keep_their_order_and_leave_nothing_behind() {
        let budget = Arc::new(Budget::default());
        budget.limit_to(1 << 20);
        let backlog = Backlog::new(Arc::clone(&budget));
        let bytes: Vec<u8> = (0..500_000_u32).map(|n| (n % 251) as u8).collect();
        for piece in bytes.chunks(7001) {
            backlog.push(piece).await;
        }
        backlog.end();
        assert!(budget.used() >= 500_000 && budget.used() <= 1 << 20, "{}", budget.used());
        let mut taken = Vec::new();
        while let Some(piece) = backlog.take().await {
            assert!(piece.len() <= DATA_MAX);
            taken.extend(piece);
            backlog.sent();
        }
        assert!(taken == bytes);
        assert_eq!((budget.used(), backlog.behind()), (0, Duration::ZERO));
    }

    #[tokio::test]
    async fn a_full_stream_waits_and_another_one_does_not() {
        let budget = Arc::new(Budget::default());
        budget.limit_to(1 << 20);
        let (data, control) = (Backlog::new(Arc::clone(&budget)), Backlog::new(Arc::clone(&budget)));
        let much = vec![1; 4 << 20];
        let mut push = pin!(data.push(&much));
        assert!(!is_done(push.as_mut()));
        assert!(budget.used() <= 1 << 20);
        assert!(
            is_done(pin!(control.push(&[2; 1000])).as_mut()),
            "the control stream waits for the data stream"
        );
        assert_eq!(control.take().await, Some(vec![2; 1000]));
        control.sent();

        let before = data.held();
        data.take().await.unwrap();
        assert_eq!(data.held(), before, "what is not sent yet takes memory");
        data.sent();
        assert!(!is_done(push.as_mut()));
        assert_eq!(data.held(), before, "the next bytes took the room");
        budget.limit_to(8 << 20);
        assert!(is_done(push.as_mut()), "a higher limit lets it go on");
        drop(control);
        assert_eq!(budget.used(), data.held());
    }
}
