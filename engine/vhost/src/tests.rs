//! A hypervisor and a guest that misbehave. The engine's tests use QEMU.
#![allow(clippy::unwrap_used)]

use super::*;
use palisade_export::Op;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use vhost::vhost_user::message::{VhostUserHeaderFlag, VhostUserInflight};
use vhost::vhost_user::{Frontend, VhostUserFrontend};
use vhost::{VhostBackend, VhostUserDirtyLogRegion, VhostUserMemoryRegionInfo, VringConfigData};
use virtio_bindings::virtio_blk::{VIRTIO_BLK_T_IN as READ, VIRTIO_BLK_T_OUT as WRITE};
use virtio_queue::desc::split::Descriptor;
use vm_memory::ByteValued;
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

/// The guest's memory has a page for each of these, and the descriptors at 0.
const AVAILABLE: u64 = 0x1000;
const USED: u64 = 0x2000;
const HEADER: u64 = 0x3000;
const STATUS: u64 = 0x4000;
const DATA: u64 = 0x5000;
/// The size of a read that a disk may carry out in the guest's memory.
const LARGE: u32 = 128 << 10;
const MEMORY: u64 = DATA + LARGE as u64;
const SIZE: u16 = 64;
/// Flags of a descriptor.
const NEXT: u16 = 1;
const WRITABLE: u16 = 2;
const INDIRECT: u16 = 4;

fn memfd(len: u64, seals: SealFlags) -> File {
    let file = File::from(memfd_create("test", MemfdFlags::ALLOW_SEALING).unwrap());
    file.set_len(len).unwrap();
    fcntl_add_seals(&file, seals).unwrap();
    file
}

fn until<T>(guest: &Guest, mut found: impl FnMut() -> Option<T>) -> T {
    loop {
        guest.clear_event();
        if let Some(value) = found() {
            return value;
        }
        poll(&mut [PollFd::new(&guest.event_fd(), PollFlags::IN)], None).unwrap();
    }
}

/// Starts the log of a migration. The closure returns the addresses of the pages in it.
fn log_pages(front: &Frontend) -> impl Fn() -> Vec<u64> + use<> {
    let log = memfd(8, SealFlags::SHRINK);
    let region = VhostUserDirtyLogRegion { mmap_size: 8, mmap_offset: 0, mmap_handle: log.as_raw_fd() };
    front.set_log_base(0, Some(region)).unwrap();
    move || {
        let mut bits = [0; 8];
        log.read_exact_at(&mut bits, 0).unwrap();
        (0..64).filter(|page| u64::from_le_bytes(bits) >> page & 1 != 0).map(|page| page << 12).collect()
    }
}

struct Machine {
    memory: File,
    inflight: Option<(VhostUserInflight, File)>,
    error: EventFd,
    offered: u16,
}

impl Machine {
    fn new() -> Self {
        Self {
            memory: memfd(MEMORY, SealFlags::SHRINK),
            inflight: None,
            error: EventFd::new(EFD_NONBLOCK).unwrap(),
            offered: 0,
        }
    }

    fn connect(&mut self, expected: Option<u64>) -> vhost::Result<(Guest, Frontend)> {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let disk = Disk { name: "r0/0".into(), size: 1 << 20, block: 512, discard: true };
        let guest = Guest::serve(theirs, disk, expected, BufferPool::new(0)).unwrap();
        let mut front = Frontend::from_stream(ours, 1);
        front.set_features(front.get_features()?)?;
        let protocol = front.get_protocol_features()?;
        front.set_protocol_features(protocol)?;
        front.set_hdr_flags(VhostUserHeaderFlag::NEED_REPLY);
        let create = || front.get_inflight_fd(&VhostUserInflight::new(0, 0, 1, SIZE)).unwrap();
        let (inflight, file) = self.inflight.get_or_insert_with(create);
        front.set_inflight_fd(inflight, file.as_raw_fd())?;
        let mmap_handle = self.memory.as_raw_fd();
        front.set_mem_table(&[VhostUserMemoryRegionInfo {
            memory_size: MEMORY,
            mmap_handle,
            ..Default::default()
        }])?;
        front.set_vring_num(0, SIZE)?;
        front.set_vring_addr(
            0,
            &VringConfigData { avail_ring_addr: AVAILABLE, used_ring_addr: USED, ..Default::default() },
        )?;
        front.set_vring_err(0, &self.error)?;
        front.set_vring_kick(0, &EventFd::new(0).unwrap())?;
        Ok((guest, front))
    }

    fn put(&self, address: u64, value: impl ByteValued) {
        self.memory.write_all_at(value.as_slice(), address).unwrap();
    }

    fn byte(&self, address: u64) -> u8 {
        let mut byte = [0];
        self.memory.read_exact_at(&mut byte, address).unwrap();
        byte[0]
    }

    /// Queues a request of three descriptors.
    fn offer(&mut self, kind: u32, sector: u64, (data, len): (u64, u32)) {
        let (number, head) = (u64::from(self.offered), 3 * self.offered);
        self.put(HEADER + 16 * number, [kind.into(), sector]);
        self.put(48 * number, Descriptor::new(HEADER + 16 * number, 16, NEXT, head + 1));
        self.put(
            48 * number + 16,
            Descriptor::new(data, len, NEXT | if kind == READ { WRITABLE } else { 0 }, head + 2),
        );
        self.put(48 * number + 32, Descriptor::new(STATUS, 1, WRITABLE, 0));
        self.put(STATUS, u8::MAX);
        self.put(AVAILABLE + 4 + 2 * number, head);
        self.offered += 1;
        self.put(AVAILABLE + 2, self.offered);
    }
}

#[test]
fn an_invalid_request_fails_and_the_next_one_works() {
    let mut machine = Machine::new();
    let (guest, _front) = machine.connect(None).unwrap();
    for (kind, sector, data, status) in [
        (WRITE, 2048, (DATA, 512), 1),
        (WRITE, u64::MAX, (DATA, 512), 1),
        (WRITE, 0, (DATA, 100), 1),
        (WRITE, 0, (MEMORY - 4096, 8192), 1),
        (WRITE, 0, (u64::MAX, 512), 1),
        (READ, 0, (DATA, 0), 1),
        (READ, 0, (DATA, 1 << 31), 1),
        (99, 0, (DATA, 512), 2),
    ] {
        machine.offer(kind, sector, data);
        assert_eq!((guest.next_request(), machine.byte(STATUS)), (None, status), "{kind} {sector} {data:?}");
    }
    for (address, status) in [(MEMORY, 1), (DATA, 0)] {
        machine.offer(READ, 2047, (address, 512));
        guest.complete(guest.next_request().unwrap().id, Reply::Data(vec![7; 512].into()));
        assert_eq!(machine.byte(STATUS), status);
    }
    assert_eq!((machine.byte(DATA + 511), machine.byte(USED + 2)), (7, 10));
}

#[test]
fn a_corrupt_queue_is_stopped_and_completes_nothing() {
    let damages: [fn(&Machine); 7] = [
        |machine| machine.put(48, Descriptor::new(HEADER, 16, NEXT, 3)),
        |machine| machine.put(48, Descriptor::new(HEADER, 16, NEXT, SIZE)),
        |machine| machine.put(48, Descriptor::new(48, 16, INDIRECT, 0)),
        |machine| machine.put(48, Descriptor::new(HEADER, 16, 0, 0)),
        |machine| machine.put(AVAILABLE + 2, SIZE + 2),
        |machine| machine.put(AVAILABLE + 6, u16::MAX),
        |machine| machine.put(AVAILABLE + 6, 0_u16),
    ];
    for damage in damages {
        let mut machine = Machine::new();
        let (guest, _front) = machine.connect(None).unwrap();
        machine.offer(WRITE, 0, (DATA, 512));
        guest.next_request().unwrap();
        machine.offer(WRITE, 0, (DATA, 512));
        damage(&machine);
        assert_eq!(
            (guest.next_request(), machine.error.read().unwrap(), machine.byte(USED + 2)),
            (None, 1, 0)
        );
    }
}

#[test]
fn memory_that_could_end_under_the_engine_is_refused() {
    for memory in [memfd(MEMORY, SealFlags::empty()), memfd(DATA, SealFlags::SHRINK)] {
        assert!(Machine { memory, ..Machine::new() }.connect(None).is_err());
    }
}

#[test]
fn only_an_expected_guest_has_its_unanswered_requests_repeated() {
    for is_expected in [true, false] {
        let mut machine = Machine::new();
        let (old, front) = machine.connect(None).unwrap();
        (0..2).for_each(|sector| machine.offer(READ, sector, (DATA, 512)));
        let (id, first, second) = (old.id(), old.next_request().unwrap(), old.next_request().unwrap());
        old.complete(second.id, Reply::Data(vec![1; 512].into()));
        drop(front);
        until(&old, || (old.phase() == Phase::Closed).then_some(()));
        assert!(!old.is_finished());
        old.complete(first.id, Reply::Data(vec![2; 512].into()));
        assert_eq!((old.is_finished(), machine.byte(DATA)), (true, 1));

        machine.offer(READ, 2, (DATA, 512));
        let (new, _front) = machine.connect(id.filter(|_| is_expected)).unwrap();
        let taken: Vec<_> = std::iter::from_fn(|| Some(new.next_request()?.op)).collect();
        if is_expected {
            assert_eq!(taken, [0, 1024].map(|offset| Op::Read { offset, len: 512 }));
        } else {
            assert_eq!((taken, machine.byte(STATUS), machine.byte(USED + 2)), (vec![], 1, 3));
        }
    }
}

#[test]
fn a_migration_gets_the_changed_pages_and_waits_for_a_flush() {
    let mut machine = Machine::new();
    let (guest, front) = machine.connect(None).unwrap();
    let dirty_pages = log_pages(&front);
    machine.offer(READ, 0, (DATA, 512));
    let read = guest.next_request().unwrap();
    let stop = std::thread::spawn(move || front.get_vring_base(0).unwrap());
    guest.complete(read.id, Reply::Data(vec![1; 512].into()));
    let flush = until(&guest, || guest.next_request());
    assert_eq!((flush.op, stop.is_finished()), (Op::Flush, false));
    guest.complete(flush.id, Reply::Done);
    assert_eq!(stop.join().unwrap(), 1);
    assert_eq!(dirty_pages(), [USED, STATUS, DATA]);
}

#[test]
fn a_migration_gets_the_pages_that_a_disk_has_filled() {
    let mut machine = Machine::new();
    let (guest, front) = machine.connect(None).unwrap();
    let dirty_pages = log_pages(&front);
    machine.offer(READ, 0, (DATA, LARGE));
    let read = guest.next_request().unwrap();
    guest.pages(read.id).unwrap().set_filled();
    guest.complete(read.id, Reply::Data(Vec::new().into()));
    assert_eq!(machine.byte(STATUS), 0);
    assert!(dirty_pages().into_iter().eq([USED].into_iter().chain((STATUS..MEMORY).step_by(4096))));
}

#[test]
fn only_large_reads_into_valid_memory_are_lent_and_must_then_be_filled() {
    let mut machine = Machine::new();
    let (guest, _front) = machine.connect(None).unwrap();
    for (kind, data, is_lent) in [
        (READ, (DATA, LARGE - 512), false),
        (READ, (DATA - 1, LARGE), false),
        (READ, (DATA + 512, LARGE), false),
        (WRITE, (DATA, LARGE), false),
        (READ, (DATA, LARGE), true),
    ] {
        machine.offer(kind, 0, data);
        let id = guest.next_request().unwrap().id;
        assert_eq!(guest.pages(id).is_some(), is_lent, "{kind} {data:?}");
        guest.complete(id, Reply::Data(Vec::new().into()));
        assert_eq!(machine.byte(STATUS), 1);
    }
}

#[test]
fn the_reply_and_the_disconnect_wait_for_a_disk_that_may_still_write() {
    let mut machine = Machine::new();
    let (guest, front) = machine.connect(None).unwrap();
    (0..2).for_each(|sector| machine.offer(READ, sector, (DATA, LARGE)));
    let ids = [(); 2].map(|()| guest.next_request().unwrap().id);
    let [first, second] = ids.map(|id| guest.pages(id).unwrap());
    guest.complete(ids[0], Reply::Data(vec![7; LARGE as usize].into()));
    guest.notify();
    assert_eq!(machine.byte(USED + 2), 0);
    drop(first);
    guest.notify();
    assert_eq!((machine.byte(USED + 2), machine.byte(STATUS), machine.byte(MEMORY - 1)), (1, 0, 7));

    drop(guest);
    assert!(front.get_features().is_ok());
    drop(second);
    assert!(front.get_features().is_err());
}

#[test]
fn a_guest_that_has_migrated_from_a_dead_engine_repeats_no_request() {
    let mut machine = Machine::new();
    let (source, _front) = machine.connect(None).unwrap();
    (0..2).for_each(|sector| machine.offer(WRITE, sector, (DATA, 512)));
    let (_, second) = (source.next_request(), source.next_request().unwrap());
    source.complete(second.id, Reply::Done);
    machine.inflight = None;
    let (target, _front) = machine.connect(None).unwrap();
    assert_eq!((target.next_request(), target.phase(), machine.byte(USED + 2)), (None, Phase::Stale, 1));
}
