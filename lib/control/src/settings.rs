//! Which engine serves a resource, and whether it uses the roster.
//!
//! `/etc/palisade/palisade.toml` may say so:
//!
//! ```toml
//! engine = "bundled"        # or "kernel", for every resource
//! [resource.r0]
//! engine = "kernel"         # for this one
//! [resource.r1]
//! roster = false            # also valid for every resource
//! read-leases = false       # likewise
//! ```
//!
//! Where it is silent, the kernel serves what its module knows and the bundled engine the rest.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::text;

/// Where the settings are, if `PALISADE_CONFIG` does not name another file.
const PATH_DEFAULT: &str = "/etc/palisade/palisade.toml";

/// Largest file that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The two kinds of engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// Palisade's own.
    Bundled,
    /// The kernel's DRBD module.
    Kernel,
}

/// Contents of `palisade.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Engine of every resource that has none of its own.
    #[serde(default)]
    pub engine: Option<Engine>,
    /// The same for the roster.
    #[serde(default)]
    pub roster: Option<bool>,
    /// The same for read leases.
    #[serde(default, rename = "read-leases")]
    pub read_leases: Option<bool>,
    /// Settings of single resources.
    #[serde(default)]
    pub resource: BTreeMap<String, ResourceSettings>,
}

/// Settings of one resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResourceSettings {
    /// Its engine.
    #[serde(default)]
    pub engine: Option<Engine>,
    /// Whether it uses the roster.
    #[serde(default)]
    pub roster: Option<bool>,
    /// Whether its reads rely on leases, and so on the clock.
    #[serde(default, rename = "read-leases")]
    pub read_leases: Option<bool>,
}

/// The settings that an engine uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct RosterSettings {
    /// Whether it uses the roster.
    pub roster: bool,
    /// Whether all reads use leases.
    pub read_leases: bool,
    /// Whether they do so while the volumes are mounted.
    #[serde(default)]
    pub mount_leases: bool,
}

/// Why the settings could not be read.
#[derive(Debug, Error)]
pub enum SettingsError {
    /// The file is there but cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The file is not what it should be.
    #[error("{}: {text}", path.display())]
    Parse {
        /// The file.
        path: PathBuf,
        /// What is wrong, with line.
        text: String,
    },
}

impl Settings {
    /// Reads `$PALISADE_CONFIG` or `/etc/palisade/palisade.toml`; defaults if there is no such file.
    ///
    /// # Errors
    /// If the file cannot be read or understood.
    pub fn load() -> Result<Self, SettingsError> {
        let path = std::env::var_os("PALISADE_CONFIG")
            .filter(|v| !v.is_empty())
            .map_or_else(|| PathBuf::from(PATH_DEFAULT), PathBuf::from);
        Self::load_from(&path)
    }

    /// Reads that file; defaults if it does not exist.
    ///
    /// # Errors
    /// If the file cannot be read or understood.
    pub fn load_from(path: &Path) -> Result<Self, SettingsError> {
        let text = match text::read_text(path, FILE_BYTES_MAX) {
            Ok(text) => text,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(source) => return Err(SettingsError::Read { path: path.to_owned(), source }),
        };
        toml::from_str(&text).map_err(|e| SettingsError::Parse {
            path: path.to_owned(),
            text: e.to_string().trim_end().to_owned(),
        })
    }

    /// The engine fixed for a resource, if any.
    #[must_use]
    pub fn engine_of(&self, resource: &str) -> Option<Engine> {
        self.resource.get(resource).and_then(|r| r.engine).or(self.engine)
    }

    /// Whether the roster is enabled for a resource. It is by default.
    #[must_use]
    pub fn has_roster(&self, resource: &str) -> bool {
        self.resource.get(resource).and_then(|r| r.roster).or(self.roster).unwrap_or(true)
    }

    /// What the engine of a resource uses. By default, a machine whose clock `may_pause` uses leases only for file systems.
    #[must_use]
    pub fn of_engine(&self, resource: &str, may_pause: bool) -> RosterSettings {
        let leases = self.resource.get(resource).and_then(|r| r.read_leases).or(self.read_leases);
        RosterSettings {
            roster: self.has_roster(resource),
            read_leases: leases.unwrap_or(!may_pause),
            mount_leases: leases.unwrap_or(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resource_wins_over_the_global_setting() {
        let s: Settings =
            toml::from_str("engine = \"bundled\"\n[resource.r0]\nengine = \"kernel\"\n").unwrap();
        assert_eq!(s.engine_of("r0"), Some(Engine::Kernel));
        assert_eq!(s.engine_of("r1"), Some(Engine::Bundled));
        assert!(s.has_roster("r0"));
        let s: Settings = toml::from_str("roster = false\n[resource.r1]\nroster = true\n").unwrap();
        assert_eq!([s.has_roster("r0"), s.has_roster("r1")], [false, true]);
    }

    #[test]
    fn a_machine_that_may_pause_uses_leases_only_for_mounts_unless_told_otherwise() {
        for (text, may_pause, expected) in [
            ("", false, (true, true)),
            ("", true, (false, true)),
            ("read-leases = true", true, (true, true)),
            ("read-leases = false", false, (false, false)),
        ] {
            let settings = toml::from_str::<Settings>(text).unwrap().of_engine("r0", may_pause);
            assert_eq!((settings.read_leases, settings.mount_leases), expected, "{text} {may_pause}");
        }
    }

    #[test]
    fn a_file_is_decoded_or_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("palisade.toml");
        std::fs::write(&file, "\u{feff}engine = \"kernel\"\r\n").unwrap();
        assert_eq!(Settings::load_from(&file).unwrap().engine, Some(Engine::Kernel));
        std::fs::write(&file, "# kernel\rengine = \"kernel\"\r").unwrap();
        let error = palisade_os::error::report(&Settings::load_from(&file).unwrap_err());
        assert!(error.contains("palisade.toml") && error.contains("carriage return"), "{error}");
    }

    #[test]
    fn misspelled_keys_are_refused() {
        assert!(toml::from_str::<Settings>("engin = \"bundled\"\n").is_err());
        assert!(toml::from_str::<Settings>("engine = \"linux\"\n").is_err());
    }
}
