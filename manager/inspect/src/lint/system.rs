//! What the rules ask about this host. Nothing is changed.

use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::time::Duration;

use palisade_conf::HostIdentity;
use palisade_conf::lint::{Facts, FileFact, TlsFact};
use palisade_control::{ConnectionState, ConnectionStatus, all_status};
use palisade_drbd_tools::adm;
use palisade_tls::{Keys, check};
use palisade_volume::config::this_host;
use palisade_volume::storage::pool_mounts;

use super::lvm::{self, Lvm};

const COROSYNC_CONF: &str = "/etc/corosync/corosync.conf";
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// This host.
pub struct HostFacts {
    host: HostIdentity,
    lvm: Option<Lvm>,
}

impl HostFacts {
    pub fn load() -> Self {
        Self { host: this_host(), lvm: Lvm::load(lvm::FOLDER) }
    }
}

impl Facts for HostFacts {
    fn host(&self) -> Option<&HostIdentity> {
        Some(&self.host)
    }

    fn file(&self, path: &str) -> FileFact {
        match std::fs::metadata(path) {
            Ok(metadata) => FileFact::Found { mode: metadata.permissions().mode() & 0o7777 },
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
                match pool_mounts::check_usable(path.as_ref()) {
                    Ok(()) => FileFact::Missing,
                    Err(_) => FileFact::NotMounted,
                }
            }
            Err(_) => FileFact::Unknown,
        }
    }

    fn disk_bytes(&self, path: &str) -> Option<u64> {
        let metadata = std::fs::metadata(path).ok()?;
        if metadata.is_file() {
            return Some(metadata.len());
        }
        if !metadata.file_type().is_block_device() {
            return None;
        }
        let name = std::fs::canonicalize(path).ok()?;
        let name = name.file_name()?.to_str()?;
        let sectors = std::fs::read_to_string(format!("/sys/class/block/{name}/size")).ok()?;
        sectors.trim().parse::<u64>().ok()?.checked_mul(512)
    }

    fn cluster_links(&self) -> Option<usize> {
        links(&std::fs::read_to_string(COROSYNC_CONF).ok()?)
    }

    fn lvm_scans(&self, device: &str) -> Option<bool> {
        // LVM scans block devices only.
        let is_block_device =
            std::fs::metadata(device).is_ok_and(|found| found.file_type().is_block_device());
        Some(is_block_device && self.lvm.as_ref()?.scans(device)?)
    }

    fn tls(&self, name: &str, keys: &dyn Fn(&str) -> Option<String>) -> Vec<TlsFact> {
        let keys = Keys {
            keyring: keys("tls-keyring"),
            private_key: keys("tls-privkey"),
            certificate: keys("tls-certificate"),
        };
        let found = check::look(name, &keys, palisade_tls::now()).troubles;
        found
            .into_iter()
            .map(|t| TlsFact {
                is_error: t.is_error,
                text: t.text,
                mend: t.mend,
                is_about_name: t.is_about_name,
            })
            .collect()
    }

    fn runs_encrypted(&self, resource: &str) -> bool {
        let is_encrypted = |peer: &ConnectionStatus| {
            peer.connection_state == ConnectionState::Connected && peer.tls == Some(true)
        };
        let all = all_status(STATUS_TIMEOUT).unwrap_or_default();
        let peers =
            all.iter().find(|status| status.name == resource).map_or(&[][..], |status| &status.connections);
        !peers.is_empty() && peers.iter().all(is_encrypted)
    }

    fn drbdadm_commands(&self) -> Vec<&'static str> {
        adm::commands()
    }
}

/// Links of a corosync.conf: addresses `ringN_addr` of a node.
fn links(text: &str) -> Option<usize> {
    let mut most = None;
    let mut numbers: Vec<&str> = Vec::new();
    for line in text.lines().map(str::trim) {
        if line.starts_with("node") && line.ends_with('{') {
            numbers.clear();
        }
        let Some((name, value)) = line.split_once(':') else { continue };
        if let Some(number) = name.trim().strip_prefix("ring").and_then(|rest| rest.strip_suffix("_addr"))
            && !value.trim().is_empty()
            && !numbers.contains(&number)
        {
            numbers.push(number);
            most = most.max(Some(numbers.len()));
        }
    }
    most
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_those_of_one_node() {
        let node = |lines: &str| format!("nodelist {{\n node {{\n{lines}\n nodeid: 1\n }}\n}}\n");
        assert_eq!(links(&node("  ring0_addr: 10.0.0.1")), Some(1));
        let two = node("  ring0_addr: 10.0.0.1\n  ring1_addr: 10.1.0.1") + &node("  ring0_addr: 10.0.0.2");
        assert_eq!(links(&two), Some(2));
        assert_eq!(links("totem {\n}\n"), None);
    }

    #[test]
    fn lvm_scans_neither_a_file_nor_what_is_missing() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("lvm.conf");
        std::fs::write(&file, "").unwrap();
        let here = HostFacts { host: this_host(), lvm: Lvm::load(folder.path().to_str().unwrap()) };
        assert!(here.lvm.is_some());
        assert_eq!([here.lvm_scans(file.to_str().unwrap()), here.lvm_scans("/dev/none")], [Some(false); 2]);
    }
}
