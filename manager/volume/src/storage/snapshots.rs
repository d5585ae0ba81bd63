//! The snapshots of a disk: creates, finds, opens and deletes them. It never writes to one.
//!
//! | pool | snapshot | its [`Tag`] | read through |
//! | --- | --- | --- | --- |
//! | LVM | `DISK.LABEL` | an LVM tag | the volume itself; a thin one is activated for that |
//! | ZFS | `DISK@LABEL` | a user property | a read-only clone, `DISK:LABEL` |
//! | files | `DISK.LABEL` | an extended attribute | the file itself |
//!
//! There is no catalogue that could disagree with the pool. Snapshots without a tag, as earlier releases created them, are
//! found by their names.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, bail, ensure};
use palisade_os::file::{self, failed};
use palisade_os::{human, mounts};
use palisade_storage::files;
use palisade_storage::lvm::{LogicalVolume, NewSnapshot};
use serde::{Deserialize, Serialize};

use super::{CLAIM_TAG, Disk, Pool, lvm, superblock, zfs};

/// The unit in which a thick snapshot copies. LVM's default of 4 KiB makes large writes slow, and costs the kernel memory for each.
const THICK_CHUNK: &str = "--chunksize=64k";

pub(super) const LVM_TAG: &str = "palisade.snapshot=";
pub(super) const ZFS_PROPERTY: &str = "palisade:snapshot";
pub(super) const FILE_ATTRIBUTE: &str = "user.palisade.snapshot";

/// Marks the clones through which snapshots are read.
const CLONE_PROPERTY: (&str, &str) = ("palisade:clone", "on");

/// Marks the snapshots of the resync handlers, which `palisade snapshots resync` manages.
pub(super) const HANDLER_PROPERTY: &str = "palisade:tags";
pub(super) const HANDLER_TAG: &str = "palisade-snapshot";

/// What is stored with a snapshot. It is the same on all replicas, and so identifies the point in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tag {
    pub volume: String,
    pub label: String,
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// The size of the volume at that time.
    pub bytes: u64,
    /// The ID of the schedule that created it.
    pub schedule: Option<String>,
}

/// A snapshot on this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    pub label: String,
    /// Its name in LVM or ZFS, or its path.
    pub name: String,
    pub tag: Option<Tag>,
    /// Milliseconds since 1970, according to its tag or else to the pool.
    pub time_ms: Option<u64>,
    /// It is a thick snapshot that has overflowed, and its data is lost.
    pub is_invalid: bool,
    /// The disk's metadata was created after it, so it may be of a deleted volume of the same name.
    #[serde(default)]
    pub is_of_earlier_disk: bool,
    /// That of the disk, according to its tag. It has no meaning on other nodes.
    #[serde(skip)]
    pub device_uuid: Option<u64>,
    /// How full a thick snapshot is.
    pub percent_full: Option<f64>,
    pub mounts: Vec<PathBuf>,
}

impl Tag {
    /// `VOLUME:LABEL:TIME:BYTES:SCHEDULE[:DEVICE_UUID]`. LVM allows few characters in a tag.
    fn text(&self, device_uuid: Option<u64>) -> String {
        let Self { volume, label, time_ms, bytes, schedule } = self;
        let device = device_uuid.map_or_default(|uuid| format!(":{uuid:x}"));
        format!("{volume}:{label}:{time_ms}:{bytes}:{}{device}", schedule.as_deref().unwrap_or_default())
    }

    /// The last field of [`Self::text`], which differs between the replicas.
    fn device_uuid_in(text: &str) -> Option<u64> {
        u64::from_str_radix(text.split(':').nth(5)?, 16).ok()
    }

    /// Ignores the fields that a later release may append.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let [volume, label, time_ms, bytes, schedule, ..] = text.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self {
            volume: volume.to_owned(),
            label: label.to_owned(),
            time_ms: time_ms.parse().ok()?,
            bytes: bytes.parse().ok()?,
            schedule: Some(schedule.to_owned()).filter(|id| !id.is_empty()),
        })
    }
}

impl Snapshot {
    /// Whether both are copies of one snapshot.
    pub fn is_same(&self, other: &Self) -> bool {
        self.label == other.label && self.tag == other.tag
    }

    /// Whether that schedule created it. A snapshot that was renamed or copied since belongs to the administrator.
    pub fn is_of_schedule(&self, id: &str) -> bool {
        self.schedule() == Some(id)
    }

    pub fn schedule(&self) -> Option<&str> {
        self.tag.as_ref().filter(|tag| tag.label == self.label)?.schedule.as_deref()
    }
}

impl Disk {
    /// The snapshot with that label, whether or not it exists.
    pub fn snapshot_of(&self, label: &str) -> Self {
        self.beside(if matches!(self.pool, Pool::Zfs { .. }) { '@' } else { '.' }, label)
    }

    /// The disk through which a snapshot is read. No volume can have a colon in its name.
    fn reader_of(&self, label: &str) -> Self {
        self.beside(if matches!(self.pool, Pool::Zfs { .. }) { ':' } else { '.' }, label)
    }

    fn beside(&self, separator: char, label: &str) -> Self {
        self.named(&format!("{}{separator}{label}", self.name))
    }

    /// Creates a snapshot, and returns its name.
    pub fn snapshot(&self, label: &str, tag: Option<&Tag>) -> Result<String> {
        self.create_snapshot(label, tag, self.device_uuid())
    }

    /// Creates a snapshot of a disk that is yet to get metadata with `device_uuid`. It survives a full resync, and never exists
    /// without its tag.
    pub fn snapshot_copy(&self, label: &str, tag: &Tag, device_uuid: u64) -> Result<()> {
        if let Pool::Files { .. } = self.pool {
            let (copy, text) = (self.snapshot_of(label).path(), tag.text(Some(device_uuid)));
            return Ok(files::reflink_with_attribute(&self.path(), &copy, FILE_ATTRIBUTE, &text)?);
        }
        self.create_snapshot(label, Some(tag), Some(device_uuid)).map(drop)
    }

    fn create_snapshot(&self, label: &str, tag: Option<&Tag>, device_uuid: Option<u64>) -> Result<String> {
        let (snapshot, text) = (self.snapshot_of(label), tag.map(|tag| tag.text(device_uuid)));
        snapshot.check_name()?;
        match &self.pool {
            Pool::Lvm { thin, .. } => lvm()?.create_snapshot(&NewSnapshot {
                origin: self.full_name(),
                name: snapshot.name.clone(),
                size_kib: if thin.is_none() { Some(self.thick_snapshot_bytes()? >> 10) } else { None },
                tags: text.iter().map(|text| format!("{LVM_TAG}{text}")).collect(),
                options: Vec::from_iter(thin.is_none().then(|| THICK_CHUNK.to_owned())),
            })?,
            Pool::Zfs { .. } => {
                let property = text.as_deref().map(|text| (ZFS_PROPERTY, text));
                zfs()?.create_snapshots(&[&snapshot.full_name()], property)?;
            }
            Pool::Files { .. } => {
                // A full copy would hold up the volume's writes until it is written.
                files::reflink(&self.path(), &snapshot.path())?;
                if let Some((tag, text)) = tag.zip(text) {
                    tag_file(&snapshot.path(), tag, &text).inspect_err(|_| drop(snapshot.remove()))?;
                }
            }
        }
        Ok(snapshot.full_name())
    }

    /// Its snapshots. In a directory, that is every regular file with a matching name: the caller knows more.
    pub fn snapshots(&self) -> Result<Vec<Snapshot>> {
        let mut snapshots = match &self.pool {
            Pool::Lvm { group, .. } => self.lvm_snapshots(group)?,
            Pool::Zfs { .. } => self.zfs_snapshots()?,
            Pool::Files { directory } => self.file_snapshots(directory)?,
        };
        let loops = loop_mounts()?;
        for snapshot in &mut snapshots {
            let device = fs::canonicalize(self.reader_of(&snapshot.label).path()).ok();
            let own = loops.iter().filter(|(backing, _)| Some(backing) == device.as_ref());
            snapshot.mounts = own.map(|(_, at)| at.clone()).collect();
        }
        Ok(snapshots)
    }

    /// The random number that `create-md` gave the disk's internal metadata.
    fn device_uuid(&self) -> Option<u64> {
        Some(superblock(&self.path())?.device_uuid)
    }

    fn found(&self, label: &str, tag: Option<&str>, created_ms: Option<u64>) -> Snapshot {
        let is_other = |then| self.device_uuid().is_some_and(|now| now != then);
        let device_uuid = tag.and_then(Tag::device_uuid_in);
        let is_of_earlier_disk = device_uuid.is_some_and(is_other);
        let tag = tag.and_then(Tag::parse);
        Snapshot {
            label: label.to_owned(),
            name: self.snapshot_of(label).full_name(),
            time_ms: tag.as_ref().map(|tag| tag.time_ms).or(created_ms),
            tag,
            is_invalid: false,
            is_of_earlier_disk,
            device_uuid,
            percent_full: None,
            mounts: Vec::new(),
        }
    }

    fn lvm_snapshots(&self, group: &str) -> Result<Vec<Snapshot>> {
        let (lvm, prefix) = (lvm()?, self.snapshot_of("").name);
        let times = lvm.creation_times(group)?;
        let created_ms = |name: &str| {
            let [_, time] = times.iter().find(|[found, _]| found == name)?;
            jiff::Timestamp::strptime("%Y-%m-%d %H:%M:%S %z", time).ok()?.as_millisecond().try_into().ok()
        };
        let snapshot = |volume: &LogicalVolume| {
            let label = volume.name.strip_prefix(&prefix)?;
            let tag = volume.tags.iter().find_map(|tag| tag.strip_prefix(LVM_TAG));
            // A thin snapshot outlives its origin, and then has only its tag.
            let is_own = volume.origin == self.name || volume.is_thin && tag.is_some();
            let is_clone = volume.tags.iter().any(|tag| tag.starts_with(CLAIM_TAG));
            (is_own && !is_clone && !volume.is_merging).then(|| Snapshot {
                is_invalid: volume.is_invalid,
                percent_full: volume.data_percent.filter(|_| !volume.is_thin),
                ..self.found(label, tag, created_ms(&volume.name))
            })
        };
        Ok(lvm.volumes()?.iter().filter(|volume| volume.group == group).filter_map(snapshot).collect())
    }

    fn zfs_snapshots(&self) -> Result<Vec<Snapshot>> {
        let properties = ["name", "creation", ZFS_PROPERTY, HANDLER_PROPERTY];
        let rows = zfs()?.snapshots(Some(&self.full_name()), properties)?;
        let snapshot = |[name, seconds, tag, handler]: &[String; 4]| {
            let created_ms = seconds.parse::<u64>().ok().map(|seconds| seconds.saturating_mul(1000));
            let (_, label) = name.split_once('@')?;
            (handler == "-").then(|| self.found(label, Some(tag), created_ms))
        };
        Ok(rows.iter().filter_map(snapshot).collect())
    }

    fn file_snapshots(&self, directory: &Path) -> Result<Vec<Snapshot>> {
        let prefix = self.snapshot_of("").name;
        let snapshot = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let label = name.to_str()?.strip_prefix(&prefix)?;
            let modified = entry.metadata().ok().filter(fs::Metadata::is_file)?.modified().ok();
            let age = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            let tag = files::attribute(&entry.path(), FILE_ATTRIBUTE);
            Some(self.found(label, tag.as_deref(), age.and_then(|age| age.as_millis().try_into().ok())))
        };
        Ok(fs::read_dir(directory)
            .map_err(failed("read", directory))?
            .flatten()
            .filter_map(snapshot)
            .collect())
    }

    /// Makes a snapshot readable until [`Self::close_snapshot`], and returns its device or file.
    pub fn open_snapshot(&self, label: &str) -> Result<PathBuf> {
        let (snapshot, reader) = (self.snapshot_of(label), self.reader_of(label));
        match &self.pool {
            Pool::Lvm { .. } if !reader.path().exists() => lvm()?.activate(&reader.full_name(), true)?,
            Pool::Zfs { .. } => {
                // If something else has the name of the clone, this fails.
                if !self.has_clone(label)? {
                    zfs()?.create_clone(&snapshot.full_name(), &reader.full_name(), CLONE_PROPERTY)?;
                }
                zfs::wait_for_device(&reader.full_name())?;
            }
            Pool::Lvm { .. } | Pool::Files { .. } => {}
        }
        if let Some(mark) = self.udev_mark(label) {
            mark.parent().map(file::create_dirs).transpose()?;
            File::create(&mark).map_err(failed("create", &mark))?;
        }
        Ok(reader.path())
    }

    /// The file by which `60-palisade.rules` recognises a loop device of a snapshot, so that the host neither activates a
    /// guest's volume group in it nor finds it by the volume's UUID. It has to exist before the loop device does.
    fn udev_mark(&self, label: &str) -> Option<PathBuf> {
        let backing = fs::canonicalize(self.reader_of(label).path()).ok()?;
        Some(palisade_control::runtime_dir().join("snapshots").join(backing.strip_prefix("/").ok()?))
    }

    fn remove_udev_mark(&self, label: &str) -> Result<()> {
        Ok(self.udev_mark(label).map_or(Ok(()), |mark| file::remove(&mark))?)
    }

    /// Undoes [`Self::open_snapshot`], unless the snapshot is mounted or attached.
    pub fn close_snapshot(&self, label: &str) -> Result<()> {
        if !self.snapshot_loops(label).is_empty() {
            return Ok(());
        }
        self.remove_udev_mark(label)?;
        let reader = self.reader_of(label);
        match &self.pool {
            // This fails while another program has it open. Leaving it active is harmless.
            Pool::Lvm { thin: Some(_), .. } => drop(lvm()?.activate(&reader.full_name(), false)),
            Pool::Zfs { .. } if self.has_clone(label)? => zfs()?.destroy(&reader.full_name())?,
            _ => {}
        }
        Ok(())
    }

    /// The loop devices through which a snapshot is read.
    pub fn snapshot_loops(&self, label: &str) -> Vec<PathBuf> {
        let Ok(reader) = fs::canonicalize(self.reader_of(label).path()) else { return Vec::new() };
        let names = fs::read_dir("/sys/block").into_iter().flatten().flatten().map(|entry| entry.file_name());
        let own =
            names.filter(|name| name.to_str().and_then(loop_backing).is_some_and(|file| file == reader));
        own.map(|name| Path::new("/dev").join(name)).collect()
    }

    /// Whether the clone that [`Self::open_snapshot`] creates exists.
    fn has_clone(&self, label: &str) -> Result<bool> {
        let (zfs, clone) = (zfs()?, self.reader_of(label).full_name());
        Ok(zfs.exists(&clone)?
            && zfs.get(&clone, CLONE_PROPERTY.0)? == CLONE_PROPERTY.1
            && zfs.get(&clone, "origin")? == self.snapshot_of(label).full_name())
    }

    /// Extends a thick snapshot, if needed, so that it stays valid while that many more bytes of the disk change. Only those
    /// of the administrator or of releases up to 0.3 can be too small.
    pub fn reserve_in_snapshot(&self, label: &str, bytes: u64) -> Result<()> {
        let Pool::Lvm { group, .. } = &self.pool else { return Ok(()) };
        let (lvm, snapshot) = (lvm()?, self.snapshot_of(label));
        let volumes = lvm.volumes()?;
        let find = |name: &str| volumes.iter().find(|one| one.group == *group && one.name == name);
        let Some((own, origin)) = find(&snapshot.name).zip(find(&self.name)) else { return Ok(()) };
        let free_kib = own.kib as f64 * (100.0 - own.data_percent.unwrap_or(0.0)) / 100.0;
        // LVM makes no snapshot larger than all changes need.
        if own.is_thin || own.kib > origin.kib || free_kib as u64 >= bytes / 1024 {
            return Ok(());
        }
        lvm.extend_by(&snapshot.full_name(), bytes.div_ceil(1024)).with_context(|| {
            format!("{} is nearly full, and needs {} more", snapshot.full_name(), human::size(bytes))
        })
    }

    /// Deletes a snapshot, and nothing that depends on it. LVM and ZFS refuse one that is open, held or cloned.
    pub fn delete_snapshot(&self, found: &Snapshot) -> Result<()> {
        if let Some(at) = found.mounts.first() {
            bail!("{} is mounted at {}; unmount it first", found.name, at.display());
        }
        let snapshot = self.snapshot_of(&found.label);
        self.remove_udev_mark(&found.label)?;
        match &self.pool {
            Pool::Lvm { group, .. } => {
                // lvremove would delete them without asking.
                if let Some(child) = lvm()?.thick_snapshots(group, &snapshot.name)?.first() {
                    bail!("{} has a snapshot of its own, {group}/{}", found.name, child.name);
                }
                snapshot.remove()
            }
            Pool::Zfs { .. } => {
                self.close_snapshot(&found.label)?;
                Ok(zfs()?.destroy_snapshot(&self.full_name(), &found.label)?)
            }
            Pool::Files { .. } => snapshot.remove(),
        }
    }
}

fn tag_file(path: &Path, tag: &Tag, text: &str) -> Result<()> {
    // Retention would never find a scheduled snapshot that has no tag.
    ensure!(
        files::set_attribute(path, FILE_ATTRIBUTE, text)? || tag.schedule.is_none(),
        "cannot tag {}: a schedule needs a file system with extended attributes",
        path.display()
    );
    Ok(())
}

/// The backing file of a device such as `loop0`.
fn loop_backing(device: &str) -> Option<PathBuf> {
    Some(
        fs::read_to_string(format!("/sys/block/{device}/loop/backing_file")).ok()?.strip_suffix('\n')?.into(),
    )
}

/// The backing file and the mount point of each mounted loop device.
fn loop_mounts() -> Result<Vec<(PathBuf, PathBuf)>> {
    let of = |mount: mounts::Mount| {
        let device = mount.source.to_str()?.strip_prefix("/dev/")?;
        Some((loop_backing(device)?, mount.mount_point))
    };
    Ok(mounts::current()?.into_iter().filter_map(of).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_of_a_tag_is_fixed() {
        let tag = Tag { volume: "web".into(), label: "v1.2".into(), time_ms: 7, bytes: 4096, schedule: None };
        let scheduled = Tag { schedule: Some("ab".into()), ..tag.clone() };
        for (tag, text) in [(&tag, "web:v1.2:7:4096:"), (&scheduled, "web:v1.2:7:4096:ab")] {
            assert_eq!((tag.text(None).as_str(), Tag::parse(text).as_ref()), (text, Some(tag)));
        }
        assert_eq!(scheduled.text(Some(0xf1)), "web:v1.2:7:4096:ab:f1");
        assert_eq!(Tag::device_uuid_in("web:v1.2:7:4096:ab:f1:later"), Some(0xf1));
        assert_eq!(Tag::parse("web:v1.2:7:4096:ab:f1:later"), Some(scheduled));
        assert_eq!(["-", "", "web:a:7:4096", "web:a:x:4096:"].map(Tag::parse), [const { None }; 4]);
    }
}
