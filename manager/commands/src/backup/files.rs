//! `palisade backup restore --file`: mounts the file system in a backup, and downloads only the blocks that are read.
//!
//! Only children touch that file system. A thread of this process could wait for its own FUSE server after a signal has
//! ended that.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_node::backup::catalog::Backup;
use palisade_node::backup::fuse::{Data, Mounted};
use palisade_node::backup::image::Image;
use palisade_node::backup::pieces::{self, Pieces};
use palisade_node::backup::repository::Repository;
use palisade_node::backup::runtime_dir;
use palisade_node::{filesystem, tool};
use palisade_os::child::{self, NO_TIMEOUT};
use palisade_os::file::failed;
use palisade_os::lock::{Lock, LockError};
use palisade_ui::progress::Progress;
use palisade_ui::{Errors, outln};
use rangemap::RangeSet;

use crate::volume::compare;

/// A loop device writes whole sectors.
const SECTOR_BYTES: usize = 512;

/// Returns the damaged bytes of the backup that were read.
pub fn restore(
    repository: &Repository,
    backup: &Backup,
    paths: &[PathBuf],
    to: &Path,
    allows_damage: bool,
) -> Result<RangeSet<u64>> {
    let to = std::path::absolute(to).context("invalid --to")?;
    ensure!(is_empty(&to), "{} is not an empty directory; choose an empty or new one", to.display());
    let work = runtime_dir().join(".files");
    let _lock = match Lock::take(&work.join("lock"), Duration::ZERO) {
        Err(LockError::Held { .. }) => {
            bail!("another restore of files is running on this node; retry when it finishes")
        }
        lock => lock?,
    };
    let (image, root) = (work.join("image"), work.join("root"));
    // An interrupted command may have left it.
    unmount(&root);

    let writes = tempfile::tempfile_in("/var/tmp").context("cannot create a file in /var/tmp")?;
    let overlay =
        Overlay { image: Image::open(repository, backup, allows_damage)?, writes, sectors: BTreeMap::new() };
    let overlay = Arc::new(Mutex::new(overlay));
    let whole = Pieces { bytes: backup.size, piece_bytes: backup.size.max(1) };
    let mounted = Mounted::new(&image, whole, Shared(Arc::clone(&overlay)))?;
    mounted.state.release_reads();
    let progress = Progress::lasting(format!("{}: copying files", backup.volume));
    let copying = mount(&image.join(pieces::path(0)), &root).and_then(|()| start_copy(&root, paths, &to));
    // From here on, the mounts end with cp.
    unmount(&root);
    let state = Arc::clone(&mounted.state);
    drop(mounted);
    let copied = copying.and_then(|cp| Ok(cp.finish(NO_TIMEOUT)?.checked("cp")?));
    drop(progress);
    let mut reasons: Errors = state.failure.get().map(|why| anyhow!("{why}")).into_iter().collect();
    let damaged = overlay.lock().unwrap_or_else(PoisonError::into_inner).image.damaged.clone();
    if reasons.ok(copied).is_none() && allows_damage && !damaged.is_empty() {
        reasons.push(anyhow!(
            "the backup is damaged in {}; restore it with --as, and repair its file system",
            compare::describe(&damaged)
        ));
    }
    if !reasons.is_empty() && !is_empty(&to) {
        reasons.push(anyhow!("the files in {} are incomplete", to.display()));
    }
    reasons.check()?;
    tool::run_to_end("sync", &["-f", "--", &to.to_string_lossy()])?;
    outln!("{}: copied from backup {} to {}", backup.volume, backup.id, to.display());
    Ok(damaged)
}

/// Also true if it does not exist.
fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory)
        .map_or(!palisade_os::file::exists(directory), |mut entries| entries.next().is_none())
}

/// It is writable, so that a file system that was not frozen can replay its journal.
fn mount(image: &Path, root: &Path) -> Result<()> {
    let kind = filesystem::type_on(image)
        .context("the backup has no file system, but may have partitions; to read it, restore it as a new volume with --as")?;
    DirBuilder::new().recursive(true).mode(0o700).create(root).map_err(failed("create", root))?;
    // The volume itself has the same UUID.
    let options = format!("loop,nosuid,nodev,noexec,noatime{}", if kind == "xfs" { ",nouuid" } else { "" });
    let (image, root) = (image.to_string_lossy(), root.to_string_lossy());
    tool::run_to_end("mount", &["-t", &kind, "-o", &options, "--", &image, &root]).map(drop)
}

/// Fails if nothing is mounted.
fn unmount(root: &Path) {
    let _ = tool::run_to_end("umount", &["--lazy", "--no-canonicalize", "--", &root.to_string_lossy()]);
}

fn start_copy(root: &Path, paths: &[PathBuf], to: &Path) -> Result<child::Running> {
    let mut paths = paths.iter().map(|path| inside(root, path)).collect::<Result<Vec<_>>>()?;
    if paths.iter().any(|path| path.as_os_str().is_empty()) {
        paths = entries(root)?;
    }
    // cp fails if it meets a directory that it has already created.
    paths.sort();
    paths.dedup_by(|path, earlier| path.starts_with(earlier));
    // The volume's root directory may have kept others out, and is not copied.
    DirBuilder::new().recursive(true).mode(0o700).create(to).map_err(failed("create", to))?;
    let words = ["--archive", "--parents", "--target-directory"].map(OsStr::new);
    let words = words
        .into_iter()
        .chain([to.as_os_str(), OsStr::new("--")])
        .chain(paths.iter().map(|path| path.as_os_str()));
    Ok(child::Command::new("cp", words).current_dir(root).in_foreground().start()?)
}

/// The path relative to `root`. Fails unless it exists, and no link or `..` leads out of the file system on the way.
fn inside(root: &Path, path: &Path) -> Result<PathBuf> {
    let relative: PathBuf =
        Path::new(".").join(path.strip_prefix("/").unwrap_or(path)).components().collect();
    let run =
        |program: &str, args: &[&OsStr]| child::Command::new(program, args).current_dir(root).run(NO_TIMEOUT);
    let parent = relative.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let resolved = run("realpath", &["--relative-base=.".as_ref(), parent.as_os_str()])?;
    let goes_up = relative.components().any(|part| part == Component::ParentDir);
    if goes_up || resolved.stdout.starts_with('/') {
        return Err(anyhow!("{} leads out of the volume", path.display()));
    }
    let exists = run("stat", &[relative.as_os_str()])?.success();
    ensure!(
        exists,
        "the backup has no {}; give the path from the root of the volume, without its mount point",
        path.display()
    );
    // Without the links on the way, which could lead elsewhere in the copy. With a leading './', cp would give the target
    // directory the owner and the mode of the root.
    let parent = Path::new(resolved.stdout.strip_suffix('\n').unwrap_or_default());
    let path = parent.join(relative.file_name().unwrap_or_default());
    Ok(path.components().filter(|part| *part != Component::CurDir).collect())
}

/// The names in the root directory.
fn entries(root: &Path) -> Result<Vec<PathBuf>> {
    let args = [".", "-mindepth", "1", "-maxdepth", "1", "-printf", "%P\\0"];
    let find = child::Command::new("find", args).current_dir(root).output_bytes_max(usize::MAX);
    Ok(find.run(NO_TIMEOUT)?.checked("find")?.split_terminator('\0').map(PathBuf::from).collect())
}

/// A backup that seems writable. What is written goes to a temporary file.
struct Overlay {
    image: Image,
    writes: File,
    /// The position in `writes` of each sector that was written.
    sectors: BTreeMap<u64, u64>,
}

struct Shared(Arc<Mutex<Overlay>>);

impl Data for Shared {
    fn read(&self, data: &mut [u8], at: u64) -> Result<()> {
        let mut overlay = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        overlay.image.read_at(data, at)?;
        for (sector, position) in overlay.sectors.range(at..at + data.len() as u64) {
            let rest = &mut data[(sector - at) as usize..];
            let len = rest.len().min(SECTOR_BYTES);
            overlay
                .writes
                .read_exact_at(&mut rest[..len], *position)
                .context("cannot read a file in /var/tmp")?;
        }
        Ok(())
    }

    fn write(&self, data: &[u8], at: u64) -> Result<()> {
        ensure!((at | data.len() as u64).is_multiple_of(SECTOR_BYTES as u64), "unaligned write at byte {at}");
        let mut overlay = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (data, sector) in data.chunks(SECTOR_BYTES).zip((at..).step_by(SECTOR_BYTES)) {
            let end = (overlay.sectors.len() * SECTOR_BYTES) as u64;
            let position = *overlay.sectors.entry(sector).or_insert(end);
            overlay.writes.write_all_at(data, position).context("cannot write a file in /var/tmp")?;
        }
        Ok(())
    }
}
