//! Finds the machine's `/proc` and mounts from inside `palisade client`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Where the real `/proc` is for a client.
pub const REAL_PROC: &str = "/run/palisade-client/proc";

/// The real `/proc`, also for what a client started.
pub fn proc_dir() -> PathBuf {
    let seen = Path::new("/proc");
    if is_client() { PathBuf::from(REAL_PROC) } else { seen.to_owned() }
}

/// The mount namespace of the machine, if this process runs in that of a client: what outlives the client
/// belongs there, or it would keep every file system in use that is mounted now.
pub fn machine_namespace() -> Option<File> {
    if is_client() { File::open(Path::new(REAL_PROC).join("1/ns/mnt")).ok() } else { None }
}

fn is_client() -> bool {
    fs::read_link("/proc/self").is_ok_and(|to| to == Path::new(REAL_PROC).join("self"))
}
