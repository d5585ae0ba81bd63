//! Keeps PostgreSQL's clients able to log in when a database gets an address in another network.

use crate::manage::example::params::Address;
use crate::manage::volume::placement::Network;

#[derive(Debug, PartialEq, Eq)]
pub enum Access {
    /// A rule covers the network.
    Decided,
    /// None does, and the rule for an earlier network is still as [`own_line`] wrote it.
    Moved,
    /// None does, which may be what the administrator wants.
    Restricted,
}

pub fn rule(network: &str) -> String {
    format!("host all all {network} scram-sha-256")
}

/// The comment repeats the network, so that a line that was narrowed by hand is no longer taken for ours.
pub fn own_line(network: &str) -> String {
    format!("{}   # added by 'palisade service' for {network}", rule(network))
}

/// What the text of `pg_hba.conf` says about the network of an address.
pub fn access(text: &str, address: Address) -> Access {
    let wanted = address.network().parse::<Network>();
    let covers = |source: &str| match (source.parse::<Network>(), &wanted) {
        (Ok(found), Ok(wanted)) => found.bits <= wanted.bits && found.has(wanted.address),
        _ => matches!(source, "all" | "samenet"),
    };
    let mut access = Access::Restricted;
    for line in text.lines() {
        let [kind, database, _, source, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            continue;
        };
        if kind.starts_with("host") && database != "replication" && covers(source) {
            return Access::Decided;
        } else if line == own_line(source) {
            access = Access::Moved;
        }
    }
    access
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_untouched_rule_follows_the_address() {
        let old = own_line("10.0.0.0/24");
        for (text, expected) in [
            (old.clone(), Access::Moved),
            (format!("{old}\nhost replication all all md5"), Access::Moved),
            (format!("{old}\n{}", own_line("10.0.1.0/24")), Access::Decided),
            (format!("{old}\nhostssl shop web 10.0.0.0/8 cert"), Access::Decided),
            (old.replacen("0/24", "7/32", 1), Access::Restricted),
            (format!("#{old}"), Access::Restricted),
            (rule("10.0.0.0/24"), Access::Restricted),
        ] {
            assert_eq!(access(&text, Address::parse("10.0.1.50/24").unwrap()), expected, "{text}");
        }
    }
}
