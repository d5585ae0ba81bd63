//! Tells one cluster from another. Most have the default name, so it also takes Corosync's key.

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_conf::hostnames_equal;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::corosync::Conf;
use super::{KEY_FILE, read};

/// The cluster that a node is configured for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Membership {
    /// A digest of the name and the key.
    id: String,
    nodes: BTreeSet<String>,
}

impl Membership {
    /// `None` if it is in no cluster.
    pub fn of_this_node() -> Result<Option<Self>> {
        let Some(conf) = super::corosync_conf()? else { return Ok(None) };
        Ok(Self::new(&conf, read(KEY_FILE)?.as_deref()))
    }

    pub(super) fn new(conf: &str, key: Option<&[u8]>) -> Option<Self> {
        let conf = Conf::parse(conf).ok().filter(|conf| !conf.is_placeholder())?;
        let digest =
            Sha256::new_with_prefix(conf.name()).chain_update([0]).chain_update(key.unwrap_or_default());
        Some(Self { id: palisade_os::hex(&digest.finalize()), nodes: conf.node_names() })
    }

    pub fn is_same(&self, other: &Self) -> bool {
        self.id == other.id
    }

    pub fn has(&self, node: &str) -> bool {
        self.nodes.iter().any(|member| hostnames_equal(member, node))
    }
}
