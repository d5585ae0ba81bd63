//! The errors of this crate.

use std::path::PathBuf;
use std::time::Duration;

use palisade_os::child::ChildError;
use palisade_os::file::FileError;
use palisade_os::human;

/// The result of a storage operation.
pub type Result<T> = std::result::Result<T, StorageError>;

/// Why a storage operation failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message describes its variant and fields")]
pub enum StorageError {
    #[error(transparent)]
    Child(#[from] ChildError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("'{command}' failed with exit code {code}: {reason}")]
    Tool { command: String, code: i32, reason: String },
    #[error("cannot read LVM's settings: {0}")]
    Settings(#[source] Box<Self>),
    #[error("cannot parse the output of {program}: {source}")]
    Report { program: &'static str, source: serde_json::Error },
    #[error("cannot parse the output of {program}: field '{field}' is missing")]
    MissingField { program: &'static str, field: &'static str },
    #[error("cannot read ZFS property '{property}' of {dataset}")]
    Property { property: String, dataset: String },
    #[error("cannot find pool {0}")]
    PoolNotFound(String),
    #[error("timed out after {} s waiting for {}; is udev running?", timeout.as_secs(), link.display())]
    Udev { link: PathBuf, timeout: Duration },
    #[error("not enough space for a copy: {} has {} free, {} needed", directory.display(), human::size(*free), human::size(*needed))]
    NoSpace { directory: PathBuf, free: u64, needed: u64 },
    #[error("cannot create a reflink copy of {} (needs XFS or btrfs): {source}", path.display())]
    Reflink { path: PathBuf, source: Box<Self> },
}
