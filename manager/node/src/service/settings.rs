//! The allowed clients, TLS, CHAP and the environment of a container.

use anyhow::{Result, bail};
use palisade_pacemaker::cib::Cib;
use serde::{Deserialize, Serialize};

use super::files::{Contents, File, Files};
use super::kind::Kind;
use super::requirements::Question;
use crate::cib;
use crate::example::volume::id;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Empty for the default of the kind.
    pub allow: Vec<String>,
    pub files: Files,
}

impl Settings {
    /// The files are empty; see [`Self::fill`].
    pub fn of(cib: &Cib, service: &str) -> Self {
        let member =
            cib.resource(&id("access", service)).filter(|one| one.get("type") == Some(cib::ACCESS_AGENT));
        let words = |name| {
            member.and_then(|member| cib.parameter(member, name)).unwrap_or_default().split_whitespace()
        };
        let files = File::ALL.into_iter().filter(|file| words("files").any(|word| word == file.option()));
        Self {
            allow: words("allow").map(str::to_owned).collect(),
            files: files.map(|file| (file, Contents::default())).collect(),
        }
    }

    /// Takes each empty file from the first node that has it.
    pub fn fill(&mut self, service: &str, copies: &[(String, Files)]) -> Result<()> {
        let mut missing = None;
        for (file, contents) in self.files.iter_mut().filter(|(_, contents)| contents.0.is_empty()) {
            match copies.iter().find_map(|(_, files)| files.get(file)) {
                Some(copy) => contents.clone_from(copy),
                None => missing = Some(file),
            }
        }
        let Some(file) = missing else { return Ok(()) };
        bail!(
            "{} is missing; run 'palisade service set {service} --{} FILE'",
            file.path(service).display(),
            file.option()
        )
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn has(&self, file: File) -> bool {
        self.files.contains_key(&file)
    }
}

pub fn hba_file(Question { kind, filesystem, .. }: &Question) -> Option<String> {
    filesystem
        .as_ref()
        .filter(|_| *kind == Kind::Postgresql)
        .map(|(at, _)| format!("{at}/postgresql/pg_hba.conf"))
}
