//! What a client finds in `/sys/block` and `/sys/dev/block`: the kernel's entries, and `drbdN` for each volume.
//!
//! A volume with a device is a link to that device. A Secondary without `auto-promote` has only a node with DRBD's own
//! device number, which the kernel does not know. It gets a directory with the attributes that `lsblk` and `udevadm` read.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};

/// Devices by name.
pub const BY_NAME: &str = "/sys/block";
/// Devices by `MAJOR:MINOR`.
pub const BY_NUMBER: &str = "/sys/dev/block";

const DRBD_MAJOR: u64 = 147;

/// An entry in the directory of a volume.
#[derive(Clone, Copy)]
enum Attribute {
    /// A file with fixed contents.
    Fixed(&'static str),
    /// A file whose contents depend on the minor.
    Computed(fn(u32) -> String),
    Link(&'static str),
    Directory,
}

/// The directory of a volume without a device.
const ATTRIBUTES: &[(&str, Attribute)] = &[
    ("", Attribute::Directory),
    ("dev", Attribute::Computed(|minor| format!("{DRBD_MAJOR}:{minor}"))),
    ("holders", Attribute::Directory),
    ("queue", Attribute::Directory),
    ("queue/discard_granularity", Attribute::Fixed("0")),
    ("queue/logical_block_size", Attribute::Fixed("512")),
    ("queue/minimum_io_size", Attribute::Fixed("512")),
    ("queue/optimal_io_size", Attribute::Fixed("0")),
    ("queue/physical_block_size", Attribute::Fixed("512")),
    ("queue/rotational", Attribute::Fixed("0")),
    ("removable", Attribute::Fixed("0")),
    ("ro", Attribute::Fixed("0")),
    ("size", Attribute::Computed(|minor| sectors(minor).to_string())),
    ("slaves", Attribute::Directory),
    ("subsystem", Attribute::Link("../../class/block")),
    (
        "uevent",
        Attribute::Computed(|n| format!("MAJOR={DRBD_MAJOR}\nMINOR={n}\nDEVNAME=drbd{n}\nDEVTYPE=disk")),
    ),
];

/// What a path is.
pub enum Entry {
    Link(PathBuf),
    Directory,
    File,
}

/// Looks up an absolute path in either tree.
pub fn lookup(path: &Path) -> Option<Entry> {
    if path == Path::new(BY_NAME) || path == Path::new(BY_NUMBER) {
        return Some(Entry::Directory);
    }
    if let Ok(kernels) = fs::read_link(path) {
        return Some(Entry::Link(kernels));
    }
    if let Ok(number) = path.strip_prefix(BY_NUMBER) {
        let minor = number.to_str()?.strip_prefix(&format!("{DRBD_MAJOR}:"))?.parse().ok()?;
        return is_deviceless(minor).then(|| Entry::Link(format!("../../block/drbd{minor}").into()));
    }
    let (minor, rest) = split(path)?;
    if let Some(device) = device(minor) {
        return rest.as_os_str().is_empty().then_some(Entry::Link(device));
    }
    Some(match attribute(rest).filter(|_| is_deviceless(minor))? {
        Attribute::Fixed(_) | Attribute::Computed(_) => Entry::File,
        Attribute::Link(target) => Entry::Link(target.into()),
        Attribute::Directory => Entry::Directory,
    })
}

/// The contents of a file.
pub fn read(path: &Path) -> Option<String> {
    let (minor, rest) = split(path)?;
    match attribute(rest)? {
        Attribute::Fixed(text) => Some(format!("{text}\n")),
        Attribute::Computed(text) => Some(format!("{}\n", text(minor))),
        Attribute::Link(_) | Attribute::Directory => None,
    }
}

/// The names that a directory may have; [`lookup`] decides which of them exist.
pub fn candidates(path: &Path) -> BTreeSet<OsString> {
    if let Some((_, directory)) = split(path) {
        let all = ATTRIBUTES.iter().map(|(name, _)| Path::new(name));
        let children = all.filter(|name| name.parent() == Some(directory));
        return children.filter_map(|name| Some(name.file_name()?.to_owned())).collect();
    }
    let names =
        |directory| fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let minors = names(Path::new("/dev")).filter_map(|name| minor_of(name.to_str()?));
    let prefix = if path == Path::new(BY_NAME) { "drbd".to_owned() } else { format!("{DRBD_MAJOR}:") };
    names(path).chain(minors.map(|minor| format!("{prefix}{minor}").into())).collect()
}

/// Splits `/sys/block/drbdN/REST`.
fn split(path: &Path) -> Option<(u32, &Path)> {
    let mut parts = path.strip_prefix(BY_NAME).ok()?.iter();
    Some((minor_of(parts.next()?.to_str()?)?, parts.as_path()))
}

fn minor_of(name: &str) -> Option<u32> {
    name.strip_prefix("drbd")?.parse().ok().filter(|minor| name == format!("drbd{minor}"))
}

fn attribute(path: &Path) -> Option<Attribute> {
    ATTRIBUTES.iter().find(|(name, _)| Path::new(name) == path).map(|(_, attribute)| *attribute)
}

/// Major and minor of the node `/dev/drbdN`.
fn node_number(drbd_minor: u32) -> Option<(u64, u64)> {
    let node = fs::metadata(format!("/dev/drbd{drbd_minor}")).ok()?;
    node.file_type().is_block_device().then(|| (major(node.rdev()), minor(node.rdev())))
}

fn is_deviceless(minor: u32) -> bool {
    node_number(minor) == Some((DRBD_MAJOR, minor.into()))
}

/// The kernel's directory of the device behind `/dev/drbdN`, relative to `/sys/block`.
fn device(drbd_minor: u32) -> Option<PathBuf> {
    let (major, minor) = node_number(drbd_minor)?;
    let device = fs::read_link(format!("{BY_NUMBER}/{major}:{minor}")).ok()?;
    // That directory is one level deeper.
    device.strip_prefix("..").map(Path::to_path_buf).ok()
}

/// The size of a volume; 0 if its engine does not answer.
fn sectors(minor: u32) -> u64 {
    let devices = palisade_volume::engines::minors::holder(minor)
        .ok()
        .flatten()
        .map_or_default(|status| status.devices);
    devices
        .iter()
        .find(|device| device.minor == minor)
        .and_then(|device| device.statistics)
        .map_or(0, |s| s.size * 2)
}
