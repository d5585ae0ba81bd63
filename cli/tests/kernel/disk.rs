//! A backing device of which parts can fail: a block device that this process serves.

use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use palisade_export::{
    BackendKind, BufferPool, DeviceEvent, DeviceExport, DeviceParams, Errno, Op, Reply, open_device,
};

pub struct Disk {
    /// Bytes that can neither be read nor written.
    failing: Arc<Mutex<Vec<Range<u64>>>>,
    /// Its end is the device's.
    life: Option<UnixStream>,
    thread: Option<JoinHandle<()>>,
}

impl Disk {
    /// A device full of zeroes that is found at `link`; `number` tells those of this process apart.
    pub fn new(link: &Path, bytes: u64, number: u32) -> Self {
        let minor = 900_000 + std::process::id() % 70_000 * 2 + number;
        let mut params = DeviceParams::new(minor, bytes);
        params.dev_dir = link.parent().unwrap().to_owned();
        params.links = vec![link.to_owned()];
        let pool = BufferPool::new(16 << 20);
        let mut device = open_device(BackendKind::FuseLoop, pool.clone()).unwrap();
        device.attach(params);
        let failing = Arc::default();
        let mut content = Content { bytes: vec![0; bytes as usize], pool, failing: Arc::clone(&failing) };
        let (life, end) = UnixStream::pair().unwrap();
        let (ready, attached) = mpsc::channel();
        let thread = std::thread::spawn(move || serve(&mut *device, &mut content, &end, &ready));
        attached.recv().unwrap();
        Self { failing, life: Some(life), thread: Some(thread) }
    }

    /// Only these sectors fail from now on.
    pub fn fail(&self, sectors: &[Range<u64>]) {
        *self.failing.lock().unwrap() = sectors.iter().map(|s| s.start * 512..s.end * 512).collect();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.life = None;
        let _ = self.thread.take().unwrap().join();
    }
}

fn serve(device: &mut dyn DeviceExport, content: &mut Content, end: &UnixStream, ready: &mpsc::Sender<()>) {
    let mut ending = false;
    loop {
        let mut ends =
            [PollFd::new(device.event_fd(), PollFlags::POLLIN), PollFd::new(end.as_fd(), PollFlags::POLLIN)];
        let watched = if ending { &mut ends[..1] } else { &mut ends[..] };
        poll(watched, PollTimeout::NONE).unwrap();
        if !ending && ends[1].any().unwrap_or_default() {
            ending = true;
            device.detach(true);
        }
        while let Some(event) = device.next_event() {
            match event {
                DeviceEvent::Request(request) => device.complete(request.id, content.answer(&request.op)),
                DeviceEvent::Attached(result) => {
                    result.unwrap();
                    ready.send(()).unwrap();
                }
                DeviceEvent::Resized(_) | DeviceEvent::Used(_) => {}
                DeviceEvent::Detached(_) | DeviceEvent::Lost(_) => return,
            }
        }
    }
}

struct Content {
    bytes: Vec<u8>,
    pool: BufferPool,
    failing: Arc<Mutex<Vec<Range<u64>>>>,
}

impl Content {
    fn answer(&mut self, op: &Op) -> Reply {
        let (offset, len) = match op {
            Op::Read { offset, len } => (*offset, u64::from(*len)),
            Op::Write { offset, data, .. } => (*offset, data.len() as u64),
            Op::Discard { offset, len, .. } | Op::WriteZeroes { offset, len, .. } => (*offset, *len),
            Op::Flush => return Reply::Done,
            Op::BlockStatus { .. } => return Reply::Error(Errno::NotSupported),
        };
        let failing = self.failing.lock().unwrap();
        if failing.iter().any(|bad| bad.start < offset + len && offset < bad.end) {
            return Reply::Error(Errno::Io);
        }
        let range = &mut self.bytes[offset as usize..(offset + len) as usize];
        match op {
            Op::Read { .. } => return Reply::Data(self.pool.copy_from(range).freeze()),
            Op::Write { data, .. } => range.copy_from_slice(data),
            _ => range.fill(0),
        }
        Reply::Done
    }
}
