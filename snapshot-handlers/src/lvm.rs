//! Which LVM snapshots are this program's, and how the administrator's options for `lvcreate` apply to a new one.

use palisade_storage::lvm::{LogicalVolume, NewSnapshot};

use crate::group::{Snapshot, Tags};
use crate::store::Location;

/// Options of lvcreate that give a size; a thin snapshot must not have one.
const SIZE_OPTIONS: [&str; 4] = ["-L", "--size", "-l", "--extents"];

/// The snapshot, if this program created it. Only the pool knows how full a thin one is.
pub fn snapshot(lv: &LogicalVolume) -> Option<Snapshot> {
    let tags = Tags::from_tags(lv.tags.iter().map(String::as_str))?;
    // After a merge or a split a snapshot is a volume like any other.
    if lv.origin.is_empty() {
        return None;
    }
    Some(Snapshot {
        location: Location::Lvm {
            vg: lv.group.clone(),
            name: lv.name.clone(),
            origin: lv.origin.clone(),
            thin: lv.is_thin,
        },
        tags,
        size_kib: lv.kib,
        fill_percent: lv.data_percent.filter(|_| !lv.is_thin),
        invalid: lv.is_invalid,
        merging: lv.is_merging,
    })
}

/// Whether one of the administrator's options gives a size.
pub fn gives_size(tail: &[String]) -> bool {
    tail.iter().any(|a| is_size_option(a))
}

fn is_size_option(arg: &str) -> bool {
    SIZE_OPTIONS.iter().any(|o| {
        let rest = arg.strip_prefix(o);
        let joined =
            if o.starts_with("--") { rest.is_some_and(|r| r.starts_with('=')) } else { rest.is_some() };
        arg == *o || joined
    })
}

/// The snapshot to create. Only a thick one has a size, and the administrator's takes precedence.
pub fn new_snapshot(
    origin: &LogicalVolume,
    name: &str,
    size_kib: Option<u64>,
    tags: &[String],
    tail: &[String],
) -> NewSnapshot {
    NewSnapshot {
        origin: format!("{}/{}", origin.group, origin.name),
        name: name.to_owned(),
        size_kib: size_kib.filter(|_| !origin.is_thin && !gives_size(tail)),
        tags: tags.to_vec(),
        options: if origin.is_thin { without_sizes(tail) } else { tail.to_vec() },
    }
}

/// A snapshot of a thin volume that has a size would be a thick one.
fn without_sizes(tail: &[String]) -> Vec<String> {
    let mut kept = Vec::new();
    let mut skip = false;
    for arg in tail {
        if std::mem::take(&mut skip) {
            continue;
        }
        if is_size_option(arg) {
            skip = SIZE_OPTIONS.contains(&arg.as_str());
        } else {
            kept.push(arg.clone());
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Real output of LVM 2.03.16.
    const REPORT: &str = include_str!("../../lib/storage/tests/data/lvs-2.03.16.json");

    fn lvs() -> Vec<LogicalVolume> {
        LogicalVolume::parse_all(REPORT).unwrap()
    }

    fn lv(name: &str) -> LogicalVolume {
        lvs().into_iter().find(|lv| lv.name == name).unwrap()
    }

    fn strings(words: &[&str]) -> Vec<String> {
        words.iter().map(|w| (*w).to_owned()).collect()
    }

    #[test]
    fn only_tagged_snapshots_are_ours() {
        let ours: Vec<Snapshot> = lvs().iter().filter_map(snapshot).collect();
        assert_eq!(ours.len(), 2, "{ours:?}");
        assert!(matches!(&ours[0].location, Location::Lvm { origin, thin: true, .. } if origin == "t"));
        assert_eq!((ours[0].fill_percent, ours[1].fill_percent), (None, Some(0.0)));
        assert_eq!((ours[1].tags.resource.as_str(), ours[1].tags.volume), ("r0 x", 0));
        assert!(!ours[1].invalid && !ours[1].merging);
    }

    #[test]
    fn weakness_5_3_a_thin_volume_never_gets_a_size() {
        let tail = strings(&["-L", "5G", "--size=1G", "-l50%ORIGIN", "--extents", "5", "-r", "0"]);
        let args = new_snapshot(&lv("t"), "t-before-resync", Some(4096), &[], &tail).args();
        assert_eq!(args, ["-s", "-y", "-n", "t-before-resync", "-r", "0", "tg/t"]);
    }

    #[test]
    fn a_thick_snapshot_has_our_size_or_the_administrators() {
        let tags = strings(&["palisade-snapshot"]);
        let args = new_snapshot(&lv("a"), "s", Some(119_193), &tags, &strings(&["-c", "64k"])).args();
        assert_eq!(
            args,
            ["-s", "-y", "-n", "s", "-L", "119193k", "--addtag", "palisade-snapshot", "-c", "64k", "vg/a"]
        );
        let args = new_snapshot(&lv("a"), "s", Some(119_193), &[], &strings(&["-L", "1G"])).args();
        assert_eq!(args, ["-s", "-y", "-n", "s", "-L", "1G", "vg/a"]);
    }
}
