//! Stores the definition of a volume and its service in a backup.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::Path;

use anyhow::Result;
use palisade_os::file::{self, failed};

/// Beside the pieces. No volume has a name that starts with a dot.
pub const DIRECTORY: &str = ".definition";

/// `restic restore` can create such a link on XFS too.
const LINK_BYTES_MAX: usize = 1000;

/// Puts an encoded manifest where restic reads it, in place of the last one.
pub fn stage(parent: &Path, encoded: Option<&str>) -> Result<()> {
    let directory = parent.join(DIRECTORY);
    if file::exists(&directory) {
        fs::remove_dir_all(&directory).map_err(failed("remove", &directory))?;
    }
    let Some(encoded) = encoded else { return Ok(()) };
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&directory)
        .map_err(failed("create", &directory))?;
    for (index, part) in encoded.as_bytes().chunks(LINK_BYTES_MAX).enumerate() {
        let link = directory.join(format!("{index:06}"));
        symlink(&*String::from_utf8_lossy(part), &link).map_err(failed("create", &link))?;
    }
    Ok(())
}
