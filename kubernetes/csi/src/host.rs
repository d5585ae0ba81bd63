//! Moves the process from its container to the host. Its mounts are then the host's, and it runs the host's file system
//! tools, which suit the host's kernel.

use std::fs::File;
use std::os::fd::IntoRawFd;
use std::path::PathBuf;

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns};

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Call it before any thread exists.
pub fn enter() -> Result<()> {
    for (name, kind) in [("uts", CloneFlags::CLONE_NEWUTS), ("mnt", CloneFlags::CLONE_NEWNS)] {
        let entered = File::open(format!("/proc/1/ns/{name}")).and_then(|file| Ok(setns(file, kind)?));
        entered
            .context("cannot enter the host's namespaces; the container needs 'privileged' and 'hostPID'")?;
    }
    Ok(())
}

/// Returns a path that leads to a directory of the container even after [`enter`], also for child processes.
pub fn keep(directory: &'static str) -> Result<PathBuf> {
    let open = File::open(directory).context(directory)?.into_raw_fd();
    Ok(format!("/proc/{}/fd/{open}", std::process::id()).into())
}

/// The pod's credentials, which the kubelet rotates.
pub fn service_account() -> Result<kube::Config> {
    let mut config = kube::Config::incluster().context("this works only in a pod with a service account")?;
    let directory = keep(ACCOUNT)?;
    config.auth_info.token_file = Some(directory.join("token").display().to_string());
    config.root_cert_file = Some(directory.join("ca.crt"));
    Ok(config)
}
