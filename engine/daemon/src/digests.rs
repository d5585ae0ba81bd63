//! Digests of blocks that are verified or resynced by checksum. They are computed on a thread of their own, because
//! they would hold up the loop.
//!
//! Each turn of the loop hands its blocks over as one batch. A byte on a socket pair tells that the results are there.

use crate::core_api::{DigestAlg, Input, IoError, IoId};
use crate::engine::{Engine, Token};
use crate::ring::{Fd, Op};
use bytes::Bytes;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// Something to digest.
#[derive(Debug)]
struct Job {
    id: IoId,
    alg: DigestAlg,
    data: Bytes,
}

type Results = Vec<(IoId, Bytes)>;

/// The thread, as the loop sees it.
#[derive(Debug)]
struct Worker {
    jobs: Sender<Vec<Job>>,
    results: Receiver<Results>,
    /// Readable when there are results.
    bell: UnixStream,
    fd: Fd,
}

impl Worker {
    /// The thread ends when this is dropped.
    fn start() -> io::Result<Self> {
        let (bell, mut ring) = UnixStream::pair()?;
        bell.set_nonblocking(true)?;
        let fd = Rc::new(OwnedFd::from(bell.try_clone()?));
        let (jobs, wanted) = channel::<Vec<Job>>();
        let (done, results) = channel();
        std::thread::Builder::new().name("digests".into()).spawn(move || {
            for batch in wanted {
                let digest = |j: Job| (j.id, Bytes::from(palisade_core::auth::digest(j.alg, &j.data)));
                let told = done.send(batch.into_iter().map(digest).collect());
                if told.is_err() || ring.write_all(&[0]).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { jobs, results, bell, fd })
    }
}

/// Digests on their way.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    queued: Vec<Job>,
    worker: Option<Worker>,
}

impl Engine {
    pub(crate) fn digest(&mut self, id: IoId, alg: DigestAlg, data: Bytes) {
        // Every volume is scrubbed, and the digest thread would stay for good.
        if self.core.as_ref().is_some_and(|core| core.is_scrub_digest(id)) {
            return self.offload(
                move || Ok(Bytes::from(palisade_core::auth::digest(alg, &data))),
                move |engine, digest| {
                    engine.inbox.push_back(Input::IoDone { id, result: digest.or(Err(IoError)) });
                },
            );
        }
        self.digests.queued.push(Job { id, alg, data });
    }

    /// Hands over what this turn of the loop wants digested.
    pub(crate) fn flush_digests(&mut self) {
        if self.digests.queued.is_empty() {
            return;
        }
        if self.digests.worker.is_none() {
            match Worker::start() {
                Ok(worker) => {
                    self.ring.push(Token::Digests, Op::Poll { fd: Rc::clone(&worker.fd) });
                    self.digests.worker = Some(worker);
                }
                Err(e) => tracing::warn!(
                    "{}: cannot start the digest thread; computing digests in the event loop: {e}",
                    self.name
                ),
            }
        }
        let batch = std::mem::take(&mut self.digests.queued);
        let left = match &self.digests.worker {
            Some(worker) => worker.jobs.send(batch).map_err(|e| e.0).err().unwrap_or_default(),
            None => batch,
        };
        for j in left {
            let digest = Bytes::from(palisade_core::auth::digest(j.alg, &j.data));
            self.inbox.push_back(Input::IoDone { id: j.id, result: Ok(digest) });
        }
    }

    /// The thread has results.
    pub(crate) fn digested(&mut self) {
        let Some(worker) = &mut self.digests.worker else { return };
        let mut bytes = [0; 64];
        // More bytes than these only mean that the poll completes again.
        let _ = worker.bell.read(&mut bytes);
        for (id, digest) in worker.results.try_iter().flatten() {
            self.inbox.push_back(Input::IoDone { id, result: Ok(digest) });
        }
        self.ring.push(Token::Digests, Op::Poll { fd: Rc::clone(&worker.fd) });
    }
}
