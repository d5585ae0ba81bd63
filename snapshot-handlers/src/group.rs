//! A group: the snapshots of all volumes of one resource that were made by one call.
//!
//! What is known about a group is written on each snapshot, as LVM tags or as a ZFS property. So it exists as long as
//! the snapshot does.

use std::collections::BTreeMap;

use palisade_control::DiskState;

use crate::store::Location;

/// The tag that marks a snapshot of this program. A snapshot without it is never changed or removed.
pub const OWNER_TAG: &str = "palisade-snapshot";

const DUE: &str = "palisade-due";
const STARTED: &str = "palisade-started";
const FINISHED: &str = "palisade-finished";

/// What is written on a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tags {
    /// Resource name.
    pub resource: String,
    /// Volume number.
    pub volume: u16,
    /// The same for all snapshots of the group, and different from any other group's.
    pub group: String,
    /// Seconds since 1970.
    pub created: u64,
    /// The start of the system in which it was made.
    pub boot: String,
    /// The worst state of the resource's disks at that moment: what the snapshot is worth.
    pub data: DiskState,
    /// How far the resync is.
    pub marks: Marks,
}

/// How far the resync of a volume is, as far as handlers were called.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Marks {
    /// `before-resync-target` was called for this volume.
    pub started: bool,
    /// `after-resync-target` was called for it, and its data was consistent.
    pub finished: bool,
    /// All volumes had finished: the group is to be removed.
    pub due: bool,
}

/// One mark, to be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// See [`Marks::started`].
    Started,
    /// See [`Marks::finished`].
    Finished,
    /// See [`Marks::due`].
    Due,
}

impl Mark {
    /// The tag.
    pub const fn tag(self) -> &'static str {
        match self {
            Self::Started => STARTED,
            Self::Finished => FINISHED,
            Self::Due => DUE,
        }
    }
}

impl Tags {
    /// The tags to put on the snapshot.
    pub fn to_tags(&self) -> Vec<String> {
        let mut tags = vec![
            OWNER_TAG.to_owned(),
            format!("palisade-resource={}", encode(&self.resource)),
            format!("palisade-volume={}", self.volume),
            format!("palisade-group={}", self.group),
            format!("palisade-created={}", self.created),
            format!("palisade-boot={}", encode(&self.boot)),
            format!("palisade-data={}", self.data),
        ];
        for (set, mark) in [
            (self.marks.started, Mark::Started),
            (self.marks.finished, Mark::Finished),
            (self.marks.due, Mark::Due),
        ] {
            if set {
                tags.push(mark.tag().to_owned());
            }
        }
        tags
    }

    /// Reads them back; `None` if this program did not make the snapshot.
    pub fn from_tags<'a>(tags: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let mut values = BTreeMap::new();
        for tag in tags {
            let (name, value) = tag.split_once('=').unwrap_or((tag, ""));
            values.insert(name, value);
        }
        let has = |name| values.contains_key(name);
        if !has(OWNER_TAG) {
            return None;
        }
        let text = |name| decode(values.get(name).copied().unwrap_or_default());
        Some(Self {
            resource: Some(text("palisade-resource")).filter(|r| !r.is_empty())?,
            volume: text("palisade-volume").parse().ok()?,
            group: text("palisade-group"),
            created: text("palisade-created").parse().unwrap_or(0),
            boot: text("palisade-boot"),
            data: text("palisade-data").parse().unwrap_or(DiskState::DUnknown),
            marks: Marks { started: has(STARTED), finished: has(FINISHED), due: has(DUE) },
        })
    }
}

/// A snapshot that is there.
#[derive(Debug, Clone, PartialEq)]
pub struct Snapshot {
    /// Where it is.
    pub location: Location,
    /// What is written on it.
    pub tags: Tags,
    /// Size in KiB: the room for changes of a thick one, the volume's size of others.
    pub size_kib: u64,
    /// The used part of its room, in percent. For a thin one it is that of the pool; for ZFS it is unknown.
    pub fill_percent: Option<f64>,
    /// It overflowed: its contents are lost.
    pub invalid: bool,
    /// It is being merged into its origin.
    pub merging: bool,
}

impl Snapshot {
    /// Used room of a thick one, in KiB.
    pub fn used_kib(&self) -> u64 {
        // The percentage has two decimals. The used room is rounded up.
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let hundredths = (self.fill_percent.unwrap_or(0.0).clamp(0.0, 100.0) * 100.0).ceil() as u64;
        u64::try_from((u128::from(self.size_kib) * u128::from(hundredths)).div_ceil(10_000))
            .unwrap_or(u64::MAX)
    }
}

/// Tags may hold letters, digits and a few more characters. Every other byte becomes `#` and two hex digits.
pub fn encode(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"_+.-/:".contains(&byte) {
            out.push(char::from(byte));
        } else {
            out.push_str(&format!("#{byte:02X}"));
        }
    }
    out
}

fn decode(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        let hex = tail.get(..2).and_then(|h| std::str::from_utf8(h).ok());
        match hex.and_then(|h| u8::from_str_radix(h, 16).ok()) {
            Some(byte) if first == b'#' => {
                bytes.push(byte);
                rest = tail.get(2..).unwrap_or_default();
            }
            _ => {
                bytes.push(first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_survive_the_way_through_lvm() {
        let tags = Tags {
            resource: "r 0,ü@#x".into(),
            volume: 7,
            group: "1795223418911-77".into(),
            created: 1_795_223_418,
            boot: "b-1".into(),
            data: DiskState::Outdated,
            marks: Marks { started: true, finished: true, due: false },
        };
        let written = tags.to_tags();
        let allowed = |c: char| c.is_ascii_alphanumeric() || "_+.-/=!:&#".contains(c);
        assert!(written.iter().all(|t| t.chars().all(allowed)), "{written:?}");
        assert_eq!(Tags::from_tags(written.iter().map(String::as_str)), Some(tags));
    }

    #[test]
    fn what_has_not_our_tag_is_not_ours() {
        assert_eq!(Tags::from_tags(["palisade-resource=r0", "palisade-volume=0"]), None);
        assert_eq!(Tags::from_tags(["palisade-snapshot", "palisade-volume=0"]), None);
        assert_eq!(Tags::from_tags([]), None);
    }
}
