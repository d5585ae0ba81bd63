//! Certificates in a folder, and the configuration that names them.

#![allow(clippy::unwrap_used, clippy::panic, dead_code)]

use palisade_tls::authority::{Authority, Pair, new_authority, new_key, public_key};
use palisade_tls::paths::Files;
use palisade_tls::{CertPaths, Keys, now};
use std::fs;
use std::path::{Path, PathBuf};

pub const DAY: i64 = 86_400;

/// A CA, and a temporary directory for its nodes' certificates.
pub struct TestCa {
    pub folder: tempfile::TempDir,
    pub pair: Pair,
}

impl TestCa {
    pub fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let pair = new_authority("test", now()).unwrap();
        fs::write(folder.path().join("ca.crt"), &pair.certificate).unwrap();
        Self { folder, pair }
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.folder.path().join(file)
    }

    /// A node whose certificate is for `name` and was made `age` days ago for `days` days.
    pub fn node(&self, file: &str, name: &str, age: i64, days: u32) -> CertPaths {
        let authority = Authority::open(&self.pair).unwrap();
        let key = new_key().unwrap();
        let signed =
            authority.sign(&[name.to_owned()], &public_key(&key).unwrap(), days, now() - age * DAY).unwrap();
        fs::write(self.path(&format!("{file}.crt")), signed).unwrap();
        fs::write(self.path(&format!("{file}.key")), key).unwrap();
        self.paths(&format!("{file}.crt"), &format!("{file}.key"), "ca.crt")
    }

    pub fn paths(&self, certificate: &str, key: &str, store: &str) -> CertPaths {
        let files = Files {
            truststore: Some(self.path(store)),
            crl: None,
            certificate: Some(self.path(certificate)),
            private_key: Some(self.path(key)),
        };
        CertPaths { path: self.path("config"), client: files.clone(), server: files }
    }
}

pub const NO_KEYS: Keys = Keys { keyring: None, private_key: None, certificate: None };

/// Runs a tool of the system in a folder.
pub fn tool(folder: &Path, program: &str, args: &[&str]) {
    let ran = std::process::Command::new(program).args(args).current_dir(folder).output().unwrap();
    assert!(ran.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&ran.stderr));
}
