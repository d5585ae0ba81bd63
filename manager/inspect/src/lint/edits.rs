//! What lint would find in the file of a volume after an edit.

use std::io;

use anyhow::{Context, Result};
use palisade_conf::lint::{Report, Severity};
use palisade_conf::{FileSource, Source};
use palisade_node::{tasks, tls};
use palisade_volume::config::edit::{self, Edit};
use serde::{Deserialize, Serialize};

use crate::lint;

/// What lint says about the changed configuration, and did not say before.
#[derive(Debug, Serialize, Deserialize)]
pub struct Finding {
    pub is_error: bool,
    pub text: String,
}

/// The files of this node, with one of them changed.
struct Edited(String, String);

impl Source for Edited {
    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        if self.canonical(path) == self.0 { Ok(self.1.clone().into_bytes()) } else { FileSource.read(path) }
    }

    fn glob(&self, pattern: &str) -> Vec<String> {
        FileSource.glob(pattern)
    }

    fn canonical(&self, path: &str) -> String {
        FileSource.canonical(path)
    }
}

/// Runs on each node. A missing certificate is no finding, because the command installs it.
pub fn lint(name: &str, edits: &[Edit]) -> Result<Vec<Finding>> {
    let main = palisade_conf::default_file("/etc", &FileSource).context("/etc/drbd.conf not found")?;
    let (path, text) = tasks::file(name)?;
    let edited = Edited(FileSource.canonical(&path.to_string_lossy()), edit::apply(name, &text, edits)?);
    let [before, after]: [Report; 2] =
        [&FileSource as &dyn Source, &edited].map(|source| lint::of_source(&main, source));
    let has_certificate = !tls::files::report(&palisade_os::hostname()).used.is_empty();
    let new = after.findings.into_iter().filter(|found| {
        let is_known = before
            .findings
            .iter()
            .any(|known| known.rule.name == found.rule.name && known.message == found.message);
        let matters = found.rule.severity != Severity::Advice || found.rule.name == "no-guarantee";
        matters && !is_known && (has_certificate || found.rule.name != "tls-certificate")
    });
    let finding = |found: palisade_conf::lint::Found| Finding {
        is_error: found.rule.severity == Severity::Error,
        text: format!("{} [{}]", found.message.trim_end_matches('.'), found.rule.name) + ".",
    };
    Ok(new.map(finding).collect())
}
