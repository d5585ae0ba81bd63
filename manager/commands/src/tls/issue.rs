//! `palisade cluster tls init` and `palisade cluster tls renew`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result, bail};
use clap::Args as ClapArgs;
use palisade_conf::{Config, FileSource, Host, HostKind};
use palisade_node::message::{Replace, Task};
use palisade_node::tls::ca::{self, DAYS};
use palisade_node::tls::files;
use palisade_os::file::{self, PRIVATE, PUBLIC};
use palisade_remote::nodes::Nodes;
use palisade_remote::operation;
use palisade_tls::authority::{Authority, new_key, public_key, read};
use palisade_tls::date;
use palisade_ui::outln;
use palisade_volume::config::is_local;

/// Create a CA for this cluster and issue a certificate for each node
///
/// Without --ssh, only this node's files are installed. The files for the other nodes are written to a directory, and
/// the command prints where to copy them.
#[derive(Debug, ClapArgs)]
pub struct Init {
    #[command(flatten)]
    nodes: NodeArgs,
    /// Replace an existing CA and existing certificates, trust stores and private keys
    #[arg(long)]
    force: bool,
}

/// Renew the node certificates and issue certificates for new nodes
///
/// Established connections are not interrupted. The private keys are kept.
#[derive(Debug, ClapArgs)]
pub struct Renew {
    #[command(flatten)]
    nodes: NodeArgs,
    /// Also replace certificates, trust stores and private keys that do not belong to this CA
    #[arg(long)]
    force: bool,
}

#[derive(Debug, ClapArgs)]
struct NodeArgs {
    /// Nodes to issue certificates for, as named in drbd.conf (default: all)
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    on: Vec<String>,
    /// Install the files on all nodes over ssh, as root
    #[arg(long)]
    ssh: bool,
    /// Validity period of the certificates, in days
    #[arg(long, default_value_t = DAYS, value_parser = clap::value_parser!(u32).range(1..=10_950))]
    days: u32,
}

/// The names of a host, the usual one first.
pub type Names = Vec<String>;

impl NodeArgs {
    /// All names of each node.
    fn names(&self) -> Result<BTreeMap<String, Names>> {
        let mut names = configured()?;
        let given: Vec<&String> = self.on.iter().filter(|node| !node.is_empty()).collect();
        let is_valid = |node: &String| names.contains_key(node) || is_host_name(node);
        if let Some(node) = given
            .iter()
            .copied()
            .find(|node| !is_valid(node))
            .or(self.on.first().filter(|_| given.is_empty()))
        {
            bail!("--on: invalid node name '{}'; use the name that 'uname -n' prints", node.escape_debug());
        }
        if !given.is_empty() {
            let mut names_of = |node: &String| names.remove(node).unwrap_or_else(|| vec![node.clone()]);
            names = given.into_iter().map(|node| (node.clone(), names_of(node))).collect();
        }
        if names.is_empty() {
            bail!("no hosts found in drbd.conf; specify the nodes with --on");
        }
        Ok(names)
    }
}

/// The name also becomes that of a directory beside the authority's files.
fn is_host_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// The hosts of drbd.conf, by their first names.
pub fn configured() -> Result<BTreeMap<String, Names>> {
    let Some(file) = palisade_conf::default_file("/etc", &FileSource) else { return Ok(BTreeMap::new()) };
    let config = Config::load(&file, &FileSource)?;
    Ok(hosts_of(&config))
}

fn hosts_of(config: &Config) -> BTreeMap<String, Names> {
    let mut hosts = BTreeMap::<String, Names>::new();
    let sections = || config.resources().iter().flat_map(|resource| &resource.body.hosts);
    // A peer calls a section by all its names, joined.
    let joined = |host: &Host| host.names().join("_");
    for host in sections().filter(|host| matches!(host.kind, HostKind::On(_) | HostKind::Floating(_))) {
        let names = host.names();
        let Some(first) = names.first() else { continue };
        let all = hosts.entry(first.to_string()).or_default();
        all.extend(names.iter().map(ToString::to_string).chain([joined(host)]));
    }
    // Any host of the lower resource may run the stacked one.
    for stacked in sections().filter(|host| matches!(host.kind, HostKind::Stacked { .. })) {
        let is_below =
            |names: &Names| stacked.names().iter().any(|lower| names.iter().any(|name| name == lower));
        hosts.values_mut().filter(|names| is_below(names)).for_each(|names| names.push(joined(stacked)));
    }
    for names in hosts.values_mut() {
        let mut seen = BTreeSet::new();
        names.retain(|name| seen.insert(name.clone()));
    }
    hosts
}

pub fn init(args: &Init) -> Result<()> {
    let names = args.nodes.names()?;
    if ca::exists() && !args.force {
        bail!(
            "a CA already exists on this node. Use 'palisade cluster tls renew' to issue new certificates, or \
             --force to replace the CA; the nodes can then reconnect only once all of them have their new \
             files"
        );
    }
    if let Some(path) = ca::leftover(names.keys()).filter(|_| !args.force) {
        bail!("{} already exists. Move it aside, or replace it with --force", path.display());
    }
    // The keys first: a node that cannot be reached, or has certificates of its own, is found before anything changes.
    let replace = if args.force { Replace::All } else { Replace::Nothing };
    let keys = NodeKeys::keys(&args.nodes, &names, &replace)?;
    let cluster = names.keys().cloned().collect::<Vec<_>>().join(", ");
    let (authority, certificate) = ca::create(&cluster)?;
    keys.issue(&authority, &certificate, &names, args.nodes.days)?;
    outln!("Next, encrypt each volume: palisade volume set NAME tls=yes");
    Ok(())
}

pub fn renew(args: &Renew) -> Result<()> {
    let names = args.nodes.names()?;
    let (authority, certificate) = ca::open()?;
    let replace = if args.force { Replace::All } else { Replace::Of(certificate.clone()) };
    NodeKeys::keys(&args.nodes, &names, &replace)?.issue(&authority, &certificate, &names, args.nodes.days)
}

/// The nodes that get their files at once, with their public keys.
struct NodeKeys {
    nodes: Nodes,
    keys: BTreeMap<String, Vec<u8>>,
}

impl NodeKeys {
    fn keys(wanted: &NodeArgs, names: &BTreeMap<String, Names>, replace: &Replace) -> Result<Self> {
        let there: BTreeSet<String> =
            names.keys().filter(|name| wanted.ssh || is_local(name)).cloned().collect();
        let nodes = Nodes::connect(&there, &operation::Holder::new("cluster tls").of(&[]))?;
        let keys = nodes.each(|_| Some(Task::TlsKey { replace: replace.clone() }))?;
        Ok(Self { nodes, keys: keys.into_iter().collect() })
    }

    fn issue(
        &self,
        authority: &Authority,
        store: &str,
        names: &BTreeMap<String, Names>,
        days: u32,
    ) -> Result<()> {
        let now = palisade_tls::now();
        let mut signed = BTreeMap::new();
        for (node, names) in names {
            let key = match self.keys.get(node) {
                Some(key) => key.clone(),
                None => key_for(node)?,
            };
            signed.insert(node, authority.sign(names, &key, days, now)?);
        }
        let take = |name: &String| {
            Some(Task::TlsCertificate { authority: store.to_owned(), certificate: signed.get(name)?.clone() })
        };
        self.nodes.each::<()>(|node| take(&node.name))?;
        for (node, certificate) in &signed {
            let until = read(certificate).map_or_else(String::new, |told| date(told.ends));
            if self.keys.contains_key(*node) {
                outln!("{node}: certificate installed, valid until {until}");
                continue;
            }
            let directory = ca::staging_dir(node);
            let files =
                [("ca.crt", store), ("tls.crt", certificate), ("tlshd.conf", &files::configuration())];
            for (file, text) in files {
                file::replace(&directory.join(file), text, PUBLIC)?;
            }
            let (from, to) = (directory.display(), files::DIRECTORY);
            if directory.join("tls.key").exists() {
                outln!(
                    "{node}: copy ca.crt, tls.crt and tls.key from {from} to {to} on that node, and add the \
                     contents of tlshd.conf to its /etc/tlshd.conf; then delete {from}/tls.key on this \
                     node. The certificate is valid until {until}"
                );
            } else {
                outln!(
                    "{node}: copy ca.crt and tls.crt from {from} to {to} on that node (valid until {until})"
                );
            }
        }
        Ok(())
    }
}

/// The public key of a node that gets its files by hand. Its certificate stays here, and the key goes.
fn key_for(node: &str) -> Result<Vec<u8>> {
    let directory = ca::staging_dir(node);
    let before = fs::read_to_string(directory.join("tls.crt")).ok().and_then(|text| read(&text));
    if let Some(told) = before {
        return Ok(told.key);
    }
    if let Ok(key) = fs::read_to_string(directory.join("tls.key")) {
        return public_key(&key).with_context(|| format!("{}/tls.key", directory.display()));
    }
    let key = new_key()?;
    file::replace(&directory.join("tls.key"), &key, PRIVATE)?;
    Ok(public_key(&key)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_conf::MemorySource;

    #[test]
    fn a_certificate_has_every_name_that_peers_use() {
        let text = "resource d { device minor 1; disk /dev/vdb; meta-disk internal;
                on alice alice.example { address 10.0.0.1:7789; } on bob { address 10.0.0.2:7789; } }
            resource e { device minor 2; disk /dev/vdc; meta-disk internal;
                on alice { address 10.0.0.1:7791; } on charlie { address 10.0.0.3:7791; } }
            resource far { device minor 10; meta-disk internal;
                stacked-on-top-of d { address 10.0.1.1:7790; }
                on charlie { disk /dev/vdb; address 10.0.1.3:7790; } }";
        let hosts = hosts_of(&Config::load("/c", &MemorySource::new().with("/c", text)).unwrap());
        assert_eq!(
            hosts["alice"],
            ["alice", "alice.example", "alice_alice.example", "alice_alice.example_bob"]
        );
        assert_eq!(hosts["bob"], ["bob", "alice_alice.example_bob"]);
        assert_eq!(hosts["charlie"], ["charlie"]);
    }
}
