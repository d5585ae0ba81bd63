//! Holds one point in time of a volume open on a replica, at most until the session ends: a snapshot, or a view of the
//! engine. A view needs nothing from the pool, and does not outlive its engine.

use std::fs::File;
use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};
use palisade_control::{Command, NewView, Payload, SCRUB_CHUNK};
use palisade_os::file::failed;
use palisade_volume::engines::reply::call;
use palisade_volume::storage::Disk;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::backup::Bytes;
use crate::backup::source::Source;
use crate::restore::blocks::Original;
use crate::{message, snapshot as local};

/// One name is enough, because the command reserves the volume.
const VIEW: &str = "palisade-volume-clone";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    OpenSnapshot {
        name: String,
        label: String,
    },
    /// `bytes` is the size of the volume.
    OpenView {
        name: String,
        bytes: u64,
    },
    /// Answer: a [`Chunk`].
    Read(Range<u64>),
    Close,
}

/// At most a MiB on its way to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Chunk {
    pub range: Range<u64>,
    /// `None` stands for zeroes.
    data: Option<Bytes>,
}

pub enum Reader {
    /// The file is `None` once it is closed, which the pool needs first.
    Snapshot {
        disk: Disk,
        label: String,
        file: Option<File>,
    },
    View(Source),
}

impl From<Task> for message::Task {
    fn from(task: Task) -> Self {
        Self::Reader(task)
    }
}

impl Chunk {
    pub fn into_data(self) -> Result<Vec<u8>> {
        let zeroes = zeroes(&self.range)?;
        let Some(Bytes(data)) = self.data else { return Ok(zeroes) };
        ensure!(data.len() == zeroes.len(), "the chunk at byte {} has the wrong size", self.range.start);
        Ok(data)
    }
}

fn zeroes(range: &Range<u64>) -> Result<Vec<u8>> {
    let bytes = range.end.checked_sub(range.start).filter(|bytes| *bytes <= SCRUB_CHUNK);
    Ok(vec![0; bytes.context("invalid range for a chunk")? as usize])
}

pub fn execute(task: Task, held: &mut Option<Reader>) -> Result<Value> {
    match task {
        Task::OpenSnapshot { name, label } => {
            let (disk, _) = local::find_valid(&name, &label)?;
            let path = disk.open_snapshot(&label)?;
            let file = File::open(&path).inspect_err(|_| drop(disk.close_snapshot(&label)));
            *held = Some(Reader::Snapshot { file: Some(file.map_err(failed("open", &path))?), disk, label });
        }
        Task::OpenView { name, bytes } => *held = Some(open_view(name, bytes)?),
        Task::Read(range) => {
            let mut data = zeroes(&range)?;
            held.as_mut().context("nothing is open for reading")?.read(&mut data, range.start)?;
            let data = (data != zeroes(&range)?).then_some(Bytes(data));
            return Ok(serde_json::to_value(Chunk { range, data })?);
        }
        Task::Close => *held = None,
    }
    Ok(Value::Null)
}

fn open_view(name: String, bytes: u64) -> Result<Reader> {
    // A session that was itself killed has left one.
    delete_view(&name);
    let request = NewView {
        name: VIEW.to_owned(),
        directory: None,
        // The engine also keeps a part of the file system free.
        max_size: bytes.saturating_mul(2),
        device: false,
        checkpoint: None,
        since: None,
    };
    let Payload::View(status) = call(&name, Command::CreateView(request))? else {
        bail!("{name}: unexpected reply from the engine");
    };
    let volume = status.volumes.first().context("the view has no volume")?;
    Ok(Reader::View(Source::new(name, VIEW.to_owned(), volume)))
}

fn delete_view(name: &str) {
    let _ = call(name, Command::DeleteView { name: VIEW.to_owned(), force: true });
}

impl Original for Reader {
    fn read(&mut self, data: &mut [u8], at: u64) -> Result<()> {
        match self {
            _ if data.is_empty() => {}
            Self::Snapshot { file, .. } => file.as_mut().context("the snapshot is closed")?.read(data, at)?,
            Self::View(view) => {
                let found = view.read(at..at + data.len() as u64)?;
                data.copy_from_slice(&found.with_context(|| format!("cannot read the disk at byte {at}"))?);
            }
        }
        Ok(())
    }

    fn drop_cache(&self) {
        if let Self::Snapshot { file: Some(file), .. } = self {
            file.drop_cache();
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.drop_cache();
        match self {
            Self::Snapshot { disk, label, file } => {
                *file = None;
                let _ = disk.close_snapshot(label);
            }
            Self::View(view) => delete_view(&view.name),
        }
    }
}
