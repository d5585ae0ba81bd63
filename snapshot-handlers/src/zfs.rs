//! Which ZFS snapshots are this program's. What LVM keeps in tags is in one user property, `palisade:tags`.

use palisade_storage::Result;
use palisade_storage::zfs::Zfs;

use crate::group::{Snapshot, Tags};
use crate::store::Location;

const PROPERTY: &str = "palisade:tags";

/// A snapshot to be created: its full name and its tags.
pub type Wanted = (String, Vec<String>);

/// All snapshots that this program created. Their copies in a backup do not count.
pub fn snapshots(zfs: &Zfs) -> Result<Vec<Snapshot>> {
    let rows = zfs.snapshots(None, ["name", "used", PROPERTY])?;
    let mut found: Vec<Snapshot> =
        rows.iter().filter_map(|[name, used, tags]| snapshot(name, used, tags)).collect();
    if !found.is_empty() {
        let copies = zfs.snapshots_with_copied(PROPERTY)?;
        found.retain(|snapshot| !copies.contains(&snapshot.location.to_string()));
    }
    Ok(found)
}

/// Creates snapshots of volumes of one pool, all at one moment; then each gets its own tags.
pub fn create(zfs: &Zfs, snapshots: &[Wanted]) -> Result<()> {
    let Some((_, first)) = snapshots.first() else { return Ok(()) };
    let names: Vec<&str> = snapshots.iter().map(|(name, _)| name.as_str()).collect();
    // They have the tags from the first moment on. So after a crash here they are known.
    zfs.create_snapshots(&names, Some((PROPERTY, &first.join(","))))?;
    snapshots.iter().try_for_each(|(name, tags)| set_tags(zfs, name, tags))
}

/// Writes the tags of a snapshot.
pub fn set_tags(zfs: &Zfs, snapshot: &str, tags: &[String]) -> Result<()> {
    zfs.set(snapshot, PROPERTY, &tags.join(","))
}

fn snapshot(full: &str, used: &str, tags: &str) -> Option<Snapshot> {
    let (dataset, name) = full.split_once('@')?;
    Some(Snapshot {
        location: Location::Zfs { dataset: dataset.to_owned(), name: name.to_owned() },
        tags: Tags::from_tags(tags.split(','))?,
        size_kib: used.parse::<u64>().unwrap_or(0) / 1024,
        fill_percent: None,
        invalid: false,
        merging: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tagged_snapshots_are_ours() {
        assert_eq!(snapshot("tank/a@daily", "1024", "-"), None);
        let ours = snapshot(
            "tank/a@before-resync",
            "4096",
            "palisade-snapshot,palisade-resource=r0,palisade-volume=3",
        );
        let ours = ours.unwrap();
        assert_eq!((ours.size_kib, ours.tags.volume, ours.tags.resource.as_str()), (4, 3, "r0"));
    }
}
