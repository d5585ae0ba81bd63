//! Holds the source and the volume open on the node that restores, as Primary, until the session ends.
//!
//! The work comes in short steps, so a command that was interrupted stops writing within a second.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::mpsc::Sender;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use palisade_control::Command;
use palisade_os::Deadline;
use palisade_os::file::failed;
use palisade_volume::engines::request;
use palisade_volume::guard::restore::{Kind, Restore};
use palisade_volume::storage::Disk;
use rangemap::RangeSet;
use serde::{Deserialize, Serialize};

use super::blocks::{Blocks, MARKER_BYTES, Original};
use super::relay::{Missing, Relay, Supplied};
use crate::backup::catalog::Backup;
use crate::backup::image::Image;
use crate::backup::repository::Repository;
use crate::reader::{Chunk, Reader};
use crate::{digest, filesystem, snapshot as local, tool};

const STEP_DURATION: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// `bytes` of the backup, or else of this node's snapshot, are restored. A clone has the session's [`Reader`], or else a
    /// [`Relay`].
    Open {
        restore: Restore,
        bytes: u64,
        backup: Option<Box<(Repository, Backup)>>,
        #[serde(default)]
        allows_damage: bool,
        /// Written even where this node has the right data.
        #[serde(default)]
        rewritten: RangeSet<u64>,
    },
    /// Continues to find what differs. It changes nothing.
    Compare,
    /// Takes everything as differing, so that the source is read only once.
    SkipCompare,
    /// Continues to write that.
    Write,
    /// What [`Position::missing`] has asked for.
    Supply(Chunk),
    Close,
}

/// The answer to each step.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    /// Bytes that this pass has dealt with.
    pub done: u64,
    /// Bytes in the chunks that were found to differ.
    pub differing: u64,
    pub is_finished: bool,
    /// After the last write: the bytes that are damaged in the source.
    #[serde(default)]
    pub damaged: RangeSet<u64>,
    /// The pass continues when it has these bytes from another node.
    #[serde(default)]
    pub missing: Option<Range<u64>>,
}

pub struct Transfer {
    restore: Restore,
    /// The disk whose snapshot is open.
    origin: Option<Disk>,
    is_promoted: bool,
    blocks: Option<Blocks>,
    relay: Option<Sender<Supplied>>,
}

pub fn execute(step: Step, transfer: &mut Option<Transfer>, reader: &mut Option<Reader>) -> Result<Position> {
    let pass: fn(&mut Blocks) -> Result<Position> = match step {
        Step::Open { restore, bytes, backup, allows_damage, rewritten } => {
            // From here on the session undoes whatever was done.
            let transfer = transfer.insert(Transfer {
                restore,
                origin: None,
                is_promoted: false,
                blocks: None,
                relay: None,
            });
            let source: Box<dyn Original> = match backup.as_deref() {
                Some((repository, backup)) => Box::new(Image::open(repository, backup, allows_damage)?),
                None if transfer.restore.kind == Kind::Clone => match reader.take() {
                    Some(reader) => Box::new(reader),
                    None => {
                        let (sender, relay) = Relay::new();
                        transfer.relay = Some(sender);
                        Box::new(relay)
                    }
                },
                None => Box::new(transfer.open_snapshot(bytes, digest::total_bytes(&rewritten))?),
            };
            return transfer.open_volume(source, bytes, rewritten).map(|()| Position::default());
        }
        Step::Supply(chunk) => {
            let relay =
                transfer.as_ref().and_then(|open| open.relay.as_ref()).context("no data is awaited")?;
            relay.send((chunk.range.start, chunk.into_data()?))?;
            return Ok(Position::default());
        }
        Step::Close => return transfer.take().map_or(Ok(()), Transfer::close).map(|()| Position::default()),
        Step::Compare => Blocks::compare_next,
        Step::SkipCompare => |blocks: &mut Blocks| Ok(blocks.skip_comparison()),
        Step::Write => Blocks::write_next,
    };
    let blocks = transfer.as_mut().and_then(|open| open.blocks.as_mut()).context("no restore is open")?;
    let deadline = Deadline::after(STEP_DURATION);
    let mut position = Position::default();
    loop {
        position = match pass(blocks) {
            Ok(next) => next,
            Err(why) => {
                return why.downcast().map(|Missing(bytes)| Position { missing: Some(bytes), ..position });
            }
        };
        if position.is_finished || deadline.is_over() {
            return Ok(position);
        }
    }
}

impl Transfer {
    fn open_snapshot(&mut self, bytes: u64, rewritten_bytes: u64) -> Result<File> {
        let Restore { volume, origin, label, .. } = &self.restore;
        let disk = self.origin.insert(local::find_valid(origin, label)?.0);
        if volume == origin {
            // A thick snapshot already holds every block that differs. What it lacks are the markers and the metadata, of
            // which the bitmap is less than 1/1024 of the volume. If it overflowed, both states would be lost.
            disk.reserve_in_snapshot(label, 4 * MARKER_BYTES + bytes / 1024 + rewritten_bytes)?;
        }
        let path = disk.open_snapshot(label)?;
        Ok(File::open(&path).map_err(failed("open", &path))?)
    }

    fn open_volume(&mut self, source: Box<dyn Original>, bytes: u64, rewritten: RangeSet<u64>) -> Result<()> {
        let Restore { volume, is_in_cluster, .. } = &self.restore;
        if !is_in_cluster {
            // Not through drbdsetup's command line, which refuses while the guard is set.
            let promote = || request::order(volume, volume, &Command::Primary { force: false });
            tool::retry_while_opening(|| {
                promote().map_err(|failure| anyhow!("{}", failure.text.trim_end()))
            })?;
            self.is_promoted = true;
        }
        let device = filesystem::device(volume)?;
        // A device that is open exclusively cannot be mounted.
        let open = || File::options().read(true).write(true).custom_flags(nix::libc::O_EXCL).open(&device);
        let target = tool::retry_while_opening(|| Ok(open().map_err(failed("open", &device))?))?;
        self.blocks = Some(Blocks::new(source, target, bytes)?.rewriting(rewritten));
        Ok(())
    }

    pub fn close(mut self) -> Result<()> {
        self.blocks = None;
        let demoted = if self.is_promoted { tool::demote(&self.restore.volume) } else { Ok(()) };
        demoted.and(self.origin.map_or(Ok(()), |disk| disk.close_snapshot(&self.restore.label)))
    }
}
