//! The certificates and secrets of a service. Each replica has a copy; the CIB says only which there are.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use anyhow::{Context, Result, ensure};
use palisade_os::file::{self, failed};
use palisade_volume::store::{Damaged, Store};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub const ROOT: &str = "/etc/palisade/services";
const BYTES_MAX: u64 = 64 << 10;

/// The group ffdhe2048 of RFC 7919. Without this file, QEMU spends seconds to minutes at each start to generate one.
pub const DH_PARAMETERS: &str = include_str!("ffdhe2048.pem");
pub const DH_FILE: &str = "dh-params.pem";

/// The names and the digests of what [`install`] has written. Any other file is the administrator's.
const WRITTEN: Store = Store("/var/lib/palisade/service-files");

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum File {
    TlsCert,
    TlsKey,
    TlsCa,
    ChapPassword,
    Environment,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents(pub String);

pub type Files = BTreeMap<File, Contents>;

impl File {
    /// In the order of [`palisade_plan::definition::Service::files`].
    pub const ALL: [Self; 5] =
        [Self::TlsCert, Self::TlsKey, Self::TlsCa, Self::ChapPassword, Self::Environment];

    /// Its name on the command line, in a definition and in the CIB.
    pub fn option(self) -> &'static str {
        match self {
            Self::TlsCert => "tls-cert",
            Self::TlsKey => "tls-key",
            Self::TlsCa => "tls-ca",
            Self::ChapPassword => "chap-password-file",
            Self::Environment => "env-file",
        }
    }

    /// QEMU prescribes the first three names.
    pub fn name(self) -> &'static str {
        match self {
            Self::TlsCert => "server-cert.pem",
            Self::TlsKey => "server-key.pem",
            Self::TlsCa => "ca-cert.pem",
            Self::ChapPassword => "chap-password",
            Self::Environment => "environment",
        }
    }

    pub fn path(self, service: &str) -> PathBuf {
        directory(service).join(self.name())
    }
}

impl Contents {
    pub fn read(path: &Path) -> Result<Self> {
        palisade_conf::text::read_text(path, BYTES_MAX)
            .map(Self)
            .with_context(|| format!("cannot read {}", path.display()))
    }

    fn digest(&self) -> String {
        palisade_os::hex(&Sha256::digest(&self.0))
    }
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

pub fn directory(service: &str) -> PathBuf {
    Path::new(ROOT).join(service)
}

/// The copies on this node.
pub fn read(service: &str) -> Result<Files> {
    let present = File::ALL.into_iter().filter(|one| file::exists(&one.path(service)));
    present.map(|one| Ok((one, Contents::read(&one.path(service))?))).collect()
}

/// Sixteen bits: enough to notice that two replicas differ, and too few to guess a password from.
pub fn checksum(files: &Files) -> String {
    Contents(files.values().map(Contents::digest).collect()).digest().chars().take(4).collect()
}

fn written(service: &str) -> Result<BTreeSet<String>> {
    Ok(WRITTEN.read(service)?.unwrap_or_default())
}

/// Fails if a file of the administrator's is in the way, or the files cannot be written.
pub fn check(service: &str, wanted: &Files) -> Result<()> {
    let own = written(service)?;
    for (one, found) in read(service)? {
        ensure!(
            wanted.get(&one).is_none_or(|new| *new == found)
                || found.0.is_empty() && own.contains(one.name())
                || own.contains(&found.digest()),
            "{} already exists with different contents; move it away",
            one.path(service).display()
        );
    }
    let directory = directory(service);
    let parent = directory.ancestors().find(|path| path.exists()).unwrap_or(&directory);
    let filler = vec![1; wanted.values().map(|contents| contents.0.len().next_multiple_of(4096)).sum()];
    Ok(tempfile::tempfile_in(parent)
        .and_then(|mut probe| probe.write_all(&filler))
        .map_err(failed("write to", parent))?)
}

/// Writes the copies, which only root and `group` can read.
pub fn install(service: &str, wanted: &Files, group: u32) -> Result<()> {
    check(service, wanted)?;
    let (found, mut own) = (read(service)?, written(service)?);
    let changed = wanted.iter().filter(|(one, new)| found.get(one) != Some(new));
    own.extend(changed.flat_map(|(one, new)| [one.name().to_owned(), new.digest()]));
    // First, so that no crash leaves a copy that would pass for the administrator's.
    WRITTEN.write(service, &own)?;
    for path in [Path::new(ROOT), &directory(service)].into_iter().filter(|path| !file::exists(path)) {
        file::create_dirs(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).map_err(failed("create", path))?;
    }
    let parameters = directory(service).join(DH_FILE);
    if wanted.contains_key(&File::TlsCa) && !file::exists(&parameters) {
        file::replace(&parameters, DH_PARAMETERS, file::PRIVATE)?;
    }
    for (one, contents) in wanted {
        let path = one.path(service);
        file::replace_with(
            &path,
            contents.0.as_bytes(),
            if group == 0 { file::PRIVATE } else { 0o640 },
            |new| fchown(new, None, Some(group)).and_then(|()| new.sync_all()),
        )?;
        file::sync_parent(&path)?;
    }
    Ok(())
}

/// Removes the copies that are not `kept`, unless they are the administrator's.
pub fn prune(service: &str, kept: &[File]) -> Result<()> {
    let (own, mut left) = (written(service)?, BTreeSet::new());
    for (one, found) in read(service)?.iter().filter(|(_, found)| own.contains(&found.digest())) {
        if kept.contains(one) {
            left.extend([one.name().to_owned(), found.digest()]);
        } else {
            file::remove(&one.path(service))?;
        }
    }
    let parameters = directory(service).join(DH_FILE);
    if !kept.contains(&File::TlsCa)
        && file::read_text(&parameters, BYTES_MAX).as_deref() == Some(DH_PARAMETERS)
    {
        file::remove(&parameters)?;
    }
    if !left.is_empty() {
        return WRITTEN.write(service, &left);
    }
    let _ = fs::remove_dir(directory(service));
    WRITTEN.remove(service)
}

pub fn damaged_records() -> Vec<Damaged> {
    WRITTEN.damaged::<BTreeSet<String>>("copy it from another replica of 'NAME', or remove it")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A later release recognises its copies by it.
    #[test]
    fn a_digest_is_sha_256_in_lower_case_hex() {
        assert_eq!(
            Contents("abc".to_owned()).digest(),
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
    }
}
