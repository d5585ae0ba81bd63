//! `/etc/palisade/notify.toml`: where notifications go. `packaging/notify.toml` explains every key.
//!
//! An unknown key, a key of another sink's type, or a value that cannot work is an error with file and line. Passwords
//! are never in this file, only the names of files that hold them.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Error, Result, anyhow, bail};
use palisade_os::log::syslog;
use serde::Deserialize;
use toml::Spanned;

mod raw;

use self::raw::{KEYS_OF, KEYS_OF_ALL, RawFile, RawSink};
use crate::event::{Event, Kind};
use crate::limit::Policy;

/// Most sinks. Each may occupy a thread.
const SINKS_MAX: usize = 32;

/// Largest configuration read, in bytes.
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// Name of the sink for recipients that are arguments of the handler.
pub const ARGUMENT_SINK: &str = "arguments";

/// The whole configuration, checked.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Most events in the spool.
    pub events_max: usize,
    /// How long delivery of one event is tried.
    pub retry_for: Duration,
    /// How many events of a kind are sent before further ones are only counted.
    pub rate_limit: Policy,
    /// How recipients in a handler's arguments are reached.
    pub mail: Mail,
    /// Time limit of one delivery to them.
    pub mail_timeout: Duration,
    /// Where metrics are written for the node exporter.
    pub textfile: Option<PathBuf>,
    /// Where notifications go, in the order of the file.
    pub sinks: Vec<Sink>,
}

/// One place notifications go to.
#[derive(Debug, Clone, PartialEq)]
pub struct Sink {
    /// Its name in status, metrics and messages.
    pub name: String,
    /// Which events it takes; `None` is all.
    pub events: Option<BTreeSet<Kind>>,
    /// Of which resources; `None` is all.
    pub resources: Option<BTreeSet<String>>,
    /// Time limit of one delivery.
    pub timeout: Duration,
    /// How it is reached.
    pub target: Target,
}

/// How a sink is reached.
#[derive(Debug, Clone, PartialEq)]
pub enum Target {
    /// A mail to each of the recipients.
    Mail { mail: Mail, to: Vec<String> },
    /// An HTTP POST.
    Webhook(Webhook),
    /// A line in the system's log, with fields in the journal.
    Syslog { facility: String },
    /// A program with the event as JSON on its input.
    Command { argv: Vec<String> },
}

/// How mail leaves this host.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Mail {
    /// Which program or protocol takes the mail.
    pub transport: Transport,
    /// Sender; the default is root at this host.
    pub from: Option<String>,
    /// Appended to recipients without a domain; the default is this host.
    pub domain: Option<String>,
    /// The program of `sendmail`, if it is not where it usually is.
    pub sendmail: Option<PathBuf>,
    /// SMTP server.
    pub server: Option<String>,
    /// Its port; the default follows from the security.
    pub port: Option<u16>,
    /// Encryption.
    pub security: Security,
    /// Name to log in with.
    pub user: Option<String>,
    /// File with the password, readable by its owner only.
    pub password_file: Option<PathBuf>,
    /// PEM file with the authority to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
}

/// Which program or protocol takes mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    /// The program `sendmail` if it is installed, else SMTP to `server` or to this host.
    #[default]
    Auto,
    /// The program of that name.
    Sendmail,
    /// A server.
    Smtp,
}

/// Encryption of SMTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Security {
    /// None.
    #[default]
    None,
    /// Plain at first, then encrypted. A server that cannot encrypt is refused.
    Starttls,
    /// Encrypted from the first byte.
    Tls,
}

/// An HTTP endpoint.
#[derive(Debug, Clone, PartialEq)]
pub struct Webhook {
    /// Its address, or the file that holds it where the address itself is a secret.
    pub url: UrlSource,
    /// What is posted.
    pub format: Format,
    /// File with a bearer token, readable by its owner only.
    pub token_file: Option<PathBuf>,
    /// PEM file with the authority to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
}

/// Where the address of a webhook is.
#[derive(Debug, Clone, PartialEq)]
pub enum UrlSource {
    /// Here.
    Plain(String),
    /// In a file readable by its owner only.
    File(PathBuf),
}

/// What is posted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Format {
    /// The event.
    #[default]
    Event,
    /// Only a text, in the form that chat services take.
    Slack,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            events_max: 1000,
            retry_for: Duration::from_secs(24 * 3600),
            rate_limit: Policy::default(),
            mail: Mail::default(),
            mail_timeout: DEFAULT_TIMEOUT,
            textfile: None,
            sinks: Vec::new(),
        }
    }
}

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

impl Config {
    /// Reads the file; without one the built-in values hold.
    pub fn load(path: &Path) -> Result<Self> {
        match palisade_control::text::read_text(path, FILE_BYTES_MAX) {
            Ok(text) => Self::parse(&text, path),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => bail!("Cannot read configuration file {}: {error}.", path.display()),
        }
    }

    /// Checks a text; `path` is for messages.
    pub fn parse(text: &str, path: &Path) -> Result<Self> {
        let at = |offset: usize, what: &str| {
            let line = text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
            anyhow!("{}:{line}: {what}", path.display())
        };
        let raw: RawFile = toml::from_str(text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            at(offset, &format!("{}.", error.message().trim_end_matches('.')))
        })?;
        let bounded = |value: Option<Spanned<u64>>, key: &str, range: RangeInclusive<u64>, default| {
            let Some(value) = value else { return Ok(default) };
            if range.contains(value.get_ref()) {
                return Ok(*value.get_ref());
            }
            let what =
                format!("{key} is {}; it must be {} to {}.", value.get_ref(), range.start(), range.end());
            Err(at(value.span().start, &what))
        };
        let events_max = bounded(raw.spool.events_max, "events-max", 1..=100_000, 1000)?;
        let retry_for_s = bounded(raw.spool.retry_for_s, "retry-for-s", 60..=604_800, 86_400)?;
        let mut config = Self {
            events_max: usize::try_from(events_max)?,
            retry_for: Duration::from_secs(retry_for_s),
            rate_limit: Policy {
                burst: bounded(raw.rate_limit.burst, "burst", 1..=10_000, 5)?,
                window_s: bounded(raw.rate_limit.window_s, "window-s", 1..=86_400, 600)?,
            },
            textfile: raw.metrics.textfile,
            ..Self::default()
        };
        if let Some(raw) = raw.mail {
            let table = TableSpan { text, span: raw.span(), at: &at };
            (config.mail, config.mail_timeout) = mail_defaults(raw.into_inner(), &table)?;
        }
        for raw in raw.sink {
            let table = TableSpan { text, span: raw.span(), at: &at };
            let sink = sink(raw.into_inner(), &config.mail, &table)?;
            let name = &sink.name;
            let free = name != ARGUMENT_SINK && config.sinks.iter().all(|other| other.name != *name);
            table.check(free, "name", &format!("Sink name \"{name}\" is already in use; choose another."))?;
            let fits = config.sinks.len() < SINKS_MAX;
            table.check(fits, "name", &format!("Too many sinks (the limit is {SINKS_MAX}); remove some."))?;
            config.sinks.push(sink);
        }
        Ok(config)
    }

    /// The sinks that take this event. Recipients in the handler's arguments are a further sink. If no sink is
    /// configured at all, root gets mail.
    pub fn sinks_for(&self, event: &Event) -> Vec<Sink> {
        let mut sinks: Vec<Sink> = self.sinks.iter().filter(|sink| sink.takes(event)).cloned().collect();
        if !event.recipients.is_empty() {
            sinks.push(self.mail_to(event.recipients.clone()));
        } else if self.sinks.is_empty() {
            sinks.push(self.mail_to(vec!["root".to_owned()]));
        }
        sinks
    }

    fn mail_to(&self, to: Vec<String>) -> Sink {
        Sink {
            name: ARGUMENT_SINK.to_owned(),
            events: None,
            resources: None,
            timeout: self.mail_timeout,
            target: Target::Mail { mail: self.mail.clone(), to },
        }
    }
}

impl Sink {
    fn takes(&self, event: &Event) -> bool {
        let test = event.event == Kind::Test;
        test || self.events.as_ref().is_none_or(|events| events.contains(&event.event))
            && self.resources.as_ref().is_none_or(|resources| resources.contains(&event.resource))
    }

    /// The type as the configuration spells it.
    pub const fn type_name(&self) -> &'static str {
        match self.target {
            Target::Mail { .. } => "mail",
            Target::Webhook(_) => "webhook",
            Target::Syslog { .. } => "syslog",
            Target::Command { .. } => "command",
        }
    }
}

/// Makes the error for a place in the text.
type At<'a> = &'a dyn Fn(usize, &str) -> Error;

/// A table in the text, to find the line of a key.
struct TableSpan<'a> {
    text: &'a str,
    span: Range<usize>,
    at: At<'a>,
}

impl TableSpan<'_> {
    /// An error at the line of the key, or of the table if the key is missing.
    fn error(&self, key: &str, what: &str) -> Error {
        let mut offset = self.span.start;
        // The span of a table may be its header only. Its keys go on until the next header.
        for (number, line) in self.text.get(offset..).unwrap_or_default().split_inclusive('\n').enumerate() {
            if number > 0 && line.starts_with('[') {
                break;
            }
            let after = line.trim_start().strip_prefix(key).map(str::trim_start);
            if after.is_some_and(|rest| rest.starts_with('=')) {
                return (self.at)(offset, what);
            }
            offset += line.len();
        }
        (self.at)(self.span.start, what)
    }

    fn check(&self, fine: bool, key: &str, what: &str) -> Result<()> {
        if fine { Ok(()) } else { Err(self.error(key, what)) }
    }
}

fn timeout(raw: &RawSink, table: &TableSpan<'_>) -> Result<Duration> {
    let seconds = raw.timeout_s.unwrap_or(DEFAULT_TIMEOUT.as_secs());
    table.check((1..=300).contains(&seconds), "timeout-s", "timeout-s must be 1 to 300.")?;
    Ok(Duration::from_secs(seconds))
}

/// The section `[mail]`. It has the keys of a mail sink, except those that choose events and recipients.
fn mail_defaults(raw: RawSink, table: &TableSpan<'_>) -> Result<(Mail, Duration)> {
    let allowed = KEYS_OF[0].1;
    for key in raw.keys() {
        let fine = key == "timeout-s" || (key != "to" && allowed.contains(&key));
        table.check(fine, key, &format!("Key '{key}' is not valid in [mail]; it belongs in a [[sink]]."))?;
    }
    let timeout = timeout(&raw, table)?;
    Ok((mail(raw, &Mail::default(), table)?, timeout))
}

fn sink(mut raw: RawSink, mail_defaults: &Mail, table: &TableSpan<'_>) -> Result<Sink> {
    let name = raw.name.take().unwrap_or_default();
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    table.check(
        !name.is_empty() && name.len() <= 64 && name.chars().all(plain),
        "name",
        "A sink needs a name of at most 64 letters, digits, '-', '_' and '.'.",
    )?;
    let kind = raw.r#type.take().unwrap_or_default();
    let Some((kind, keys)) = KEYS_OF.iter().find(|(known, _)| *known == kind) else {
        return Err(table
            .error("type", &format!("The sink \"{name}\" needs a type: mail, webhook, syslog or command.")));
    };
    for key in raw.keys() {
        let fine = KEYS_OF_ALL.contains(&key) || keys.contains(&key);
        table.check(fine, key, &format!("Key '{key}' is not valid for a {kind} sink."))?;
    }
    let timeout = timeout(&raw, table)?;
    let events = raw.events.take().map(|names| kinds(&names, table)).transpose()?;
    let resources = raw.resources.take().map(BTreeSet::from_iter);
    let target = match *kind {
        "mail" => {
            let to = raw.to.take().unwrap_or_default();
            let fine = !to.is_empty() && to.iter().all(|address| is_recipient(address));
            table.check(
                fine,
                "to",
                "A mail sink needs valid recipients, such as to = [\"root\", \"ops@example.com\"].",
            )?;
            Target::Mail { mail: mail(raw, mail_defaults, table)?, to }
        }
        "webhook" => Target::Webhook(webhook(raw, table)?),
        "syslog" => {
            let facility = raw.facility.take().unwrap_or_else(|| "local5".to_owned());
            let known = syslog::facility(&facility).is_some();
            table.check(
                known,
                "facility",
                "facility must be a syslog facility, such as daemon or local5.",
            )?;
            Target::Syslog { facility }
        }
        _ => {
            let argv = raw.argv.take().unwrap_or_default();
            let fine = argv.first().is_some_and(|program| program.starts_with('/'));
            table.check(
                fine,
                "argv",
                "A command sink needs argv = [\"/absolute/path/to/program\", \"argument\", …].",
            )?;
            Target::Command { argv }
        }
    };
    Ok(Sink { name, events, resources, timeout, target })
}

fn kinds(names: &[String], table: &TableSpan<'_>) -> Result<BTreeSet<Kind>> {
    let known = Kind::names().join(", ");
    let unknown =
        |name| table.error("events", &format!("Unknown event \"{name}\"; expected one of: {known}."));
    names.iter().map(|name| Kind::named(name).ok_or_else(|| unknown(name))).collect()
}

/// An address, or the name of a local user. A program must not take it for an option.
pub fn is_recipient(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

fn mail(raw: RawSink, defaults: &Mail, table: &TableSpan<'_>) -> Result<Mail> {
    let mail = Mail {
        transport: raw.transport.unwrap_or(defaults.transport),
        from: raw.from.or_else(|| defaults.from.clone()),
        domain: raw.domain.or_else(|| defaults.domain.clone()),
        sendmail: raw.sendmail.or_else(|| defaults.sendmail.clone()),
        server: raw.server.or_else(|| defaults.server.clone()),
        port: raw.port.or(defaults.port),
        security: raw.security.unwrap_or(defaults.security),
        user: raw.user.or_else(|| defaults.user.clone()),
        password_file: raw.password_file.or_else(|| defaults.password_file.clone()),
        ca_file: raw.ca_file.or_else(|| defaults.ca_file.clone()),
    };
    table.check(
        mail.user.is_some() == mail.password_file.is_some(),
        if mail.user.is_some() { "user" } else { "password-file" },
        "user and password-file must be set together.",
    )?;
    table.check(
        mail.user.is_none() || mail.security != Security::None,
        "user",
        "Password authentication requires TLS: set security = \"starttls\" or \"tls\".",
    )?;
    table.check(
        mail.from.as_deref().is_none_or(|from| from.parse::<lettre::message::Mailbox>().is_ok()),
        "from",
        "from must be an address such as drbd@example.com.",
    )?;
    Ok(mail)
}

fn webhook(raw: RawSink, table: &TableSpan<'_>) -> Result<Webhook> {
    let url = match (raw.url, raw.url_file) {
        (Some(url), None) => {
            table.check(is_url(&url), "url", "url must start with http:// or https:// and a host.")?;
            UrlSource::Plain(url)
        }
        (None, Some(file)) => UrlSource::File(file),
        _ => return Err(table.error("url", "A webhook needs either url or url-file.")),
    };
    let secure = !matches!(&url, UrlSource::Plain(url) if url.starts_with("http://"));
    table.check(
        raw.token_file.is_none() || secure,
        "token-file",
        "A bearer token requires HTTPS: change the url or remove token-file.",
    )?;
    Ok(Webhook {
        url,
        format: raw.format.unwrap_or_default(),
        token_file: raw.token_file,
        ca_file: raw.ca_file,
    })
}

/// Whether the text is an address this program can post to.
pub fn is_url(text: &str) -> bool {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    host.is_some_and(|host| host.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '['))
        && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

#[cfg(test)]
mod tests;
