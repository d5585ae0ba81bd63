//! Carries out one task on this node. Each can be repeated: what is done already is left as it is.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::{look, note, tool};
use crate::certificates;
use crate::durable::{self, PRIVATE};
use crate::layout::{Layout, disk_bytes};
use crate::message::{Change, Note, Room, Task};
use crate::nodes::is_own;
use crate::split_brain::side;
use crate::storage::Disk;

/// The data generation of new metadata.
const JUST_CREATED: &str = "0000000000000004:";

/// Where files of resources are.
const FOLDER: &str = "/etc/drbd.d";

/// `/etc/drbd.conf` where there is none.
const CONFIGURATION: &str = "include \"drbd.d/*.res\";\n";

/// Tasks without an answer of their own.
pub fn carry_out(task: Task) -> Result<(), String> {
    match task {
        // A note that is there knows how far this node came.
        Task::Begin(noted) => match note::read(&noted.layout.name)? {
            Some(_) => Ok(()),
            None => note::write(&noted),
        },
        Task::Make { name } => make(&name),
        Task::Keep { name } => {
            let mut noted = note::need(&name)?;
            noted.is_kept = true;
            note::write(&noted)
        }
        Task::First { name, equal } => first(&name, equal),
        Task::Adjust { name, text } => {
            let (path, before) = file(&name)?;
            if before != text {
                durable::edit(&path, &text)?;
            }
            tool::drbdadm(&["adjust", &name]).map(drop)
        }
        Task::ForgetPeer { name, id } => {
            // A slot that stays taken costs nothing but a place.
            let _ = tool::drbdsetup(&["forget-peer", &name, &id.to_string()]);
            Ok(())
        }
        Task::Remove { name, data } => remove(&name, data),
        Task::Grow { name, bytes } => own_disk(&name)?.grow(disk_bytes(bytes)),
        Task::Resize { name, equal } => {
            let clean: &[&str] = if equal { &["--", "--assume-clean"] } else { &[] };
            tool::drbdadm(&[clean, &["resize", &name]].concat()).map(drop)
        }
        Task::TlsCertificate { authority, certificate } => certificates::side::take(&authority, &certificate),
        Task::Demote { name } => side::demote(&name),
        Task::GiveUp { name, peer } => side::give_up(&name, &peer),
        Task::Rejoin { name, peer } => side::rejoin(&name, &peer),
        Task::Format { name, kind } => format(&name, &kind),
        Task::Mount { name, at } => mount(&name, &at),
        Task::End { name } => {
            tool::systemctl("enable", &name)?;
            note::forget(&name)
        }
        task => Err(format!("this is no task for here: {task:?}")),
    }
}

/// `/dev/drbdN` of a volume.
fn device(name: &str) -> Result<PathBuf, String> {
    let state = tool::state(name)?.ok_or_else(|| format!("'{name}' does not run"))?;
    let minor = state.devices.first().map(|device| device.minor).ok_or("it has no volume")?;
    Ok(format!("/dev/drbd{minor}").into())
}

fn make(name: &str) -> Result<(), String> {
    let mut noted = note::need(name)?;
    if let Some(disk) = &noted.disk {
        disk.make(disk_bytes(noted.layout.bytes))?;
    }
    let path = Path::new(FOLDER).join(format!("{name}.res"));
    let text = &noted.text;
    match fs::read_to_string(&path) {
        Ok(found) if found == *text => {}
        Ok(_) => return Err(format!("{} is there already, with another text", path.display())),
        Err(_) => durable::write(&path, text, PRIVATE)?,
    }
    if palisade_conf::default_file("/etc", &palisade_conf::FileSource).is_none() {
        durable::write(Path::new("/etc/drbd.conf"), CONFIGURATION, PRIVATE)?;
    }
    if look::configuration()?.is_none_or(|config| config.resource(name).is_none()) {
        return Err(format!("drbd.conf does not include {FOLDER}/*.res: add 'include \"drbd.d/*.res\";'"));
    }
    // A volume that runs has its metadata, whatever the note says.
    if noted.disk.is_some() && !noted.is_made && tool::state(name)?.is_none() {
        let peers = format!("--max-peers={}", crate::layout::PEERS_MAX);
        tool::drbdadm(&["create-md", "--force", &peers, name])?;
        noted.is_made = true;
        note::write(&noted)?;
    }
    tool::drbdadm(&["adjust", name]).map(drop)
}

/// Makes all replicas of a new volume current. Where their disks may differ, the others are resynced from this one.
fn first(name: &str, equal: bool) -> Result<(), String> {
    let volume = format!("{name}/0");
    // A generation that is not the one of new metadata stands for data.
    if !tool::drbdadm(&["get-gi", &volume])?.starts_with(JUST_CREATED) {
        return Ok(());
    }
    if equal {
        return tool::drbdadm(&["new-current-uuid", "--clear-bitmap", &volume]).map(drop);
    }
    tool::drbdadm(&["primary", "--force", name])?;
    tool::drbdadm(&["secondary", name]).map(drop)
}

/// The file of a volume, and what it says.
pub fn file(name: &str) -> Result<(PathBuf, String), String> {
    let config = look::configuration()?;
    let resource = config.as_ref().and_then(|config| config.resource(name));
    let path = PathBuf::from(resource.ok_or_else(|| format!("there is no '{name}'"))?.at.file());
    let text = fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
    Ok((path, text))
}

/// The disk that this node has for a volume.
fn own_disk(name: &str) -> Result<Disk, String> {
    let config = look::configuration()?;
    let resource = config.as_ref().and_then(|config| config.resource(name));
    let layout = Layout::of(resource.ok_or_else(|| format!("there is no '{name}'"))?)?;
    Disk::at(&own_path(&layout).ok_or_else(|| format!("this node has no disk of '{name}'"))?)
}

/// The disk of this node, as the configuration has it.
fn own_path(layout: &Layout) -> Option<PathBuf> {
    layout.members.iter().find(|member| is_own(&member.host))?.disk.clone()
}

/// What is to be removed here, noted first: none if nothing is there.
fn deletion(name: &str, data: bool) -> Result<Option<Note>, String> {
    let noted = match note::read(name)? {
        Some(begun) if !data && begun.change != Change::Delete && begun.is_kept => {
            return Err(format!("'{name}' may hold data: only 'delete' removes it"));
        }
        Some(begun) => Note { change: Change::Delete, ..begun },
        None if !data => return Ok(None),
        None => {
            let config = look::configuration()?;
            let Some(resource) = config.as_ref().and_then(|config| config.resource(name)) else {
                return Ok(None);
            };
            let layout = Layout::of(resource)?;
            let disk = own_path(&layout).map(|path| Disk::at(&path)).transpose()?;
            Note { change: Change::Delete, layout, text: String::new(), disk, is_made: true, is_kept: true }
        }
    };
    note::write(&noted)?;
    Ok(Some(noted))
}

fn remove(name: &str, data: bool) -> Result<(), String> {
    let Some(noted) = deletion(name, data)? else { return Ok(()) };
    let config = look::configuration()?;
    let path = config.as_ref().and_then(|config| Some(config.resource(name)?.at.file().to_owned()));
    if let Some((config, path)) = config.as_ref().zip(path.as_ref())
        && config.resources().iter().any(|other| other.name != name && other.at.file() == path)
    {
        return Err(format!("{path} has other resources as well: give each a file of its own"));
    }
    if tool::state(name)?.is_some() {
        tool::drbdsetup(&["down", name])?;
    }
    tool::systemctl("disable", name)?;
    if let Some(path) = path {
        durable::remove(Path::new(&path))?;
    }
    if let Some(disk) = &noted.disk {
        disk.remove()?;
    }
    // Another volume of that name has a past of its own.
    let _ = durable::remove(&palisade_metadata::note::history_of(name));
    note::forget(name)
}

pub fn room(name: &str) -> Result<Room, String> {
    let disk = own_disk(name)?;
    let state = tool::state(name)?.ok_or_else(|| format!("'{name}' does not run"))?;
    let statistics = state.devices.first().and_then(|device| device.statistics);
    Ok(Room {
        pool: disk.pool.to_string(),
        free: disk.pool.space()?.free,
        is_zeroed: disk.pool.is_zeroed()?,
        bytes: disk.bytes()?.unwrap_or(0),
        volume_bytes: statistics.map_or(0, |statistics| statistics.size * 1024),
    })
}

pub fn resume(name: &str) -> Result<(), String> {
    tool::drbdadm(&["resume-io", name]).map(drop)
}

pub fn snapshot(name: &str, label: &str) -> Result<String, String> {
    own_disk(name)?.snapshot(label)
}

/// Makes a file system on a new volume. One that is there stays.
fn format(name: &str, kind: &str) -> Result<(), String> {
    let device = device(name)?.display().to_string();
    // It ends with 2 if it finds nothing.
    let blkid = palisade_cluster::child::find_program("blkid").map_err(|e| e.to_string())?;
    let limit = std::time::Duration::from_secs(60);
    let found =
        palisade_cluster::child::run(&blkid, &["-p", "-o", "value", "-s", "TYPE", &device], &[], limit);
    match found.map_err(|e| e.to_string())? {
        found if found.success() && found.stdout.trim() == kind => Ok(()),
        found if found.success() => Err(format!("there is data on {device} ({})", found.stdout.trim())),
        found if found.code == 2 => tool::run(&format!("mkfs.{kind}"), &["-q", &device]).map(drop),
        found => Err(format!("blkid: {}", found.reason())),
    }
}

pub fn mount(name: &str, at: &str) -> Result<(), String> {
    let device = device(name)?;
    if mounted(&device)?.is_some_and(|(found, _)| Path::new(&found) == Path::new(at)) {
        return Ok(());
    }
    fs::create_dir_all(at).map_err(|e| format!("{at}: {e}"))?;
    tool::run("mount", &["--", &device.to_string_lossy(), at]).map(drop)
}

/// Whether something is mounted at a folder.
pub fn is_mount_point(at: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    device(at).is_some_and(|own| at.parent().and_then(device) != Some(own))
}

pub fn unmount(at: &Path) -> Result<(), String> {
    if is_mount_point(at) { tool::run("umount", &["--", &at.to_string_lossy()]).map(drop) } else { Ok(()) }
}

/// Where a device is mounted, and with which file system.
pub fn mounted(device: &Path) -> Result<Option<(String, String)>, String> {
    let number = fs::metadata(device).map_err(|e| format!("{}: {e}", device.display()))?.rdev();
    let number = format!("{}:{}", nix::sys::stat::major(number), nix::sys::stat::minor(number));
    let table = fs::read_to_string("/proc/self/mountinfo").map_err(|e| format!("mountinfo: {e}"))?;
    Ok(table.lines().find_map(|line| mount_of(line, &number)))
}

/// Mount point and file system of a line of mountinfo, if it is about that device.
fn mount_of(line: &str, number: &str) -> Option<(String, String)> {
    let (mount, system) = line.split_once(" - ")?;
    let mut words = mount.split(' ').skip(2);
    let (found, at) = (words.next()?, words.nth(1)?);
    (found == number)
        .then(|| (at.replace("\\040", " "), system.split(' ').next().unwrap_or_default().to_owned()))
}

/// Makes a mounted file system as large as its volume; gives its mount point.
pub fn stretch(name: &str) -> Result<Option<String>, String> {
    let device = device(name)?;
    let Some((at, kind)) = mounted(&device)? else { return Ok(None) };
    match kind.as_str() {
        "ext2" | "ext3" | "ext4" => tool::run("resize2fs", &[&device.to_string_lossy()]),
        "xfs" => tool::run("xfs_growfs", &[&at]),
        "btrfs" => tool::run("btrfs", &["filesystem", "resize", "max", &at]),
        other => return Err(format!("{at} has a file system ({other}) that has to be enlarged by hand")),
    }?;
    Ok(Some(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_found_by_its_device() {
        let line = r"36 35 7:5 / /srv/my\040data rw,noatime master:1 - ext4 /dev/drbd100 rw,errors=continue";
        assert_eq!(mount_of(line, "7:5"), Some(("/srv/my data".to_owned(), "ext4".to_owned())));
        assert_eq!(mount_of(line, "7:6"), None);
    }
}
