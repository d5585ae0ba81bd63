//! `/etc/palisade/outdater.toml` and the secret it names.
//!
//! ```toml
//! listen = ["10.9.0.1:7794"]      # this node's address on a link that is not the replication link
//! secret-file = "/etc/palisade/outdater.key"
//! node = "alice"                  # if DRBD's configuration calls this node other than `uname -n`
//!
//! [peers]
//! bob = ["10.9.0.2:7794"]
//! ```
//!
//! The secret never appears in a message, and is not read from a file that others could read or write.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use serde::{Deserialize, Deserializer};

use super::frame::SECRET_BYTES_MIN;

/// Where the configuration is.
pub const PATH: &str = "/etc/palisade/outdater.toml";
/// Where the secret is unless the configuration says otherwise.
const SECRET_PATH: &str = "/etc/palisade/outdater.key";
/// Port of an outdater where only an address is given.
pub const PORT_DEFAULT: u16 = 7794;

const FILE_BYTES_MAX: u64 = 64 << 10;
const SECRET_BYTES_MAX: u64 = 4096;

/// The configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Config {
    /// Where this node's outdater listens.
    #[serde(default, deserialize_with = "addresses")]
    pub listen: Vec<SocketAddr>,
    /// Where the secret is.
    #[serde(default = "secret_path")]
    pub secret_file: PathBuf,
    /// This node's name; `uname -n` if absent.
    #[serde(default)]
    pub node: Option<String>,
    /// Addresses of the other nodes' outdaters, by name.
    #[serde(default, deserialize_with = "addresses_by_name")]
    pub peers: BTreeMap<String, Vec<SocketAddr>>,
}

/// An address with its port. A link-local one names the interface, by name or number: `[fe80::1%eth1]:7794`.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Address(SocketAddr);

impl TryFrom<String> for Address {
    type Error = anyhow::Error;

    fn try_from(text: String) -> anyhow::Result<Self> {
        let interface = text.split_once('%').and_then(|(_, rest)| rest.split_once(']')).map(|(name, _)| name);
        let number = match interface {
            Some(name) if name.parse::<u32>().is_err() => {
                let number = nix::net::if_::if_nametoindex(name)
                    .map_err(|_| anyhow!("unknown interface '{name}' in address '{text}'"))?;
                text.replacen(name, &number.to_string(), 1)
            }
            _ => text.clone(),
        };
        let address: SocketAddr = number.parse().map_err(|_| {
            anyhow!("invalid address '{text}': expected an IP address and port, such as 10.9.0.1:7794")
        })?;
        match address {
            SocketAddr::V6(v6) if v6.ip().is_unicast_link_local() && v6.scope_id() == 0 => Err(anyhow!(
                "link-local address '{text}' requires an interface, such as [{}%eth1]:{}",
                v6.ip(),
                v6.port()
            )),
            _ => Ok(Self(address)),
        }
    }
}

fn addresses<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<SocketAddr>, D::Error> {
    Ok(Vec::<Address>::deserialize(from)?.into_iter().map(|address| address.0).collect())
}

fn addresses_by_name<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, Vec<SocketAddr>>, D::Error> {
    let found = BTreeMap::<String, Vec<Address>>::deserialize(from)?;
    let plain = |all: Vec<Address>| all.into_iter().map(|address| address.0).collect();
    Ok(found.into_iter().map(|(name, all)| (name, plain(all))).collect())
}

fn secret_path() -> PathBuf {
    PathBuf::from(SECRET_PATH)
}

impl Config {
    /// Reads the file; `None` if it does not exist.
    pub fn load(path: &Path) -> anyhow::Result<Option<Self>> {
        let text = match palisade_control::text::read_text(path, FILE_BYTES_MAX) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => bail!("Cannot read {}: {error}.", path.display()),
        };
        toml::from_str(&text)
            .map(Some)
            .map_err(|error| anyhow!("Cannot parse {}: {}", path.display(), error.to_string().trim_end()))
    }

    /// Reads the secret.
    pub fn secret(&self) -> anyhow::Result<Secret> {
        let path = self.secret_file.display();
        let read = |error: std::io::Error| anyhow!("Cannot read {path}: {error}.");
        let file = std::fs::File::options()
            .read(true)
            .custom_flags(nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK)
            .open(&self.secret_file)
            .map_err(read)?;
        // The properties of the open file: another one may get its name meanwhile.
        let meta = file.metadata().map_err(read)?;
        let mine = meta.uid() == nix::unistd::geteuid().as_raw();
        if !meta.is_file() || !mine || meta.mode() & 0o077 != 0 {
            bail!(
                "Refusing to read {path}: it must be a regular file owned by the current user (root), with mode 0600 \
                 or 0400."
            );
        }
        let mut bytes = Vec::new();
        file.take(SECRET_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(read)?;
        let secret = bytes.trim_ascii();
        if secret.len() < SECRET_BYTES_MIN || bytes.len() as u64 > SECRET_BYTES_MAX {
            bail!(
                "The secret in {path} must be {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} bytes long; generate one with \
                 'head -c 32 /dev/urandom | base64 > FILE' and copy it to every node."
            );
        }
        Ok(Secret(secret.to_owned()))
    }
}

/// The secret that both sides know. Its debug output does not show it.
#[derive(Clone)]
pub struct Secret(pub(super) Vec<u8>);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_documented_example_is_understood() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("outdater.toml");
        assert!(Config::load(&path).unwrap().is_none());
        let example: String = include_str!("config.rs")
            .lines()
            .skip_while(|line| *line != "//! ```toml")
            .skip(1)
            .take_while(|line| *line != "//! ```")
            .map(|line| format!("{}\n", line.trim_start_matches("//!")))
            .collect();
        std::fs::write(&path, &example).unwrap();
        let config = Config::load(&path).unwrap().unwrap();
        assert_eq!(config.peers["bob"], ["10.9.0.2:7794".parse().unwrap()]);
        assert_eq!((config.node.as_deref(), config.listen.len()), (Some("alice"), 1));
        std::fs::write(&path, format!("\u{feff}{}", example.replace('\n', "\r\n"))).unwrap();
        assert_eq!(Config::load(&path).unwrap().unwrap().peers, config.peers, "saved in another form");
        std::fs::write(&path, example.replace('\n', "\r")).unwrap();
        assert!(Config::load(&path).unwrap_err().to_string().contains("carriage return"));
        std::fs::write(&path, "listen = [\"[fe80::1%lo]:7794\", \"[fe80::1%1]:7794\"]\n").unwrap();
        let linked = Config::load(&path).unwrap().unwrap().listen;
        assert!(linked.iter().all(|a| matches!(a, SocketAddr::V6(v6) if v6.scope_id() == 1)), "{linked:?}");
        for (wrong, why) in
            [("[fe80::1%nowhere0]:7794", "nowhere0"), ("[fe80::1]:7794", "interface"), ("x", "port")]
        {
            std::fs::write(&path, format!("listen = [\"{wrong}\"]\n")).unwrap();
            let error = Config::load(&path).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
        std::fs::write(&path, "lisen = []\n").unwrap();
        let error = Config::load(&path).unwrap_err().to_string();
        assert!(error.contains("lisen"), "{error}");
    }

    #[test]
    fn a_secret_that_others_can_read_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let config = Config { secret_file: path.clone(), ..Config::default() };
        assert!(config.secret().unwrap_err().to_string().starts_with("Cannot read "));
        let write = |text: &str, mode| {
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            config.secret()
        };
        for mode in [0o644, 0o640, 0o620, 0o604] {
            let error = write("0123456789abcdef\n", mode).unwrap_err();
            assert!(error.to_string().starts_with("Refusing to read "), "{mode:o}");
        }
        for text in ["short\n", &"x".repeat(5000)] {
            assert!(write(text, 0o600).unwrap_err().to_string().contains("must be 16 to 4096 bytes long"));
        }
        let secret = write("0123456789abcdef\n", 0o600).unwrap();
        assert_eq!(
            (secret.0.as_slice(), format!("{secret:?}").as_str()),
            (&b"0123456789abcdef"[..], "Secret")
        );
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(Config { secret_file: link, ..config }.secret().is_err());
    }
}
