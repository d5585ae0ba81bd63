//! Moves the process from its container to the host. Its mounts are then the host's, and it runs the host's file system
//! tools, which suit the host's kernel.

use std::fs::File;
use std::os::fd::IntoRawFd;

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

/// The pod's credentials. The kubelet rotates them, so their directory stays open for use after [`enter`].
pub fn service_account() -> Result<kube::Config> {
    let mut config = kube::Config::incluster().context("--evict-after works only in a pod")?;
    let directory = File::open(ACCOUNT).context(ACCOUNT)?.into_raw_fd();
    config.auth_info.token_file = Some(format!("/proc/self/fd/{directory}/token"));
    config.root_cert_file = Some(format!("/proc/self/fd/{directory}/ca.crt").into());
    Ok(config)
}
