//! Repositories that root has named, so that a client of the API can choose one without naming a file or knowing a secret.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use palisade_conf::text::read_text;
use serde::Deserialize;

use super::repository::Options;

const FILE: &str = "/etc/palisade/backup-targets.toml";
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Target {
    repository: String,
    password_file: PathBuf,
    env_file: Option<PathBuf>,
}

pub fn find(name: &str) -> Result<Options> {
    let file = || format!("{FILE} on {}", palisade_os::hostname());
    let text = read_text(Path::new(FILE), FILE_BYTES_MAX)
        .with_context(|| format!("backup target '{}' must be defined in {}", name.escape_debug(), file()))?;
    // The full error quotes the line, which could be a misplaced password.
    let mut targets: BTreeMap<String, Target> =
        toml::from_str(&text).map_err(|error| anyhow::anyhow!("{}: {}", file(), error.message()))?;
    let Target { repository, password_file, env_file } = targets
        .remove(name)
        .with_context(|| format!("backup target '{}' not found in {}", name.escape_debug(), file()))?;
    Ok(Options { repository: Some(repository), password_file: Some(password_file), env_file, target: None })
}
