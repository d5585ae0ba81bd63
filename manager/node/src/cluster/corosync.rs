//! `corosync.conf`: writes a new one, and changes the nodes in any. Everything else in it stays as it is.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use palisade_os::{file, program};

use crate::tool;

pub const FILE: &str = "/etc/corosync/corosync.conf";

/// Proxmox VE copies this file over [`FILE`].
const PROXMOX_FILE: &str = "/etc/pve/corosync.conf";

/// How a file from [`Conf::new`] begins.
const HEADER: &str = "# Created by 'palisade cluster create'.";

/// For a file without `token`.
pub const DEFAULT_TOKEN_MS: u32 = 3000;

/// The UDP port of link 0. Each further link has the next one.
const FIRST_PORT: u16 = 5405;

/// A file that has balanced braces.
#[derive(Clone, Debug)]
pub struct Conf {
    lines: Vec<String>,
    sections: Vec<Section>,
}

#[derive(Clone, Debug)]
struct Section {
    /// As `nodelist.node`.
    path: String,
    /// From its first line to the line of its closing brace.
    lines: Range<usize>,
    /// Key, value and line.
    entries: Vec<(String, String, usize)>,
}

impl Section {
    fn get(&self, key: &str) -> Option<&str> {
        self.entries.iter().rfind(|(have, ..)| have == key).map(|(_, value, _)| value.as_str())
    }

    /// Corosync names a node without a name by its first address.
    fn node_name(&self) -> Option<&str> {
        self.get("name").or_else(|| self.get("ring0_addr"))
    }
}

impl Conf {
    /// The file of a new cluster. Each node has one address for each link.
    pub fn new(name: &str, token_ms: u32, nodes: &[(String, Vec<IpAddr>)]) -> Result<Self> {
        let empty = Self::parse(&format!(
            "{HEADER} pcs, crmsh and you may change it; keep it the same on every node.
totem {{
    version: 2
    cluster_name: {name}
    transport: knet
    crypto_cipher: aes256
    crypto_hash: sha256
    token: {token_ms}
    token_coefficient: 0
}}

logging {{
    to_stderr: no
    to_syslog: yes
}}

quorum {{
    provider: corosync_votequorum
}}

nodelist {{
}}
"
        ))?;
        nodes.iter().try_fold(empty, |conf, (node, addresses)| conf.with_node(node, addresses))
    }

    /// The file of this node.
    pub fn installed() -> Result<Self> {
        let text = palisade_conf::text::read(FILE)
            .with_context(|| format!("this node is not in a cluster: cannot read {FILE}"))?;
        Self::parse(&text)
    }

    /// The nodes of this node's Pacemaker cluster; empty if it is in none. Other software uses Corosync too.
    pub fn member_names() -> BTreeSet<String> {
        let has_pacemaker = |conf: &Self| {
            conf.other_owner().is_none()
                || ["is-enabled", "is-active"].iter().any(|state| tool::unit_is(state, "pacemaker"))
        };
        let conf = Self::installed().ok().filter(|conf| !conf.is_placeholder()).filter(has_pacemaker);
        conf.map_or_default(|conf| conf.node_names())
    }

    /// The software that this node's Corosync belongs to, unless that is Pacemaker.
    fn other_owner(&self) -> Option<&'static str> {
        let is_ours =
            self.is_placeholder() || self.lines.first().is_some_and(|line| line.starts_with(HEADER));
        // /etc/pve is empty while pmxcfs is stopped.
        if file::exists(PROXMOX_FILE.as_ref()) || !is_ours && program::find("pmxcfs").is_ok() {
            return Some("Proxmox VE");
        }
        (!is_ours && program::find("pacemakerd").is_err())
            .then_some("other software (Pacemaker is not installed)")
    }

    /// Fails if this node's Corosync must not be configured, started or stopped.
    pub fn check_ours() -> Result<()> {
        if let Some(owner) = Self::installed().ok().and_then(|conf| conf.other_owner()) {
            bail!(
                "{FILE} belongs to {owner}; refusing to change this cluster. 'palisade volume' works without one"
            );
        }
        Ok(())
    }

    /// Fails if this is no longer the file of this node, as after waiting for the lock of another command.
    pub fn check_unchanged(&self) -> Result<()> {
        if Self::installed()?.lines != self.lines {
            bail!("{FILE} was changed meanwhile; repeat the command");
        }
        Ok(())
    }

    pub fn parse(text: &str) -> Result<Self> {
        let (mut open, mut sections): (Vec<Section>, Vec<Section>) = (Vec::new(), Vec::new());
        for (number, line) in
            text.lines().map(str::trim).enumerate().filter(|(_, line)| !line.starts_with('#'))
        {
            if let Some(name) = line.strip_suffix('{') {
                let path =
                    open.last().map_or_else(String::new, |outer| format!("{}.", outer.path)) + name.trim();
                open.push(Section { path, lines: number..number, entries: Vec::new() });
            } else if line == "}" {
                let section =
                    open.pop().with_context(|| format!("{FILE}:{}: unexpected '}}'", number + 1))?;
                sections.push(Section { lines: section.lines.start..number, ..section });
            } else if let (Some((key, value)), Some(section)) = (line.split_once(':'), open.last_mut()) {
                section.entries.push((key.trim().to_owned(), value.trim().to_owned(), number));
            }
        }
        if let Some(section) = open.last() {
            bail!("{FILE}:{}: missing '}}' for '{}'", section.lines.start + 1, section.path);
        }
        Ok(Self { lines: text.lines().map(str::to_owned).collect(), sections })
    }

    pub fn text(&self) -> String {
        self.lines.join("\n") + "\n"
    }

    fn sections<'c>(&'c self, path: &'c str) -> impl Iterator<Item = &'c Section> {
        self.sections.iter().filter(move |section| section.path == path)
    }

    pub fn get<'c>(&'c self, path: &'c str, key: &str) -> Option<&'c str> {
        self.sections(path).find_map(|section| section.get(key))
    }

    pub fn name(&self) -> &str {
        self.get("totem", "cluster_name").unwrap_or_default()
    }

    /// How long the others take to declare a silent node lost, with the defaults of corosync.conf(5).
    pub fn detection(&self) -> Duration {
        let value = |key| self.get("totem", key)?.parse::<u32>().ok().map(u64::from);
        let further = self.node_names().len().saturating_sub(2) as u64;
        let token = value("token").unwrap_or(DEFAULT_TOKEN_MS.into())
            + further * value("token_coefficient").unwrap_or(650);
        Duration::from_millis(token + value("consensus").unwrap_or(token * 6 / 5))
    }

    pub fn node_names(&self) -> BTreeSet<String> {
        self.sections("nodelist.node").filter_map(Section::node_name).map(str::to_owned).collect()
    }

    /// The nodes that the running Corosync cannot reach. None if it does not run.
    pub fn absent_nodes(&self) -> BTreeSet<String> {
        let Ok(members) = tool::run("corosync-cmapctl", &["runtime.members."]) else {
            return BTreeSet::new();
        };
        let is_absent = |node: &&Section| {
            let joined = node.get("nodeid").map(|id| format!("runtime.members.{id}.status (str) = joined"));
            joined.is_some_and(|joined| !members.lines().any(|line| line == joined))
        };
        self.sections("nodelist.node")
            .filter(is_absent)
            .filter_map(Section::node_name)
            .map(str::to_owned)
            .collect()
    }

    /// The addresses of a node by link, as they are written.
    pub fn addresses(&self, node: &str) -> Vec<&str> {
        let section = self.sections("nodelist.node").find(|section| section.node_name() == Some(node));
        (0..).map_while(|link| section?.get(&format!("ring{link}_addr"))).collect()
    }

    pub fn port(&self, link: usize) -> u16 {
        let own = |section: &&Section| section.get("linknumber").unwrap_or("0") == link.to_string();
        let set = self.sections("totem.interface").find(own).and_then(|section| section.get("mcastport"));
        set.and_then(|port| port.parse().ok()).unwrap_or(FIRST_PORT + u16::try_from(link).unwrap_or(0))
    }

    /// Whether it describes no more than this machine alone, as the file that Debian installs does.
    pub fn is_placeholder(&self) -> bool {
        let is_loopback = |address: &str| address.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        self.sections("nodelist.node").all(|node| node.get("ring0_addr").is_some_and(is_loopback))
            && self.sections("totem.interface").all(|link| link.get("bindnetaddr").is_none_or(is_loopback))
    }

    pub fn with_node(&self, node: &str, addresses: &[IpAddr]) -> Result<Self> {
        let list = self.sections("nodelist").next().with_context(|| format!("{FILE} has no nodelist"))?;
        let ids = self.sections("nodelist.node").filter_map(|node| node.get("nodeid")?.parse::<u32>().ok());
        let id = ids.max().unwrap_or(0).saturating_add(1);
        let mut section = format!("    node {{\n        name: {node}\n        nodeid: {id}\n");
        for (link, address) in addresses.iter().enumerate() {
            let _ = writeln!(section, "        ring{link}_addr: {address}");
        }
        self.spliced(list.lines.end..list.lines.end, Some(section + "    }"))?.with_votes()
    }

    pub fn without_node(&self, node: &str) -> Result<Self> {
        match self.sections("nodelist.node").find(|section| section.node_name() == Some(node)) {
            Some(section) => self.spliced(section.lines.start..section.lines.end + 1, None)?.with_votes(),
            None => Ok(self.clone()),
        }
    }

    /// Updates what depends on the number of nodes.
    fn with_votes(&self) -> Result<Self> {
        if self.sections("quorum.device").next().is_some() || self.get("quorum", "expected_votes").is_some() {
            bail!("{FILE} has a quorum device or 'expected_votes'; change its nodes with pcs or crmsh");
        }
        let version = self.get("totem", "config_version").and_then(|version| version.parse::<u64>().ok());
        self.with_value("quorum", "two_node", (self.node_names().len() == 2).then_some(1))?.with_value(
            "totem",
            "config_version",
            version.map(|version| version.saturating_add(1)),
        )
    }

    fn with_value(&self, path: &str, key: &str, value: Option<u64>) -> Result<Self> {
        let section =
            self.sections(path).next().with_context(|| format!("{FILE} has no '{path}' section"))?;
        let old = section.entries.iter().find(|(have, ..)| have == key).map(|(.., line)| *line..line + 1);
        self.spliced(
            old.unwrap_or(section.lines.end..section.lines.end),
            value.map(|value| format!("    {key}: {value}")),
        )
    }

    fn spliced(&self, lines: Range<usize>, with: Option<String>) -> Result<Self> {
        let mut new = self.lines.clone();
        new.splice(lines, with);
        Self::parse(&new.join("\n"))
    }
}

/// Whether `votes` of `nodes` keep a cluster or its volumes running. Of two nodes, fencing decides.
pub fn has_quorum(votes: usize, nodes: usize) -> bool {
    votes * 2 > nodes || nodes == 2
}

#[cfg(test)]
mod tests {
    use super::*;

    const THEIRS: &str = "# mine {\ntotem {\n\tcluster_name: web\n\tconfig_version: 7\n\tinterface {\n\t\tlinknumber: 1\n\t\t\
        mcastport: 6000\n\t}\n}\nquorum {\n\ttwo_node: 1\n}\nnodelist {\n\tnode {\n\t\tring0_addr: alice\n\t\tnodeid: 4\n\t}\n\t\
        node {\n\t\tname: bob\n\t\tring0_addr: fd00::2\n\t\tnodeid: 2\n\t}\n}\n";

    #[test]
    fn a_node_comes_and_goes_and_the_rest_stays() {
        let two = Conf::parse(&THEIRS.replace('\n', "\r\n")).unwrap();
        assert_eq!(
            (two.name(), two.addresses("bob"), two.port(0), two.port(1)),
            ("web", vec!["fd00::2"], 5405, 6000)
        );
        let three = two.with_node("charlie", &["fd00::3".parse().unwrap()]).unwrap();
        assert_eq!(three.node_names(), ["alice", "bob", "charlie"].map(str::to_owned).into());
        assert!(three.text().contains("nodeid: 5") && three.get("quorum", "two_node").is_none());
        let again = THEIRS
            .replace("\tconfig_version: 7", "    config_version: 9")
            .replace("\ttwo_node", "    two_node");
        assert_eq!(three.without_node("charlie").unwrap().text(), again);
    }

    #[test]
    fn only_a_loopback_cluster_is_a_placeholder() {
        let alone = |address: &str| {
            Conf::new("debian", 3000, &[("node1".to_owned(), vec![address.parse().unwrap()])])
        };
        assert!(alone("127.0.0.1").unwrap().is_placeholder());
        assert!(!alone("10.0.0.1").unwrap().is_placeholder());
        assert!(!Conf::parse("totem {\ninterface {\nbindnetaddr: 10.0.0.0\n}\n}").unwrap().is_placeholder());
    }

    #[test]
    fn what_cannot_be_changed_safely_is_refused() {
        assert!(Conf::parse("totem {\n").unwrap_err().to_string().contains(":1: missing '}'"));
        assert!(Conf::parse("}\n").is_err());
        let device = Conf::parse(&THEIRS.replace("two_node: 1", "device {\n}")).unwrap();
        assert!(device.without_node("bob").unwrap_err().to_string().contains("quorum device"));
    }
}
