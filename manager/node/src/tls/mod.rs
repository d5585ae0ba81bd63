//! The cluster's CA, the keys of this node, and its part in giving certificates to the nodes that have none.

pub mod ca;
pub mod files;

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use palisade_tls::authority::read;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use ca::DAYS;

const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Answer: [`State`].
    Inspect,
    /// Signs a node's public key, with a new CA if this node has none. Answer: the certificates of the CA and of the node.
    Sign { node: String, key: Vec<u8> },
    /// Adds these CAs to the trust store.
    Trust(BTreeSet<String>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct State {
    pub has_certificate: bool,
    pub has_ca: bool,
    /// The CAs of `palisade cluster tls` that it trusts, as PEM.
    pub authorities: BTreeSet<String>,
}

pub fn execute(task: Task) -> Result<Value> {
    Ok(match task {
        Task::Inspect => {
            let store = palisade_conf::text::read(files::trust_store()).unwrap_or_default();
            let used = files::report(&palisade_os::hostname()).used;
            serde_json::to_value(State {
                has_certificate: used.iter().any(|used| !used.told.is_authority),
                has_ca: ca::exists(),
                authorities: own_authorities(&store),
            })?
        }
        Task::Sign { node, key } => {
            if let Some(path) = ca::leftover([].iter()).filter(|_| !ca::exists()) {
                bail!("{} already exists; move it aside", path.display());
            }
            let (authority, certificate) =
                if ca::exists() { ca::open()? } else { ca::create(&palisade_os::hostname())? };
            serde_json::to_value((certificate, authority.sign(&[node], &key, DAYS, palisade_tls::now())?))?
        }
        Task::Trust(authorities) => files::trust(&authorities).map(|()| Value::Null)?,
    })
}

pub fn own_authorities(store: &str) -> BTreeSet<String> {
    let blocks =
        store.split_inclusive(END_OF_CERTIFICATE).filter_map(|block| block.get(block.find("-----BEGIN")?..));
    let is_own = |block: &&str| {
        read(block).is_some_and(|found| found.names.iter().any(|name| name.starts_with(ca::NAME)))
    };
    blocks.filter(is_own).map(|block| format!("{block}\n")).collect()
}
