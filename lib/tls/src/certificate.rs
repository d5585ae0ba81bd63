//! What an X.509 certificate says.

use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Version};

/// The parts that matter here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// Whom it is for: its DNS names, or the common name where it has none.
    pub names: Vec<String>,
    /// From when on it holds, in seconds since 1970.
    pub begins: i64,
    /// Until when.
    pub ends: i64,
    /// It may sign others.
    pub is_authority: bool,
    /// Of version 1 or 2, without extensions.
    pub is_old: bool,
    /// The public key, as DER.
    #[serde(skip)]
    pub key: Vec<u8>,
}

impl Certificate {
    /// Reads DER. `None` if that is no certificate.
    #[must_use]
    pub fn read(der: &[u8]) -> Option<Self> {
        let (_, read) = X509Certificate::from_der(der).ok()?;
        let alternatives = read.subject_alternative_name().ok()?;
        let mut names: Vec<String> = alternatives
            .iter()
            .flat_map(|names| &names.value.general_names)
            .filter_map(
                |name| if let GeneralName::DNSName(name) = name { Some((*name).to_owned()) } else { None },
            )
            .collect();
        if names.is_empty() {
            names.extend(
                read.subject().iter_common_name().filter_map(|name| Some(name.as_str().ok()?.to_owned())),
            );
        }
        let is_old = read.version() != X509Version::V3;
        let constraints = read.basic_constraints().ok()?;
        Some(Self {
            names,
            begins: read.validity().not_before.timestamp(),
            ends: read.validity().not_after.timestamp(),
            // Version 1 cannot say it. Such a one is trusted as an authority if it signed itself.
            is_authority: constraints.map_or(is_old && read.subject() == read.issuer(), |is| is.value.ca),
            is_old,
            key: read.public_key().raw.to_vec(),
        })
    }

    /// Whether it has begun and not ended.
    #[must_use]
    pub fn holds(&self, now: i64) -> bool {
        (self.begins..=self.ends).contains(&now)
    }

    /// Whether it is for a host of that name. A star stands for the first part of a name.
    #[must_use]
    pub fn is_for(&self, host: &str) -> bool {
        let host = host.trim_end_matches('.');
        let rest = host.split_once('.').map(|(_, rest)| rest);
        !host.is_empty()
            && self.names.iter().any(|name| {
                let name = name.trim_end_matches('.');
                let wild = name.strip_prefix("*.").zip(rest);
                name.eq_ignore_ascii_case(host)
                    || wild.is_some_and(|(name, rest)| name.eq_ignore_ascii_case(rest))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_compared_as_text() {
        let names = ["Alice", "*.example.org", "my_host", ""].map(str::to_owned).to_vec();
        let one =
            Certificate { names, begins: 0, ends: 0, is_authority: false, is_old: false, key: Vec::new() };
        for good in ["alice", "ALICE.", "b.example.org", "my_host"] {
            assert!(one.is_for(good), "{good}");
        }
        for bad in ["", "bob", "example.org", "a.b.example.org", "alice.example.com"] {
            assert!(!one.is_for(bad), "{bad}");
        }
        assert_eq!(Certificate::read(b"no certificate"), None);
    }
}
