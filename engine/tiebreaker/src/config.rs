//! Which files there are, and what they ask of this host.

use crate::plan::{Name, Plan, plan};
use anyhow::{Context as _, Result, anyhow, bail};
use palisade_conf::{Config, FileSource, HostIdentity, Notice};
use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Most resources of one process, all clusters together.
pub const RESOURCES_MAX: usize = 16_384;
/// Most files in a directory of clusters.
pub const CLUSTERS_MAX: usize = 1024;
/// How the files in such a directory end.
const ENDING: &str = "conf";
/// Findings that are shown; a mistake in a template shows up in every resource.
const SHOWN_MAX: usize = 20;

/// Where the configuration is, and for which host it is read.
#[derive(Clone, Debug)]
pub struct ConfigSource {
    /// A file, or a directory with one file a cluster; the usual file if not given.
    pub path: Option<PathBuf>,
    /// The name of this host; the machine's own if not given.
    pub host: Option<String>,
}

/// The path of a file, and the cluster that it is of if there is one file a cluster.
type File = (String, Option<Arc<str>>);

/// The plans and warnings from all configuration files.
#[derive(Debug, Default)]
pub struct LoadedConfig {
    /// What to take part in.
    pub plans: Vec<Plan>,
    /// What is odd, and wrong for nobody.
    pub notices: Vec<String>,
    /// A file has a resource, for any host.
    has_resources: bool,
}

impl ConfigSource {
    /// Reads and checks the whole configuration.
    ///
    /// # Errors
    /// Everything that is wrong with it, one sentence per line. Then it is of no use as a whole.
    pub fn read(&self) -> Result<LoadedConfig> {
        let host = self.identity();
        let mut loaded = LoadedConfig::default();
        let mut wrong = Vec::new();
        for (path, cluster) in self.files(&mut loaded.notices)? {
            one_file(&path, cluster.as_ref(), &host, &mut loaded, &mut wrong);
        }
        if wrong.is_empty() {
            wrong.extend(loaded.too_many());
            wrong.extend(loaded.same_addresses());
        }
        // `palisade volume` adds the first resource to the usual file, and removes the last one, while the service runs.
        let awaits_volumes = self.path.is_none() && !loaded.has_resources;
        if wrong.is_empty() && awaits_volumes {
            loaded.notices.push("No resources are configured, so there is nothing to vote for.".to_owned());
        } else if wrong.is_empty() && loaded.plans.is_empty() {
            wrong.push(format!(
                "No resource has a section for this host, '{}'. Add 'on {} {{ ... disk none; }}' to each \
                 resource that needs its vote, or use --host to specify its name in the configuration.",
                host.name, host.name
            ));
        }
        let more = wrong.len().saturating_sub(SHOWN_MAX);
        if more > 0 {
            wrong.truncate(SHOWN_MAX);
            wrong.push(format!("{more} more errors not shown."));
        }
        if wrong.is_empty() { Ok(loaded) } else { Err(anyhow!(wrong.join("\n"))) }
    }

    fn identity(&self) -> HostIdentity {
        let name = self.host.clone().unwrap_or_else(palisade_os::hostname);
        // For 'floating' sections, which have an address in the place of a name.
        let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
        let addresses = interfaces.filter_map(|interface| {
            let address = interface.address?;
            let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
            v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
        });
        HostIdentity { name, addresses: addresses.collect() }
    }

    /// The files to read.
    fn files(&self, notices: &mut Vec<String>) -> Result<Vec<File>> {
        let text = |path: &Path| {
            let text = path.to_str().map(str::to_owned);
            text.with_context(|| format!("File name {} is not valid UTF-8; rename it.", path.display()))
        };
        let Some(path) = &self.path else {
            let usual = palisade_conf::default_file("/etc", &FileSource);
            let missing = "/etc/drbd.conf not found. Copy it from the cluster, or use --config to specify another \
                 file or a directory with one file per cluster.";
            return Ok(vec![(usual.context(missing)?, None)]);
        };
        if !path.is_dir() {
            return Ok(vec![(text(path)?, None)]);
        }
        let unreadable = |e: std::io::Error| anyhow!("Cannot read {}: {e}.", path.display());
        let mut files = Vec::new();
        for entry in std::fs::read_dir(path).map_err(unreadable)? {
            let file = entry.map_err(unreadable)?.path();
            let hidden = file.file_name().is_none_or(|name| name.to_string_lossy().starts_with('.'));
            if hidden || file.is_dir() {
                continue;
            }
            let is_conf = file.extension().is_some_and(|e| e.eq_ignore_ascii_case(ENDING));
            match file.file_stem().filter(|_| is_conf) {
                Some(cluster) => files.push((text(&file)?, Some(Arc::from(cluster.to_string_lossy())))),
                None => {
                    notices.push(format!("Ignoring {}: its name does not end in .{ENDING}.", file.display()));
                }
            }
        }
        files.sort();
        match files.len() {
            0 => bail!(
                "No .{ENDING} files in {}. Copy each cluster's drbd.conf there as CLUSTER.{ENDING}.",
                path.display()
            ),
            1..=CLUSTERS_MAX => Ok(files),
            count => bail!(
                "Too many clusters in {}: {count} (the limit is {CLUSTERS_MAX} per process). Run another \
                 instance for the rest.",
                path.display()
            ),
        }
    }
}

fn one_file(
    path: &str,
    cluster: Option<&Arc<str>>,
    host: &HostIdentity,
    loaded: &mut LoadedConfig,
    wrong: &mut Vec<String>,
) {
    let config = match Config::load(path, &FileSource) {
        Ok(config) => config,
        Err(e) => return wrong.push(e.to_string()),
    };
    let telling = config.notices.iter().filter(|n| !matches!(n, Notice::NoIncludeMatch { .. }));
    loaded.notices.extend(telling.map(ToString::to_string));
    loaded.has_resources |= !config.resources().is_empty();
    for resource in config.resources().iter().filter(|resource| !resource.is_ignored(host)) {
        match plan(resource, cluster, host) {
            Ok((plan, idle)) => {
                loaded.notices.extend(idle);
                loaded.plans.push(plan);
            }
            Err(e) => wrong.push(e.to_string()),
        }
    }
}

impl LoadedConfig {
    fn too_many(&self) -> Option<String> {
        let count = self.plans.len();
        (count > RESOURCES_MAX).then(|| {
            format!(
                "Too many resources for this host: {count} (the limit is {RESOURCES_MAX} per process). Run \
                 another instance for the rest."
            )
        })
    }

    /// Who calls is known by both addresses alone, so no two peers may have the same pair of them.
    fn same_addresses(&self) -> Option<String> {
        let mut known: HashMap<(SocketAddr, IpAddr), (&Name, &str)> = HashMap::new();
        for (name, peer) in self.plans.iter().flat_map(|plan| plan.peers.iter().map(|p| (&plan.name, p))) {
            let pairs: BTreeSet<_> = peer.paths.iter().map(|path| (path.local, path.remote.ip())).collect();
            for (local, remote) in pairs {
                if let Some((other, its)) = known.insert((local, remote), (name, &peer.name)) {
                    return Some(format!(
                        "{its} of resource {other} and {} of resource {name} both connect from {remote} to \
                         {local}, so their connections are indistinguishable. Use another port for one of \
                         them.",
                        peer.name
                    ));
                }
            }
        }
        None
    }
}
