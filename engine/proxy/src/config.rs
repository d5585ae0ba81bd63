//! `/etc/palisade/proxy.toml`: which links are encrypted. Connections are not in it: `drbdadm proxy-up` brings them from
//! `drbd.conf`.

use anyhow::{Context, Result};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

/// Read if no other file is named; it need not be there.
pub const FILE: &str = "/etc/palisade/proxy.toml";
const BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    /// The host of each other proxy by its address. Without this section no link is encrypted.
    tls: Option<BTreeMap<IpAddr, String>>,
}

/// The host for which the certificate of the proxy at `peer` has to be; `None`: the link is not encrypted.
///
/// # Errors
/// The file has a mistake, or leaves out this address: no link is in clear because somebody forgot it.
pub fn host(file: Option<&Path>, peer: IpAddr) -> Result<Option<String>> {
    let path = file.unwrap_or(Path::new(FILE));
    let at = || path.display().to_string();
    let text = match palisade_conf::text::read_text(path, BYTES_MAX) {
        Err(e) if e.kind() == ErrorKind::NotFound && file.is_none() => return Ok(None),
        read => read.with_context(at)?,
    };
    let config: Config = toml::from_str(&text).with_context(at)?;
    let Some(mut hosts) = config.tls else { return Ok(None) };
    let missing =
        || format!("{}: [tls] has no host name for the peer proxy; add: \"{peer}\" = \"HOST\"", at());
    hosts.remove(&peer).map(Some).with_context(missing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_os::error::report;

    #[test]
    fn a_file_names_the_hosts_or_encrypts_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("proxy.toml");
        let bob = IpAddr::from([192, 0, 2, 2]);
        assert!(
            host(Some(&path), bob).unwrap_err().to_string().contains("proxy.toml"),
            "a file that was named has to be there"
        );
        for (text, found) in [
            ("", Ok(None)),
            ("[tls]\n'192.0.2.2' = 'bob'", Ok(Some("bob"))),
            ("[tls]\n'192.0.2.3' = 'eve'", Err("\"192.0.2.2\" = \"HOST\"")),
            ("[tls]\nbob = '192.0.2.2'", Err("line 2")),
            ("[tsl]", Err("tsl")),
            ("tls = yes", Err("line 1")),
        ] {
            std::fs::write(&path, text).unwrap();
            match (host(Some(&path), bob), found) {
                (Ok(host), Ok(found)) => assert_eq!(host.as_deref(), found, "{text}"),
                (Err(error), Err(word)) => assert!(report(&*error).contains(word), "{error:#}"),
                (other, _) => panic!("{text}: {other:?}"),
            }
        }
    }
}
