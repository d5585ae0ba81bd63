//! One view of a resource, whichever engine serves it. What agents and handlers use.

use std::ffi::OsStr;
use std::time::{Duration, Instant};

use palisade_os::child::Output;
use palisade_os::program;
use thiserror::Error;

use crate::client::{present, running_resources};
use crate::kernel::{Nested, run_tool};
use crate::{
    Client, ClientError, Command, Engine, Kernel, KernelError, ResourceStatus, Settings, SettingsError,
    runtime_dir,
};

/// Why a resource could not be asked or driven.
#[derive(Debug, Error)]
#[allow(missing_docs)]
pub enum BackendError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error("cannot list the engines in the runtime directory: {0}")]
    List(std::io::Error),
    #[error("cannot find 'palisade' next to this executable or in PATH; install it or set PALISADE_ADMIN")]
    NoAdmin,
}

/// The engine that serves a resource.
#[derive(Debug, Clone)]
pub enum Backend {
    /// Palisade's own.
    Bundled,
    /// The kernel's.
    Kernel(Kernel),
}

impl Backend {
    /// The engine of a resource: what `palisade.toml` fixes; else the kernel if its module knows the
    /// resource; else the bundled one.
    ///
    /// # Errors
    /// If the settings or the kernel cannot be read.
    pub fn of(resource: &str, limit: Duration) -> Result<Self, BackendError> {
        let fixed = Settings::load()?.engine_of(resource);
        match fixed {
            Some(Engine::Bundled) => Ok(Self::Bundled),
            Some(Engine::Kernel) => Ok(Self::Kernel(Kernel::find()?)),
            None => match loaded_kernel() {
                Some(kernel) if !kernel.status(Some(resource), limit)?.is_empty() => Ok(Self::Kernel(kernel)),
                _ => Ok(Self::Bundled),
            },
        }
    }

    /// State of the resource; `None` if the engine does not have it (it is down).
    ///
    /// # Errors
    /// If the engine does not answer within `limit`.
    pub fn status(&self, resource: &str, limit: Duration) -> Result<Option<ResourceStatus>, BackendError> {
        match self {
            Self::Kernel(kernel) => {
                Ok(kernel.status(Some(resource), limit)?.into_iter().find(|r| r.name == resource))
            }
            Self::Bundled => bundled_status(resource, limit),
        }
    }

    /// Runs `drbdadm` of this engine with these arguments.
    ///
    /// # Errors
    /// If it is not installed or does not end within `limit`. A non-zero exit code is no error here.
    pub fn drbdadm<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<Output, BackendError> {
        match self {
            Self::Kernel(kernel) => Ok(kernel.run_drbdadm(args, limit)?),
            Self::Bundled => Ok(run_admin("drbdadm", args, limit)?),
        }
    }

    /// Runs `drbdsetup` of this engine with these arguments.
    ///
    /// # Errors
    /// If it is not installed or does not end within `limit`. A non-zero exit code is no error here.
    pub fn drbdsetup<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<Output, BackendError> {
        match self {
            Self::Kernel(kernel) => Ok(kernel.run_drbdsetup(args, limit)?),
            Self::Bundled => Ok(run_admin("drbdsetup", args, limit)?),
        }
    }

    /// Runs `drbdmeta` of this engine with these arguments.
    ///
    /// # Errors
    /// If it is not installed or does not end within `limit`. A non-zero exit code is no error here.
    pub fn drbdmeta<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<Output, BackendError> {
        match self {
            Self::Kernel(kernel) => Ok(kernel.run_drbdmeta(args, limit)?),
            Self::Bundled => Ok(run_admin("drbdmeta", args, limit)?),
        }
    }
}

/// State of a resource for a handler whose engine may be waiting for it; `None` if the resource is down. Starts at most
/// one child. The 8.x module holds its netlink lock while a handler runs, so its state is read from `/proc/drbd`, in
/// the lines of `minors` (`spec/fence-peer.md` §5).
///
/// # Errors
/// If the engine does not answer within `limit`.
pub fn status_for_handler(
    resource: &str,
    minors: &[u32],
    limit: Duration,
) -> Result<Option<ResourceStatus>, BackendError> {
    let fixed = Settings::load()?.engine_of(resource);
    if fixed == Some(Engine::Bundled) {
        return bundled_status(resource, limit);
    }
    if let Some(status) = Kernel::status_of_84(resource, minors) {
        let status = status?;
        let ends = status.is_some() || fixed.is_some();
        return if ends { Ok(status) } else { bundled_status(resource, limit) };
    }
    let kernel = if fixed.is_some() { Some(Kernel::find()?) } else { loaded_kernel() };
    let of_kernel = match kernel {
        Some(kernel) => kernel.status(Some(resource), limit)?.into_iter().find(|r| r.name == resource),
        None => None,
    };
    if of_kernel.is_some() || fixed.is_some() { Ok(of_kernel) } else { bundled_status(resource, limit) }
}

/// Has the bundled engine ask its peers whether they are there, and waits for the answers. Without such an engine nobody is
/// asked.
///
/// # Errors
/// If the engine does not answer within `limit`, or does not know the question.
pub fn ask_peers(resource: &str, limit: Duration) -> Result<(), BackendError> {
    present(Client::connect(resource, limit).and_then(|mut c| c.call(Command::AskPeers, limit)))?;
    Ok(())
}

/// State of every resource on this node, of both engines, sorted by name. A resource both have is
/// taken from the kernel. Engines that end while being asked are left out.
///
/// # Errors
/// If an engine or the kernel does not answer within `limit`.
pub fn all_status(limit: Duration) -> Result<Vec<ResourceStatus>, BackendError> {
    let mut all = match loaded_kernel() {
        Some(kernel) => kernel.status(None, limit)?,
        None => Vec::new(),
    };
    let mut names = running_resources().map_err(BackendError::List)?;
    names.retain(|name| !all.iter().any(|known| known.name == *name));
    all.extend(Client::statuses(&runtime_dir(), &names, limit)?);
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}

/// State of a resource of the bundled engine; `None` if no engine runs for it.
///
/// # Errors
/// If the engine does not answer within `limit`.
pub fn bundled_status(resource: &str, limit: Duration) -> Result<Option<ResourceStatus>, BackendError> {
    let deadline = Instant::now() + limit;
    let left = || deadline.saturating_duration_since(Instant::now());
    let answer = Client::connect(resource, limit).and_then(|mut c| c.status(left()));
    Ok(present(answer)?.flatten())
}

/// The kernel's tools if the module is loaded. Without installed tools nothing that the kernel serves can be seen.
fn loaded_kernel() -> Option<Kernel> {
    if Kernel::loaded() { Kernel::find().ok() } else { None }
}

/// Runs our own multicall program as `tool`.
fn run_admin<S: AsRef<OsStr>>(tool: &str, args: &[S], limit: Duration) -> Result<Output, BackendError> {
    let admin = program::CLI.find().map_err(|_| BackendError::NoAdmin)?;
    let mut all: Vec<&OsStr> = vec![OsStr::new(tool)];
    all.extend(args.iter().map(AsRef::as_ref));
    Ok(run_tool(&admin, &all, Nested::No, limit)?)
}
