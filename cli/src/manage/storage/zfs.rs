//! Disks that are volumes of ZFS.

use std::path::Path;
use std::time::{Duration, Instant};

use palisade_os::child::Output;

use super::{Disk, Pool, Space};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

const UDEV_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The user property with the claim of a new volume.
const CLAIM: &str = "palisade:volume";

fn run(args: &[&str]) -> Result<Output, String> {
    let program = palisade_os::program::find("zfs").map_err(|e| e.to_string())?;
    palisade_pacemaker::lvm::run_logged(&program.to_string_lossy(), args, COMMAND_TIMEOUT)
        .map_err(|e| e.to_string())
}

fn run_checked(args: &[&str]) -> Result<String, String> {
    let output = run(args)?;
    if output.success() { Ok(output.stdout) } else { Err(format!("zfs {}: {}", args[0], output.reason())) }
}

/// A property that is a number of bytes.
fn number(name: &str, property: &str) -> Result<u64, String> {
    let text = run_checked(&["get", "-Hp", "-o", "value", property, name])?;
    text.trim().parse().map_err(|_| format!("cannot read ZFS property '{property}' of {name}"))
}

/// The datasets that can hold volumes: each pool as a whole.
pub fn pools() -> Vec<Pool> {
    let listed = run_checked(&["list", "-H", "-d", "0", "-o", "name"]).unwrap_or_default();
    listed.lines().map(|name| Pool::Zfs { dataset: name.trim().to_owned() }).collect()
}

/// The file system dataset of that name, at any depth.
pub fn pool(name: &str) -> Option<Pool> {
    let listed = run_checked(&["list", "-H", "-t", "filesystem", "-o", "name"]).ok()?;
    listed.lines().any(|found| found == name).then(|| Pool::Zfs { dataset: name.to_owned() })
}

pub fn space(dataset: &str) -> Result<Space, String> {
    let free = number(dataset, "available")?;
    Ok(Space { free, total: free.saturating_add(number(dataset, "used")?) })
}

pub fn disk(volume: &Path) -> Option<Disk> {
    let dataset = volume.parent()?.to_str()?.to_owned();
    Some(Disk { pool: Pool::Zfs { dataset }, name: volume.file_name()?.to_str()?.to_owned() })
}

/// Whether there is a volume, file system or snapshot of that name.
pub fn exists(full: &str) -> Result<bool, String> {
    let output = run(&["list", "-H", "-t", "all", "-d", "0", "-o", "name", "--", full])?;
    if output.success() || output.reason().contains("does not exist") {
        return Ok(output.success());
    }
    Err(format!("zfs list: {}", output.reason()))
}

pub fn bytes(dataset: &str, name: &str) -> Result<Option<u64>, String> {
    let full = format!("{dataset}/{name}");
    exists(&full)?.then(|| number(&full, "volsize")).transpose()
}

/// Creates a volume, unless it exists.
pub fn create(dataset: &str, name: &str, bytes: u64, claim: Option<&str>) -> Result<(), String> {
    let (full, size) = (format!("{dataset}/{name}"), bytes.to_string());
    if !exists(&full)? {
        let property = claim.map(|claim| format!("{CLAIM}={claim}"));
        let options: Vec<&str> = property.iter().flat_map(|property| ["-o", property]).collect();
        run_checked(&[&["create", "-V", &size], &options[..], &[&full]].concat())?;
    }
    // udev creates the link some time after `zfs create` has returned.
    let link = Path::new("/dev/zvol").join(&full);
    let deadline = Instant::now() + UDEV_TIMEOUT;
    while !link.exists() {
        if Instant::now() >= deadline {
            let seconds = UDEV_TIMEOUT.as_secs();
            return Err(format!(
                "timed out after {seconds} s waiting for {}; is udev running?",
                link.display()
            ));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Ok(())
}

pub fn has_claim(dataset: &str, name: &str, claim: &str) -> Result<bool, String> {
    Ok(run_checked(&["get", "-H", "-o", "value", CLAIM, &format!("{dataset}/{name}")])?.trim() == claim)
}

/// A clone or a hold of one of its snapshots keeps a volume from being destroyed.
pub fn check_remove(dataset: &str, name: &str) -> Result<(), String> {
    let full = format!("{dataset}/{name}");
    let snapshots =
        run_checked(&["list", "-Hp", "-t", "snapshot", "-d", "1", "-o", "name,userrefs,clones", &full])?;
    for line in snapshots.lines() {
        match line.split('\t').collect::<Vec<_>>()[..] {
            [_, "0", "" | "-"] => {}
            [snapshot, "0", clones] => return Err(format!("snapshot {snapshot} has clones: {clones}")),
            [snapshot, ..] => {
                return Err(format!("snapshot {snapshot} has a hold; see 'zfs holds {snapshot}'"));
            }
            [] => {}
        }
    }
    Ok(())
}

pub fn grow(dataset: &str, name: &str, bytes: u64) -> Result<(), String> {
    run_checked(&["set", &format!("volsize={bytes}"), &format!("{dataset}/{name}")]).map(drop)
}

/// Its snapshots go with it.
pub fn remove(dataset: &str, name: &str) -> Result<(), String> {
    let deadline = Instant::now() + UDEV_TIMEOUT;
    loop {
        match run_checked(&["destroy", "-r", &format!("{dataset}/{name}")]) {
            // udev opens a volume to probe it right after the engine has closed it.
            Err(why) if why.contains("is busy") && Instant::now() < deadline => {
                std::thread::sleep(RETRY_INTERVAL);
            }
            result => return result.map(drop),
        }
    }
}

pub fn snapshot(dataset: &str, name: &str, label: &str) -> Result<String, String> {
    let full = format!("{dataset}/{name}@{label}");
    run_checked(&["snapshot", &full]).map(|_| full)
}
