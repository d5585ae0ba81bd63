//! A Podman container as a service. Its image is on every replica, so a failover needs no registry.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use palisade_os::file;
use palisade_pacemaker::cib::Cib;
use serde::{Deserialize, Serialize};

use super::in_cluster::Service;
use crate::example::cluster::Primitive;
use crate::example::volume::id;
use crate::tool;

/// The directory on the volume that the container gets. Many programs refuse one with `lost+found` in it.
const DIRECTORY: &str = "data";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    pub image: String,
    /// Where it sees its data.
    pub data: String,
}

/// Podman's name for the container of a service.
pub fn name(service: &str) -> String {
    id("palisade", service)
}

/// The directory that the container gets, of the volume that is mounted at `root`.
pub fn directory(root: &Path) -> PathBuf {
    root.join(DIRECTORY)
}

/// Checks the name of an image, which the resource agent passes to a shell.
pub fn image(text: &str) -> Result<String> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@".contains(c));
    ensure!(
        is_plain && text.starts_with(|c: char| c.is_ascii_alphanumeric()),
        "invalid image '{}'; use a name from 'podman images'",
        text.escape_debug()
    );
    Ok(text.to_owned())
}

/// The resource agent would remove a container of this name.
pub fn check_name_is_free(service: &str) -> Result<()> {
    let (name, all) = (name(service), tool::run("podman", &["ps", "--all", "--format={{.Names}}"])?);
    ensure!(
        !all.lines().any(|line| line == name),
        "Podman already has a container named '{name}'; rename it"
    );
    Ok(())
}

impl Container {
    pub fn of(cib: &Cib, service: &Service) -> Option<Self> {
        let member = cib.resource(&id("container", &service.name)).filter(|_| service.kind == "podman")?;
        let source = format!("{}/{DIRECTORY}:", service.mount.as_ref()?);
        let data = cib.parameter(member, "run_opts")?.split_once(&source)?.1.split([':', ' ']).next()?;
        Some(Self { image: cib.parameter(member, "image")?.to_owned(), data: data.to_owned() })
    }

    pub fn primitive(&self, service: &str, mount: &str) -> Primitive {
        let options = format!(
            "--pull=never --network=host --log-driver=journald --volume={mount}/{DIRECTORY}:{}:z",
            self.data
        );
        Primitive::new(id("container", service), "ocf:heartbeat:podman")
            .with("image", &self.image)
            .with("name", name(service))
            .with("run_opts", options)
    }

    /// The start of the ID that the image has on this node.
    pub fn image_id(&self) -> Result<String> {
        let id = tool::run("podman", &["image", "inspect", "--format={{.Id}}", &self.image]);
        Ok(id
            .with_context(|| format!("cannot find the image {}; pull or load it there", self.image))?
            .chars()
            .take(12)
            .collect())
    }

    /// The directories that the image declares as volumes. Podman mounts an empty one on each, even below [`Self::data`].
    pub fn declared_volumes(&self) -> Result<Vec<PathBuf>> {
        let format = "--format={{range $path, $_ := .Config.Volumes}}{{println $path}}{{end}}";
        let printed = tool::run("podman", &["image", "inspect", format, &self.image])?;
        Ok(printed.lines().filter(|line| !line.is_empty()).map(PathBuf::from).collect())
    }

    /// Creates its directory below `root`, with the owner and the mode that it has in the image.
    pub fn create_directory(&self, root: &Path) -> Result<()> {
        let path = directory(root);
        if file::exists(&path) {
            return Ok(());
        }
        let image = tool::run("podman", &["image", "mount", &self.image])?;
        let model =
            fs::symlink_metadata(format!("{}{}", image.trim(), self.data)).ok().filter(fs::Metadata::is_dir);
        tool::run("podman", &["image", "unmount", &self.image])?;
        let (uid, gid, mode) =
            model.map_or((0, 0, 0o755), |found| (found.uid(), found.gid(), found.mode() & 0o7777));
        tool::run(
            "install",
            &[
                "-d",
                &format!("-o{uid}"),
                &format!("-g{gid}"),
                &format!("-m{mode:o}"),
                "--",
                &path.to_string_lossy(),
            ],
        )
        .map(drop)
    }
}
