//! The arguments `on HOST ADDRESS… on HOST ADDRESS…` of `outdate-peer.sh`, one list for all nodes
//! (`spec/fence-peer.md` §10), and which of them the call is about.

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

/// Why the arguments are of no use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SectionsError {
    /// Not the grammar.
    #[error("Invalid arguments: expected 'on HOST ADDRESS... on HOST ADDRESS...'.")]
    Grammar,
    /// A word that cannot be an address.
    #[error("Invalid address or host name '{0}'.")]
    Address(String),
    /// This node is not among them.
    #[error("No 'on' section for this node ({0}).")]
    NotMe(String),
    /// Only this node is among them.
    #[error("No 'on' section for a peer.")]
    NoPeer,
    /// Several others, and none of them is the peer.
    #[error("No 'on' section matches the lost peer '{0}', and more than one peer is listed.")]
    Which(String),
}

/// Reads the sections.
pub fn parse(words: &[String]) -> Result<Vec<Section>, SectionsError> {
    let mut sections: Vec<Section> = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word == "on" {
            let host = words.next().ok_or(SectionsError::Grammar)?.clone();
            sections.push(Section { host, addresses: Vec::new() });
        } else if is_host_name(word) {
            sections.last_mut().ok_or(SectionsError::Grammar)?.addresses.push(word.clone());
        } else {
            return Err(SectionsError::Address(word.clone()));
        }
    }
    if sections.iter().any(|section| section.addresses.is_empty()) {
        return Err(SectionsError::Grammar);
    }
    Ok(sections)
}

/// The sections of the peers that were lost. `lost` are the names that DRBD gave, empty if it gave none. A
/// configuration of two nodes needs no matching names.
pub fn of_peers(sections: Vec<Section>, lost: &[String], host: &Host) -> Result<Vec<Section>, SectionsError> {
    let (own, others): (Vec<Section>, Vec<Section>) =
        sections.into_iter().partition(|section| host.is_me(&section.host));
    if own.is_empty() {
        return Err(SectionsError::NotMe(host.name.clone()));
    }
    if others.is_empty() {
        return Err(SectionsError::NoPeer);
    }
    let is_lost = |section: &Section| lost.iter().any(|name| name.eq_ignore_ascii_case(&section.host));
    if others.iter().any(is_lost) {
        return Ok(others.into_iter().filter(is_lost).collect());
    }
    match others.iter().all(|section| section.host == others[0].host) {
        true => Ok(others),
        false => Err(SectionsError::Which(lost.join(" "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::tests::host;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn chosen(text: &str, lost: &str) -> Result<Vec<String>, SectionsError> {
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
        assert_eq!(chosen(three, "dave"), Err(SectionsError::Which("dave".into())));
    }

    #[test]
    fn everything_else_is_refused() {
        use SectionsError as E;
        for bad in ["alice 1", "on", "on alice on bob 1", "on alice 1 on bob"] {
            assert_eq!(chosen(bad, ""), Err(E::Grammar), "{bad}");
        }
        assert_eq!(chosen("on alice 1", ""), Err(E::NoPeer));
        assert_eq!(chosen("", ""), Err(E::NotMe("alice".into())));
        assert_eq!(chosen("on bob 1 on charlie 2", ""), Err(E::NotMe("alice".into())));
        assert_eq!(
            chosen("on alice 1 on bob -oProxyCommand=x", ""),
            Err(E::Address("-oProxyCommand=x".into()))
        );
    }
}
