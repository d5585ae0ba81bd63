//! The file through which an attempt of a job reports to its manager. Unlike a request, it works while that is down or has
//! no majority.
//!
//! The process locks it, appends its output, and ends it with a mark. A file that is neither locked nor marked was interrupted.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::file;
use palisade_os::lock::Lock;
use palisade_record::job::{Attempt, Ticket};

/// Gives a process that a manager starts the path of its journal.
pub const VARIABLE: &str = "PALISADE_JOURNAL";
/// The mark of [`Attempt::Stopped`], which a signal handler writes.
pub const STOPPED: &str = "\n\0stopped\n";
const MARKS: [(Attempt, &str); 4] = [
    (Attempt::Done, "\n\0done\n"),
    (Attempt::Failed, "\n\0failed\n"),
    (Attempt::Stopped, STOPPED),
    (Attempt::Stuck, "\n\0stuck\n"),
];
const TAIL_BYTES: u64 = 4096;
const TAIL_LINES: usize = 16;
/// The manager holds the lock for a moment when it tests it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The journal of this process.
pub struct Journal {
    /// Open for appending.
    pub file: File,
    _lock: Lock,
}

impl Journal {
    /// Creates or opens it, and locks it.
    pub fn lock(path: &Path) -> io::Result<Self> {
        Ok(Self { _lock: Lock::take(path, LOCK_TIMEOUT).map_err(io::Error::other)?, file: open(path)? })
    }

    /// Appends a line. The work matters more than its report, so errors are ignored.
    pub fn log(&self, line: &str) {
        let _ = (&self.file).write_all(format!("{line}\n").as_bytes());
    }

    /// Records the end. If that fails, the command is repeated, which changes nothing.
    pub fn end(&self, attempt: Attempt) {
        if let Some((_, mark)) = MARKS.iter().find(|(marked, _)| *marked == attempt) {
            let _ = (&self.file).write_all(mark.as_bytes()).and_then(|()| self.file.sync_all());
        }
    }
}

/// Returns the directory of the journals, below that of a manager.
#[must_use]
pub fn directory(manager: &Path) -> PathBuf {
    manager.join("jobs")
}

/// Returns the path of a journal, below the directory of a manager.
#[must_use]
pub fn path(manager: &Path, ticket: &Ticket) -> PathBuf {
    directory(manager).join(format!("{}.{}", ticket.job, ticket.attempt))
}

/// The inverse of [`path`].
#[must_use]
pub fn ticket(path: &Path) -> Option<Ticket> {
    let (job, attempt) = path.file_name()?.to_str()?.split_once('.')?;
    Some(Ticket { job: job.to_owned(), attempt: attempt.parse().ok()? })
}

/// Creates or opens a journal for appending.
pub fn open(path: &Path) -> io::Result<File> {
    path.parent().into_iter().try_for_each(file::create_dirs).map_err(io::Error::other)?;
    File::options().create(true).append(true).mode(file::PRIVATE).open(path)
}

/// Returns how far an attempt is, and its last lines.
#[must_use]
pub fn read(path: &Path) -> (Attempt, Vec<String>) {
    // First, because the process may end in between.
    let is_locked = Lock::is_held(path);
    let mut tail = Vec::new();
    let _ = File::open(path).and_then(|mut file| {
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
        file.take(TAIL_BYTES).read_to_end(&mut tail)
    });
    let text = String::from_utf8_lossy(&tail);
    let marked = MARKS.into_iter().find_map(|(attempt, mark)| text.contains(mark).then_some(attempt));
    let lines = text.lines().filter(|line| !line.is_empty() && !line.contains('\0'));
    let mut lines: Vec<String> = lines.map(|line| line.replace(char::is_control, " ")).collect();
    lines.drain(..lines.len().saturating_sub(TAIL_LINES));
    (marked.unwrap_or(if is_locked { Attempt::Running } else { Attempt::Interrupted }), lines)
}
