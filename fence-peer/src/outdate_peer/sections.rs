//! The arguments `on HOST ADDRESS… on HOST ADDRESS…` of `outdate-peer.sh`, one list for all nodes
//! (`spec/fence-peer.md` §10), and which of them the call is about.

use anyhow::{Context as _, Result, bail, ensure};

use crate::host::Host;
use crate::peers::is_host_name;

/// One host and how it is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Section {
    /// Its name.
    pub host: String,
    /// Its addresses.
    pub addresses: Vec<String>,
}

const INVALID: &str = "Invalid arguments: expected 'on HOST ADDRESS... on HOST ADDRESS...'.";

/// Reads the sections.
pub fn parse(words: &[String]) -> Result<Vec<Section>> {
    let mut sections: Vec<Section> = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word == "on" {
            let host = words.next().context(INVALID)?.clone();
            sections.push(Section { host, addresses: Vec::new() });
        } else if is_host_name(word) {
            sections.last_mut().context(INVALID)?.addresses.push(word.clone());
        } else {
            bail!("Invalid address or host name '{word}'.");
        }
    }
    ensure!(sections.iter().all(|section| !section.addresses.is_empty()), INVALID);
    Ok(sections)
}

/// The sections of the peers that were lost. `lost` are the names that DRBD gave, empty if it gave none. A
/// configuration of two nodes needs no matching names.
pub fn of_peers(sections: Vec<Section>, lost: &[String], host: &Host) -> Result<Vec<Section>> {
    let (own, others): (Vec<Section>, Vec<Section>) =
        sections.into_iter().partition(|section| host.is_me(&section.host));
    ensure!(!own.is_empty(), "No 'on' section for this node ({}).", host.name);
    ensure!(!others.is_empty(), "No 'on' section for a peer.");
    let is_lost = |section: &Section| lost.iter().any(|name| name.eq_ignore_ascii_case(&section.host));
    if others.iter().any(is_lost) {
        return Ok(others.into_iter().filter(is_lost).collect());
    }
    if others.iter().any(|section| section.host != others[0].host) {
        bail!(
            "No 'on' section matches the lost peer '{}', and more than one peer is listed.",
            lost.join(" ")
        );
    }
    Ok(others)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::tests::host;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn chosen(text: &str, lost: &str) -> Result<Vec<String>> {
        let sections = of_peers(parse(&words(text))?, &words(lost), &host("alice"))?;
        Ok(sections.into_iter().map(|s| format!("{}={}", s.host, s.addresses.join(","))).collect())
    }

    #[test]
    fn the_other_section_is_the_peer() {
        let two = "on alice 10.0.0.1 on bob 10.0.0.2 fd00::2";
        assert_eq!(chosen(two, "").unwrap(), ["bob=10.0.0.2,fd00::2"]);
        assert_eq!(chosen(two, "bob.example.com").unwrap(), ["bob=10.0.0.2,fd00::2"]);
    }

    #[test]
    fn of_three_nodes_the_lost_one() {
        let three = "on alice a1 on bob b1 on charlie c1 c2";
        assert_eq!(chosen(three, "charlie").unwrap(), ["charlie=c1,c2"]);
        let error = chosen(three, "dave").unwrap_err().to_string();
        assert!(error.starts_with("No 'on' section matches the lost peer 'dave'"), "{error}");
    }

    #[test]
    fn everything_else_is_refused() {
        let refused = |text| chosen(text, "").unwrap_err().to_string();
        for bad in ["alice 1", "on", "on alice on bob 1", "on alice 1 on bob"] {
            assert_eq!(refused(bad), INVALID, "{bad}");
        }
        assert_eq!(refused("on alice 1"), "No 'on' section for a peer.");
        assert_eq!(refused(""), "No 'on' section for this node (alice).");
        assert_eq!(refused("on bob 1 on charlie 2"), "No 'on' section for this node (alice).");
        assert_eq!(
            refused("on alice 1 on bob -oProxyCommand=x"),
            "Invalid address or host name '-oProxyCommand=x'."
        );
    }
}
