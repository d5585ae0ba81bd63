//! The metadata device: opening it alone, reading and writing it, and questions before something is lost.

use std::cell::Cell;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{BufRead, ErrorKind, IsTerminal};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::libc;
use palisade_control::{DiskState, make_runtime_dir, runtime_dir};
use palisade_metadata::Kind;
use palisade_metadata::image::BlockIo;
use palisade_os::Deadline;
use palisade_ui::{Failure, errln, print};
use palisade_volume::engines::{self, minors};

use super::{EXIT_ARGUMENT, EXIT_USAGE};

/// Nothing smaller holds metadata (`spec/metadata.md` §13.2).
const DEVICE_BYTES_MIN: u64 = 68 << 10;
/// The kernel lets go of what a killed engine had open some time after that engine is gone.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
const CLAIM_POLL: Duration = Duration::from_millis(50);
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_POLL: Duration = Duration::from_millis(20);

/// Asks for confirmation before a destructive operation (`spec/metadata.md` §13.3).
#[derive(Debug, Default)]
pub struct Prompter {
    pub force: bool,
    pub quiet: bool,
    /// Questions that nobody saw.
    pub suppressed: Cell<u32>,
}

impl Prompter {
    /// Whether the answer is yes. `context` is printed before the question.
    pub fn ask(&self, context: &[&str], question: &str) -> bool {
        if self.force && self.quiet {
            self.suppressed.set(self.suppressed.get().saturating_add(1));
            return true;
        }
        if !context.is_empty() {
            errln!("\n{}", context.join("\n"));
        }
        errln!("\n{question}");
        if self.force {
            errln!("*** confirmation forced via --force option ***");
            return true;
        }
        if !std::io::stdin().is_terminal() {
            errln!("stdin not a TTY, not waiting for confirmation");
            return false;
        }
        palisade_ui::print_message("[need to type 'yes' to confirm] ");
        let mut answer = String::new();
        let read = std::io::stdin().lock().read_line(&mut answer);
        read.is_ok() && answer.trim_end_matches('\n') == "yes"
    }
}

/// The opened file; tells what it does if wanted, and writes nothing in a dry run.
#[derive(Debug)]
pub struct MetaFile {
    file: File,
    pub dry_run: bool,
    verbose: bool,
    pub meter: Arc<Meter>,
}

/// How far the work on the device is, for whoever shows it.
#[derive(Debug, Default)]
pub struct Meter {
    /// Bytes read. What is written has been read before, or is small.
    pub read: AtomicU64,
    /// What was written is on its way to the disk.
    pub flushes: AtomicBool,
}

impl MetaFile {
    fn tell(&self, what: &str, pos: u64, bytes: usize, note: &str) {
        if self.verbose {
            errln!("{what} {bytes} bytes at {pos}{note}");
        }
    }
}

impl BlockIo for MetaFile {
    fn read_at(&self, pos: u64, buf: &mut [u8]) -> std::io::Result<()> {
        self.tell("read", pos, buf.len(), "");
        self.file.read_at(pos, buf)?;
        self.meter.read.fetch_add(buf.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn write_at(&self, pos: u64, buf: &[u8]) -> std::io::Result<()> {
        if self.dry_run {
            self.tell("write", pos, buf.len(), " SKIPPED DUE TO DRY-RUN");
            return Ok(());
        }
        self.tell("write", pos, buf.len(), "");
        self.file.write_at(pos, buf)
    }

    fn flush(&self) -> std::io::Result<()> {
        if self.dry_run {
            return Ok(());
        }
        self.meter.flushes.store(true, Ordering::Relaxed);
        let done = self.file.flush();
        self.meter.flushes.store(false, Ordering::Relaxed);
        done
    }

    fn size(&self) -> std::io::Result<u64> {
        self.file.size()
    }
}

/// How a device is opened.
#[derive(Debug, Clone, Copy)]
pub struct Opening {
    pub read_only: bool,
    /// For commands that run unattended: a device in use is waited for, then refused without a question.
    pub never_ask: bool,
    pub dry_run: bool,
    /// Tell every read and write.
    pub verbose: bool,
}

/// An opened metadata device.
#[derive(Debug)]
pub struct Device {
    pub file: MetaFile,
    pub path: String,
    pub bytes: u64,
}

impl Device {
    /// Opens the device. Internal and flexible external metadata are opened exclusively when something
    /// will be written; a device in use is then refused, or the user asked.
    pub fn open(path: &str, kind: Kind, how: Opening, question: &Prompter) -> Result<Self, Failure> {
        let read_only = how.read_only || how.dry_run;
        let failed = |e: &std::io::Error| {
            let text = e
                .raw_os_error()
                .map_or_else(|| e.to_string(), |code| nix::errno::Errno::from_raw(code).desc().to_owned());
            Failure::new(EXIT_USAGE, format!("open({path}) failed: {text}"))
        };
        let is_device = std::fs::metadata(path).map_err(|e| failed(&e))?.file_type().is_block_device();
        let exclusive = !read_only && !matches!(kind, Kind::Indexed(_));
        // A plain file cannot be opened exclusively; an engine that has it attached holds its lock.
        let claim = || {
            let flags = if exclusive && is_device { libc::O_EXCL } else { 0 };
            let file = OpenOptions::new().read(true).write(!read_only).custom_flags(flags).open(path)?;
            if exclusive && !is_device && matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
                return Err(std::io::Error::from_raw_os_error(libc::EBUSY));
            }
            Ok(file)
        };
        let is_busy =
            |file: &std::io::Result<File>| matches!(file, Err(e) if e.kind() == ErrorKind::ResourceBusy);
        let mut file = claim();
        if how.never_ask {
            let give_up = Deadline::after(CLAIM_TIMEOUT);
            while is_busy(&file) && !give_up.is_over() {
                std::thread::sleep(CLAIM_POLL);
                file = claim();
            }
        }
        if is_busy(&file) && (question.force || !how.never_ask) {
            if !question.ask(&[], "Exclusive open failed. Do it anyways?") {
                print("Operation canceled.\n");
                return Err(Failure::new(EXIT_USAGE, ""));
            }
            file = OpenOptions::new().read(true).write(!read_only).open(path);
        }
        let file = file.map_err(|e| failed(&e))?;
        if is_device {
            // What an engine wrote past the page cache must not be hidden by what is in there. This is a
            // hint to the kernel, and nothing depends on it if nobody else has the device open.
            let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
        let bytes = file.size().map_err(|e| failed(&e))?;
        if bytes < DEVICE_BYTES_MIN {
            return Err(Failure::new(
                EXIT_ARGUMENT,
                format!("{path} is only {bytes} bytes. That's not enough."),
            ));
        }
        if let Kind::Indexed(n) = kind {
            const AREA_BYTES: u64 = 128 << 20;
            let start = u64::from(n) * AREA_BYTES;
            if start.saturating_add(AREA_BYTES) > bytes {
                return Err(Failure::new(
                    EXIT_ARGUMENT,
                    format!(
                        "Device too small: expecting meta data block at\nbyte offset {start}, but {path} is only \
                         {bytes} bytes."
                    ),
                ));
            }
        }
        let file =
            MetaFile { file, dry_run: how.dry_run, verbose: how.verbose, meter: Arc::new(Meter::default()) };
        Ok(Self { file, path: path.to_owned(), bytes })
    }
}

/// Whether an engine has a disk attached to the minor.
pub fn is_attached(minor: u32) -> Result<bool, Failure> {
    if let Some(kernel) = engines::loaded_kernel()? {
        let out = kernel
            .run_drbdsetup(&["dstate", &minor.to_string()], engines::QUERY_TIMEOUT)
            .map_err(|e| Failure::new(EXIT_USAGE, format!("{e}.")))?;
        let own = out.stdout.trim().split('/').next().unwrap_or_default().to_owned();
        if out.code == 0 && !matches!(own.as_str(), "Diskless" | "Unconfigured") {
            return Ok(true);
        }
    }
    // The device of an engine that does not answer must not be touched: errors are passed on.
    let devices = minors::holder(minor)?.map_or_default(|status| status.devices);
    Ok(devices.iter().any(|device| device.minor == minor && device.disk_state != DiskState::Diskless))
}

/// Holds a minor, or what has a name in its place, against other runs of this tool.
pub fn lock(name: &str) -> Result<File, Failure> {
    let directory = runtime_dir();
    let path = directory.join(format!("drbd-147-{name}.lock"));
    let failed = |e: &dyn std::fmt::Display| {
        Failure::new(EXIT_USAGE, format!("Cannot lock {name} (lock file {}): {e}.", path.display()))
    };
    make_runtime_dir(&directory).map_err(|e| failed(&e))?;
    let file = palisade_control::open_lock_file(&path).map_err(|e| failed(&e))?;
    let give_up = Deadline::after(LOCK_TIMEOUT);
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if !give_up.is_over() => std::thread::sleep(LOCK_POLL),
            Err(TryLockError::WouldBlock) => return Err(failed(&"another drbdmeta process holds the lock")),
            Err(TryLockError::Error(e)) => return Err(failed(&e)),
        }
    }
}
