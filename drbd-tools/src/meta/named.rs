//! Whose metadata it is: the first argument. It is a minor or a device node, `-` for nobody's, or any other name, as programs
//! give it that have no minor at hand. `RESOURCE/VOLUME` of a resource that runs stands for the minor of that volume, so that
//! nothing is written below an attached disk.

use std::fs::File;

use palisade_control::{ResourceStatus, bundled_status};
use palisade_ui::Failure;
use palisade_volume::engines::{self, QUERY_TIMEOUT};

use super::{EXIT_USAGE, device};
use crate::setup;

/// Links to the devices of resources.
const BY_RESOURCE: &str = "/dev/drbd/by-res/";

#[derive(Debug, PartialEq, Eq)]
pub enum Named {
    Nobody,
    Minor(u32),
    Name(String),
}

impl Named {
    /// What a word stands for.
    ///
    /// # Errors
    /// If it is empty or a number beyond the largest minor, and if nobody can say whether the volume runs.
    pub fn of(word: &str) -> Result<Self, Failure> {
        if word == "-" {
            return Ok(Self::Nobody);
        }
        if let Some(minor) = setup::minor_of(word) {
            return Ok(Self::Minor(minor));
        }
        if word.chars().all(|c| c.is_ascii_digit()) {
            let text = format!("Cannot determine minor device number of device '{word}'");
            return Err(Failure::new(EXIT_USAGE, text));
        }
        Ok(running_minor(word.strip_prefix(BY_RESOURCE).unwrap_or(word))?
            .map_or_else(|| Self::Name(word.to_owned()), Self::Minor))
    }

    /// Holds it against other runs of this tool.
    pub fn lock(&self) -> Result<Option<File>, Failure> {
        match self {
            Self::Nobody => Ok(None),
            Self::Minor(minor) => device::lock(&minor.to_string()).map(Some),
            // No file has a slash in its name.
            Self::Name(name) => device::lock(&name.replace('/', "!")).map(Some),
        }
    }

    pub fn minor(&self) -> Option<u32> {
        if let Self::Minor(minor) = self { Some(*minor) } else { None }
    }
}

/// The minor of `RESOURCE/VOLUME`, or of the only volume of `RESOURCE`, if that runs.
fn running_minor(name: &str) -> Result<Option<u32>, Failure> {
    let (resource, volume) = match name.rsplit_once('/') {
        Some((resource, volume)) => (resource, Some(volume)),
        None => (name, None),
    };
    if resource.is_empty() || resource.contains('/') || resource.starts_with('.') {
        return Ok(None);
    }
    let minor_in = |status: &ResourceStatus| match (volume, &status.devices[..]) {
        (None, [only]) => Some(only.minor),
        (None, _) => None,
        (Some(volume), all) => {
            all.iter().find(|device| device.volume.to_string() == volume).map(|device| device.minor)
        }
    };
    let failed = |e: &dyn std::fmt::Display| Failure::new(EXIT_USAGE, format!("{name}: {e}."));
    if let Some(kernel) = engines::loaded_kernel()? {
        let all = kernel.status(Some(resource), QUERY_TIMEOUT).map_err(|e| failed(&e))?;
        if let Some(minor) = all.iter().find_map(minor_in) {
            return Ok(Some(minor));
        }
    }
    let status = bundled_status(resource, QUERY_TIMEOUT).map_err(|e| failed(&e))?;
    Ok(status.as_ref().and_then(minor_in))
}
