//! System calls without a safe wrapper in the standard library: descriptor locks, device facts and process
//! attributes, beside those that `palisade-host` has.

#![allow(unsafe_code)]

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::{SigSet, SigmaskHow, sigprocmask};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::fs::{self, AtFlags, FallocateFlags, FlockOperation, Mode, OFlags, SeekFrom, StatxFlags};
use rustix::io::{Errno, ReadWriteFlags};
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{self, Pid, PidfdFlags, Resource, Rlimit, Signal};
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

pub use palisade_host::sockets::*;
pub use palisade_host::system::*;

/// The process that connected a unix socket.
///
/// # Errors
/// It is not one.
pub fn caller(socket: BorrowedFd<'_>) -> io::Result<libc::ucred> {
    // Not rustix: its type cannot hold PID 0, which a client in another PID namespace has.
    Ok(getsockopt(&socket, PeerCredentials)?.into())
}

/// Whether root, or the user of this process, is at the other end of a unix socket.
pub fn is_trusted(socket: BorrowedFd<'_>) -> bool {
    let own = process::geteuid().as_raw();
    caller(socket).is_ok_and(|peer| peer.uid == 0 || peer.uid == own)
}

/// Whether the other end of a unix socket is in another network namespace, as far as that can be seen.
pub fn is_in_other_network(socket: BorrowedFd<'_>) -> bool {
    let network = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/net")).ok();
    let theirs = caller(socket).ok().and_then(|peer| network(&peer.pid.to_string()));
    theirs.is_some_and(|theirs| network("self").is_some_and(|own| own != theirs))
}

/// Whether the other end of a socket has stopped sending.
pub fn is_hung_up(socket: BorrowedFd<'_>) -> bool {
    let mut sockets = [PollFd::new(&socket, PollFlags::RDHUP)];
    poll(&mut sockets, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// Takes an exclusive lock on a file, without waiting. `false`: someone else has it.
///
/// # Errors
/// Locks are not possible there.
pub fn lock_file(fd: BorrowedFd<'_>) -> io::Result<bool> {
    match fs::flock(fd, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}

/// Takes an exclusive lock on a byte range that lasts as long as the open file. `false`: someone has it.
///
/// # Errors
/// Locks are not possible there.
pub fn lock_range(fd: BorrowedFd<'_>, start: u64, len: u64) -> io::Result<bool> {
    match fcntl(fd, FcntlArg::F_OFD_SETLK(&range(libc::F_WRLCK, start, len))) {
        Ok(_) => Ok(true),
        Err(nix::Error::EAGAIN | nix::Error::EACCES) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}

/// Gives a lock of [`lock_range`] back.
///
/// # Errors
/// Locks are not possible there.
pub fn unlock_range(fd: BorrowedFd<'_>, start: u64, len: u64) -> io::Result<()> {
    fcntl(fd, FcntlArg::F_OFD_SETLK(&range(libc::F_UNLCK, start, len)))?;
    Ok(())
}

/// Whether a lock of [`lock_range`] is held through another open file.
///
/// # Errors
/// Locks are not possible there.
pub fn is_range_locked(fd: BorrowedFd<'_>, start: u64, len: u64) -> io::Result<bool> {
    let mut lock = range(libc::F_WRLCK, start, len);
    fcntl(fd, FcntlArg::F_OFD_GETLK(&mut lock))?;
    Ok(libc::c_int::from(lock.l_type) != libc::F_UNLCK)
}

fn range(kind: libc::c_int, start: u64, len: u64) -> libc::flock {
    libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: i64::try_from(start).unwrap_or(i64::MAX),
        l_len: i64::try_from(len).unwrap_or(0),
        l_pid: 0,
    }
}

/// Logical and physical block size of a block device, bytes.
///
/// # Errors
/// Not a block device.
pub fn block_sizes(fd: BorrowedFd<'_>) -> io::Result<(u32, u32)> {
    Ok((fs::ioctl_blksszget(fd)?, fs::ioctl_blkpbszget(fd)?))
}

/// Smallest unit of direct I/O on a file: `(memory, offset)` in bytes; `None` where it is not possible or
/// the kernel cannot tell.
#[must_use]
pub fn direct_alignment(fd: BorrowedFd<'_>) -> Option<(u32, u32)> {
    const DIO_READ_ALIGN: StatxFlags = StatxFlags::from_bits_retain(0x2_0000);
    let stat = fs::statx(fd, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN | DIO_READ_ALIGN).ok()?;
    // Once a file has been reflinked, XFS prefers writes of whole blocks, and still accepts the sectors that reads need.
    // A snapshot must not change the sector size of the volume.
    let has_own = stat.stx_mask & DIO_READ_ALIGN.bits() != 0 && stat.stx_dio_read_offset_align != 0;
    let offset = if has_own { stat.stx_dio_read_offset_align } else { stat.stx_dio_offset_align };
    (stat.stx_mask & StatxFlags::DIOALIGN.bits() != 0 && stat.stx_dio_offset_align != 0)
        .then_some((stat.stx_dio_mem_align, offset))
}

/// Rejects a number that the kernel would read as negative.
fn offset(bytes: u64) -> io::Result<u64> {
    i64::try_from(bytes).map(|_| bytes).map_err(|_| io::ErrorKind::InvalidInput.into())
}

fn allocate(fd: BorrowedFd<'_>, mode: FallocateFlags, pos: u64, len: u64) -> io::Result<()> {
    Ok(fs::fallocate(fd, mode | FallocateFlags::KEEP_SIZE, offset(pos)?, offset(len)?)?)
}

/// Gives a range back, which then reads as zeroes.
///
/// # Errors
/// `EOPNOTSUPP`: the device or file system cannot do that.
pub fn punch_hole(fd: BorrowedFd<'_>, pos: u64, len: u64) -> io::Result<()> {
    allocate(fd, FallocateFlags::PUNCH_HOLE, pos, len)
}

/// Makes a range read as zeroes.
///
/// # Errors
/// `EOPNOTSUPP`: the file system cannot do that.
pub fn zero_range(fd: BorrowedFd<'_>, pos: u64, len: u64) -> io::Result<()> {
    allocate(fd, FallocateFlags::ZERO_RANGE, pos, len)
}

/// Discards a range of a block device. What is read there afterwards is the device's affair.
///
/// # Errors
/// `EOPNOTSUPP`: the device cannot do that.
pub fn discard(fd: BorrowedFd<'_>, pos: u64, len: u64) -> io::Result<()> {
    const BLKDISCARD: libc::Ioctl = 0x1277;
    let range = [pos, len];
    // SAFETY: reads two numbers.
    nix::Error::result(unsafe { libc::ioctl(fd.as_raw_fd(), BLKDISCARD, range.as_ptr()) })?;
    Ok(())
}

/// The parameters of the first target in the table of a device of the device mapper, as `dmsetup table` prints them.
///
/// # Errors
/// There is no such device, or the process lacks `CAP_SYS_ADMIN`.
pub fn mapper_parameters(name: &str) -> io::Result<String> {
    const DM_TABLE_STATUS: libc::Ioctl = libc::_IOWR::<[u8; HEADER]>(0xfd, 12);
    const DM_STATUS_TABLE_FLAG: u32 = 1 << 4;
    // The sizes of `struct dm_ioctl` and `struct dm_target_spec`.
    const HEADER: usize = 312;
    const TARGET: usize = 40;
    let mut buf = [0_u8; 4096];
    // The major version, `data_size`, `data_start` and `flags`.
    for (at, value) in [(0, 4), (12, buf.len() as u32), (16, HEADER as u32), (28, DM_STATUS_TABLE_FLAG)] {
        buf[at..at + 4].copy_from_slice(&value.to_ne_bytes());
    }
    buf[48..175].iter_mut().zip(name.bytes()).for_each(|(to, byte)| *to = byte);
    let control = std::fs::File::open("/dev/mapper/control")?;
    // SAFETY: the kernel accesses at most `data_size` bytes, which is the size of the buffer.
    nix::Error::result(unsafe { libc::ioctl(control.as_raw_fd(), DM_TABLE_STATUS, buf.as_mut_ptr()) })?;
    let text =
        std::ffi::CStr::from_bytes_until_nul(&buf[HEADER + TARGET..]).ok().filter(|text| !text.is_empty());
    Ok(text.ok_or(io::ErrorKind::InvalidData)?.to_string_lossy().into_owned())
}

/// Writes all bytes at a position; with `dsync` they are stable then.
///
/// # Errors
/// The file or device refuses.
pub fn write_all_at(fd: BorrowedFd<'_>, mut data: &[u8], mut pos: u64, dsync: bool) -> io::Result<()> {
    let flags = if dsync { ReadWriteFlags::DSYNC } else { ReadWriteFlags::empty() };
    while !data.is_empty() {
        match rustix::io::pwritev2(fd, &[IoSlice::new(data)], offset(pos)?, flags) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => {
                data = data.get(count..).unwrap_or_default();
                pos += count as u64;
            }
            Err(Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

/// The first byte at or after `pos` that a file has allocated, or the first it has not; `None` when there is none.
///
/// # Errors
/// The file system cannot tell.
pub fn seek_allocated(fd: BorrowedFd<'_>, pos: u64, allocated: bool) -> io::Result<Option<u64>> {
    let whence = if allocated { SeekFrom::Data } else { SeekFrom::Hole };
    // Nothing else uses the file position.
    match fs::seek(fd, whence(offset(pos)?)) {
        Ok(found) => Ok(Some(found)),
        Err(Errno::NXIO) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// An event descriptor: [`ring_bell`] makes it readable, [`clear_bell`] unreadable.
///
/// # Errors
/// No descriptor is left.
pub fn bell() -> io::Result<OwnedFd> {
    Ok(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)
}

/// Makes a [`bell`] readable.
pub fn ring_bell(fd: BorrowedFd<'_>) {
    // It can only fail when the bell is readable already.
    let _ = rustix::io::write(fd, &1_u64.to_ne_bytes());
}

/// Makes a [`bell`] unreadable.
pub fn clear_bell(fd: BorrowedFd<'_>) {
    // It can only fail when the bell is unreadable already.
    let _ = rustix::io::read(fd, &mut [0; 8]);
}

/// Lets a child start with no signal blocked. Async-signal-safe.
///
/// # Errors
/// None in practice.
pub fn unblock_signals() -> io::Result<()> {
    Ok(sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)?)
}

/// Gives up the protection that the engine needs (`process.rs`): programs that it starts may be killed for lack of memory,
/// and their memory may be written out. Only makes system calls.
///
/// # Errors
/// None: a program that stays protected runs all the same.
pub fn drop_protection() -> io::Result<()> {
    let _ = process::configure_io_flusher_behavior(false);
    // A C string, so that nothing is allocated between fork and exec.
    if let Ok(file) = fs::open(c"/proc/self/oom_score_adj", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()) {
        let mut sign = [0_u8];
        // Whoever made the engine easier to kill wants that for its handlers too.
        if rustix::io::read(&file, &mut sign) == Ok(1) && sign == *b"-" {
            let _ = rustix::io::pwrite(&file, b"0", 0);
        }
    }
    Ok(())
}

/// Runs `hook` in the child between fork and exec.
pub fn in_child(command: &mut std::process::Command, hook: fn() -> io::Result<()>) {
    use std::os::unix::process::CommandExt;
    // SAFETY: callers hand in functions that only make system calls.
    unsafe { command.pre_exec(hook) };
}

/// A descriptor that becomes readable when the process ended.
///
/// # Errors
/// The process is gone already, or the kernel is too old.
pub fn pidfd(pid: u32) -> io::Result<OwnedFd> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(process::pidfd_open(pid, PidfdFlags::empty())?)
}

/// Kills the process group that `pid` leads.
pub fn kill_group(pid: u32) {
    if let Some(pid) = i32::try_from(pid).ok().filter(|pid| *pid > 1).and_then(Pid::from_raw) {
        // The group was created for this child, which is not reaped yet.
        let _ = process::kill_process_group(pid, Signal::KILL);
    }
}

/// Keeps all memory of the process in RAM.
///
/// # Errors
/// Not allowed.
pub fn lock_memory() -> io::Result<()> {
    // With a finite limit, a later allocation could fail where it would not without the lock.
    process::setrlimit(Resource::Memlock, Rlimit { current: None, maximum: None })?;
    // Only pages that are touched; otherwise every thread's stack would be resident.
    Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?)
}

/// Names the process, which is otherwise "exe" if it was started as `/proc/self/exe`.
pub fn set_name(name: &str) -> io::Result<()> {
    Ok(rustix::thread::set_name(&std::ffi::CString::new(name)?)?)
}

/// Sets the file mode mask and returns the old one.
pub fn set_umask(mask: u32) -> u32 {
    process::umask(Mode::from_raw_mode(mask)).bits()
}

/// Fails unless `needed` more bytes leave a tenth of the file's file system free, up to 4 GiB. Backing files and the engine's
/// state may be there too, and replication would fail with them.
pub fn check_free_space(file: &std::fs::File, needed: u64) -> io::Result<()> {
    const RESERVE_MAX: u64 = 4 << 30;
    let stat = rustix::fs::fstatvfs(file)?;
    let [total, free] = [stat.f_blocks, stat.f_bavail].map(|blocks| blocks.saturating_mul(stat.f_frsize));
    let reserve = (total / 10).min(RESERVE_MAX);
    if free < reserve + needed {
        let reserve = palisade_os::human::size(reserve);
        return Err(io::Error::other(format!("the file system is full, except for a reserve of {reserve}")));
    }
    Ok(())
}
