//! The files that `tlshd` reads, by its own configuration. Administrators of kernel clusters have them already.

use std::path::{Path, PathBuf};

use palisade_conf::text;

/// Where `tlshd` has its configuration, in the order in which it looks.
pub const CONFIGURATIONS: [&str; 2] = ["/etc/tlshd.conf", "/etc/tlshd/config"];
/// Names another file than those.
pub const VARIABLE: &str = "PALISADE_TLS_CONFIG";

/// Why the own side of a connection cannot be set up. Each text names the file or key, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Fault(pub String);

/// What one role uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// Certificates of the authorities that are trusted; those of the system if there is none.
    pub truststore: Option<PathBuf>,
    /// Which certificates their authorities have revoked.
    pub crl: Option<PathBuf>,
    /// The own certificate, perhaps with those that lead to its authority.
    pub certificate: Option<PathBuf>,
    /// Its private key.
    pub private_key: Option<PathBuf>,
}

/// Paths of the certificates and keys in a `tlshd` configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertPaths {
    /// The configuration itself.
    pub path: PathBuf,
    /// `[authenticate.client]`: for connections that this node opens.
    pub client: Files,
    /// `[authenticate.server]`: for those that it accepts.
    pub server: Files,
}

/// Descriptions of keys in the kernel's keyrings: the options `tls-keyring`, `tls-privkey` and `tls-certificate`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// The keyring in which the others are.
    pub keyring: Option<String>,
    /// The private key.
    pub private_key: Option<String>,
    /// The certificate.
    pub certificate: Option<String>,
}

impl CertPaths {
    /// The configuration of this node.
    ///
    /// # Errors
    /// There is none, or it cannot be read.
    pub fn find() -> Result<Self, Fault> {
        if let Some(path) = std::env::var_os(VARIABLE).filter(|path| !path.is_empty()) {
            return Self::read(Path::new(&path));
        }
        let found = Self::path();
        let [first, second] = CONFIGURATIONS;
        let missing = format!(
            "no TLS configuration found at {first} or {second}; run 'palisade cluster tls init' to create it and this \
             node's certificates"
        );
        Self::read(found.ok_or(Fault(missing))?)
    }

    /// The one of [`CONFIGURATIONS`] that is in effect.
    #[must_use]
    pub fn path() -> Option<&'static Path> {
        in_effect(CONFIGURATIONS.map(Path::new))
    }

    /// The configuration in a file.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn read(path: &Path) -> Result<Self, Fault> {
        let text = text::read(path).map_err(|e| Fault(format!("cannot read {}: {e}", path.display())))?;
        let mut paths = Self { path: path.to_owned(), ..Self::default() };
        let mut section = "";
        for line in text.lines().map(str::trim) {
            section = section_name(line).unwrap_or(section);
            let files = match section {
                "authenticate.client" => &mut paths.client,
                "authenticate.server" => &mut paths.server,
                _ => continue,
            };
            let Some((name, value)) = line.split_once('=').filter(|_| !line.starts_with('#')) else {
                continue;
            };
            let place = match name.trim() {
                "x509.truststore" => &mut files.truststore,
                "x509.crl" => &mut files.crl,
                "x509.certificate" => &mut files.certificate,
                "x509.private_key" => &mut files.private_key,
                _ => continue,
            };
            *place = Some(PathBuf::from(value.trim())).filter(|path| !path.as_os_str().is_empty());
        }
        Ok(paths)
    }
}

/// The first file that names a certificate, else the first that exists. The template that a package left must not
/// hide the file that was filled in. One that cannot be read may name a certificate, so it is not skipped.
fn in_effect(paths: [&Path; 2]) -> Option<&Path> {
    let is_filled = |path: &&Path| {
        CertPaths::read(path)
            .map_or(path.exists(), |read| read.client.certificate.or(read.server.certificate).is_some())
    };
    paths.into_iter().find(is_filled).or_else(|| paths.into_iter().find(|path| path.exists()))
}

/// The name of the section that a line of the configuration opens.
#[must_use]
pub fn section_name(line: &str) -> Option<&str> {
    Some(line.trim().strip_prefix('[')?.strip_suffix(']')?.trim())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_configuration_is_read_as_people_write_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config");
        let text = "\u{feff}[debug]\r\nloglevel=0\r\n\r\n[authenticate.client]\r\nx509.truststore = /a/ca.crt\r\n\
                    #x509.crl=/a/no\r\nx509.certificate=/a/tls.crt\r\nx509.private_key=\r\n\
                    [authenticate.server]\nx509.private_key=/a/tls.key\nx509.crl=/a/crl\n";
        fs::write(&path, text).unwrap();
        let paths = CertPaths::read(&path).unwrap();
        let at = |text: &str| Some(PathBuf::from(text));
        let client = Files { truststore: at("/a/ca.crt"), certificate: at("/a/tls.crt"), ..Files::default() };
        assert_eq!(paths.client, client);
        assert_eq!(
            paths.server,
            Files { crl: at("/a/crl"), private_key: at("/a/tls.key"), ..Files::default() }
        );
        let missing = CertPaths::read(&folder.path().join("none")).unwrap_err().to_string();
        assert!(missing.starts_with("cannot read ") && missing.contains("/none: "), "{missing}");
    }

    #[test]
    fn tlshd_conf_comes_first_unless_it_names_no_certificate() {
        assert_eq!(CONFIGURATIONS[0], "/etc/tlshd.conf");
        let folder = tempfile::tempdir().unwrap();
        let (first, second) = (folder.path().join("first"), folder.path().join("second"));
        let chosen = || in_effect([&first, &second]).map(Path::to_owned);
        assert_eq!(chosen(), None);
        fs::write(&first, "[authenticate.client]\n#x509.certificate=\n").unwrap();
        assert_eq!(chosen().as_ref(), Some(&first));
        for path in [&second, &first] {
            fs::write(path, "[authenticate.client]\nx509.certificate=/a\n").unwrap();
            assert_eq!(chosen().as_ref(), Some(path));
        }
        fs::write(&first, b"[authenticate.client]\nx509.certificate=/caf\xe9\n").unwrap();
        assert_eq!(chosen().as_ref(), Some(&first));
        let error = CertPaths::read(&first).unwrap_err().to_string();
        assert!(error.ends_with("/first: invalid UTF-8 (line 2); save the file as UTF-8"), "{error}");
    }
}
