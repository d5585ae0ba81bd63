//! Serves the requests of one front end of a view. They run on other threads, so that each gets a reply even if the store
//! or the disk hangs.

use super::image::Image;
use crate::ring::threads::Threads;
use crate::sys;
use palisade_export::{BlockRequest, Errno, Op, Reply};
use palisade_os::Deadline;
use std::collections::HashMap;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Requests that run at a time.
const THREADS_MAX: usize = 4;
/// A request that takes this long fails the view.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which pending requests are checked for a timeout or a failed view.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The requests of one front end, which bounds their number.
pub(super) struct Requests {
    image: Arc<Image>,
    threads: Threads,
    pending: HashMap<u64, Pending>,
}

struct Pending {
    reply: mpsc::Receiver<Reply>,
    deadline: Deadline,
}

impl Requests {
    pub(super) fn new(image: Arc<Image>) -> io::Result<Self> {
        Ok(Self { image, threads: Threads::named("view-read", THREADS_MAX)?, pending: HashMap::new() })
    }

    pub(super) fn start(&mut self, BlockRequest { id, op }: BlockRequest) {
        let (sender, reply) = mpsc::channel();
        self.pending.insert(id, Pending { reply, deadline: Deadline::after(REQUEST_TIMEOUT) });
        // All threads of a failed image may hang, and their queue would grow without a bound.
        if self.image.failure().is_some() {
            return sys::ring_bell(self.threads.bell());
        }
        let image = Arc::clone(&self.image);
        let serve = move || {
            // The request may have timed out.
            let _ = sender.send(serve(&image, &op));
            Ok(0)
        };
        self.threads.start(id, Box::new(serve));
    }

    /// Waits until one of the caller's descriptors is readable, or until [`Self::replies`] may have something.
    pub(super) fn wait(&self, others: &[BorrowedFd<'_>]) -> io::Result<()> {
        let readable: Vec<_> = others.iter().chain([&self.threads.bell()]).map(|fd| (*fd, false)).collect();
        sys::wait_for(&readable, if self.pending.is_empty() { Duration::MAX } else { CHECK_INTERVAL })
    }

    /// The replies that are ready, with the IDs of their requests.
    pub(super) fn replies(&mut self) -> Vec<(u64, Reply)> {
        let ended = self.threads.ended().into_iter();
        let reply = |pending: Pending| pending.reply.try_recv().unwrap_or(Reply::Error(Errno::Io));
        let mut replies: Vec<_> =
            ended.filter_map(|(id, _)| Some((id, reply(self.pending.remove(&id)?)))).collect();
        if self.pending.values().any(|pending| pending.deadline.is_over()) {
            self.image.fail(&format!("a read timed out after {} s", REQUEST_TIMEOUT.as_secs()));
        }
        if self.image.failure().is_some() {
            replies.extend(self.pending.drain().map(|(id, _)| (id, Reply::Error(Errno::Io))));
        }
        replies
    }
}

fn serve(image: &Image, op: &Op) -> Reply {
    let result = match *op {
        Op::Read { offset, len } => image.read(offset..offset + u64::from(len)).map(Reply::Data),
        Op::BlockStatus { offset, len, .. } => image.status(offset..offset + len).map(Reply::Status),
        Op::Flush => Ok(Reply::Done),
        Op::Write { .. } | Op::Discard { .. } | Op::WriteZeroes { .. } => Ok(Reply::Error(Errno::Perm)),
    };
    result.unwrap_or_else(|why| {
        // The failure of an image was logged once.
        if image.failure().is_none() {
            tracing::warn!("a read of a view failed: {why}");
        }
        Reply::Error(Errno::Io)
    })
}
