//! One TLS handshake on one socket that never waits.
//!
//! It reads record by record and not a byte more: what follows the handshake is for [`crate::records`].

use std::io::{self, Read, Write};
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{
    AlertDescription, ClientConfig, ClientConnection, Connection, Error, ServerConfig, ServerConnection,
};

use crate::identity::Identity;
use crate::paths::{CertPaths, Fault, Keys};
use crate::records::{HEADER_LEN, Session, record_len};
use crate::trust::{Trust, Verifier};

/// Who begins: the node that made the TCP connection is the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// This node opened the socket.
    Client,
    /// The peer did.
    Server,
}

/// Why there is no encrypted connection: a sentence without its full stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    /// What, and what to do.
    pub text: String,
    /// It may be over at the next attempt, without anybody's help.
    pub is_passing: bool,
}

impl Failure {
    /// Somebody has to do something about it.
    #[must_use]
    pub fn lasting(text: String) -> Self {
        Self { text, is_passing: false }
    }

    /// It may pass.
    #[must_use]
    pub fn passing(text: String) -> Self {
        Self { text, is_passing: true }
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self::lasting(fault.0)
    }
}

/// What an alert of the peer means.
pub(crate) fn refusal(peer: &str, alert: AlertDescription) -> Failure {
    let why = match alert {
        AlertDescription::CloseNotify => {
            return Failure::passing(format!("{peer} closed the TLS connection"));
        }
        AlertDescription::CertificateExpired => "certificate has expired according to the peer's clock",
        AlertDescription::CertificateRevoked => "certificate has been revoked",
        AlertDescription::UnknownCA => "unknown CA",
        AlertDescription::CertificateRequired | AlertDescription::NoCertificate => "no certificate received",
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
            "hostname mismatch or otherwise invalid certificate; see the peer's log"
        }
        other => {
            let text = format!("{peer} rejected the TLS connection ({other:?}); see the peer's log");
            return Failure::lasting(text);
        }
    };
    Failure::lasting(format!("{peer} rejected this node's certificate: {why}"))
}

/// The alert `unexpected_message`, which ends a connection (RFC 8446, 6.2).
const UNEXPECTED: [u8; 7] = [21, 3, 3, 0, 2, 2, 10];

/// What a handshake needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The socket has to become readable.
    Read,
    /// It has to take more.
    Write,
    /// Nothing: both sides have their keys.
    Done,
}

/// A handshake that runs.
#[derive(Debug)]
pub struct Handshake {
    connection: Connection,
    verifier: Arc<Verifier>,
    /// The record that is being read.
    record: Vec<u8>,
}

impl Handshake {
    /// Reads the files of this node and begins. `peer` is the name that has to be in the peer's certificate.
    ///
    /// # Errors
    /// The own side cannot be set up.
    pub fn new(role: Role, peer: &str, keys: &Keys) -> Result<Self, Failure> {
        Self::with(role, peer, keys, &CertPaths::find()?)
    }

    /// The same with another configuration than that of this node.
    ///
    /// # Errors
    /// The own side cannot be set up.
    pub fn with(role: Role, peer: &str, keys: &Keys, paths: &CertPaths) -> Result<Self, Failure> {
        let files = match role {
            Role::Client => &paths.client,
            Role::Server => &paths.server,
        };
        let identity = Identity::read(files, &paths.path, keys)?;
        let verifier = Verifier::new(Trust::read(files)?, peer);
        let connection = match role {
            Role::Client => client(&identity, &verifier),
            Role::Server => server(&identity, &verifier),
        };
        let connection = connection.map_err(|e| Failure::lasting(format!("cannot set up TLS: {e}")))?;
        Ok(Self { connection, verifier, record: Vec::new() })
    }

    /// Goes on as far as the socket lets it.
    ///
    /// # Errors
    /// It has failed. The peer was told why, unless that may pass.
    pub fn go_on(&mut self, mut socket: impl Read + Write) -> Result<Step, Failure> {
        loop {
            while self.connection.wants_write() {
                match self.connection.write_tls(&mut socket) {
                    Ok(_) => {}
                    Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(Step::Write),
                    Err(e) => return Err(self.lost(&e)),
                }
            }
            if !self.connection.is_handshaking() {
                return Ok(Step::Done);
            }
            if !self.fill(&mut socket)? {
                return Ok(Step::Read);
            }
            let record = std::mem::take(&mut self.record);
            let mut rest = &record[..];
            while !rest.is_empty() {
                let taken = self.connection.read_tls(&mut rest).map_err(|e| self.lost(&e))?;
                let done = self.connection.process_new_packets();
                if let Err(error) = done {
                    // It says why. Who does not hear it sees that the connection ends.
                    let _ = self.connection.write_tls(&mut socket);
                    return Err(self.failed(&error));
                }
                if taken == 0 {
                    break;
                }
            }
        }
    }

    /// The keys that both sides have, for whoever makes the records itself.
    ///
    /// # Errors
    /// The handshake is not done.
    pub fn finish(self) -> Result<Session, Failure> {
        self.finish_for(None)
    }

    /// The same for this socket, whose kernel may make the records that it sends.
    ///
    /// # Errors
    /// The handshake is not done.
    pub fn finish_on(self, socket: BorrowedFd<'_>) -> Result<Session, Failure> {
        self.finish_for(Some(socket))
    }

    fn finish_for(self, socket: Option<BorrowedFd<'_>>) -> Result<Session, Failure> {
        let Self { connection, verifier, .. } = self;
        let unfit = |why: String| {
            Failure::lasting(format!("{}: cannot use the TLS session keys: {why}", verifier.name))
        };
        let suite = connection
            .negotiated_cipher_suite()
            .ok_or_else(|| unfit("no cipher suite was negotiated".to_owned()))?;
        let secrets = connection.dangerous_extract_secrets().map_err(|e| unfit(e.to_string()))?;
        Session::new(&verifier.name, socket, suite, secrets.tx, secrets.rx)
            .ok_or_else(|| unfit(format!("{suite:?} is not supported")))
    }

    /// Reads until there is one whole record. `false`: more has to come.
    fn fill(&mut self, socket: &mut (impl Read + Write)) -> Result<bool, Failure> {
        loop {
            let wanted = match self.record.first_chunk::<HEADER_LEN>() {
                None => HEADER_LEN,
                Some(header) => record_len(*header).ok_or_else(|| {
                    // A server has sent nothing yet by which the peer could know that this is TLS.
                    let _ = socket.write(&UNEXPECTED);
                    self.no_tls(*header)
                })?,
            };
            let got = self.record.len();
            if got == wanted {
                return Ok(true);
            }
            self.record.resize(wanted, 0);
            let read = socket.read(self.record.get_mut(got..).unwrap_or_default());
            self.record.truncate(got + *read.as_ref().unwrap_or(&0));
            match read {
                Ok(0) => return Err(self.lost(&io::ErrorKind::UnexpectedEof.into())),
                Ok(_) => {}
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(e) => return Err(self.lost(&e)),
            }
        }
    }

    /// Packets of DRBD begin with other bytes than TLS.
    fn no_tls(&self, header: [u8; HEADER_LEN]) -> Failure {
        let peer = &self.verifier.name;
        Failure::lasting(format!(
            "{peer} is not using TLS (first bytes received: {header:02x?}); set 'tls yes' on both nodes and run \
             'drbdadm adjust' on each"
        ))
    }

    fn lost(&self, error: &io::Error) -> Failure {
        let peer = &self.verifier.name;
        let why = match error.kind() {
            io::ErrorKind::UnexpectedEof => "connection closed by peer; see the peer's log".to_owned(),
            _ => error.to_string(),
        };
        Failure::passing(format!("TLS handshake with {peer} did not complete: {why}"))
    }

    fn failed(&self, error: &Error) -> Failure {
        let peer = &self.verifier.name;
        if let Some(why) = self.verifier.verdict() {
            return Failure::lasting(format!("rejected the certificate of {peer}: {why}"));
        }
        match error {
            Error::NoCertificatesPresented => {
                Failure::lasting(format!("{peer} presented no certificate; every node needs one"))
            }
            Error::AlertReceived(alert) => refusal(peer, *alert),
            other => Failure::lasting(format!("TLS handshake with {peer} failed: {other}")),
        }
    }
}

/// The cryptography of every TLS connection.
#[must_use]
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange; another provider needs tests with the kernel's tlshd"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn client(identity: &Identity, verifier: &Arc<Verifier>) -> Result<Connection, Error> {
    let own = Arc::new(SingleCertAndKey::from(identity.certified()));
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::<Verifier>::clone(verifier))
        .with_client_cert_resolver(own);
    config.resumption = Resumption::disabled();
    config.enable_secret_extraction = true;
    // Only for the peer's choice of a certificate. A name that DNS does not allow is left out.
    let nameless = ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into());
    let name = ServerName::try_from(verifier.name.clone()).unwrap_or(nameless);
    Ok(ClientConnection::new(Arc::new(config), name)?.into())
}

fn server(identity: &Identity, verifier: &Arc<Verifier>) -> Result<Connection, Error> {
    let own = Arc::new(SingleCertAndKey::from(identity.certified()));
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::<Verifier>::clone(verifier))
        .with_cert_resolver(own);
    // A kernel could not read them (`spec/wire-protocol.md` §2.8).
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.enable_secret_extraction = true;
    Ok(ServerConnection::new(Arc::new(config))?.into())
}
