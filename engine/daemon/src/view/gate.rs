//! The one way from the core to the data area of a disk: replicated, local and resync writes, discards and zeroing.
//!
//! A write waits here while a view saves the blocks that it would overwrite. It never waits so long that the core or a
//! peer would give up on the disk: the view fails first.

use super::image::Image;
use crate::core_api::{IoId, NodeId, Time, VolumeNr};
use crate::disk::Backing;
use crate::engine::{Engine, Token};
use crate::ring::threads::Threads;
use crate::ring::{Fd, Key, Op};
use bytes::Bytes;
use palisade_metadata::SECTOR_SIZE;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A view fails if writes wait for it and it saves nothing for this long.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// It also fails if it makes progress, but one write waits this long.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);
/// Copies at a time, for each volume of a view.
const COPIES_MAX: usize = 16;

/// A change of the data area.
#[derive(Debug)]
pub(crate) struct Write {
    pub id: IoId,
    pub vnr: VolumeNr,
    sector: u64,
    content: Content,
    /// When it first had to wait.
    held_since: Option<Time>,
}

/// What a [`Write`] puts on the disk.
#[derive(Debug)]
pub(crate) enum Content {
    Data { data: Bytes, fua: bool },
    Zeroes { len: u32, unmap: bool },
}

/// The threads that save old blocks for one image, and the writes that wait for them. The core bounds their number.
pub(super) struct Copier {
    serial: u64,
    threads: Threads,
    bell: Fd,
    /// The pending poll of the bell. There is one while writes wait.
    poll: Option<Key>,
    /// By ID, which is oldest first.
    waiting: BTreeMap<u64, Write>,
    /// When a copy last finished, or the first write began to wait.
    progress: Time,
}

impl Write {
    pub(crate) fn new(id: IoId, vnr: VolumeNr, sector: u64, content: Content) -> Self {
        Self { id, vnr, sector, content, held_since: None }
    }

    pub(crate) fn range(&self) -> Range<u64> {
        let len = match &self.content {
            Content::Data { data, .. } => data.len() as u64,
            Content::Zeroes { len, .. } => u64::from(*len),
        };
        self.sector * SECTOR_SIZE..self.sector * SECTOR_SIZE + len
    }
}

impl Copier {
    pub(super) fn new(serial: u64) -> io::Result<Self> {
        let threads = Threads::named("view-copy", COPIES_MAX)?;
        let bell = Rc::new(threads.bell().try_clone_to_owned()?);
        Ok(Self { serial, threads, bell, poll: None, waiting: BTreeMap::new(), progress: Time(0) })
    }

    fn start(&mut self, image: &Arc<Image>, range: Range<u64>, mut write: Write, now: Time) {
        if self.waiting.is_empty() {
            self.progress = now;
        }
        let image = Arc::clone(image);
        let save = move || {
            image.save(range);
            Ok(0)
        };
        self.threads.start(write.id.0, Box::new(save));
        write.held_since.get_or_insert(now);
        self.waiting.insert(write.id.0, write);
    }

    /// When the view fails, unless a copy finishes before.
    fn deadline(&self, hold_timeout: impl FnOnce() -> Duration) -> Option<Time> {
        let oldest = self.waiting.values().next()?.held_since?;
        Some((self.progress + STALL_TIMEOUT).min(oldest + hold_timeout()))
    }
}

impl Engine {
    /// Submits a write, or holds it back. One that was held comes here again, until no view needs anything of it.
    pub(crate) fn write_data(&mut self, write: Write) {
        let Some(mut write) = self.pass_undo(write) else { return };
        if self.views.creation.is_some() {
            write.held_since.get_or_insert(self.now());
            return self.views.paused.push(write);
        }
        let (vnr, range) = (write.vnr, write.range());
        let mut volumes = self.views.volumes_mut().filter(|volume| volume.vnr == vnr);
        let needy = volumes.find_map(|volume| Some((volume.image.unsaved(range.clone())?, volume)));
        drop(volumes);
        let Some((unsaved, volume)) = needy else { return self.submit(write) };
        let copier = &mut volume.copier;
        copier.start(&volume.image, unsaved, write, Time(crate::sys::now_ns()));
        copier.poll.get_or_insert_with(|| {
            self.ring.push(Token::Copied(copier.serial), Op::Poll { fd: Rc::clone(&copier.bell) })
        });
    }

    fn submit(&mut self, write: Write) {
        self.checkpoints.mark(write.vnr, write.range());
        let Some(backing) = self.backings.get(&write.vnr) else {
            return self.disk_done(Backing::missing(write.id));
        };
        let job = match write.content {
            Content::Data { data, fua } => backing.write(write.id, write.sector, data, fua),
            Content::Zeroes { len, unmap } => backing.zero(write.id, write.sector, len, unmap),
        };
        self.start_disk(job);
    }

    /// Copies have finished.
    pub(crate) fn copied(&mut self, serial: u64) {
        let now = self.now();
        let Some(volume) = self.views.volumes_mut().find(|volume| volume.copier.serial == serial) else {
            return;
        };
        let copier = &mut volume.copier;
        let mut ready = Vec::new();
        for (id, result) in copier.threads.ended() {
            if let Err(e) = result {
                volume.image.fail(&format!("cannot start a thread: {e}"));
            }
            copier.progress = now;
            ready.extend(copier.waiting.remove(&id));
        }
        copier.poll = (!copier.waiting.is_empty())
            .then(|| self.ring.push(Token::Copied(serial), Op::Poll { fd: Rc::clone(&copier.bell) }));
        ready.into_iter().for_each(|write| self.write_data(write));
    }

    /// Releases the writes that wait for a failed image. Its copies may never finish.
    pub(super) fn release_failed(&mut self) {
        let mut ready = Vec::new();
        for volume in self.views.volumes_mut().filter(|volume| volume.image.failure().is_some()) {
            ready.extend(std::mem::take(&mut volume.copier.waiting).into_values());
            if let Some(key) = volume.copier.poll.take() {
                self.ring.push(Token::Nobody, Op::Cancel { key });
            }
        }
        ready.into_iter().for_each(|write| self.write_data(write));
    }

    /// When [`Self::view_timers`] has something to do.
    pub(crate) fn view_deadline(&self) -> Option<Time> {
        let copies = self.views.volumes().filter_map(|v| v.copier.deadline(|| self.hold_timeout(v.vnr)));
        copies.chain(self.views.creation.as_ref().map(|creation| creation.until)).min()
    }

    /// Fails the views that have kept writes waiting for too long.
    pub(crate) fn view_timers(&mut self, now: Time) {
        if self.view_deadline().is_none_or(|deadline| deadline > now) {
            return;
        }
        for volume in self.views.volumes() {
            if volume.copier.deadline(|| self.hold_timeout(volume.vnr)).is_some_and(|at| at <= now) {
                volume.image.fail("timed out saving old blocks; their directory or the disk is too slow");
            }
        }
        self.release_failed();
        if self.views.creation.as_ref().is_some_and(|creation| creation.until <= now) {
            self.abort_creation("timed out waiting for the disk to complete its writes");
        }
    }

    /// How long a write may be held. It stays well within `disk-timeout`, and within the time after which a Primary
    /// with this node's options disconnects it.
    pub(super) fn hold_timeout(&self, vnr: VolumeNr) -> Duration {
        let Some(core) = &self.core else { return HOLD_TIMEOUT };
        let nets = self.local.peers.keys().filter_map(|id| core.net_config(NodeId::new(*id)?));
        let timeouts = nets.map(|net| net.timeout * net.ko_count).chain([core.disk_timeout(vnr)]);
        timeouts
            .filter(|timeout| !timeout.is_zero())
            .map(|timeout| timeout / 4)
            .fold(HOLD_TIMEOUT, Duration::min)
    }
}
