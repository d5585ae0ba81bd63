//! What `create` and `set` have in common: the allowed clients, TLS, CHAP and the environment of a container.
//!
//! The parameters of the member `access_NAME` are the record of them.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use palisade_node::cib;
use palisade_node::example::catalogue;
use palisade_node::example::cluster::Primitive;
use palisade_node::example::params::Address;
use palisade_node::example::volume::id;
use palisade_node::service::files::{self, Contents, File};
use palisade_node::service::kind::Kind;
use palisade_node::service::requirements::Question;
use palisade_node::service::settings::{Settings, hba_file};
use palisade_node::service::{nfs, tls};
use palisade_plan::definition;
use palisade_ui::Errors;
use palisade_volume::config::network::Network;

use super::access::chap;

#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Settings")]
pub struct Options {
    /// Accept only clients from these networks or addresses, such as 10.0.1.0/24
    #[arg(long, value_delimiter = ',', value_name = "NETWORK,NETWORK", value_parser = network)]
    pub allow: Vec<String>,
    /// Require TLS, with this PEM certificate (PostgreSQL and NBD)
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Private key of that certificate, without a passphrase
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Authority that has signed the certificates of the server and of its clients (NBD)
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Require CHAP, with the user palisade-NAME and the password in this file (iSCSI)
    #[arg(long, value_name = "FILE")]
    chap_password_file: Option<PathBuf>,
    /// Environment of a container, as lines of NAME=VALUE
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
}

/// Returns a network or a single address in CIDR notation, without host bits.
pub fn network(text: &str) -> Result<String, String> {
    let Network { address, bits } = match text.parse::<std::net::IpAddr>() {
        Ok(address) => Network { address, bits: if address.is_ipv4() { 32 } else { 128 } },
        Err(_) => text.parse()?,
    };
    Ok(Address { ip: address, prefix: bits.try_into().ok() }.network())
}

impl Options {
    pub fn of(service: &definition::Service) -> Self {
        let definition::Service { allow, tls_cert, tls_key, tls_ca, chap_password_file, env_file, .. } =
            service.clone();
        Self { allow, tls_cert, tls_key, tls_ca, chap_password_file, env_file }
    }

    pub fn paths(&self) -> impl Iterator<Item = (File, &PathBuf)> {
        let paths = [&self.tls_cert, &self.tls_key, &self.tls_ca, &self.chap_password_file, &self.env_file];
        File::ALL.into_iter().zip(paths).filter_map(|(file, path)| Some((file, path.as_ref()?)))
    }

    /// Reads the files, and replaces the settings that were given.
    pub fn over(&self, mut settings: Settings) -> Result<Settings> {
        if !self.allow.is_empty() {
            settings.allow.clone_from(&self.allow);
        }
        for (file, path) in self.paths() {
            let contents = Contents::read(path)?;
            ensure!(!contents.0.is_empty(), "{} is empty", path.display());
            settings.files.insert(file, contents);
            if matches!(file, File::TlsCert | File::TlsCa) {
                Errors::from_iter(tls::check_dates(path, tls::RENEWAL_SECONDS).err()).warn();
            }
        }
        Ok(settings)
    }
}

/// Fails unless the settings suit the kind and each other.
pub fn check(Question { kind, address, settings, .. }: &Question) -> Result<()> {
    let accepted: &[File] = match kind {
        Kind::Postgresql => &[File::TlsCert, File::TlsKey],
        Kind::Nbd => &[File::TlsCert, File::TlsKey, File::TlsCa],
        Kind::Tgt | Kind::Lio => &[File::ChapPassword],
        Kind::Container(_) => &[File::Environment],
        _ => &[],
    };
    if let Some(file) = settings.files.keys().find(|file| !accepted.contains(file)) {
        bail!("--{} does not apply to a service of kind {}", file.option(), kind.example());
    }
    if let Some(file) = accepted.iter().find(|file| !settings.files.is_empty() && !settings.has(**file)) {
        bail!("TLS for {} also needs --{}", kind.example(), file.option());
    }
    for (index, network) in settings.allow.iter().enumerate() {
        let ip = address.context("--allow needs a service with an address")?.ip;
        ensure!(network.contains(':') == ip.is_ipv6(), "{network} and {ip} are of different IP versions");
        ensure!(!settings.allow[..index].contains(network), "--allow has {network} twice");
    }

    if let Some(contents) = settings.files.get(&File::ChapPassword) {
        chap::password(contents)?;
    }
    if settings.has(File::TlsKey) { tls::check(&settings.files) } else { Ok(()) }
}

/// The networks for the server's own list of clients.
fn clients(Question { address, settings, .. }: &Question) -> String {
    address.filter(|_| settings.allow.is_empty()).map_or_else(|| settings.allow.join(" "), Address::network)
}

/// The member that applies the settings, and the ID of the one that it follows. It precedes the address and the server.
pub fn member(question: &Question) -> (Primitive, String) {
    let Question { name, kind, address, settings, .. } = question;
    let files: Vec<_> = settings.files.keys().map(|file| file.option()).collect();
    let has_chap = settings.has(File::ChapPassword);
    let parameters = [
        ("ip", address.map(|address| address.ip.to_string())),
        ("allow", Some(settings.allow.join(" "))),
        ("files", Some(files.join(" "))),
        ("hba_file", hba_file(question)),
        ("target", has_chap.then(|| catalogue::iqn(name))),
        ("tgt_initiators", (has_chap && *kind == Kind::Tgt).then(|| tgt_initiators(question))),
    ];
    let mut member = Primitive::new(id("access", name), format!("ocf:palisade:{}", cib::ACCESS_AGENT))
        .with("service", name);
    member.parameters.extend(
        parameters
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value.filter(|value| !value.is_empty())?))),
    );
    (member, id(if kind.has_filesystem() { "fs" } else { "target" }, name))
}

/// What the settings put into a parameter of the server.
#[derive(PartialEq, Eq)]
pub struct ServerParameter {
    pub member: String,
    pub name: &'static str,
    text: String,
    /// The text is added to a command line. Otherwise it is the whole value.
    is_option: bool,
}

impl ServerParameter {
    pub fn of(question: &Question) -> Option<Self> {
        let Question { name: service, kind, address, settings, .. } = question;
        let [cert, key, .., environment] = File::ALL.map(|file| file.path(service).display().to_string());
        let (member, name, text) = match kind {
            Kind::Postgresql => (
                "postgresql",
                "start_opt",
                format!(" -c ssl=on -c ssl_cert_file={cert} -c ssl_key_file={key}"),
            ),
            Kind::Nbd => (
                "nbd",
                "cmdline_options",
                format!(" --object={} --tls-creds=tls", tls::qemu_credentials(&files::directory(service))),
            ),
            Kind::Container(_) => ("container", "run_opts", format!(" --env-file={environment}")),

            // No initiator has this address. The others are admitted once the password is set.
            Kind::Tgt if settings.has(File::ChapPassword) => {
                ("target", "allowed_initiators", address.as_ref()?.ip.to_string())
            }
            Kind::Tgt => ("target", "allowed_initiators", tgt_initiators(question)),
            Kind::Nfs => ("export", nfs::CLIENTS, clients(question).split(' ').next()?.to_owned()),
            _ => return None,
        };
        let is_option = !matches!(kind, Kind::Tgt | Kind::Nfs);
        let text = if is_option && settings.files.is_empty() { String::new() } else { text };
        Some(Self { member: id(member, service), name, text, is_option })
    }

    /// Whether it can be replaced in this value without losing anything else.
    pub fn is_replaceable(&self, current: &str) -> bool {
        self.is_option || self.text == current
    }

    /// The new value of a parameter that has the text of `former` in it.
    pub fn value(&self, current: &str, former: Option<&Self>) -> String {
        let rest = if self.is_option {
            current.replace(former.map_or("", |former| &former.text), "")
        } else {
            String::new()
        };
        rest + &self.text
    }
}

/// With tgt's own notation for one address, and for all.
fn tgt_initiators(question: &Question) -> String {
    let networks = clients(question);
    let words = networks.split(' ').map(|network| match network.split_once('/') {
        Some((_, "0")) => "ALL",
        Some((address, bits)) if bits == if address.contains(':') { "128" } else { "32" } => address,
        _ => network,
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Adds the settings to the members of a new service.
pub fn configure(members: &mut Vec<Primitive>, question: &Question) {
    if question.settings.is_empty() {
        return;
    }
    if let Some(wanted) = ServerParameter::of(question) {
        let all =
            members.iter_mut().filter(|one| one.id == wanted.member).flat_map(|one| &mut one.parameters);
        all.filter(|(name, _)| name == wanted.name).for_each(|(_, value)| *value = wanted.value(value, None));
    }
    if question.kind == Kind::Nfs {
        nfs::add_exports(members, question);
    }
    let (member, after) = member(question);
    members.insert(members.iter().position(|one| one.id == after).map_or(0, |index| index + 1), member);
}
