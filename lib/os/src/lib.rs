//! What every program needs from the operating system, in one way each. `clippy.toml` forbids the other ways.
//!
//! | module | job |
//! | --- | --- |
//! | [`child`] | run a child process with a timeout |
//! | [`clock`] | read the time since 1970 |
//! | [`deadline`] | share a timeout among several steps |
//! | `environment` | read a number from a variable |
//! | [`error`] | print an error with its causes |
//! | [`mod@file`] | replace or remove a file atomically; read a bounded one |
//! | [`human`] | print sizes and durations |
//! | [`kernel`] | read the kernel's version |
//! | [`lock`] | lock a file |
//! | `log` | send `tracing` events to syslog or standard error |
//! | `metrics` | write the Prometheus text format |
//! | [`mounts`] | read the mount table |
//! | [`multicall`] | dispatch on the name of the program |
//! | `neighbours` | announce an IP address; find another host that has it |
//! | `netlink` | send a request to the kernel, and collect its replies |
//! | [`parallel`] | work on many items at a time, or in the background |
//! | [`program`] | find a program: the system's, or one of ours |
//! | [`ssh`] | run a command on another node |
//! | `systemd` | notify the service manager |
//!
//! Nothing here knows about DRBD or Pacemaker.

pub mod child;
pub mod clock;
pub mod deadline;
#[cfg(feature = "log")]
pub mod environment;
pub mod error;
pub mod file;
pub mod human;
pub mod kernel;
pub mod lock;
#[cfg(feature = "log")]
pub mod log;
#[cfg(feature = "metrics")]
pub mod metrics;
pub mod mounts;
pub mod multicall;
#[cfg(feature = "neighbours")]
pub mod neighbours;
#[cfg(feature = "netlink")]
pub mod netlink;
pub mod parallel;
pub mod program;
pub mod ssh;
#[cfg(feature = "log")]
pub mod systemd;

pub use deadline::Deadline;

/// The version of this build: what `make` passes in `PALISADE_VERSION`, or the last release with `+dev`.
///
/// It is a macro so that a new version recompiles only the programs, and not every crate that depends on this one.
#[macro_export]
macro_rules! version {
    () => {
        option_env!("PALISADE_VERSION").unwrap_or(concat!(env!("CARGO_PKG_VERSION"), "+dev"))
    };
}

/// The name of this host, as `uname -n` prints it.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the one place")]
pub fn hostname() -> String {
    // It fails only if the buffer is too small, and nix sizes that for the longest name.
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}

/// The ID that the kernel chose for this boot. Empty if it cannot be read, so that all boots then count as one.
#[must_use]
pub fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// Random bytes from the kernel, fit for secrets.
///
/// # Errors
/// The kernel has no random number generator.
#[expect(clippy::disallowed_methods, reason = "the one place")]
pub fn random_bytes<const N: usize>() -> std::io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .map_err(|e| std::io::Error::other(format!("cannot get random bytes: {e}")))?;
    Ok(bytes)
}

/// Returns 128 random bits in hex, for an ID or a secret.
pub fn random_hex() -> std::io::Result<String> {
    Ok(hex(&random_bytes::<16>()?))
}

/// Two lowercase digits for each byte.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
