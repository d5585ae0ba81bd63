//! The driver's volumes and snapshots. Their ID is their name, and their tags have all else that the driver needs.
//!
//! A snapshot is a clone that is never staged. So it outlives its volume, and is rebuilt like one.

use std::str::FromStr;

use palisade_api::call;
use palisade_api::types::TagChange;
use palisade_record::volume::Volume;
use sha2::{Digest, Sha256};
use tonic::Status;

use crate::request::Access;
use crate::{Result, manager};

const PREFIX_BYTES_MAX: usize = 16;
/// With the longest prefix, a name then has the 64 characters that Palisade allows.
const KEY_BYTES_MAX: usize = 47;

/// The keys of the tags.
pub mod tag {
    /// `volume` or `snapshot`. It marks the volume as the driver's, from the transaction that creates it.
    pub const KIND: &str = "csi";
    /// See [`Access`](crate::request::Access).
    pub const ACCESS: &str = "csi.access";
    /// A digest of the parameters.
    pub const PARAMETERS: &str = "csi.parameters";
    /// Whether it may exceed the free space.
    pub const SPARSE: &str = "csi.sparse";
    /// The volume that it was copied from.
    pub const FROM_VOLUME: &str = "csi.from-volume";
    /// The snapshot that it was copied from.
    pub const FROM_SNAPSHOT: &str = "csi.from-snapshot";
    /// Its size. It is set last, and no volume without it has been returned to a caller.
    pub const BYTES: &str = "csi.bytes";
    /// When its creation began, in seconds since 1970.
    pub const TIME: &str = "csi.time";
    /// Its creation has failed, so no other controller may finish it.
    pub const DISCARDED: &str = "csi.discarded";
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Volume,
    Snapshot,
}

impl Kind {
    pub fn word(self) -> &'static str {
        match self {
            Self::Volume => "volume",
            Self::Snapshot => "snapshot",
        }
    }
}

#[derive(Clone)]
pub struct Catalog {
    prefix: String,
}

/// A volume that the driver has created.
#[derive(Clone)]
pub struct Owned {
    pub entry: Volume,
    pub access: Access,
}

impl FromStr for Catalog {
    type Err = String;

    fn from_str(prefix: &str) -> std::result::Result<Self, String> {
        let catalog = is_word(prefix, PREFIX_BYTES_MAX, "_").then(|| Self { prefix: format!("{prefix}.") });
        catalog.ok_or_else(|| format!("use up to {PREFIX_BYTES_MAX} letters, digits and underscores"))
    }
}

impl Catalog {
    /// The specification allows nearly any name, and the same one for a volume and a snapshot. Those that Kubernetes
    /// generates stay readable.
    pub fn id(&self, kind: Kind, name: &str) -> String {
        if is_word(name, KEY_BYTES_MAX, "-") && name.starts_with("snapshot-") == (kind == Kind::Snapshot) {
            format!("{}{name}", self.prefix)
        } else {
            format!("{}{}_{}", self.prefix, kind.word(), digest(name))
        }
    }

    pub fn is_id(&self, id: &str) -> bool {
        id.strip_prefix(&self.prefix).is_some_and(|key| is_word(key, KEY_BYTES_MAX, "-_"))
    }

    pub fn own(&self, kind: Kind, entry: Volume) -> Option<Owned> {
        let access = Access::from_word(value(&entry, tag::ACCESS)?)?;
        (self.is_id(&entry.name) && value(&entry, tag::KIND)? == kind.word())
            .then_some(Owned { entry, access })
    }

    /// The volume with this name, regardless of its owner. It needs a majority.
    pub fn entry(&self, id: &str) -> Result<Option<Volume>> {
        if !self.is_id(id) {
            return Ok(None);
        }
        // A node that is alone knows no volumes, and would report each one as deleted.
        manager::check_members(2)?;
        only(id, manager::send(&call::volumes_named(id))?)
    }

    /// Includes one that is unfinished.
    pub fn find(&self, kind: Kind, id: &str) -> Result<Option<Owned>> {
        Ok(self.entry(id)?.and_then(|entry| self.own(kind, entry)))
    }

    pub fn get(&self, kind: Kind, id: &str) -> Result<Owned> {
        self.find(kind, id)?.filter(Owned::is_finished).ok_or_else(|| not_found(kind, id))
    }

    /// As [`Self::get`], but without a majority it uses this node's copy, so that pods still start.
    pub fn known_volume(&self, id: &str) -> Result<Owned> {
        manager::check_members(2)?;
        let named = manager::send(&call::volumes())?.into_iter().filter(|entry| entry.name == id);
        let found = only(id, named.collect())?.and_then(|entry| self.own(Kind::Volume, entry));
        found.filter(Owned::is_finished).ok_or_else(|| not_found(Kind::Volume, id))
    }

    /// The finished ones, ordered by ID.
    pub fn list(&self, kind: Kind) -> Result<Vec<Owned>> {
        let owned = manager::send(&call::volumes())?.into_iter().filter_map(|entry| self.own(kind, entry));
        let mut all: Vec<Owned> = owned.filter(Owned::is_finished).collect();
        all.sort_by(|a, b| a.id().cmp(b.id()));
        Ok(all)
    }
}

impl Owned {
    #[expect(clippy::misnamed_getters, reason = "the ID in CSI is the name in Palisade")]
    pub fn id(&self) -> &str {
        &self.entry.name
    }

    pub fn tag(&self, key: &str) -> Option<&str> {
        value(&self.entry, key)
    }

    /// 0 if it is missing.
    pub fn number(&self, key: &str) -> i64 {
        self.tag(key).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    pub fn bytes(&self) -> i64 {
        self.number(tag::BYTES)
    }

    pub fn is_finished(&self) -> bool {
        self.tag(tag::BYTES).is_some()
    }

    pub fn is_sparse(&self) -> bool {
        self.tag(tag::SPARSE) == Some("true")
    }

    /// Fails if any tag has changed since the volume was read.
    pub fn set(&mut self, key: &str, number: i64) -> Result<()> {
        let (old, start) = (Vec::from_iter(self.entry.tags.clone()), format!("{key}="));
        let kept = old.iter().filter(|tag| !tag.starts_with(&start)).cloned();
        let new = kept.chain([format!("{start}{number}")]).map(manager::field).collect::<Result<_>>()?;
        self.entry =
            manager::send(&call::set_tags(self.id(), &TagChange { id: self.entry.id.clone(), old, new }))?;
        Ok(())
    }
}

/// 128 bits in hex.
pub fn digest(text: &str) -> String {
    palisade_os::hex(&Sha256::digest(text)[..16])
}

pub fn not_found(kind: Kind, id: &str) -> Status {
    Status::not_found(format!("{} '{}' not found", kind.word(), id.escape_debug()))
}

/// Jobs and devices go by name, so they could reach the other volume.
fn only(id: &str, mut named: Vec<Volume>) -> Result<Option<Volume>> {
    if named.len() > 1 {
        return Err(Status::failed_precondition(format!(
            "several volumes are named '{id}'; rename those that the driver did not create"
        )));
    }
    Ok(named.pop())
}

fn value<'v>(entry: &'v Volume, key: &str) -> Option<&'v str> {
    entry.tags.iter().find_map(|tag| tag.strip_prefix(key)?.strip_prefix('='))
}

fn is_word(text: &str, bytes_max: usize, others: &str) -> bool {
    (1..=bytes_max).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_gets_a_valid_id_of_its_own() {
        let catalog: Catalog = "p".repeat(PREFIX_BYTES_MAX).parse().unwrap();
        let (mut ids, forged) = (std::collections::BTreeSet::new(), format!("volume_{}", digest("../a")));
        for name in ["a", "snapshot-a", "../a", "$(a) ü", &forged, &"a".repeat(47), &"a".repeat(128)] {
            for id in [Kind::Volume, Kind::Snapshot].map(|kind| catalog.id(kind, name)) {
                assert!(catalog.is_id(&id) && id.len() <= 64 && ids.insert(id), "{name}");
            }
        }
    }

    #[test]
    fn a_digest_keeps_its_stored_form() {
        assert_eq!(digest("abc"), "ba7816bf8f01cfea414140de5dae2223");
    }
}
