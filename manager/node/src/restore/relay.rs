//! A source on another node. A read fails with [`Missing`] until the command has fetched that chunk, and is then retried.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::mpsc::{self, Receiver, Sender};

use anyhow::Result;

use super::blocks::Original;

/// One step reads both ends of the volume.
const CHUNKS_MAX: usize = 2;

/// An offset, and the data there.
pub type Supplied = (u64, Vec<u8>);

#[derive(Debug, thiserror::Error)]
#[error("bytes {0:?} have not arrived")]
pub struct Missing(pub Range<u64>);

pub struct Relay {
    inbox: Receiver<Supplied>,
    chunks: VecDeque<Supplied>,
}

impl Relay {
    pub fn new() -> (Sender<Supplied>, Self) {
        let (sender, inbox) = mpsc::channel();
        (sender, Self { inbox, chunks: VecDeque::new() })
    }
}

impl Original for Relay {
    fn read(&mut self, data: &mut [u8], at: u64) -> Result<()> {
        self.inbox.try_iter().for_each(|chunk| self.chunks.push_front(chunk));
        self.chunks.truncate(CHUNKS_MAX);
        let found = self.chunks.iter().find(|(start, chunk)| (*start, chunk.len()) == (at, data.len()));
        data.copy_from_slice(&found.ok_or(Missing(at..at + data.len() as u64))?.1);
        Ok(())
    }
}
