//! Calls restic, from version 0.14 on.

mod messages;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use palisade_os::child::{self, NO_TIMEOUT, Output};
use palisade_os::{Deadline, file, human, program};
use serde::Deserialize;

use super::damage::{self, Damage};
use super::locks::{self, Claim};
use super::repository::Repository;
use messages::{is_missing, unreadable_snapshots};

pub use messages::{
    LOCKED, RETRYING, cannot_lock, corrupt_snapshots, failure, has_lost_data, is_index_damaged,
    is_loading_in_vain, is_locked, is_saving_in_vain, is_unreachable,
};

const VERSION_MIN: (u32, u32) = (0, 14);

/// `repair packs` saves the packs that it removes in its working directory.
const DAMAGED_PACKS: &str = "/var/cache/palisade/damaged-packs";
const CACHE: &str = "/var/cache/palisade/restic";

/// For a call that only reads a few small files.
const OPEN_TIMEOUT: Duration = Duration::from_secs(45);
/// Without a cache, listing reads one file for each backup.
const LIST_TIMEOUT: Duration = Duration::from_secs(240);
const LIST_BYTES_MAX: usize = 256 << 20;

/// In a call that has a timeout. restic itself retries for up to 15 minutes, even with wrong credentials.
const RETRIES_MAX: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub const LOCK_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Lowers the priority of a whole session. Where the kernel has autogroups, `nice` counts only within one.
const NICE_SESSION: &str = r#"echo 10 2>/dev/null >/proc/self/autogroup; exec "$@""#;

/// Sets the host name, in a new UTS namespace. Not every system has the program.
const SET_HOST: &str =
    r#"{ hostname -- "$0" 2>/dev/null || echo "$0" >/proc/sys/kernel/hostname; } && exec "$@""#;

#[derive(Clone, Copy)]
pub enum Purpose<'c> {
    /// It takes no lock, which a full or read-only repository would refuse.
    Read,
    /// If this process dies, restic removes its lock and exits.
    Change(&'c Claim),
    /// If this process dies, the files that restic reads become unreadable, and it must not live to see that.
    Upload(&'c Claim),
    /// It runs under this host name, and sees no other process.
    Unlock(&'c str),
}

/// Fails if restic is missing or too old.
pub fn version() -> Result<(u32, u32)> {
    static VERSION: OnceLock<(u32, u32)> = OnceLock::new();
    if let Some(version) = VERSION.get() {
        return Ok(*version);
    }
    let path =
        program::find("restic").map_err(|_| anyhow!("backups need restic; install the package 'restic'"))?;
    let text = child::Command::new(&path, ["version"]).clean_env().run(OPEN_TIMEOUT)?.checked("restic")?;
    let found = text.split_whitespace().nth(1).unwrap_or("unknown");
    let mut numbers = found.split('.').map_while(|number| number.parse().ok());
    let version =
        numbers.next().zip(numbers.next()).filter(|version| *version >= VERSION_MIN).with_context(|| {
            let (major, minor) = VERSION_MIN;
            format!(
                "{} has version {found}, and backups need {major}.{minor} or newer; upgrade restic",
                path.display()
            )
        })?;
    Ok(*VERSION.get_or_init(|| version))
}

/// restic gets no terminal, on which ssh would ask a question, and the same environment under a timer as in a shell.
pub fn command(repository: &Repository, purpose: Purpose<'_>, args: &[&str]) -> Result<child::Command> {
    version()?;
    let mut words = match purpose {
        Purpose::Upload(_) => vec!["setpriv", "--pdeathsig", "KILL", "sh", "-c", NICE_SESSION, "sh"],
        _ => vec!["setpriv", "--pdeathsig", "INT"],
    };
    match purpose {
        Purpose::Read => {}
        Purpose::Change(claim) | Purpose::Upload(claim) => {
            words.extend(["unshare", "--uts", "sh", "-c", SET_HOST, &claim.host]);
        }
        Purpose::Unlock(host) => {
            words.extend(["unshare", "--uts", "--pid", "--kill-child", "sh", "-c", SET_HOST, host]);
        }
    }
    // Replication on this node comes first.
    words.extend(["nice", "-n", "19", "restic"]);
    words.extend(args);
    words.extend(matches!(purpose, Purpose::Read).then_some("--no-lock"));
    let defaults = [("HOME", "/root"), ("RESTIC_CACHE_DIR", CACHE)];
    // As the leader of a process group, setsid would fork.
    let command = child::Command::new("setsid", words).in_foreground();
    Ok(command.clean_env().envs(defaults).envs(repository.variables()).envs([("TZ", "UTC")]))
}

fn finish(command: child::Command, timeout: Duration) -> Result<Output> {
    let mut restic = command.output_bytes_max(LIST_BYTES_MAX).start()?;
    let deadline = (timeout != NO_TIMEOUT).then(|| Deadline::after(timeout));
    while !restic.has_finished(POLL_INTERVAL) {
        let stderr = restic.stderr();
        let failed = |stderr| Ok(Output { code: 1, stdout: String::new(), stderr });
        if is_saving_in_vain(&stderr) || deadline.is_some() && stderr.matches(RETRYING).count() > RETRIES_MAX
        {
            return failed(stderr);
        }
        if deadline.as_ref().is_some_and(|deadline| deadline.is_over()) {
            return failed(format!("{stderr}no answer within {}", human::duration(timeout)));
        }
    }
    Ok(restic.finish(Duration::ZERO)?)
}

fn run(repository: &Repository, args: &[&str], timeout: Duration) -> Result<Output> {
    finish(command(repository, Purpose::Read, args)?, timeout)
}

/// Runs a command that changes nothing, and may read the whole repository.
pub fn read(repository: &Repository, args: &[&str]) -> Result<Output> {
    run(repository, args, NO_TIMEOUT)
}

fn checked(repository: &Repository, output: Output) -> Result<String> {
    if output.success() { Ok(output.stdout) } else { Err(failure(repository, &output.stderr)) }
}

/// Returns the ID of the repository. With `may_create`, creates one where there is nothing yet.
pub fn open(repository: &Repository, may_create: bool) -> Result<String> {
    #[derive(Deserialize)]
    struct Config {
        id: String,
    }
    let output = run(repository, &["cat", "config"], OPEN_TIMEOUT)?;
    if may_create && is_missing(&output.stderr) {
        repository.directory().map_or(Ok(()), check_empty)?;
        checked(repository, run(repository, &["init"], OPEN_TIMEOUT)?)?;
        return open(repository, false);
    }
    let config: Config =
        serde_json::from_str(&checked(repository, output)?).context("cannot parse restic's output")?;
    Ok(config.id)
}

fn check_empty(directory: &Path) -> Result<()> {
    let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    ensure!(
        entries.all(|entry| entry.file_name() == "lost+found"),
        "{} has files, but no restic repository; choose an empty or new directory",
        directory.display()
    );
    Ok(())
}

/// The snapshots with this tag, as JSON, and a message for each snapshot that cannot be read.
pub fn snapshots(repository: &Repository, tag: &str) -> Result<(String, Vec<String>)> {
    let list = || run(repository, &["snapshots", "--json", "--tag", tag], LIST_TIMEOUT);
    let mut output = list()?;
    // One may have been deleted meanwhile.
    if output.stderr.contains("<snapshot/") {
        output = list()?;
    }
    let unreadable = unreadable_snapshots(&output.stderr);
    Ok((checked(repository, output)?, unreadable))
}

/// A small directory of a snapshot, as a tar archive. Only ASCII survives.
pub fn dump(repository: &Repository, id: &str, directory: &str) -> Result<String> {
    checked(repository, run(repository, &["dump", id, directory], LIST_TIMEOUT)?)
}

/// The IDs of the files of one kind, such as `packs`.
pub fn list(repository: &Repository, kind: &str) -> Result<BTreeSet<String>> {
    let ids = checked(repository, run(repository, &["list", "--quiet", kind], LIST_TIMEOUT)?)?;
    Ok(ids.lines().map(str::to_owned).collect())
}

/// As JSON.
pub fn cat_lock(repository: &Repository, id: &str) -> Result<String> {
    checked(repository, run(repository, &["cat", "lock", id], OPEN_TIMEOUT)?)
}

/// Removes the locks of `host`, and all that are stale. See [`locks`].
pub fn unlock(repository: &Repository, host: &str) -> Result<()> {
    checked(repository, finish(command(repository, Purpose::Unlock(host), &["unlock"])?, OPEN_TIMEOUT)?)
        .map(drop)
}

/// Runs a command that needs the repository for itself, and waits for others at most for `timeout`.
pub fn exclusively(repository: &Repository, args: &[&str], timeout: Duration) -> Result<Output> {
    exclusively_in(Path::new("/"), repository, args, timeout)
}

fn exclusively_in(
    directory: &Path,
    repository: &Repository,
    args: &[&str],
    timeout: Duration,
) -> Result<Output> {
    let (deadline, mut pause) = (Deadline::after(timeout), Duration::ZERO);
    loop {
        let claim = Claim::new()?;
        let output =
            finish(command(repository, Purpose::Change(&claim), args)?.current_dir(directory), NO_TIMEOUT)?;
        if output.success() || is_locked(&output) {
            claim.release();
        } else {
            drop(claim);
            let _ = locks::remove_abandoned(repository);
        }
        if !is_locked(&output) || deadline.is_over() {
            return Ok(output);
        }
        locks::remove_abandoned(repository)?;
        deadline.sleep(std::mem::replace(&mut pause, LOCK_RETRY_INTERVAL));
    }
}

/// Deletes snapshots. Their data stays until [`prune`].
pub fn forget(repository: &Repository, ids: &[&str], timeout: Duration) -> Result<()> {
    let output = exclusively(repository, &[&["forget", "--"], ids].concat(), timeout)?;
    // restic may exit with 0 if the storage refuses, as an append-only one does.
    let is_left = |left: &String| ids.iter().any(|id| left.starts_with(id));
    ensure!(
        output.success() && !list(repository, "snapshots")?.iter().any(is_left),
        failure(repository, &output.stderr)
    );
    Ok(())
}

/// Deletes the data that no snapshot uses.
pub fn prune(repository: &Repository, timeout: Duration) -> Result<()> {
    let prune = |more: &[&str]| exclusively(repository, &[&["prune"], more].concat(), timeout);
    let mut output = prune(&[])?;
    if has_lost_data(&output.stderr) {
        damage::update(repository, Damage::suspect)?;
    }
    // Repacking needs space. Deleting the files that are wholly unused does not, and may free enough.
    if !output.success() && !is_locked(&output) && prune(&["--max-repack-size", "0"])?.success() {
        output = prune(&[])?;
    }
    // restic exits with 0 if it cannot delete a pack.
    ensure!(
        output.success() && !output.stderr.contains("unable to remove"),
        failure(repository, &output.stderr)
    );
    Ok(())
}

/// Makes the index list exactly the packs that exist.
pub fn rebuild_index(repository: &Repository, timeout: Duration) -> Result<()> {
    let args: &[&str] = if version()? < (0, 16) { &["rebuild-index"] } else { &["repair", "index"] };
    checked(repository, exclusively(repository, args, timeout)?).map(drop)
}

/// Replaces damaged packs with new ones that have their intact data.
pub fn salvage(repository: &Repository, packs: &BTreeSet<String>, timeout: Duration) -> Result<()> {
    file::create_dirs(Path::new(DAMAGED_PACKS))?;
    // restic refuses to replace the copy of an interrupted run.
    for pack in packs {
        file::remove(&Path::new(DAMAGED_PACKS).join(format!("pack-{pack}")))?;
    }
    let args = Vec::from_iter(["repair", "packs"].into_iter().chain(packs.iter().map(String::as_str)));
    let output = exclusively_in(Path::new(DAMAGED_PACKS), repository, &args, timeout)?;
    ensure!(
        output.success() && list(repository, "packs")?.is_disjoint(packs),
        failure(repository, &output.stderr)
    );
    Ok(())
}
