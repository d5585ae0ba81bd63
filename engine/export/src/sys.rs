//! The system calls of this crate, each behind a safe function.

#![allow(unsafe_code)]

use nix::unistd::{SysconfVar, sysconf};
use palisade_os::child;
use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::{self, AtFlags, CWD, FileType, Mode, OFlags, StatxFlags};
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};
use rustix::net::{self, AddressFamily, SendAncillaryBuffer, SendFlags, SocketFlags, SocketType};
use std::ffi::{CStr, CString};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, AtomicU32, Ordering};
use std::time::Duration;

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn owned(fd: libc::c_int) -> OwnedFd {
    // SAFETY: callers pass a descriptor the kernel has just made for them.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// A counter that makes a descriptor readable.
#[derive(Debug)]
pub(crate) struct EventFd(OwnedFd);

impl EventFd {
    pub fn new() -> io::Result<Self> {
        Ok(Self(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
    }

    pub fn signal(&self) {
        // A full counter (EAGAIN) is readable already.
        let _ = rustix::io::write(&self.0, &1u64.to_ne_bytes());
    }

    pub fn clear(&self) {
        // An empty counter (EAGAIN) is what we want.
        let _ = rustix::io::read(&self.0, &mut [0; 8]);
    }
}

impl AsFd for EventFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Waits until a descriptor is ready, or for some time; gives the returned events of each.
pub(crate) fn poll<const N: usize>(
    wanted: [(BorrowedFd<'_>, i16); N],
    limit: Option<Duration>,
) -> io::Result<[i16; N]> {
    let limit =
        limit.map_or(-1, |limit| libc::c_int::try_from(limit.as_millis()).unwrap_or(libc::c_int::MAX));
    let mut fds = wanted.map(|(fd, events)| {
        // A negative descriptor is skipped by poll. The safe wrappers cannot express one.
        let fd = if events == 0 { -1 } else { fd.as_raw_fd() };
        libc::pollfd { fd, events, revents: 0 }
    });
    loop {
        // SAFETY: `fds` is an array of N entries.
        let result = check(unsafe { libc::poll(fds.as_mut_ptr(), N as libc::nfds_t, limit) });
        match result {
            Ok(_) => return Ok(fds.map(|fd| fd.revents)),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Reads into two buffers, the second after the first is full.
pub(crate) fn read_two(fd: BorrowedFd<'_>, first: &mut [u8], second: &mut [u8]) -> io::Result<usize> {
    Ok(rustix::io::readv(fd, &mut [io::IoSliceMut::new(first), io::IoSliceMut::new(second)])?)
}

/// Writes some buffers in one call; never raises SIGPIPE on a socket (`socket` says it is one).
pub(crate) fn write_all_of(fd: BorrowedFd<'_>, parts: &[io::IoSlice<'_>], socket: bool) -> io::Result<usize> {
    let parts = parts.get(..libc::UIO_MAXIOV as usize).unwrap_or(parts);
    Ok(if socket {
        net::sendmsg(fd, parts, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)?
    } else {
        rustix::io::writev(fd, parts)?
    })
}

/// Tells the kernel that the calling thread serves a block device: its memory allocations must not
/// wait for block I/O, which might be our own. Threads started later inherit it.
///
/// # Errors
/// Needs `CAP_SYS_RESOURCE` and Linux 5.6.
pub fn set_io_flusher() -> io::Result<()> {
    Ok(rustix::process::configure_io_flusher_behavior(true)?)
}

/// A descriptor that threads with a table of their own keep; -1 for none.
static KEPT_ALWAYS: AtomicI32 = AtomicI32::new(-1);

/// Names a descriptor that every thread needs, such as that of the log. It has to stay open as long as the process lives.
pub fn keep_in_all_threads(fd: RawFd) {
    KEPT_ALWAYS.store(fd, Ordering::Relaxed);
}

/// Gives the calling thread its own descriptor table with nothing in it but the standard streams, `keep`, and what
/// [`keep_in_all_threads`] names.
///
/// Why: a thread that waits in the kernel for an answer of our own file system must not hold the
/// descriptor through which we answer. If the process is killed, the last reference to that descriptor
/// has to go although this thread still waits; its going is what ends the wait.
pub(crate) fn isolate_descriptors(keep: &[RawFd]) -> io::Result<()> {
    // SAFETY: affects only the calling thread's view of the descriptor table.
    check(unsafe { libc::unshare(libc::CLONE_FILES) })?;
    let always = KEPT_ALWAYS.load(Ordering::Relaxed);
    let mut keep: Vec<u32> = keep.iter().chain([&always]).filter_map(|fd| u32::try_from(*fd).ok()).collect();
    keep.sort_unstable();
    let mut first = 3u32;
    for last in keep.into_iter().map(Some).chain([None]) {
        let end = last.map_or(u32::MAX, |fd| fd.saturating_sub(1));
        if first <= end {
            // SAFETY: closes entries of this thread's private table; the descriptors that other threads
            // own are entries of another table.
            nix::Error::result(unsafe { libc::syscall(libc::SYS_close_range, first, end, 0u32) })?;
        }
        first = last.map_or(first, |fd| first.max(fd.saturating_add(1)));
    }
    Ok(())
}

/// Major number of the kernel's DRBD devices.
pub(crate) const MAJOR_DRBD: u32 = 147;

/// Whether a node is a block or character special file, and its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DevNumber {
    pub major: u32,
    pub minor: u32,
}

impl std::fmt::Display for DevNumber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.major, self.minor)
    }
}

impl DevNumber {
    /// Of a disk such as `nbd3`.
    pub fn of_disk(driver: &str, number: u32) -> io::Result<Self> {
        let text = std::fs::read_to_string(format!("/sys/block/{driver}{number}/dev"))?;
        Self::parse(&text).ok_or_else(|| io::Error::other("malformed device number"))
    }

    /// From `major:minor`.
    pub fn parse(text: &str) -> Option<Self> {
        let (major, minor) = text.trim().split_once(':')?;
        Some(Self { major: major.parse().ok()?, minor: minor.parse().ok()? })
    }
}

/// The device number of the block device a path leads to, without asking a remote or user-space
/// file system: cached attributes are enough, because what we look for is never there.
pub(crate) fn block_device_of(path: &Path) -> Option<DevNumber> {
    let stat =
        fs::statx(CWD, path, AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT, StatxFlags::TYPE).ok()?;
    let is_block = FileType::from_raw_mode(stat.stx_mode.into()) == FileType::BlockDevice;
    is_block.then_some(DevNumber { major: stat.stx_rdev_major, minor: stat.stx_rdev_minor })
}

/// The N of each disk such as `nbdN`.
pub(crate) fn disk_numbers(driver: &str) -> impl Iterator<Item = u32> {
    let entries = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    entries.filter_map(move |entry| entry.file_name().to_str()?.strip_prefix(driver)?.parse().ok())
}

/// Makes a block device node.
pub(crate) fn make_block_node(path: &Path, mode: u32, dev: DevNumber) -> io::Result<()> {
    make_node(path, FileType::BlockDevice, mode, dev)
}

fn make_node(path: &Path, kind: FileType, mode: u32, dev: DevNumber) -> io::Result<()> {
    Ok(fs::mknodat(CWD, path, kind, Mode::from_raw_mode(mode), fs::makedev(dev.major, dev.minor))?)
}

/// Whether a file system is on a block device. If it is being unmounted, waits for the end of that. The device is not
/// opened.
///
/// # Errors
/// The kernel cannot tell: it has no quotas.
pub(crate) fn has_file_system(node: &Path) -> io::Result<bool> {
    const Q_GETFMT: libc::c_int = 0x0080_0004;
    let path = CString::new(node.as_os_str().as_bytes())?;
    let mut format = 0u32;
    // SAFETY: a terminated path, and room for the 32 bits that this question is answered with.
    let result = unsafe { libc::quotactl(Q_GETFMT << 8, path.as_ptr(), 0, (&raw mut format).cast()) };
    match check(result) {
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(false),
        // It has one without quotas.
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(true),
        result => result.map(|_| true),
    }
}

/// How a block device is opened.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Access {
    pub write: bool,
    /// Nobody else may mount it or build on it meanwhile.
    pub exclusive: bool,
}

/// Opens a block device by its number, whether or not this /dev has a node for it.
///
/// A container's /dev is often a private tmpfs in which new devices do not appear; then a node is made
/// in `scratch` for the moment of opening.
pub(crate) fn open_block(dev: DevNumber, usual: &Path, scratch: &Path, access: Access) -> io::Result<File> {
    let flags = libc::O_CLOEXEC | if access.exclusive { libc::O_EXCL } else { 0 };
    let mut options = OpenOptions::new();
    options.read(true).write(access.write).custom_flags(flags);
    if block_device_of(usual) == Some(dev) {
        return options.open(usual);
    }
    open_in(scratch, FileType::BlockDevice, dev, &options)
}

/// Opens a character device by its number, as [`open_block`] does.
pub(crate) fn open_char(dev: DevNumber, usual: &Path, scratch: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    let found = std::fs::metadata(usual);
    if found.is_ok_and(|found| found.file_type().is_char_device() && dev_number(&found) == dev) {
        return options.open(usual);
    }
    open_in(scratch, FileType::CharacterDevice, dev, &options)
}

/// Opens a device through a node that is there for that moment only.
fn open_in(scratch: &Path, kind: FileType, dev: DevNumber, options: &OpenOptions) -> io::Result<File> {
    // Two threads may do this at a time.
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let node = scratch.join(format!(".palisade-{}-{}-{}-{number}", dev.major, dev.minor, std::process::id()));
    let _ = std::fs::remove_file(&node);
    make_node(&node, kind, 0o600, dev)?;
    let file = options.open(&node);
    let _ = std::fs::remove_file(&node);
    file
}

/// Generous, because the engine falls back to a slower front end when it expires.
pub const MODPROBE_TIMEOUT: Duration = Duration::from_secs(120);

/// Loads a kernel module; false if there is none of that name, or it may not be loaded here.
pub(crate) fn load_module(name: &str) -> bool {
    MODULE_LOADER.get().map_or_else(|| modprobe(name), |load| load(name))
}

static MODULE_LOADER: OnceLock<fn(&str) -> bool> = OnceLock::new();

/// Sets what is called instead of [`modprobe`], for a process that may not load modules itself.
pub fn load_modules_with(load: fn(&str) -> bool) {
    MODULE_LOADER.get_or_init(|| load);
}

/// Runs `modprobe`; false if it fails.
#[must_use]
pub fn modprobe(name: &str) -> bool {
    // A kernel without modules. Hundreds of engines that ask at boot would only find out how long that takes.
    if !Path::new("/proc/modules").exists() {
        return false;
    }
    let modprobe = child::Command::new("modprobe", ["-q", name]).in_foreground();
    modprobe.run(MODPROBE_TIMEOUT).is_ok_and(|output| output.code == 0)
}

/// `ioctl` without an argument beyond a number.
pub(crate) fn ioctl_number(fd: BorrowedFd<'_>, request: libc::c_ulong, argument: u64) -> io::Result<i32> {
    // SAFETY: used only with requests whose argument is a number.
    check(unsafe { libc::ioctl(fd.as_raw_fd(), request as _, argument as libc::c_ulong) })
}

/// `ioctl` that reads or fills one structure.
///
/// # Safety
/// `request` must read or write at most `size_of::<T>()` bytes at its argument, and what it writes must
/// be a valid `T`.
pub(crate) unsafe fn ioctl_struct<T>(
    fd: BorrowedFd<'_>,
    request: libc::c_ulong,
    argument: &mut T,
) -> io::Result<i32> {
    // SAFETY: the caller's promise.
    check(unsafe { libc::ioctl(fd.as_raw_fd(), request as _, std::ptr::from_mut(argument)) })
}

/// The size of a memory page in bytes.
pub(crate) fn page_size() -> u32 {
    sysconf(SysconfVar::PAGE_SIZE).ok().flatten().and_then(|size| size.try_into().ok()).unwrap_or(4096)
}

/// Mounts a FUSE file system that no directory shows, and gives a descriptor of its root.
///
/// Nothing of it can be left behind: it lives exactly as long as descriptors and the loop device hold
/// it, and a killed engine leaves no dead mount point.
pub(crate) fn mount_fuse_detached(fuse: BorrowedFd<'_>, read_max: usize) -> io::Result<OwnedFd> {
    let context = mount::fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let settings = [
        // Without it reads are limited by a number of pages, whatever their size.
        ("max_read", &*read_max.to_string()),
        ("source", "palisade"),
        ("fd", &*fuse.as_raw_fd().to_string()),
        ("rootmode", "40000"),
        ("user_id", "0"),
        ("group_id", "0"),
    ];
    for (key, value) in settings {
        mount::fsconfig_set_string(&context, key, value)?;
    }
    mount::fsconfig_create(&context)?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    Ok(mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?)
}

/// Opens a file below a directory descriptor for reading and writing.
pub(crate) fn open_at(directory: RawFd, name: &CStr) -> io::Result<File> {
    // SAFETY: a terminated name; a wrong descriptor is an error of the call.
    let fd = check(unsafe { libc::openat(directory, name.as_ptr(), libc::O_RDWR | libc::O_CLOEXEC) })?;
    Ok(File::from(owned(fd)))
}

/// Asks a file system for the current attributes of a file below a directory descriptor.
pub(crate) fn refresh_attributes(directory: RawFd, name: &CStr) -> io::Result<u64> {
    // SAFETY: all-zero is a valid statx buffer.
    let mut buf: libc::statx = unsafe { std::mem::zeroed() };
    let flags = libc::AT_STATX_FORCE_SYNC;
    // SAFETY: a terminated name and a writable buffer.
    check(unsafe { libc::statx(directory, name.as_ptr(), flags, libc::STATX_SIZE, &raw mut buf) })?;
    Ok(buf.stx_size)
}

/// Selects the I/O scheduler `none`. It waits for the requests in flight.
pub(crate) fn disable_scheduler(dev: DevNumber) -> io::Result<()> {
    set_queue(dev, "scheduler", "none")
}

/// Sets an attribute of a device's queue. It may wait for the requests in flight.
pub(crate) fn set_queue(dev: DevNumber, name: &str, value: &str) -> io::Result<()> {
    std::fs::write(format!("/sys/dev/block/{dev}/queue/{name}"), value)
}

/// A connected pair of stream sockets.
pub(crate) fn socket_pair() -> io::Result<(OwnedFd, OwnedFd)> {
    // With the default of about 200 KiB, the two sides take several turns for each large request.
    const BUFFER_BYTES: usize = 2 << 20;
    let (one, other) = UnixStream::pair()?;
    for end in [&one, &other] {
        // The kernel limits it to net.core.wmem_max.
        net::sockopt::set_socket_send_buffer_size(end, BUFFER_BYTES)?;
    }
    Ok((one.into(), other.into()))
}

/// Another descriptor of the same file, in the table of the calling thread.
pub(crate) fn duplicate(fd: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: no pointers; a wrong descriptor is an error of the call.
    check(unsafe { libc::fcntl(fd, libc::F_DUPFD_CLOEXEC, 3) }).map(owned)
}

/// A pipe: what is read, and what is written.
pub(crate) fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    io::pipe().map(|(reader, writer)| (reader.into(), writer.into()))
}

/// Goes on as another process in a session of its own; `false` in the one that was called, which is to end.
///
/// Only for a process with one thread.
pub(crate) fn into_background() -> io::Result<bool> {
    // SAFETY: the only thread goes on in the new process.
    if check(unsafe { libc::fork() })? != 0 {
        return Ok(false);
    }
    rustix::process::setsid()?;
    Ok(true)
}

/// A generic netlink socket.
pub(crate) fn netlink_socket() -> io::Result<File> {
    let protocol = Some(net::netlink::GENERIC);
    Ok(net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?.into())
}

/// Makes a descriptor non-blocking.
pub(crate) fn set_nonblocking(fd: BorrowedFd<'_>) -> io::Result<()> {
    Ok(fs::fcntl_setfl(fd, fs::fcntl_getfl(fd)? | OFlags::NONBLOCK)?)
}

/// The number of a device from its metadata.
pub(crate) fn dev_number(metadata: &std::fs::Metadata) -> DevNumber {
    DevNumber { major: libc::major(metadata.rdev()), minor: libc::minor(metadata.rdev()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    #[test]
    fn a_thread_of_its_own_can_log_and_nothing_else() {
        let (log, other) = (tempfile::tempfile().unwrap(), tempfile::tempfile().unwrap());
        keep_in_all_threads(log.as_raw_fd());
        let numbers = [log.as_raw_fd(), other.as_raw_fd()];
        let open = std::thread::spawn(move || {
            isolate_descriptors(&[]).unwrap();
            // SAFETY: only asks for flags.
            numbers.map(|number| unsafe { libc::fcntl(number, libc::F_GETFD) } >= 0)
        });
        assert_eq!(open.join().unwrap(), [true, false]);
    }
}
