//! Reads the view of a backup. restic gets no byte of a piece before all of it has matched its digest.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail, ensure};
use palisade_control::{Command, Payload, SCRUB_CHUNK, ViewVolume};
use palisade_export::nbd::{CONTEXT_DIRTY_BITMAP, Client};
use palisade_metadata::scrub::{Digest, Record};
use palisade_volume::engines::reply::call;
use rangemap::RangeSet;

use super::fuse::Data;
use super::pieces::Pieces;
use crate::digest;

/// restic reads two files at a time by default.
const OPEN_PIECES_MAX: usize = 16;

pub struct Source {
    /// Of the volume.
    pub name: String,
    pub view: String,
    pub pieces: Pieces,
    volume: u16,
    socket: PathBuf,
    /// Each read that is in progress has a connection of its own.
    idle: Mutex<Vec<Client>>,
    read: Mutex<RangeSet<u64>>,
}

/// The pieces with the content that [`super::proof`] has chosen.
pub struct Checked {
    source: Arc<Source>,
    digests: Vec<Digest>,
    /// The pieces that restic has not read to their end.
    open: Mutex<BTreeMap<u64, Vec<u8>>>,
    requests: Sender<Wanted>,
}

/// A piece that has to come from another replica. Its read waits for `reply`.
pub struct Wanted {
    pub piece: u64,
    pub digest: Digest,
    pub reply: Sender<Vec<u8>>,
}

impl Source {
    pub fn new(name: String, view: String, volume: &ViewVolume) -> Self {
        let (pieces, socket) = (Pieces::of(volume.size), volume.socket.clone());
        Self {
            name,
            view,
            pieces,
            volume: volume.volume,
            socket,
            idle: Mutex::default(),
            read: Mutex::default(),
        }
    }

    /// Returns `None` if the disk fails the read, and an error if the view is lost.
    pub fn read(&self, bytes: Range<u64>) -> Result<Option<Vec<u8>>> {
        ensure!(!bytes.is_empty() && bytes.end <= self.pieces.bytes, "the replicas differ in size");
        let (mut data, idle) = (vec![0; (bytes.end - bytes.start) as usize], lock(&self.idle).pop());
        let read = idle.map_or_else(|| Client::connect(&self.socket, None), Ok).and_then(|mut client| {
            let mut parts =
                data.chunks_mut(SCRUB_CHUNK as usize).zip(bytes.clone().step_by(SCRUB_CHUNK as usize));
            parts.try_for_each(|(part, at)| client.read_at(part, at)).map(|()| client)
        });
        let Ok(client) = read else {
            let failed = || format!("cannot read '{}' at byte {}", self.name, bytes.start);
            return self.check_view().with_context(failed).map(|()| None);
        };
        lock(&self.idle).push(client);
        lock(&self.read).insert(bytes);
        Ok(Some(data))
    }

    /// How much of the volume was read, however often.
    pub fn bytes_read(&self) -> u64 {
        digest::total_bytes(&lock(&self.read))
    }

    /// Calls `found` with each range that was written between a checkpoint and the view.
    pub fn changes(&self, checkpoint: &str, found: impl FnMut(Range<u64>)) -> Result<()> {
        Client::connect(&self.socket, Some(&format!("{CONTEXT_DIRTY_BITMAP}{checkpoint}")))
            .and_then(|mut client| client.dirty(found))
            .context("cannot read the changed blocks")
    }

    /// What the last scrub has recorded for each piece.
    pub fn scrub_records(&self, pieces: Range<u64>) -> Result<Vec<Record>> {
        let per_piece = self.pieces.piece_bytes / SCRUB_CHUNK;
        let [first, end] = [pieces.start, pieces.end]
            .map(|piece| piece.saturating_mul(per_piece).min(self.pieces.bytes.div_ceil(SCRUB_CHUNK)));
        let count = u16::try_from(end.saturating_sub(first)).context("too many pieces in one request")?;
        let request = Command::ScrubRecords { view: self.view.clone(), volume: self.volume, first, count };
        let mut records = match call(&self.name, request) {
            Ok(Payload::ScrubRecords(words)) => words.into_iter().map(Record).collect(),
            _ => self.check_view().map(|()| Vec::new())?,
        };
        records.resize(count.into(), Record::UNKNOWN);
        Ok(records.chunks(per_piece as usize).map(digest::record_of).collect())
    }

    /// The engine knows more than an error number can say.
    fn check_view(&self) -> Result<()> {
        let Ok(Payload::Views(list)) = call(&self.name, Command::ListViews) else {
            bail!("the volume has gone down on this node");
        };
        let view =
            list.views.into_iter().find(|view| view.name == self.view).context("its view was deleted")?;
        view.volumes
            .into_iter()
            .find_map(|volume| volume.failure)
            .map_or(Ok(()), |why| bail!("its view has failed: {why}"))
    }
}

impl Checked {
    pub fn new(source: Arc<Source>, digests: Vec<Digest>) -> (Self, Receiver<Wanted>) {
        let (requests, wanted) = mpsc::channel();
        (Self { source, digests, open: Mutex::default(), requests }, wanted)
    }

    fn load(&self, piece: u64) -> Result<Vec<u8>> {
        let digest = *self.digests.get(piece as usize).context("a piece was not compared")?;
        let is_right = |data: &Vec<u8>| digest::of(data) == digest;
        let fetch = || {
            let (reply, data) = mpsc::channel();
            self.requests.send(Wanted { piece, digest, reply }).ok()?;
            data.recv().ok().filter(is_right)
        };
        let own = self.source.read(self.source.pieces.range(piece))?;
        own.filter(is_right)
            .or_else(fetch)
            .with_context(|| format!("piece {piece} does not match its digest"))
    }
}

impl Data for Checked {
    fn read(&self, data: &mut [u8], at: u64) -> Result<()> {
        let piece_bytes = self.source.pieces.piece_bytes;
        let (piece, start) = (at / piece_bytes, (at % piece_bytes) as usize);
        let open = lock(&self.open).remove(&piece);
        let (whole, end) = (open.map_or_else(|| self.load(piece), Ok)?, start + data.len());
        data.copy_from_slice(whole.get(start..end).context("a read crosses the end of a piece")?);
        let mut open = lock(&self.open);
        if end < whole.len() && open.len() < OPEN_PIECES_MAX {
            open.insert(piece, whole);
        }
        Ok(())
    }

    fn digest(&self, piece: u64) -> Digest {
        self.digests.get(piece as usize).copied().unwrap_or_default()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
