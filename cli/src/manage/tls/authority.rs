//! The authority of the cluster: two files that only root of this node reads. Whoever has its key can take part in the
//! replication as any node.

use std::fs;
use std::path::{Path, PathBuf};

use palisade_tls::authority::{Authority, Pair, new_authority, read};
use palisade_tls::certificate::Certificate;
use palisade_tls::{date, now};

use crate::manage::durable::{self, PRIVATE};

const FOLDER: &str = "/etc/palisade/tls";

fn place(file: &str) -> PathBuf {
    Path::new(FOLDER).join(file)
}

/// Where the files for a node are that are to be copied by hand.
pub fn folder_for(node: &str) -> PathBuf {
    place(&node.replace('/', "_"))
}

/// Whether there is one here.
pub fn is_here() -> bool {
    place("ca.key").exists()
}

/// A file that a new authority for these nodes would overwrite.
pub fn leftover<'n>(nodes: impl Iterator<Item = &'n String>) -> Option<PathBuf> {
    let staged =
        nodes.flat_map(|node| ["ca.crt", "tls.crt", "tlshd.conf"].map(|file| folder_for(node).join(file)));
    [place("ca.crt")].into_iter().chain(staged).find(|path| durable::exists(path))
}

/// Makes one and keeps it.
pub fn make(cluster: &str) -> Result<(Authority, String), String> {
    let pair = new_authority(&format!("Replication of {cluster}"), now()).map_err(|e| e.to_string())?;
    let authority = Authority::open(&pair).map_err(|e| e.to_string())?;
    durable::write(&place("ca.key"), &pair.key, PRIVATE)?;
    durable::write(&place("ca.crt"), &pair.certificate, PRIVATE)?;
    Ok((authority, pair.certificate))
}

/// The one that was made here, and its certificate.
pub fn open() -> Result<(Authority, String), String> {
    let contents = |file: &str| {
        let path = place(file);
        fs::read_to_string(&path).map_err(|e| format!("{} cannot be read: {e}", path.display()))
    };
    if !is_here() {
        return Err(format!(
            "this node has no authority in {FOLDER}. Give the command on the node where 'palisade tls init' was given, \
             or begin with that"
        ));
    }
    let pair = Pair { certificate: contents("ca.crt")?, key: contents("ca.key")? };
    let authority = Authority::open(&pair).map_err(|e| format!("{FOLDER}: {e}"))?;
    read(&pair.certificate).map_or(Ok(()), |told| holds(&told, now()))?;
    Ok((authority, pair.certificate))
}

/// By a wrong clock, certificates that hold would be replaced by others that do not.
fn holds(authority: &Certificate, now: i64) -> Result<(), String> {
    if authority.holds(now) {
        return Ok(());
    }
    Err(format!(
        "the authority in {FOLDER} holds from {} to {}, and the clock of this node says {}. Set the clock, or make another \
         authority with 'palisade tls init --force'",
        date(authority.begins),
        date(authority.ends),
        date(now)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_makes_no_certificates() {
        let pair = new_authority("test", now()).unwrap();
        let told = read(&pair.certificate).unwrap();
        assert_eq!(holds(&told, now()), Ok(()));
        for wrong in [0, now() - 30 * 86_400, told.ends + 1] {
            assert!(holds(&told, wrong).unwrap_err().contains("Set the clock"));
        }
    }
}
