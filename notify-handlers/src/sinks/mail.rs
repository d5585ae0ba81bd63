//! Mail, by the `sendmail` program or by SMTP. No `mail` program is needed.
//!
//! If the server refuses one recipient for good, the others still get their mail.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use lettre::address::Envelope;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::message::{Mailbox, Message};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{Address, SmtpTransport, Transport as _};
use palisade_os::log::syslog::one_line;

use super::{Delivered, command, pem, secret};
use crate::config::{Mail, Security, Transport, is_recipient};
use crate::event::Event;

/// Where `sendmail` is if the handler's `$PATH` does not lead to it.
const SENDMAIL: [&str; 3] = ["/usr/sbin/sendmail", "/usr/lib/sendmail", "sendmail"];

pub fn deliver(mail: &Mail, to: &[String], event: &Event, limit: Duration) -> Delivered {
    match (mail.transport, sendmail_program(mail)) {
        (Transport::Sendmail | Transport::Auto, Some(program)) => sendmail(mail, &program, to, event, limit),
        (Transport::Sendmail, None) => {
            Err(anyhow!("Cannot find sendmail; install it or set transport = \"smtp\"."))
        }
        (Transport::Smtp, _) | (Transport::Auto, None) => smtp(mail, to, event, limit),
    }
}

fn sendmail_program(mail: &Mail) -> Option<PathBuf> {
    match &mail.sendmail {
        Some(path) => palisade_os::program::find(path).ok(),
        None => SENDMAIL.iter().find_map(|name| palisade_os::program::find(name).ok()),
    }
}

fn sendmail(mail: &Mail, program: &Path, to: &[String], event: &Event, limit: Duration) -> Delivered {
    let (message, note) = message(mail, to, event)?;
    // The names as they were given: the local mail system knows names without a domain.
    let mut args = vec!["-i", "--"];
    args.extend(to.iter().filter(|name| is_recipient(name)).map(String::as_str));
    command::run(program, &args, &[], &message.formatted(), limit).map(|()| note)
}

fn smtp(mail: &Mail, to: &[String], event: &Event, limit: Duration) -> Delivered {
    let server = mail.server.as_deref().unwrap_or("localhost");
    let transport = transport(mail, server, limit, &event.host)?;
    let (message, note) = message(mail, to, event)?;
    let (envelope, bytes) = (message.envelope(), message.formatted());
    let Err(error) = transport.send_raw(envelope, &bytes) else { return Ok(note) };
    if !error.is_permanent() || envelope.to().len() < 2 {
        bail!("Cannot send mail via {server}: {}.", reason(&error));
    }
    // The server refuses the whole mail for one recipient, so each gets a mail of its own.
    let (mut taken, mut refused) = (0, Vec::new());
    for recipient in envelope.to() {
        let single = Envelope::new(envelope.from().cloned(), vec![recipient.clone()])?;
        match transport.send_raw(&single, &bytes) {
            Ok(_) => taken += 1,
            Err(error) => refused.push(format!("{recipient} ({})", reason(&error))),
        }
    }
    let refused = format!("Mail server {server} rejected {}.", refused.join(", "));
    if taken > 0 { Ok(Some(refused)) } else { Err(anyhow!(refused)) }
}

/// A server's reply may be long, and have several lines.
fn reason(error: &lettre::transport::smtp::Error) -> String {
    one_line(&palisade_os::error::report(error), 300)
}

fn transport(mail: &Mail, server: &str, limit: Duration, host: &str) -> anyhow::Result<SmtpTransport> {
    let (tls, port) = match mail.security {
        Security::None => (Tls::None, 25),
        Security::Starttls => (Tls::Required(tls(mail, server)?), 587),
        Security::Tls => (Tls::Wrapper(tls(mail, server)?), 465),
    };
    let mut builder = SmtpTransport::builder_dangerous(server)
        .port(mail.port.unwrap_or(port))
        .tls(tls)
        .hello_name(ClientId::Domain(host.to_owned()))
        .timeout(Some(limit));
    if let (Some(user), Some(file)) = (&mail.user, &mail.password_file) {
        builder = builder.credentials(Credentials::new(user.clone(), secret(file)?));
    }
    Ok(builder.build())
}

fn tls(mail: &Mail, server: &str) -> anyhow::Result<TlsParameters> {
    let mut builder = TlsParameters::builder(server.to_owned());
    if let Some(path) = &mail.ca_file {
        let certificate = Certificate::from_pem(pem(path)?.as_bytes())
            .with_context(|| format!("No valid certificate in {}", path.display()))?;
        builder = builder.certificate_store(CertificateStore::None).add_root_certificate(certificate);
    }
    builder.build().with_context(|| format!("Cannot set up TLS for {server}"))
}

/// The mail, and a note on recipients that are no addresses, if others are.
fn message(mail: &Mail, to: &[String], event: &Event) -> anyhow::Result<(Message, Option<String>)> {
    let domain = mail.domain.as_deref().unwrap_or(&event.host);
    let from = match &mail.from {
        Some(from) => from.parse().with_context(|| format!("Invalid sender address {from}"))?,
        None => Mailbox::new(Some(format!("DRBD on {}", event.host)), qualified("root", domain)?),
    };
    let mut builder = Message::builder()
        .from(from)
        .subject(&event.subject)
        .message_id(Some(format!("<{}@{}>", event.id, event.host)))
        .header(ContentType::TEXT_PLAIN);
    let (addresses, errors): (Vec<_>, Vec<_>) =
        to.iter().map(|recipient| qualified(recipient, domain)).partition(Result::is_ok);
    let note = errors.into_iter().find_map(Result::err).map(|error| palisade_os::error::sentence(&*error));
    if addresses.is_empty() {
        bail!(note.unwrap_or_else(|| "No recipients.".to_owned()));
    }
    for address in addresses.into_iter().flatten() {
        builder = builder.to(Mailbox::new(None, address));
    }
    let mut message = builder.body(event.mail_body()).context("Cannot build the mail message")?;
    // Keeps vacation programs from answering (RFC 3834).
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    message.headers_mut().insert_raw(HeaderValue::new(automatic, "auto-generated".to_owned()));
    Ok((message, note))
}

/// An address. A local name gets the domain, or localhost if that is no domain.
fn qualified(recipient: &str, domain: &str) -> anyhow::Result<Address> {
    let (user, domain) = recipient.rsplit_once('@').unwrap_or((recipient, domain));
    Address::new(user, domain)
        .or_else(|error| if recipient.contains('@') { Err(error) } else { Address::new(user, "localhost") })
        .with_context(|| format!("Invalid recipient address {recipient}"))
}
