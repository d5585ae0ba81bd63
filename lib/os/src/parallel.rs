//! Works on many items at the same time, where the work is mostly waiting.

use std::sync::{Mutex, PoisonError, mpsc};

/// Beyond that, programs that start at once only take the processor from each other.
const THREADS_MAX: usize = 16;

/// Does the same with each item, with some of them at a time. The results have the order of the items.
pub fn parallel_map<T: Send, R: Send>(items: Vec<T>, run: impl Fn(T) -> R + Sync) -> Vec<R> {
    let threads = items.len().min(THREADS_MAX);
    if threads < 2 {
        return items.into_iter().map(run).collect();
    }
    let waiting = Mutex::new(items.into_iter().enumerate());
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
    let mut results: Vec<(usize, R)> = std::thread::scope(|scope| {
        let work = || std::iter::from_fn(|| next().map(|(at, item)| (at, run(item)))).collect::<Vec<_>>();
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let ended = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
        ended.flat_map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    });
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Starts work that may hang. The caller decides how long to wait for its result.
pub fn in_background<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> mpsc::Receiver<T> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(work()));
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;

    #[test]
    fn items_are_dealt_with_at_the_same_time_and_keep_their_order() {
        let together = Barrier::new(THREADS_MAX);
        let doubled = parallel_map((0..2 * THREADS_MAX).collect(), |n| {
            together.wait();
            n * 2
        });
        assert_eq!(doubled, (0..2 * THREADS_MAX).map(|n| n * 2).collect::<Vec<_>>());
        assert_eq!(parallel_map(vec![3], |n| n + 1), [4]);
    }
}
