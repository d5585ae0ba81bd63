//! Gives a new disk data before an engine has it. The caller makes sure that the disk is its own, and not attached.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;

use anyhow::{Result, bail, ensure};
use palisade_metadata::{Geometry, Kind, Layout, Superblock, Version, image};
use palisade_os::file::failed;
use palisade_storage::files;
use palisade_storage::lvm::NewSnapshot;

use super::{CLAIM_TAG, Disk, Pool, lvm};

/// The unit of writing: the smallest chunk of a thin pool.
const BLOCK_BYTES: usize = 64 << 10;
static ZEROES: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

impl Pool {
    /// Whether two independent disks can share blocks. A clone in ZFS would keep its origin from being deleted.
    pub fn can_share(&self) -> bool {
        match self {
            Self::Lvm { thin, .. } => thin.is_some(),
            Self::Zfs { .. } => false,
            Self::Files { directory } => files::has_reflinks(directory),
        }
    }

    pub fn has_snapshots(&self) -> bool {
        !matches!(self, Self::Files { .. }) || self.can_share()
    }

    pub fn check_has_snapshots(&self) -> Result<()> {
        ensure!(
            self.has_snapshots(),
            "pool {self} cannot keep snapshots, because it has no reflinks (needs XFS or btrfs)"
        );
        Ok(())
    }
}

impl Disk {
    /// Creates it with the blocks of `origin`, but without its tags. Fails if the name is taken. `created` runs while
    /// [`Self::has_claim`] still recognises the disk.
    pub fn create_shared(
        &self,
        origin: &Self,
        claim: &str,
        created: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        match &self.pool {
            Pool::Lvm { thin: Some(_), .. } => {
                lvm()?.create_snapshot(&NewSnapshot {
                    origin: origin.full_name(),
                    name: self.name.clone(),
                    size_kib: None,
                    tags: vec![format!("{CLAIM_TAG}={claim}")],
                    // By default, a thin snapshot is not activated, now or at boot.
                    options: ["--setactivationskip=n", "--activate=y", "--permission=rw"]
                        .map(str::to_owned)
                        .into(),
                })?;
                created()
            }
            Pool::Files { .. } => {
                let file = files::create_new(&self.path())?;
                created()?;
                Ok(files::share(&origin.path(), &file)?)
            }
            pool => bail!("disks in pool {pool} cannot share blocks"),
        }
    }

    /// Zeroes everything after the volume's data, including any old metadata. A later grow takes that part for equal on all
    /// replicas.
    pub fn clear_from(&self, start: u64) -> Result<()> {
        let (file, end) = self.open()?;
        for at in (start..end).step_by(BLOCK_BYTES) {
            let block = &ZEROES[..(end - at).min(BLOCK_BYTES as u64) as usize];
            patch_block(&file, at, block).map_err(failed("write", &self.path()))?;
        }
        Ok(file.sync_all().map_err(failed("sync", &self.path()))?)
    }

    /// Creates internal metadata. `create-md` would refuse data whose size it cannot tell, such as swap.
    pub fn create_metadata(&self, peers: u32, device_uuid: u64) -> Result<()> {
        let (file, bytes) = self.open()?;
        let layout = Layout::compute(Kind::Internal, bytes, None, Geometry::new(peers))?;
        let mut superblock = Superblock::fresh(Version::V09, &layout);
        superblock.device_uuid = device_uuid;
        Ok(image::create_md(&file, &layout, &superblock)?)
    }

    /// Opens it for writing, and also returns its size.
    pub fn open(&self) -> Result<(File, u64)> {
        let path = self.path();
        let mut file = File::options().read(true).write(true).open(&path).map_err(failed("open", &path))?;
        let bytes = file.seek(SeekFrom::End(0)).map_err(failed("read", &path))?;
        Ok((file, bytes))
    }
}

/// Writes the blocks that differ, so that the others stay holes, or shared with a snapshot.
pub fn patch(file: &File, at: u64, data: &[u8]) -> std::io::Result<()> {
    data.chunks(BLOCK_BYTES)
        .zip((at..).step_by(BLOCK_BYTES))
        .try_for_each(|(block, at)| patch_block(file, at, block))
}

fn patch_block(file: &File, at: u64, block: &[u8]) -> std::io::Result<()> {
    let mut found = vec![0; block.len()];
    file.read_exact_at(&mut found, at)?;
    if found == block || ZEROES.starts_with(block) && files::punch_hole(file, at, block.len() as u64) {
        return Ok(());
    }
    file.write_all_at(block, at)
}
