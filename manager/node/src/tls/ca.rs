//! The cluster's CA: two files that only root on this node can read. Its key is enough to impersonate any node.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use palisade_os::file::{self, PRIVATE};
use palisade_tls::authority::{Authority, Pair, new_authority, read};
use palisade_tls::certificate::Certificate;
use palisade_tls::{date, now};

const DIRECTORY: &str = "/etc/palisade/tls";

/// How the name of a CA begins.
pub const NAME: &str = "Replication of";

fn path_of(file: &str) -> PathBuf {
    Path::new(DIRECTORY).join(file)
}

/// Where the files for a node are that are to be copied by hand.
pub fn staging_dir(node: &str) -> PathBuf {
    path_of(&node.replace('/', "_"))
}

/// Whether there is one here.
pub fn exists() -> bool {
    path_of("ca.key").exists()
}

/// A file that a new authority for these nodes would overwrite.
pub fn leftover<'n>(nodes: impl Iterator<Item = &'n String>) -> Option<PathBuf> {
    let staged =
        nodes.flat_map(|node| ["ca.crt", "tls.crt", "tlshd.conf"].map(|file| staging_dir(node).join(file)));
    [path_of("ca.crt")].into_iter().chain(staged).find(|path| file::exists(path))
}

/// Makes one and keeps it.
pub fn create(cluster: &str) -> Result<(Authority, String)> {
    let pair = new_authority(&format!("{NAME} {cluster}"), now())?;
    let authority = Authority::open(&pair)?;
    file::replace(&path_of("ca.key"), &pair.key, PRIVATE)?;
    file::replace(&path_of("ca.crt"), &pair.certificate, PRIVATE)?;
    Ok((authority, pair.certificate))
}

/// The one that was made here, and its certificate.
pub fn open() -> Result<(Authority, String)> {
    let contents = |file: &str| {
        let path = path_of(file);
        palisade_conf::text::read(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    if !exists() {
        bail!(
            "no CA found in {DIRECTORY}. Run this command on the node where you ran 'palisade cluster tls init', or \
             run that first"
        );
    }
    let pair = Pair { certificate: contents("ca.crt")?, key: contents("ca.key")? };
    let authority = Authority::open(&pair).context(DIRECTORY)?;
    read(&pair.certificate).map_or(Ok(()), |certificate| check_validity(&certificate, now()))?;
    Ok((authority, pair.certificate))
}

/// By a wrong clock, certificates that hold would be replaced by others that do not.
fn check_validity(authority: &Certificate, now: i64) -> Result<()> {
    if authority.holds(now) {
        return Ok(());
    }
    Err(anyhow!(
        "the CA certificate in {DIRECTORY} is valid from {} to {}, but this node's clock reads {}. Set the \
         clock, or create a new CA with 'palisade cluster tls init --force'",
        date(authority.begins),
        date(authority.ends),
        date(now)
    ))
}

/// Certificates are made for a node on which nobody renews them for years. `palisade doctor` warns before their end.
pub const DAYS: u32 = 1095;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_makes_no_certificates() {
        let pair = new_authority("test", now()).unwrap();
        let certificate = read(&pair.certificate).unwrap();
        check_validity(&certificate, now()).unwrap();
        for wrong in [0, now() - 30 * 86_400, certificate.ends + 1] {
            assert!(check_validity(&certificate, wrong).unwrap_err().to_string().contains("Set the clock"));
        }
    }
}
