//! Checks the certificates of a service before it is stopped for them, and while it runs.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use palisade_os::clock::unix_seconds;
use palisade_os::file;
use palisade_tls::certificate::Certificate;
use palisade_tls::identity::{self, Identity};
use palisade_ui::text::local_time;
use tempfile::TempDir;

use super::files::{DH_FILE, DH_PARAMETERS, File, Files};
use crate::tool;

/// A certificate gets a warning this long before it expires.
pub const RENEWAL_SECONDS: u64 = 14 * 24 * 3600;

/// The library and QEMU read only files.
fn stored(files: &Files) -> Result<TempDir> {
    let directory = tempfile::tempdir_in("/run")?;
    for (name, text) in
        files.iter().map(|(one, contents)| (one.name(), &*contents.0)).chain([(DH_FILE, DH_PARAMETERS)])
    {
        file::replace_unsynced(&directory.path().join(name), text, file::PRIVATE)?;
    }
    Ok(directory)
}

/// An error that names the options in place of the [`stored`] files.
fn about_options(text: String, directory: &TempDir) -> anyhow::Error {
    let replace = |text: String, one: File| {
        text.replace(&*directory.path().join(one.name()).to_string_lossy(), &format!("--{}", one.option()))
    };
    anyhow!(File::ALL.into_iter().fold(text, replace))
}

/// Fails unless the files can be parsed, and the key belongs to the certificate.
pub fn check(files: &Files) -> Result<()> {
    let directory = stored(files)?;
    let path = |file: File| directory.path().join(file.name());
    let own = palisade_tls::paths::Files {
        certificate: Some(path(File::TlsCert)),
        private_key: Some(path(File::TlsKey)),
        ..Default::default()
    };
    let mut checked = Identity::read(&own, directory.path(), &palisade_tls::Keys::default()).map(drop);
    if files.contains_key(&File::TlsCa) {
        checked = checked.and_then(|()| identity::certificates(&path(File::TlsCa)).map(drop));
    }
    // The parser appends the bytes of the marker that it has missed.
    checked.map_err(|why| about_options(why.0.split(": [").next().unwrap_or_default().to_owned(), &directory))
}

/// QEMU has its own rules for certificates, and the resource agent discards its messages.
pub fn check_for_qemu(files: &Files) -> Result<()> {
    let directory = stored(files)?;
    tool::run("qemu-img", &["info", "--object", &qemu_credentials(directory.path()), "null-co://"])
        .map(drop)
        .map_err(|why| about_options(why.to_string().replace("qemu-img: ", ""), &directory))
}

pub fn qemu_credentials(directory: &Path) -> String {
    format!("tls-creds-x509,id=tls,endpoint=server,verify-peer=on,dir={}", directory.display())
}

/// Fails unless the first certificate of a file is valid from now on for so many seconds. [`check`] finds other faults.
pub fn check_dates(path: &Path, seconds: u64) -> Result<()> {
    let Some(first) = identity::certificates(path).ok().and_then(|all| Certificate::read(all.first()?))
    else {
        return Ok(());
    };
    let ([begins, ends], now) =
        ([first.begins, first.ends].map(|time| u64::try_from(time).unwrap_or(0)), unix_seconds());
    ensure!(begins <= now, "{} is not valid before {}", path.display(), local_time(begins));
    ensure!(
        now + seconds < ends,
        "{} {} at {}",
        path.display(),
        if now < ends { "expires" } else { "expired" },
        local_time(ends)
    );
    Ok(())
}
