//! What rules may ask about this host. Whoever runs the check gives the answers; this module reads nothing.

use crate::HostIdentity;

/// What is known about a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileFact {
    /// It could not be looked at.
    Unknown,
    /// There is none.
    Missing,
    /// It is missing, and the file system on which it belongs is not mounted.
    NotMounted,
    /// It is there.
    Found {
        /// Permission bits.
        mode: u32,
    },
}

/// What is wrong with the certificates of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFact {
    /// No encrypted connection can be made.
    pub is_error: bool,
    /// What is wrong.
    pub text: String,
    /// What ends it.
    pub mend: String,
    /// The certificate lacks the name, and is valid otherwise.
    pub is_about_name: bool,
}

/// Questions about this host. An answer that is not known keeps a rule silent.
pub trait Facts {
    /// Name and addresses; none to leave out what depends on them.
    fn host(&self) -> Option<&HostIdentity> {
        None
    }

    /// A file or device.
    fn file(&self, path: &str) -> FileFact {
        let _ = path;
        FileFact::Unknown
    }

    /// Size of a disk in bytes.
    fn disk_bytes(&self, path: &str) -> Option<u64> {
        let _ = path;
        None
    }

    /// Links between the cluster's nodes.
    fn cluster_links(&self) -> Option<usize> {
        None
    }

    /// Whether LVM looks for physical volumes on a device.
    fn lvm_scans(&self, device: &str) -> Option<bool> {
        let _ = device;
        None
    }

    /// What is wrong with the certificates for encrypted connections. Others call this host `name`; `keys` gives the options
    /// `tls-keyring`, `tls-privkey` and `tls-certificate`.
    fn tls(&self, name: &str, keys: &dyn Fn(&str) -> Option<String>) -> Vec<TlsFact> {
        let _ = (name, keys);
        Vec::new()
    }

    /// Whether the resource runs on this host, and all its connections are established and encrypted.
    fn runs_encrypted(&self, resource: &str) -> bool {
        let _ = resource;
        false
    }

    /// Commands of `drbdadm`; none if they are not known.
    fn drbdadm_commands(&self) -> Vec<&'static str> {
        Vec::new()
    }
}

/// Nothing is known.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoFacts;

impl Facts for NoFacts {}
