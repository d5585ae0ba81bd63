//! The lines that a service adds to PostgreSQL's `pg_hba.conf`.

use std::fs;
use std::io::Read;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use anyhow::{Result, ensure};
use nix::fcntl::OFlag;
use palisade_os::file::{self, failed};
use palisade_volume::config::network::Network;

/// Ends the lines that [`enforce`] owns.
const MARK: &str = "   # rewritten at each start; see 'palisade service set'\n";

#[derive(Debug, PartialEq, Eq)]
pub enum Access {
    /// A rule covers the network.
    Decided,
    /// None does, and the rule for an earlier network is still as [`own_line`] wrote it.
    Moved,
    /// None does, which may be what the administrator wants.
    Restricted,
}

fn rule(network: &str) -> String {
    format!("host all all {network} scram-sha-256")
}

/// The comment repeats the network, so that a line that was narrowed by hand is no longer taken for ours.
pub fn own_line(network: &str) -> String {
    format!("{}   # added by 'palisade service' for {network}", rule(network))
}

/// What the text of `pg_hba.conf` says about a network.
pub fn access(text: &str, network: &str) -> Access {
    let wanted = network.parse::<Network>();
    let covers = |source: &str| match (source.parse::<Network>(), &wanted) {
        (Ok(found), Ok(wanted)) => found.bits <= wanted.bits && found.has(wanted.address),
        _ => matches!(source, "all" | "samenet"),
    };
    let mut access = Access::Restricted;
    for line in text.lines() {
        let [kind, database, _, source, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            continue;
        };
        // The lines that only require TLS decide nothing about a network.
        let is_tls_rule = kind == "hostnossl" && line.ends_with(MARK.trim_end());
        if kind.starts_with("host") && !is_tls_rule && database != "replication" && covers(source) {
            return Access::Decided;
        } else if line == own_line(source) {
            access = Access::Moved;
        }
    }
    access
}

/// Tells the administrator how to admit a network.
pub fn missing_rule(network: &str) -> String {
    format!(
        "postgresql/pg_hba.conf on the volume has no rule for {network}; to admit its clients, add '{}' and run 'select pg_reload_conf()'",
        rule(network)
    )
}

pub fn check_covers(path: &Path, network: &str) -> Result<()> {
    let text = fs::read(path).map_err(failed("read", path))?;
    ensure!(access(&String::from_utf8_lossy(&text), network) == Access::Decided, missing_rule(network));
    Ok(())
}

/// Refuses connections without TLS before all other rules, and admits the networks after them. An administrator who has
/// changed or removed [`own_line`] admits clients by hand.
pub fn enforce(path: &Path, networks: &[String], requires_tls: bool) -> Result<()> {
    let Some(found) = fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file) else {
        ensure!(networks.is_empty() && !requires_tls, "{} is missing or not a regular file", path.display());
        return Ok(());
    };
    // The file belongs to the server's user, who could replace it with a link just now.
    let mut old = Vec::new();
    let opened = fs::File::options().read(true).custom_flags(OFlag::O_NOFOLLOW.bits()).open(path);
    opened.and_then(|mut file| file.read_to_end(&mut old)).map_err(failed("read", path))?;
    let new = enforced(&old, networks, requires_tls);
    if new != old {
        file::replace_with(path, &new, found.mode() & 0o777, |file| {
            fchown(file, Some(found.uid()), Some(found.gid())).and_then(|()| file.sync_all())
        })?;
    }
    Ok(())
}

fn enforced(old: &[u8], networks: &[String], requires_tls: bool) -> Vec<u8> {
    let is_own = |line: &str| line.split_whitespace().nth(3).is_some_and(|source| line == own_line(source));
    let networks = if String::from_utf8_lossy(old).lines().any(is_own) { networks } else { &[] };
    let databases = ["all", "replication"].into_iter().filter(|_| requires_tls);
    let mut new: Vec<u8> =
        databases.flat_map(|name| format!("hostnossl {name} all all reject{MARK}").into_bytes()).collect();
    new.extend(
        old.split_inclusive(|byte| *byte == b'\n').filter(|line| !line.ends_with(MARK.as_bytes())).flatten(),
    );
    if !networks.is_empty() && !new.ends_with(b"\n") {
        new.push(b'\n');
    }
    new.extend(networks.iter().flat_map(|network| (rule(network) + MARK).into_bytes()));
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_administrators_rules_stay_between_ours() {
        let (own, networks) = (b"host all eve all reject # \xe4\n", ["10.1.0.0/16".to_owned()]);
        assert_eq!(enforced(own, &networks, false), own);
        let own = &[own, own_line("10.0.0.0/24").as_bytes(), b"\n"].concat()[..];
        let all = enforced(own, &networks, true);
        assert!(all.starts_with(b"hostnossl") && all.ends_with(MARK.as_bytes()));
        assert_eq!(enforced(&all, &networks, true), all);
        assert_eq!(enforced(&all, &[], false), own);
    }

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
            (String::from_utf8(enforced(b"", &[], true)).unwrap(), Access::Restricted),
        ] {
            assert_eq!(access(&text, "10.0.1.0/24"), expected, "{text}");
        }
    }
}
