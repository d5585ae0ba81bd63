//! Which files lie in changed blocks, as the tools of ext4 and XFS tell. They read the disk below the volume, and change
//! nothing.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use palisade_os::child;

use super::Run;
use crate::filesystem;

/// The tools go through all inodes of a file system.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of blocks sampled, spread over all changes.
pub const SAMPLES_MAX: usize = 2000;

/// The finest that DRBD notes, in sectors.
const BLOCK: u64 = 8;

/// Sectors of the changes, evenly spread, none twice in a run of 4 KiB.
pub fn sample_sectors(runs: &[Run]) -> Vec<u64> {
    let blocks: u64 = runs.iter().map(|(_, length)| length.div_ceil(BLOCK)).sum();
    let step = blocks.div_ceil(SAMPLES_MAX as u64).max(1);
    let mut sectors = Vec::new();
    let mut skipped = 0;
    for (start, length) in runs {
        let count = length.div_ceil(BLOCK);
        let mut at = (step - skipped % step) % step;
        while at < count {
            sectors.push(start + at * BLOCK);
            at += step;
        }
        skipped += count;
    }
    sectors
}

/// The file system on a disk; empty if none is known there.
fn kind(disk: &Path) -> String {
    filesystem::type_on(disk).unwrap_or_default()
}

/// The options with which `mount` shows a copy of the disk. It takes the metadata at the end for the file system if nobody says
/// which one there is, and XFS refuses a second one with the same identifier.
pub fn mount_options(disk: &Path) -> Option<String> {
    match &*kind(disk) {
        "" => None,
        "xfs" => Some("-t xfs -o ro,nouuid".to_owned()),
        other => Some(format!("-t {other} -o ro")),
    }
}

/// The files at these sectors of a disk.
pub fn at(disk: &Path, sectors: &[u64]) -> Result<Vec<String>> {
    let kind = kind(disk);
    let disk = disk.to_string_lossy();
    match &*kind {
        "ext2" | "ext3" | "ext4" => ext4(&disk, sectors),
        "xfs" => xfs(&disk, sectors),
        "" => Err(anyhow!("no file system detected")),
        other => Err(anyhow!("listing files is not supported for {other}")),
    }
}

/// Runs a tool. Its own error text is not passed on: it can fill a screen, and that of xfs_db advises destroying the log.
fn run_tool(program: &str, args: &[&str]) -> Result<String> {
    let output = child::Command::new(program, args).run(SCAN_TIMEOUT)?;
    if output.success() {
        Ok(output.stdout)
    } else if output.reason().contains("log which needs to be replayed") {
        Err(anyhow!(
            "cannot list the files of an XFS file system that is mounted or was not unmounted cleanly; \
             unmount it (after a crash, mount it first) and repeat the command"
        ))
    } else {
        Err(anyhow!("{program} cannot read the file system, which may be damaged"))
    }
}

/// The sectors at which the blocks of a file system begin that lie in these 4 KiB each.
fn starts(sectors: &[u64], block_bytes: u64) -> BTreeSet<u64> {
    let block = (block_bytes / 512).clamp(1, BLOCK);
    sectors.iter().flat_map(|sector| (0..BLOCK / block).map(move |n| sector + n * block)).collect()
}

/// Words of one command: a line may be long, but not without end.
const WORDS: usize = 500;

fn ext4(disk: &str, sectors: &[u64]) -> Result<Vec<String>> {
    let head = run_tool("dumpe2fs", &["-h", disk])?;
    let size = head.lines().find_map(|line| line.strip_prefix("Block size:")?.trim().parse::<u64>().ok());
    let size = size.context("dumpe2fs did not report the block size")?;
    let ask = |verb: &str, numbers: &BTreeSet<u64>| {
        let numbers: Vec<String> = numbers.iter().map(ToString::to_string).collect();
        let lines = numbers.chunks(WORDS).map(|some| format!("{verb} {}\n", some.join(" ")));
        // The journal and other metadata need not be whole while the file system is in use.
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(lines.collect::<String>().as_bytes())?;
        run_tool("debugfs", &["-c", "-D", "-f", &file.path().to_string_lossy(), disk])
    };
    let second = |line: &str| line.split_once('\t').map(|(_, second)| second.to_owned());
    let blocks = starts(sectors, size).iter().map(|sector| sector * 512 / size).collect();
    let found = ask("icheck", &blocks)?;
    let inodes: BTreeSet<u64> = found.lines().filter_map(|line| second(line)?.parse().ok()).collect();
    if inodes.is_empty() {
        return Ok(Vec::new());
    }
    let found = ask("ncheck", &inodes)?;
    let paths =
        found.lines().filter(|line| line.starts_with(|c: char| c.is_ascii_digit())).filter_map(second);
    // A path begins with two slashes.
    Ok(paths.map(|path| path.replacen("//", "/", 1)).collect())
}

fn xfs(disk: &str, sectors: &[u64]) -> Result<Vec<String>> {
    let size = run_tool("xfs_db", &["-r", "-c", "sb 0", "-c", "print blocksize", disk])?;
    let size = size.trim().strip_prefix("blocksize = ").and_then(|size| size.parse().ok());
    let size = size.context("xfs_db did not report the block size")?;
    let mut commands = vec!["blockget -n".to_owned()];
    starts(sectors, size)
        .iter()
        .for_each(|sector| commands.extend([format!("daddr {sector}"), "blockuse -n".to_owned()]));
    let mut args = vec!["-r"];
    commands.iter().for_each(|command| args.extend(["-c", command]));
    args.push(disk);
    let found = run_tool("xfs_db", &args)?;
    let path = |line: &str| {
        let (_, inode) = line.split_once(" type data inode ")?;
        inode.split_once(' ').map(|(_, path)| format!("/{path}"))
    };
    Ok(found.lines().filter_map(path).collect::<BTreeSet<String>>().into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tool;

    /// The file systems get a file while they are made, so that nothing is mounted.
    #[test]
    fn files_are_found_by_their_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        std::fs::create_dir(path("tree")).unwrap();
        // A list of files for mkfs.xfs takes no blanks.
        std::fs::write(path("large"), vec![7; 4 << 20]).unwrap();
        std::fs::write(path("list"), format!("/\n0 0\nd--755 0 0\nlarge ---644 0 0 {}\n$\n", path("large")))
            .unwrap();
        std::fs::copy(path("large"), path("tree/large file")).unwrap();
        for (program, options, name) in [
            ("mkfs.ext4", ["-q", "-d", &path("tree")], "/large file"),
            ("mkfs.xfs", ["-q", "-p", &path("list")], "/large"),
        ] {
            let disk = path(program);
            let size = 320 << 20;
            std::fs::File::create_new(&disk).unwrap().set_len(size).unwrap();
            tool::run(program, &[&options[..], &[&disk]].concat()).unwrap();
            assert_eq!(at(Path::new(&disk), &sample_sectors(&[(0, size / 512)])).unwrap(), [name]);
        }
    }

    /// The tools print many lines, and xfs_db advises `xfs_repair -L`, which would destroy data of a mounted file system.
    #[test]
    fn a_file_system_that_cannot_be_inspected_gets_one_sentence() {
        use std::os::unix::fs::FileExt;
        let dir = tempfile::tempdir().unwrap();
        let create = |program: &str, name: &str| {
            let disk = dir.path().join(name);
            let file = std::fs::File::create_new(&disk).unwrap();
            file.set_len(320 << 20).unwrap();
            tool::run(program, &["-q", disk.to_str().unwrap()]).unwrap();
            (disk, file)
        };

        let (disk, file) = create("mkfs.xfs", "mounted");
        let log = ["-r", "-c", "sb 0", "-c", "addr logstart", "-c", "daddr", disk.to_str().unwrap()];
        let log: u64 = tool::run("xfs_db", &log).unwrap().split_whitespace().last().unwrap().parse().unwrap();
        // Clears the flag that makes the only record of the log an unmount record.
        file.write_all_at(&[0], (log + 1) * 512 + 9).unwrap();
        assert_eq!(
            at(&disk, &[0]).unwrap_err().to_string(),
            "cannot list the files of an XFS file system that is mounted or was not unmounted cleanly; \
             unmount it (after a crash, mount it first) and repeat the command"
        );

        let (disk, file) = create("mkfs.xfs", "damaged");
        file.write_all_at(&[0x55; 1024], 512).unwrap();
        assert_eq!(
            at(&disk, &[0]).unwrap_err().to_string(),
            "xfs_db cannot read the file system, which may be damaged"
        );

        let (disk, file) = create("mkfs.ext4", "no inodes");
        // The field s_inodes_per_group.
        file.write_all_at(&[0; 4], 1024 + 40).unwrap();
        let why = ext4(disk.to_str().unwrap(), &[0]).unwrap_err().to_string();
        assert_eq!(why, "dumpe2fs cannot read the file system, which may be damaged");
    }

    #[test]
    fn places_are_spread_over_all_changes() {
        assert_eq!(sample_sectors(&[(0, 8), (100, 24)]), [0, 100, 108, 116]);
        let many = sample_sectors(&[(0, 8 * 10_000), (1 << 30, 8 * 10_000)]);
        assert_eq!(many.len(), SAMPLES_MAX);
        assert_eq!(many.iter().filter(|place| **place < 1 << 30).count(), SAMPLES_MAX / 2);
    }
}
