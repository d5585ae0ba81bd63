//! `palisade cluster report`: one archive with the state and the logs of all nodes.
//!
//! Each node [collects](collect) its own files and [removes the secrets](redact) before they leave it.

pub mod collect;
mod redact;

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use flate2::Compression;
use flate2::write::GzEncoder;
use palisade_node::message::Task;
use palisade_os::file;
use palisade_remote::discover::{self, Timeouts};
use palisade_ui::errln;

use crate::status;
use collect::Collection;

/// A node runs many commands, some of which may hang until their own timeout.
const NODE_TIMEOUT: Duration = Duration::from_secs(280);

/// Returns the path of the archive.
pub fn run(path: Option<PathBuf>, hours: u32) -> Result<PathBuf> {
    if !nix::unistd::geteuid().is_root() {
        bail!("must run as root");
    }
    let name = format!("palisade-report-{}", jiff::ZonedDateTime::now().strftime("%Y%m%d-%H%M%S"));
    let path = path.unwrap_or_else(|| format!("{name}.tar.gz").into());
    let options = File::options().write(true).create_new(true).mode(file::PRIVATE).open(&path);
    let archive = options.with_context(|| format!("cannot create {}", path.display()))?;
    let files = gather(hours)?;
    write(archive, Path::new(&name), &files)
        .inspect_err(|_| drop(file::remove(&path)))
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

fn gather(hours: u32) -> Result<Vec<(String, String)>> {
    let mut files = vec![("status.json".to_owned(), serde_json::to_string_pretty(&status::gather(None))?)];
    let timeouts = Timeouts { unseen: NODE_TIMEOUT, seen: NODE_TIMEOUT, sees: &|_, _| false };
    for (node, answer) in
        discover::ask_all(&Task::Collect { hours }, |all: &Collection| all.peers.clone(), &timeouts)
    {
        let own = match answer {
            Ok(all) => all.files,
            Err(why) => {
                errln!("{node}: left out: {why}");
                vec![("unreachable.txt".to_owned(), format!("{why}\n"))]
            }
        };
        files
            .extend(own.into_iter().map(|(name, text)| {
                (format!("{}/{}", node.replace('/', "_"), name.replace('/', "_")), text)
            }));
    }
    Ok(files)
}

fn write(archive: File, directory: &Path, files: &[(String, String)]) -> std::io::Result<()> {
    let mut tar = tar::Builder::new(GzEncoder::new(archive, Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(file::PRIVATE);
        header.set_mtime(palisade_os::clock::unix_seconds());
        tar.append_data(&mut header, directory.join(name), text.as_bytes())?;
    }
    tar.into_inner()?.finish()?.sync_all()
}
