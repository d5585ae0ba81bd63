//! This node's certificates.
//!
//! Each node is its own CA, and is known by the fingerprint of that CA. So no key is shared, and renewal needs no other
//! node. The CA signs a short-lived certificate whose key exists only in memory.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use palisade_os::file;
use palisade_tls::authority::{self, Authority, Pair};
use palisade_tls::certificate::Certificate;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, RootCertStore,
    ServerConfig, SignatureScheme,
};
use sha2::{Digest, Sha256};

/// The ALPN name of the protocol between managers. Any other connection is HTTP.
pub const PEER_PROTOCOL: &[u8] = b"palisade-manager/1";
const VALID_DAYS: u32 = 30;
const RENEW_AFTER_SECONDS: i64 = 86_400;

pub struct Identity {
    pub fingerprint: String,
    name: String,
    ca: Pair,
    current: Mutex<Configs>,
}

#[derive(Clone)]
pub struct Configs {
    pub client: Arc<ClientConfig>,
    pub server: Arc<ServerConfig>,
    issued: i64,
}

impl Identity {
    /// Creates the CA, unless it exists.
    pub fn create(directory: &Path, name: &str) -> Result<()> {
        if !file::exists(&directory.join("ca.crt")) {
            let ca = authority::new_authority(&format!("Palisade manager on {name}"), palisade_tls::now())?;
            file::replace(&directory.join("ca.key"), ca.key, file::PRIVATE)?;
            file::replace(&directory.join("ca.crt"), ca.certificate, file::PUBLIC)?;
        }
        Ok(())
    }

    pub fn load(directory: &Path, name: &str) -> Result<Self> {
        let load = || -> Result<Self> {
            let read = |file| std::fs::read_to_string(directory.join(file));
            let ca = Pair { certificate: read("ca.crt")?, key: read("ca.key")? };
            let fingerprint = digest(&CertificateDer::from_pem_slice(ca.certificate.as_bytes())?);
            Ok(Self {
                fingerprint,
                name: name.to_owned(),
                current: Mutex::new(issue(&ca, name, palisade_tls::now())?),
                ca,
            })
        };
        load().with_context(|| {
            format!(
                "cannot use ca.crt and ca.key in {}; restore them, or remove that directory and join again",
                directory.display()
            )
        })
    }

    pub fn configs(&self) -> Configs {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the certificate and its key if they are a day old, or if the clock was set back.
    pub fn renew(&self, now: i64) -> Result<()> {
        if !(0..RENEW_AFTER_SECONDS).contains(&now.saturating_sub(self.configs().issued)) {
            *self.current.lock().unwrap_or_else(PoisonError::into_inner) = issue(&self.ca, &self.name, now)?;
        }
        Ok(())
    }
}

fn issue(ca: &Pair, name: &str, now: i64) -> Result<Configs> {
    let key = authority::new_key()?;
    // With a wrong clock, the certificate would otherwise end before it begins.
    let period = authority::read(&ca.certificate).context("invalid certificate")?;
    let from = now.min(period.ends).max(RENEW_AFTER_SECONDS);
    let own =
        Authority::open(ca)?.sign(&[name.to_owned()], &authority::public_key(&key)?, VALID_DAYS, from)?;
    let chain = vec![
        CertificateDer::from_pem_slice(own.as_bytes())?,
        CertificateDer::from_pem_slice(ca.certificate.as_bytes())?,
    ];
    let (key, provider) = (PrivateKeyDer::from_pem_slice(key.as_bytes())?, palisade_tls::provider());
    let verifier = Arc::new(OwnCa(provider.signature_verification_algorithms));
    let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone())
        .with_client_auth_cert(chain.clone(), key.clone_key())?;
    client.alpn_protocols = vec![PEER_PROTOCOL.to_vec()];
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    server.alpn_protocols = vec![PEER_PROTOCOL.to_vec(), b"http/1.1".to_vec()];
    server.send_tls13_tickets = 0;
    Ok(Configs { client: Arc::new(client), server: Arc::new(server), issued: now })
}

/// Returns the SHA-256 in hex.
pub fn digest(bytes: &[u8]) -> String {
    palisade_os::hex(&Sha256::digest(bytes))
}

/// Returns who is at the other end of a finished handshake.
pub fn peer_fingerprint(connection: &CommonState) -> Option<String> {
    let [_, ca] = connection.peer_certificates()? else { return None };
    Some(digest(ca))
}

/// Accepts a certificate that is signed by the CA that comes with it. **The caller must check [`peer_fingerprint`].**
///
/// Dates are ignored: a wrong clock must not prevent fencing, and the record revokes access.
#[derive(Debug)]
struct OwnCa(WebPkiSupportedAlgorithms);

type Verdict<T> = Result<T, rustls::Error>;

impl OwnCa {
    fn verify(&self, own: &CertificateDer<'_>, rest: &[CertificateDer<'_>]) -> Verdict<()> {
        let [ca] = rest else { return Err(CertificateError::UnknownIssuer.into()) };
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone())?;
        let begins = Certificate::read(own).ok_or(CertificateError::BadEncoding)?.begins;
        let time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(begins.unsigned_abs()));
        rustls::client::verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(own)?,
            &roots,
            &[],
            time,
            self.0.all,
        )
    }
}

/// Both verifier traits have these methods.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            own: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Verdict<HandshakeSignatureValid> {
            rustls::crypto::verify_tls12_signature(message, own, signature, &self.0)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            own: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Verdict<HandshakeSignatureValid> {
            rustls::crypto::verify_tls13_signature(message, own, signature, &self.0)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.0.supported_schemes()
        }
    };
}

impl ServerCertVerifier for OwnCa {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Verdict<ServerCertVerified> {
        self.verify(own, rest).map(|()| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for OwnCa {
    verify_signatures!();

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Verdict<ClientCertVerified> {
        self.verify(own, rest).map(|()| ClientCertVerified::assertion())
    }

    /// API clients have a token instead.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The record has fingerprints and tokens in this form.
    #[test]
    fn a_digest_is_sha_256_in_lower_case_hex() {
        assert_eq!(digest(b"abc"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }

    fn identity() -> Identity {
        let directory = tempfile::tempdir().unwrap();
        Identity::create(directory.path(), "alice").unwrap();
        Identity::load(directory.path(), "alice").unwrap()
    }

    fn chain(identity: &Identity) -> Vec<CertificateDer<'static>> {
        identity.configs().client.client_auth_cert_resolver.resolve(&[], &[]).unwrap().cert.clone()
    }

    fn is_accepted(own: &CertificateDer<'_>, rest: &[CertificateDer<'_>]) -> bool {
        OwnCa(palisade_tls::provider().signature_verification_algorithms).verify(own, rest).is_ok()
    }

    #[test]
    fn renewal_keeps_the_identity_at_any_date() {
        let (alice, now) = (identity(), palisade_tls::now());
        for time in [now + 2 * 86_400, 0, now + 50 * 365 * 86_400] {
            let old = chain(&alice);
            alice.renew(time).unwrap();
            let new = chain(&alice);
            assert!(
                new[0] != old[0] && digest(&new[1]) == alice.fingerprint && is_accepted(&new[0], &new[1..]),
                "{time}"
            );
        }
    }

    #[test]
    fn a_certificate_does_not_pass_with_another_nodes_ca() {
        let (member, namesake) = (chain(&identity()), chain(&identity()));
        assert!(!is_accepted(&namesake[0], &member[1..]));
        assert!(!is_accepted(&namesake[0], &[member[1].clone(), namesake[1].clone()]));
    }
}
