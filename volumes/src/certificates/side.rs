//! The part of `palisade tls` that runs on each node: its private key, and the files that the engine and `tlshd` read.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use palisade_tls::authority::{new_key, public_key, read};
use palisade_tls::places::CONFIGURATIONS;
use palisade_tls::{Keys, Places, check};

use crate::durable::{self, PRIVATE};
use crate::message::Replace;
use crate::node::tool;

/// Where `tlshd` is used to have such files.
pub const FOLDER: &str = "/etc/tlshd.d";
const AUTHORITY: &str = "ca.crt";
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
/// A new key, which takes its place together with its certificate.
const KEY_NEXT: &str = "tls.key.next";

fn place(file: &str) -> PathBuf {
    Path::new(FOLDER).join(file)
}

/// The lines that name the files, for both roles.
#[must_use]
pub fn configuration() -> String {
    let lines = format!(
        "x509.truststore={FOLDER}/{AUTHORITY}\nx509.certificate={FOLDER}/{CERTIFICATE}\nx509.private_key={FOLDER}/{KEY}\n"
    );
    ["client", "server"].map(|role| format!("[authenticate.{role}]\n{lines}")).join("\n")
}

/// The configuration of `tlshd` on this node. Every version of it reads the older place.
fn configured_at() -> &'static Path {
    let [newer, older] = CONFIGURATIONS.map(Path::new);
    if newer.exists() { newer } else { older }
}

/// The public half of this node's private key, which is made if there is none, or if all gives way.
pub fn key(replace_what: &Replace) -> Result<Vec<u8>, String> {
    if let Some(path) = in_the_way(Path::new(FOLDER), configured_at(), replace_what)? {
        return Err(format!(
            "it has another certificate already, {}. Use that, or replace it with 'palisade tls init --force'",
            path.display()
        ));
    }
    let mut path = place(KEY);
    if matches!(replace_what, Replace::All) || !path.exists() {
        path = place(KEY_NEXT);
        durable::write(&path, &new_key().map_err(|e| e.to_string())?, PRIVATE)?;
    }
    let text = fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
    public_key(&text).map_err(|e| format!("{}: {e}", path.display()))
}

/// A certificate of this node that is not to be replaced.
fn in_the_way(folder: &Path, configuration: &Path, what: &Replace) -> Result<Option<PathBuf>, String> {
    let own = folder.join(CERTIFICATE);
    let mut there = vec![own.clone()];
    if configuration.exists() {
        let places = Places::read(configuration).map_err(|e| e.to_string())?;
        there.extend([places.client, places.server].into_iter().filter_map(|files| files.certificate));
    }
    let gives_way = |path: &PathBuf| match what {
        Replace::Nothing => false,
        Replace::Of(authority) => {
            *path == own && fs::read_to_string(folder.join(AUTHORITY)).is_ok_and(|has| has == *authority)
        }
        Replace::All => true,
    };
    Ok(there.into_iter().find(|path| path.exists() && !gives_way(path)))
}

/// Takes a certificate for the own key, and that of its authority. Connections that run go on.
pub fn take(authority: &str, certificate: &str) -> Result<(), String> {
    durable::write(&place(AUTHORITY), authority, PRIVATE)?;
    let next = fs::read_to_string(place(KEY_NEXT)).ok().and_then(|text| public_key(&text).ok());
    if next.is_some() && next == read(certificate).map(|told| told.key) {
        fs::rename(place(KEY_NEXT), place(KEY)).map_err(|e| format!("{}: {e}", place(KEY).display()))?;
    }
    durable::write(&place(CERTIFICATE), certificate, PRIVATE)?;
    let at = configured_at();
    let before = match fs::read_to_string(at) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(format!("{}: {e}", at.display())),
        text => text.unwrap_or_default(),
    };
    let after = configured(&before);
    if after != before {
        durable::write(at, &after, PRIVATE)?;
    }
    // It reads its configuration once. Nodes without the kernel's DRBD have none.
    if Path::new("/run/systemd/system").exists() {
        let _ = tool::run("systemctl", &["try-restart", "tlshd"]);
    }
    Ok(())
}

/// The configuration of `tlshd` with these files, and otherwise as it was.
fn configured(before: &str) -> String {
    let mut kept = String::new();
    let mut is_ours = false;
    for line in before.lines() {
        if line.trim_start().starts_with('[') {
            is_ours = ["[authenticate.client]", "[authenticate.server]"].contains(&line.trim());
        }
        if !is_ours {
            kept.push_str(line);
            kept.push('\n');
        }
    }
    let kept = kept.trim_end();
    if kept.is_empty() { configuration() } else { format!("{kept}\n\n{}", configuration()) }
}

/// What this node has, and what is wrong with it. `name` is how others call it.
pub fn tell(name: &str) -> check::Report {
    check::look(name, &Keys::default(), palisade_tls::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_of_somebody_else_are_not_replaced() {
        let home = tempfile::tempdir().unwrap();
        let (folder, conf) = (home.path(), home.path().join("tlshd.conf"));
        let look = |what: &Replace| in_the_way(folder, &conf, what).unwrap();
        let ours = Replace::Of("ours".to_owned());
        assert_eq!([look(&Replace::Nothing), look(&ours)], [None, None]);
        // As the instructions for the kernel's DRBD name the files.
        let own = folder.join(CERTIFICATE);
        fs::write(&own, "x").unwrap();
        fs::write(folder.join(AUTHORITY), "another").unwrap();
        assert_eq!([look(&Replace::Nothing), look(&ours)], [Some(own.clone()), Some(own.clone())]);
        fs::write(folder.join(AUTHORITY), "ours").unwrap();
        assert_eq!([look(&Replace::Nothing), look(&ours)], [Some(own), None]);
        let other = folder.join("company.crt");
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
        let before =
            "[debug]\nloglevel=1\n\n[authenticate]\nkeyrings=nfs\n\n[authenticate.client]\n#x509.crl=a\n";
        let after = configured(before);
        assert_eq!(after, format!("[debug]\nloglevel=1\n\n[authenticate]\nkeyrings=nfs\n\n{new}"));
        assert_eq!(configured(&after), after);
    }
}
