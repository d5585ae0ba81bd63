//! What the replication engine tells a handler in its environment (`spec/state-machine.md` §14.1).
//!
//! 8.4 names its one peer (`DRBD_PEER`, `DRBD_PEERS`). 9 and the bundled engine give node ids, and the mask of the
//! nodes with current data. A value about a whole connection is a list. An empty variable counts as not set.

use std::collections::BTreeMap;

use crate::Environment;

/// Longest value that is used, in bytes. A longer one is no list of hosts.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// Node ids are 0 to 31 (`spec/fence-peer.md` §3.1).
pub const NODE_ID_MAX: u8 = 31;

/// Which DRBD called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Generation {
    /// 8.x: one peer, by name.
    Eight,
    /// 9.x and the bundled engine: node ids.
    Nine,
}

/// Nodes with current data as DRBD 9 counts them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpToDateNodes {
    /// Not said.
    Absent,
    /// Bit n stands for node id n.
    Mask(u32),
    /// Not a mask.
    Malformed(String),
}

impl UpToDateNodes {
    fn parse(text: Option<&str>) -> Self {
        let Some(text) = text.map(str::trim).filter(|text| !text.is_empty()) else { return Self::Absent };
        let digits = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
        // `from_str_radix` takes a sign as well.
        let digits = digits.filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let mask = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok());
        mask.map_or_else(|| Self::Malformed(text.to_owned()), Self::Mask)
    }
}

/// What the engine told a handler.
/// A variable holds this text instead of a node ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid node ID '{0}'")]
pub struct InvalidNodeId(pub String);

impl Environment {
    /// A variable of the engine.
    #[must_use]
    pub fn engine_variable(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty() && value.len() <= VALUE_BYTES_MAX)
    }

    /// All variables of the engine, sorted by name.
    pub fn engine_variables(&self) -> impl Iterator<Item = (&str, &str)> {
        let names = self.iter().map(|(name, _)| name).filter(|name| is_of_engine(name));
        names.filter_map(|name| Some((name, self.engine_variable(name)?)))
    }

    /// Names of variables of the engine that are too long to be used.
    pub fn too_long(&self) -> impl Iterator<Item = &str> {
        let long = |(name, value): &(&str, &str)| is_of_engine(name) && value.len() > VALUE_BYTES_MAX;
        self.iter().filter(long).map(|(name, _)| name)
    }

    /// All that the engine said, as `NAME=value` words for the log.
    #[must_use]
    pub fn to_log(&self) -> String {
        self.engine_variables().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
    }

    /// `DRBD_RESOURCE`.
    #[must_use]
    pub fn resource(&self) -> Option<&str> {
        self.engine_variable("DRBD_RESOURCE")
    }

    /// Numbers of the volumes that the call is about.
    #[must_use]
    pub fn volumes(&self) -> Vec<u16> {
        self.numbers("DRBD_VOLUME").unwrap_or_else(|| self.minors_by_volume().into_keys().collect())
    }

    /// Minors of these volumes, in the same order.
    #[must_use]
    pub fn minors(&self) -> Vec<u32> {
        self.numbers("DRBD_MINOR").unwrap_or_else(|| self.minors_by_volume().into_values().collect())
    }

    /// What is a number in a list; `None` without a list.
    fn numbers<N: std::str::FromStr>(&self, name: &str) -> Option<Vec<N>> {
        let list = self.engine_variable(name)?;
        Some(list.split_whitespace().filter_map(|word| word.parse().ok()).collect())
    }

    /// `DRBD_MINOR_<volume>`, which the kernel gives in place of the lists of `drbdadm`.
    fn minors_by_volume(&self) -> BTreeMap<u16, u32> {
        let minor = |(name, value): (&str, &str)| {
            Some((name.strip_prefix("DRBD_MINOR_")?.parse().ok()?, value.parse().ok()?))
        };
        self.engine_variables().filter_map(minor).collect()
    }

    /// Which DRBD called; `None` if nothing in the environment tells (called by hand or by an agent).
    #[must_use]
    pub fn generation(&self) -> Option<Generation> {
        let any = |names: &[&str]| names.iter().any(|name| self.engine_variable(name).is_some());
        if any(&["UP_TO_DATE_NODES", "DRBD_PEER_NODE_ID", "DRBD_MY_NODE_ID"]) {
            Some(Generation::Nine)
        } else if any(&["DRBD_PEER", "DRBD_PEERS"]) {
            Some(Generation::Eight)
        } else {
            None
        }
    }

    /// `UP_TO_DATE_NODES`.
    #[must_use]
    pub fn up_to_date_nodes(&self) -> UpToDateNodes {
        UpToDateNodes::parse(self.engine_variable("UP_TO_DATE_NODES"))
    }

    /// `DRBD_MY_NODE_ID`.
    pub fn my_node_id(&self) -> Result<Option<u8>, InvalidNodeId> {
        self.node_id("DRBD_MY_NODE_ID")
    }

    /// `DRBD_PEER_NODE_ID`.
    pub fn peer_node_id(&self) -> Result<Option<u8>, InvalidNodeId> {
        self.node_id("DRBD_PEER_NODE_ID")
    }

    fn node_id(&self, name: &str) -> Result<Option<u8>, InvalidNodeId> {
        self.engine_variable(name).map_or(Ok(None), |text| {
            text.trim()
                .parse()
                .ok()
                .filter(|id| *id <= NODE_ID_MAX)
                .map(Some)
                .ok_or_else(|| InvalidNodeId(text.to_owned()))
        })
    }

    /// Host names by node id (`DRBD_NODE_ID_<n>`); a node id may have several, separated by blanks.
    #[must_use]
    pub fn nodes(&self) -> BTreeMap<u8, String> {
        let names = |id| self.engine_variable(&format!("DRBD_NODE_ID_{id}")).map(str::trim);
        let named =
            (0..=NODE_ID_MAX).filter_map(|id| Some((id, names(id).filter(|names| !names.is_empty())?)));
        named.map(|(id, names)| (id, names.to_owned())).collect()
    }

    /// Names of the peers that 8.4 gives: `DRBD_PEER`, else `DRBD_PEERS`.
    #[must_use]
    pub fn peers(&self) -> Vec<String> {
        self.engine_variable("DRBD_PEER").or_else(|| self.engine_variable("DRBD_PEERS")).map_or_default(words)
    }
}

fn is_of_engine(name: &str) -> bool {
    name.starts_with("DRBD_") || name == "UP_TO_DATE_NODES"
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(vars: &[(&str, &str)]) -> Environment {
        Environment::from_vars(vars.iter().copied())
    }

    /// As recorded from DRBD 9.2.18 and 8.4.11.
    #[test]
    fn recorded_calls_tell_their_generation() {
        let nine = of(&[
            ("DRBD_CONF", "/etc/drbd.conf"),
            ("DRBD_MINOR", "0"),
            ("DRBD_MY_NODE_ID", "0"),
            ("DRBD_NODE_ID_0", "vm1"),
            ("DRBD_NODE_ID_1", "vm2"),
            ("DRBD_PEER_NODE_ID", "1"),
            ("DRBD_RESOURCE", "r0"),
            ("UP_TO_DATE_NODES", "0x00000001"),
            ("HOME", "/"),
        ]);
        assert_eq!(nine.generation(), Some(Generation::Nine));
        assert_eq!(nine.up_to_date_nodes(), UpToDateNodes::Mask(1));
        assert_eq!(nine.nodes(), BTreeMap::from([(0, "vm1".into()), (1, "vm2".into())]));
        assert_eq!((nine.my_node_id(), nine.peer_node_id()), (Ok(Some(0)), Ok(Some(1))));
        assert!(!nine.to_log().contains("HOME"));
        let eight = of(&[("DRBD_PEER", "vm2"), ("DRBD_PEERS", "vm2"), ("DRBD_MINOR", "0 1")]);
        assert_eq!(eight.generation(), Some(Generation::Eight));
        assert_eq!((eight.peers(), eight.minors()), (vec!["vm2".to_owned()], vec![0, 1]));
        assert_eq!(of(&[]).generation(), None);
    }

    #[test]
    fn masks_are_hexadecimal_or_malformed() {
        let parse = |text| UpToDateNodes::parse(Some(text));
        assert_eq!(parse("0x5"), UpToDateNodes::Mask(5));
        assert_eq!(parse("0xFFFFFFFF"), UpToDateNodes::Mask(u32::MAX));
        assert_eq!(parse(""), UpToDateNodes::Absent);
        for bad in ["5", "0x", "0xg", "0x+1", "0x100000000", "-1", "0x1 0x2"] {
            assert_eq!(parse(bad), UpToDateNodes::Malformed(bad.to_owned()), "{bad}");
        }
    }

    #[test]
    fn a_huge_environment_is_cut() {
        let huge = "x".repeat(VALUE_BYTES_MAX + 1);
        let environment = of(&[("DRBD_NODE_ID_0", &huge), ("DRBD_RESOURCE", "r0")]);
        assert_eq!(environment.too_long().collect::<Vec<_>>(), ["DRBD_NODE_ID_0"]);
        assert_eq!((environment.resource(), environment.nodes().len()), (Some("r0"), 0));
        assert_eq!(of(&[("DRBD_MY_NODE_ID", "32")]).my_node_id(), Err(InvalidNodeId("32".to_owned())));
    }

    #[test]
    fn volumes_come_in_lists_or_one_by_one() {
        let lists = of(&[("DRBD_VOLUME", "0 1"), ("DRBD_MINOR", "10 11"), ("DRBD_MINOR_7", "17")]);
        assert_eq!((lists.volumes(), lists.minors()), (vec![0, 1], vec![10, 11]));
        let of_kernel = of(&[("DRBD_MINOR_10", "20"), ("DRBD_MINOR_2", "12"), ("DRBD_MINOR_x", "1")]);
        assert_eq!((of_kernel.volumes(), of_kernel.minors()), (vec![2, 10], vec![12, 20]));
        // The kernel may give a number that no volume has.
        assert!(of(&[("DRBD_VOLUME", "4294967295"), ("DRBD_MINOR_7", "17")]).volumes().is_empty());
    }
}
