//! Why there is no snapshot, or none was removed or reverted.

use palisade_storage::StorageError;

/// What went wrong.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The handler was called without what it needs.
    #[error("{0} is not set; this handler is called by the replication engine")]
    Environment(&'static str),
    /// The state of the resource cannot be had.
    #[error(transparent)]
    Backend(#[from] palisade_control::BackendError),
    /// LVM or ZFS failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Another handler of the resource runs, or the lock cannot be used.
    #[error(transparent)]
    Lock(#[from] palisade_os::lock::LockError),
    /// drbdadm or drbdmeta failed.
    #[error("'{command}' failed with exit code {code}: {reason}")]
    Tool {
        /// What was run.
        command: String,
        /// Its exit code.
        code: i32,
        /// What it said.
        reason: String,
    },
    /// Everything else.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// An [`Error::Refused`].
    pub fn refused(text: impl Into<String>) -> Self {
        Self::Refused(text.into())
    }

    /// The message without its full stop, so that more can follow.
    pub fn phrase(&self) -> String {
        self.to_string().trim_end_matches('.').to_owned()
    }

    /// The exit code for the engine; never 0.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Tool { code, .. } | Self::Storage(StorageError::Tool { code, .. }) => {
                u8::try_from(*code).ok().filter(|c| *c > 0).unwrap_or(1)
            }
            _ => 1,
        }
    }
}

/// The outcome of a step.
pub type Result<T> = std::result::Result<T, Error>;
