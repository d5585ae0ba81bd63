//! The part of `palisade cluster tls` that runs on each node: its private key, and the files that the engine and `tlshd` read.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use palisade_conf::text;
use palisade_os::file::{self, PRIVATE, PUBLIC, failed};
use palisade_tls::authority::{new_key, public_key, read};
use palisade_tls::paths::{CONFIGURATIONS, section_name};
use palisade_tls::{CertPaths, Keys, check};

use crate::message::Replace;
use crate::tool;

/// Where `tlshd` is used to have such files.
pub const DIRECTORY: &str = "/etc/tlshd.d";
const AUTHORITY: &str = "ca.crt";
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
/// A new key, which takes its place together with its certificate.
const KEY_NEXT: &str = "tls.key.next";

fn path_of(file: &str) -> PathBuf {
    Path::new(DIRECTORY).join(file)
}

/// The sections of `tlshd`'s configuration that name the files.
const SECTIONS: [&str; 2] = ["authenticate.client", "authenticate.server"];

/// The keys that this program sets in both sections, and their files.
const SETTINGS: [(&str, &str); 3] =
    [("x509.truststore", AUTHORITY), ("x509.certificate", CERTIFICATE), ("x509.private_key", KEY)];

/// A configuration of `tlshd` that names the files, and nothing else.
#[must_use]
pub fn configuration() -> String {
    configured("")
}

/// The file that `tlshd` reads on this node, or would read.
fn configured_at() -> &'static Path {
    let paths = CONFIGURATIONS.map(Path::new);
    paths.into_iter().find(|path| path.exists()).unwrap_or(paths[0])
}

/// The public half of this node's private key, which is made if there is none, or if all gives way.
pub fn key(replace_what: &Replace) -> Result<Vec<u8>> {
    for configuration in [Some(configured_at()), CertPaths::path()].into_iter().flatten() {
        if let Some((what, path)) = conflicting_file(Path::new(DIRECTORY), configuration, replace_what)? {
            bail!(
                "another {what} already exists at {}. Keep using it, or replace it with --force",
                path.display()
            );
        }
    }
    // An interrupted command leaves a valid key there.
    let next = path_of(KEY_NEXT);
    let is_key = text::read(&next).is_ok_and(|text| public_key(&text).is_ok());
    if file::exists(&next) && !is_key && !matches!(replace_what, Replace::All) {
        bail!(
            "{} exists and is not a valid private key. Move it aside, or replace it with --force",
            next.display()
        );
    }
    let mut path = path_of(KEY);
    if matches!(replace_what, Replace::All) || !path.exists() {
        path = path_of(KEY_NEXT);
        file::replace(&path, &new_key()?, PRIVATE)?;
    }
    let text = text::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    public_key(&text).with_context(|| format!("cannot read {}", path.display()))
}

/// A file that belongs to another authority or program and would be overwritten or go out of use: its kind and path.
fn conflicting_file(
    directory: &Path,
    configuration: &Path,
    what: &Replace,
) -> Result<Option<(&'static str, PathBuf)>> {
    let is_ours = match what {
        Replace::All => return Ok(None),
        Replace::Nothing => false,
        Replace::Of(authority) => trusts(&directory.join(AUTHORITY), authority),
    };
    let mut files = Vec::new();
    if !is_ours {
        files.extend([
            ("certificate", directory.join(CERTIFICATE)),
            ("trust store", directory.join(AUTHORITY)),
        ]);
    }
    if configuration.exists() {
        let places = CertPaths::read(configuration)?;
        for role in [places.client, places.server] {
            let named = [
                ("certificate", role.certificate, CERTIFICATE),
                ("trust store", role.truststore, AUTHORITY),
                ("private key", role.private_key, KEY),
            ];
            for (kind, path, own) in named {
                files.extend(path.filter(|path| *path != directory.join(own)).map(|path| (kind, path)));
            }
        }
    }
    Ok(files.into_iter().find(|(_, path)| path.exists()))
}

/// Whether a trust store contains the authority. The administrator may have added others.
fn trusts(store: &Path, authority: &str) -> bool {
    text::read(store).is_ok_and(|text| text.contains(authority.trim()))
}

pub fn trust_store() -> PathBuf {
    path_of(AUTHORITY)
}

/// Adds the authorities that the trust store lacks.
pub fn trust(authorities: &BTreeSet<String>) -> Result<()> {
    let store = trust_store();
    let before = text::read(&store).map_err(failed("read", &store))?;
    let missing: String = authorities.iter().filter(|one| !trusts(&store, one)).map(String::as_str).collect();
    Ok(file::edit(&store, format!("{}\n{missing}", before.trim_end()))?)
}

/// Installs a certificate for the own key, and that of its authority. Established connections continue.
pub fn install(authority: &str, certificate: &str) -> Result<()> {
    let store = path_of(AUTHORITY);
    let trusted = if trusts(&store, authority) {
        text::read(&store).map_err(failed("read", &store))?
    } else {
        authority.to_owned()
    };
    // tlshd wants mode 644 on certificates, and 600 on the key.
    file::replace(&store, &trusted, PUBLIC)?;
    let next = text::read(path_of(KEY_NEXT)).ok().and_then(|text| public_key(&text).ok());
    if next.is_some() && next == read(certificate).map(|told| told.key) {
        #[expect(
            clippy::disallowed_methods,
            reason = "the key is synced already, and writing the certificate syncs the directory"
        )]
        fs::rename(path_of(KEY_NEXT), path_of(KEY)).map_err(failed("replace", &path_of(KEY)))?;
    }
    file::replace(&path_of(CERTIFICATE), certificate, PUBLIC)?;
    let at = configured_at();
    if at.exists() {
        file::edit(at, configured(&text::read(at).map_err(failed("read", at))?))?;
    } else {
        file::replace(at, configuration(), PUBLIC)?;
    }
    // It reads its configuration once. Nodes without the kernel's DRBD have none.
    if Path::new("/run/systemd/system").exists() {
        let _ = tool::run("systemctl", &["try-restart", "tlshd"]);
    }
    Ok(())
}

/// The configuration of `tlshd` with [`SETTINGS`] at the top of both sections. Every other line stays.
fn configured(before: &str) -> String {
    let settings: String = SETTINGS.iter().map(|(key, file)| format!("{key}={DIRECTORY}/{file}\n")).collect();
    let mut after = String::new();
    let mut missing = SECTIONS.to_vec();
    let mut section = "";
    for line in before.lines() {
        let key = line.split_once('=').map(|(key, _)| key.trim());
        if SECTIONS.contains(&section) && SETTINGS.iter().any(|(ours, _)| key == Some(ours)) {
            continue;
        }
        after += &format!("{line}\n");
        section = section_name(line).unwrap_or(section);
        if missing.contains(&section) {
            missing.retain(|name| *name != section);
            after += &settings;
        }
    }
    for section in missing {
        let gap = if after.is_empty() { "" } else { "\n" };
        after += &format!("{gap}[{section}]\n{settings}");
    }
    after
}

/// What this node has, and what is wrong with it. `name` is how others call it.
pub fn report(name: &str) -> check::Report {
    check::look(name, &Keys::default(), palisade_tls::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_of_somebody_else_are_not_replaced() {
        let home = tempfile::tempdir().unwrap();
        let (directory, conf) = (home.path(), home.path().join("tlshd.conf"));
        let look = |what: &Replace| conflicting_file(directory, &conf, what).unwrap().map(|(_, path)| path);
        let ours = Replace::Of("ours".to_owned());
        assert_eq!([look(&Replace::Nothing), look(&ours)], [None, None]);
        // As the instructions for the kernel's DRBD name the files.
        let own = directory.join(CERTIFICATE);
        fs::write(&own, "x").unwrap();
        fs::write(directory.join(AUTHORITY), "another").unwrap();
        assert_eq!([look(&Replace::Nothing), look(&ours)], [Some(own.clone()), Some(own.clone())]);
        fs::write(directory.join(AUTHORITY), "ours").unwrap();
        assert_eq!([look(&Replace::Nothing), look(&ours)], [Some(own), None]);
        let other = directory.join("company.crt");
        fs::write(&conf, format!("[authenticate.server]\nx509.certificate={}\n", other.display())).unwrap();
        assert_eq!(look(&ours), None, "it names a file that is not there");
        fs::write(&other, "x").unwrap();
        assert_eq!([look(&ours), look(&Replace::All)], [Some(other), None]);
    }

    #[test]
    fn other_settings_of_tlshd_stay() {
        let new = configuration();
        assert_eq!(configured(""), new);
        assert_eq!(configured(&new), new);
        let before = "[debug]\nloglevel=1\n\n[authenticate.client]\n# mine\nx509.crl=/a\nx509.certificate = /old\n\
                      [authenticate]\nkeyrings=nfs\n";
        let (client, server) = new.split_once("\n\n").unwrap();
        let after = configured(before);
        let kept = "# mine\nx509.crl=/a\n[authenticate]\nkeyrings=nfs";
        assert_eq!(after, format!("[debug]\nloglevel=1\n\n{client}\n{kept}\n\n{server}"));
        assert_eq!(configured(&after), after);
    }

    #[test]
    fn trust_stores_and_keys_of_other_programs_are_in_the_way() {
        let home = tempfile::tempdir().unwrap();
        let (directory, conf) = (home.path(), home.path().join("tlshd.conf"));
        let look = |what: &Replace| conflicting_file(directory, &conf, what).unwrap();
        let (store, ours) = (directory.join(AUTHORITY), Replace::Of("ours".to_owned()));
        fs::write(&store, "company").unwrap();
        assert_eq!(look(&Replace::Nothing), Some(("trust store", store.clone())));
        assert_eq!(look(&ours), Some(("trust store", store.clone())));
        fs::write(&store, "company\nours\n").unwrap();
        assert_eq!(look(&ours), None);
        let nfs = directory.join("nfs.pem");
        fs::write(&nfs, "x").unwrap();
        for (key, kind) in [("truststore", "trust store"), ("private_key", "private key")] {
            fs::write(&conf, format!("[authenticate.client]\nx509.{key}={}\n", nfs.display())).unwrap();
            assert_eq!([look(&ours), look(&Replace::All)], [Some((kind, nfs.clone())), None]);
        }
    }
}
