//! Interprets restic's standard error. Before 0.17, its exit status is the same for every failure.

use anyhow::{Error, anyhow};
use palisade_os::child::Output;
use serde::Deserialize;

use crate::backup::catalog::short_id;
use crate::backup::locks::INFIX;
use crate::backup::repository::Repository;

pub const RETRYING: &str = "retrying after";
pub const LOCKED: &str = "repository is already locked";

/// The storage has answered that a file is missing, short or unreadable. A bare `EOF` follows the delay of a retry.
const LOST: [&str; 7] = [
    "no such file",
    "does not exist",
    "unexpected EOF",
    "s: EOF",
    "too short",
    "input/output error",
    "SSH_FX_FAILURE",
];
/// How restic since 0.17, and before that each of its backends, reports a file that does not exist.
const NOT_FOUND: [&str; 11] = [
    "repository does not exist",
    "config: no such file or directory",
    "file does not exist",
    "<config/> does not exist",
    "specified key does not exist",
    "specified bucket does not exist",
    "StatusCode=404",
    "Error 404",
    ": 404: ",
    "Object Not Found",
    "BlobNotFound",
];
/// The storage has refused a change.
const REFUSED: [&str; 6] = [
    "no space left",
    "quota exceeded",
    "read-only file system",
    "permission denied",
    "not permitted",
    "SSH_FX_FAILURE",
];

fn has_any(line: &str, texts: &[&str]) -> bool {
    texts.iter().any(|text| line.contains(text))
}

/// restic retries for minutes, whatever the cause.
fn retries(stderr: &str, operations: &[&str], causes: &[&str]) -> usize {
    stderr
        .lines()
        .filter(|line| line.contains(RETRYING) && has_any(line, operations) && has_any(line, causes))
        .count()
}

pub fn is_loading_in_vain(stderr: &str) -> bool {
    retries(stderr, &["Load("], &LOST) > 1
}

pub fn is_saving_in_vain(stderr: &str) -> bool {
    retries(stderr, &["Save(", "Remove("], &REFUSED) > 2
}

/// Whether a read has failed for a reason other than its file.
pub fn is_unreachable(stderr: &str) -> bool {
    stderr.lines().any(|line| line.contains("Load(") && !has_any(line, &LOST))
}

pub fn is_index_damaged(stderr: &str) -> bool {
    stderr.lines().any(|line| line.contains("<index/") && line.contains("invalid data"))
}

/// Whether the repository is full or read-only.
pub fn cannot_lock(output: &Output) -> bool {
    !output.success()
        && has_any(&output.stderr, &["<lock/", "unable to create lock"])
        && has_any(&output.stderr, &REFUSED)
}

/// restic leaves these snapshots out of a list, and exits with 0.
pub fn unreadable_snapshots(stderr: &str) -> Vec<String> {
    stderr.lines().filter(|line| line.contains(" load snapshot ")).map(str::to_owned).collect()
}

/// The short IDs of the snapshots whose files are corrupt.
pub fn corrupt_snapshots(stderr: &str) -> impl Iterator<Item = String> {
    let lines = stderr.lines().filter(|line| line.contains("invalid data") && !line.contains(RETRYING));
    lines.filter_map(|line| Some(short_id(line.split_once("<snapshot/")?.1)))
}

/// Whether a prune has met missing or corrupt data.
pub fn has_lost_data(stderr: &str) -> bool {
    has_any(
        stderr,
        &["missing from the repository", "Integrity check failed", "ciphertext verification failed"],
    )
}

/// Whether the storage has answered that there is no repository. restic asks whether there is one after any error, and its
/// `init` then overwrites a repository that it may write but not read.
pub fn is_missing(stderr: &str) -> bool {
    let mut lines = stderr.lines().filter(|line| has_any(line, &["Fatal: ", "exit_error"]));
    lines.any(|line| {
        has_any(line, &["unable to open config file", "bucket does not exist"]) && has_any(line, &NOT_FOUND)
    })
}

pub fn is_locked(output: &Output) -> bool {
    !output.success() && output.stderr.contains(LOCKED)
}

/// The error for what restic has printed.
pub fn failure(repository: &Repository, stderr: &str) -> Error {
    /// With `--json`, since restic 0.18.
    #[derive(Deserialize)]
    struct Fatal {
        message: String,
    }
    let decode =
        |line: &str| serde_json::from_str(line).map_or_else(|_| line.to_owned(), |Fatal { message }| message);
    let text = stderr.lines().map(decode).collect::<Vec<_>>().join("\n");
    let lines = || text.lines().map(str::trim).filter(|line| !line.is_empty());
    let fatal = lines().find_map(|line| line.strip_prefix("Fatal: "));
    // The first line has the cause, such as ssh's error or a full disk, and the fatal one its effect.
    let first = lines().next().filter(|line| !line.starts_with("Fatal: "));
    let reasons: Vec<&str> = first.map(|line| line.trim_end_matches(':')).into_iter().chain(fatal).collect();
    let hint = match () {
        () if text.contains("wrong password") => "; check --password-file",
        () if text.contains(LOCKED) && text.contains(INFIX) => {
            "; retry when that command has finished. If its node has failed, retry there or after 30 min"
        }
        () if text.contains(LOCKED) => {
            "; retry when that restic has finished, or run 'restic unlock' if it has died"
        }
        () if text.contains("SSH_FX_FAILURE") => "; is the disk of the server full or read-only?",
        () if is_index_damaged(&text) => "; 'restic rebuild-index' or the next backup repairs the index",
        () if text.contains("fusermount") => {
            "; restic needs the package 'fuse3', and permission to mount below /tmp"
        }
        () if text.contains("packet too long") => "; the login shell on that server must not print anything",
        () if text.contains("sftp session") && text.contains("timed out") => "; the server does not respond",
        () if text.contains("sftp session") => "; root has to log in there by ssh without a prompt",
        () if is_missing(&text) || text.contains("Is there a repository") => {
            "; is the repository mounted and reachable?"
        }
        () => "",
    };
    let reason = if reasons.is_empty() { "restic was killed".to_owned() } else { reasons.join("; ") };
    anyhow!("{}: {reason}{hint}", repository.location)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_that_cannot_be_read_is_not_missing() {
        for (cause, is_absent) in [
            ("Stat: The specified key does not exist.", true),
            ("<config/> does not exist", true),
            ("stat /srv/backups/config: no such file or directory", true),
            ("Lstat: file does not exist", true),
            ("Stat: Access Denied.", false),
            ("Stat: The AWS Access Key Id you provided does not exist in our records.", false),
            ("unexpected HTTP response (403): 403 Forbidden", false),
            ("stat /srv/backups/config: input/output error", false),
        ] {
            let stderr = format!(
                "Fatal: unable to open config file: {cause}\nIs there a repository at the following location?\ns3:host/b\n"
            );
            assert_eq!(is_missing(&stderr), is_absent, "{cause}");
        }
    }
}
