//! The requests of one device. The engine's ring carries the commands; nothing here waits.
//!
//! Each tag has one command at the kernel, or a request at the engine. Payloads are copied from and to the request
//! when the engine takes and answers it, but for reads that a disk carries out in the request's own [`Pages`].

use super::buffer::UblkBuffer;
use super::memory::Descriptions;
use super::proto::{
    COMMIT_AND_FETCH, FETCH, IO_FUA, IO_NO_UNMAP, IoCommand, IoDescription, OP_DISCARD, OP_FLUSH, OP_READ,
    OP_WRITE, OP_WRITE_ZEROES, payload_position,
};
use crate::{BlockRequest, BufferPool, Errno, Loans, Op, Pages, Reply, RingCommand, Settled, Target};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

const SECTOR: u64 = 512;

/// The current owner of a tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TagState {
    /// Its command waits for a request.
    Kernel,
    /// The engine has a request, of this many bytes to read or write.
    Engine { payload: u32 },
    /// The device is gone.
    Gone,
}

/// The character device of a queue and its memory.
#[derive(Debug)]
struct Open {
    file: Arc<File>,
    descriptions: Descriptions,
}

#[derive(Debug)]
pub(super) struct Queue {
    /// Until the kernel has given every command back.
    open: Option<Open>,
    pool: BufferPool,
    tag_states: Vec<TagState>,
    commands: VecDeque<RingCommand>,
    /// The driver lets this device's pages be registered.
    lends: bool,
    loans: Loans,
    /// Every request fails.
    failing: bool,
}

impl Queue {
    /// Begins to fetch requests. `lends`: their pages can be registered.
    pub fn new(file: File, depth: u16, lends: bool, pool: BufferPool) -> io::Result<Self> {
        let descriptions = Descriptions::map(&file, depth)?;
        let open = Some(Open { file: Arc::new(file), descriptions });
        let tag_states = vec![TagState::Kernel; usize::from(depth)];
        let mut queue = Self {
            open,
            pool,
            tag_states,
            commands: VecDeque::new(),
            lends,
            loans: Loans::default(),
            failing: false,
        };
        (0..depth).for_each(|tag| queue.push(FETCH, tag, 0));
        Ok(queue)
    }

    pub fn next_command(&mut self) -> Option<RingCommand> {
        while let Some((id, reply)) = self.loans.next_due() {
            self.complete(id, reply);
        }
        self.commands.pop_front()
    }

    /// The pages of a read that the engine has, for a disk to fill.
    pub fn pages(&mut self, id: u64) -> Option<Arc<Pages>> {
        let tag = u16::try_from(id).ok()?;
        let TagState::Engine { payload } = *self.tag_states.get(usize::from(tag))? else { return None };
        let file = &self.open.as_ref().filter(|_| self.lends)?.file;
        self.loans
            .lend(id, payload as usize, || Some(Target::Ublk(UblkBuffer { file: Arc::clone(file), tag })))
    }

    /// Whether the kernel has let go of the device.
    pub fn is_gone(&self) -> bool {
        self.open.is_none()
    }

    /// From now on every request fails, those that the engine has, too.
    pub fn fail(&mut self) {
        self.failing = true;
        for tag in 0..self.tag_states.len() as u16 {
            self.complete(tag.into(), Reply::Error(Errno::Io));
        }
    }

    fn push(&mut self, operation: u32, tag: u16, result: i32) {
        if let Some(open) = &self.open {
            let bytes = IoCommand { queue: 0, tag, result, address: 0 }.bytes();
            self.commands.push_back(RingCommand { file: Arc::clone(&open.file), operation, bytes, tag });
        }
    }

    /// A command has ended: the kernel has a request, or lets go of the device.
    pub fn ended(&mut self, tag: u16, result: i32) -> Option<BlockRequest> {
        let tag_state = self.tag_states.get_mut(usize::from(tag))?;
        if result != 0 {
            *tag_state = TagState::Gone;
            if self.tag_states.iter().all(|tag_state| *tag_state == TagState::Gone) {
                self.open = None;
            }
            return None;
        }
        let open = self.open.as_ref()?;
        let described = open.descriptions.get(tag)?;
        let op = if self.failing { Err(Errno::Io) } else { take(open, &self.pool, tag, described) };
        *tag_state = TagState::Engine { payload: op.as_ref().map_or(0, |op| op.payload_len() as u32) };
        match op {
            Ok(op) => Some(BlockRequest { id: tag.into(), op }),
            Err(errno) => {
                self.complete(tag.into(), Reply::Error(errno));
                None
            }
        }
    }

    /// Answers a request, and fetches the next one of its tag.
    pub fn complete(&mut self, id: u64, reply: Reply) {
        let Ok(tag) = u16::try_from(id) else { return };
        let Some(TagState::Engine { payload }) = self.tag_states.get(usize::from(tag)).copied() else {
            return;
        };
        let reply = match self.loans.settle(id, reply) {
            None => return,
            Some(Settled::Filled) => Reply::Done,
            Some(Settled::Reply(reply)) => reply,
        };
        let result = match reply {
            Reply::Data(data) if data.len() == payload as usize => match &self.open {
                Some(open) => match open.file.write_all_at(&data, payload_position(tag)) {
                    Ok(()) => payload as i32,
                    Err(error) => {
                        tracing::error!(%error, "Cannot copy read data to the kernel.");
                        -libc::EIO
                    }
                },
                None => return,
            },
            Reply::Done => payload as i32,
            Reply::Error(errno) => -errno.linux(),
            Reply::Data(_) | Reply::Status(_) => -libc::EIO,
        };
        self.tag_states[usize::from(tag)] = TagState::Kernel;
        self.push(COMMIT_AND_FETCH, tag, result);
    }
}

/// What a request asks for. Its payload is copied.
fn take(open: &Open, pool: &BufferPool, tag: u16, described: IoDescription) -> Result<Op, Errno> {
    let IoDescription { op_flags, sectors, start, .. } = described;
    let (offset, len) = (start.saturating_mul(SECTOR), u64::from(sectors) * SECTOR);
    let fua = op_flags & IO_FUA != 0;
    Ok(match op_flags as u8 {
        OP_READ => Op::Read { offset, len: u32::try_from(len).map_err(|_| Errno::Invalid)? },
        OP_WRITE => {
            let mut data = pool.alloc(usize::try_from(len).map_err(|_| Errno::Invalid)?);
            open.file.read_exact_at(&mut data, payload_position(tag)).map_err(|error| {
                tracing::error!(%error, "Cannot copy write data from the kernel.");
                Errno::Io
            })?;
            Op::Write { offset, data: data.freeze(), fua }
        }
        OP_FLUSH => Op::Flush,
        OP_DISCARD => Op::Discard { offset, len, fua },
        OP_WRITE_ZEROES => {
            Op::WriteZeroes { offset, len, may_unmap: op_flags & IO_NO_UNMAP == 0, fua, fast: false }
        }
        _ => return Err(Errno::NotSupported),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::pages::BYTES_MIN;
    use bytes::Bytes;

    const BYTES: u32 = 256 << 10;

    /// A queue whose driver is a file, with a read of so many bytes as its first request.
    fn reading(bytes: u32, lends: bool) -> (File, Queue) {
        let file = tempfile::tempfile().unwrap();
        file.set_len(1 << 40).unwrap();
        file.write_all_at(&(bytes / 512).to_ne_bytes(), 4).unwrap();
        let mut queue = Queue::new(file.try_clone().unwrap(), 2, lends, BufferPool::new(0)).unwrap();
        while queue.next_command().is_some() {}
        assert_eq!(queue.ended(0, 0), Some(BlockRequest { id: 0, op: Op::Read { offset: 0, len: bytes } }));
        (file, queue)
    }

    /// What the driver is told about the first request, if it is answered.
    fn answer(queue: &mut Queue) -> Option<i32> {
        let command = queue.next_command()?;
        assert_eq!((command.operation, command.tag), (COMMIT_AND_FETCH, 0));
        Some(i32::from_ne_bytes(command.bytes[4..8].try_into().unwrap()))
    }

    #[test]
    fn what_a_disk_has_filled_is_answered_without_data() {
        let (_file, mut queue) = reading(BYTES, true);
        let pages = queue.pages(0).unwrap();
        assert_eq!(pages.bytes(), BYTES);
        assert!(queue.pages(0).is_none() && queue.pages(1).is_none() && queue.pages(2).is_none());
        pages.set_filled();
        drop(pages);
        queue.complete(0, Reply::Data(Bytes::new()));
        assert_eq!(answer(&mut queue), Some(BYTES as i32));
    }

    #[test]
    fn pages_that_nobody_has_filled_are_never_shown() {
        let (_file, mut queue) = reading(BYTES, true);
        drop(queue.pages(0).unwrap());
        queue.complete(0, Reply::Data(Bytes::new()));
        assert_eq!(answer(&mut queue), Some(-libc::EIO));
    }

    #[test]
    fn an_answer_waits_for_a_disk_that_may_still_write() {
        let (file, mut queue) = reading(BYTES, true);
        let pages = queue.pages(0).unwrap();
        queue.complete(0, Reply::Data(vec![7; BYTES as usize].into()));
        assert_eq!(answer(&mut queue), None);
        drop(pages);
        assert_eq!(answer(&mut queue), Some(BYTES as i32));
        let mut payload = vec![0; BYTES as usize];
        file.read_exact_at(&mut payload, payload_position(0)).unwrap();
        assert!(payload.iter().all(|byte| *byte == 7));
    }

    #[test]
    fn what_is_small_or_cannot_be_registered_is_copied() {
        assert!(reading(BYTES_MIN as u32 - 512, true).1.pages(0).is_none());
        assert!(reading(BYTES_MIN as u32, true).1.pages(0).is_some());
        assert!(reading(BYTES, false).1.pages(0).is_none());
    }
}
