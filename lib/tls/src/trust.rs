//! Whether a peer's certificate is good. `tlshd` is the measure, so that a cluster goes on working when one of its nodes
//! changes from the kernel's DRBD to this engine: what a certificate may be used for is not looked at, version 1 is taken,
//! and so is a certificate that is itself in the trust store.
//!
//! One check is stricter: the name is compared for connections that the peer opened, too. Otherwise any certificate of a
//! company's authority could take part.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use webpki::{
    EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, RawPublicKeyEntity, anchor_from_trusted_cert,
};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use crate::certificate::Certificate;
use crate::date;
use crate::identity::{certificates, revocations};
use crate::paths::{Fault, Files};

/// Why certificate verification failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertError {
    /// It cannot be understood.
    #[error("malformed certificate")]
    Unreadable,
    /// It is over.
    #[error("certificate expired on {}", date(*.ends))]
    Expired {
        /// Its last moment.
        ends: i64,
    },
    /// It has not begun.
    #[error("certificate is not valid before {}; check this node's clock", date(*.begins))]
    Early {
        /// Its first moment.
        begins: i64,
    },
    /// Nobody known has signed it.
    #[error("certificate is not signed by any CA in {store}")]
    Foreign {
        /// The trust store.
        store: String,
    },
    /// The authority's own certificate does not hold.
    #[error("CA certificate has expired or is not yet valid (expiry date: {})", date(*.ends))]
    Authority {
        /// Its last moment.
        ends: i64,
    },
    /// It was withdrawn.
    #[error("certificate has been revoked by its CA")]
    Revoked,
    /// The way to its authority is broken: the words of webpki.
    #[error("certificate chain validation failed ({0})")]
    Broken(String),
    /// It is somebody else's.
    #[error("certificate is valid for {has}, not {wanted}")]
    Name {
        /// The names in it.
        has: String,
        /// The peer.
        wanted: String,
    },
}

impl CertError {
    /// The alert that rustls sends follows from it.
    fn alert(&self) -> CertificateError {
        match self {
            Self::Unreadable => CertificateError::BadEncoding,
            Self::Expired { .. } | Self::Authority { .. } => CertificateError::Expired,
            Self::Early { .. } => CertificateError::NotValidYet,
            Self::Foreign { .. } | Self::Broken(_) => CertificateError::UnknownIssuer,
            Self::Revoked => CertificateError::Revoked,
            Self::Name { .. } => CertificateError::NotValidForName,
        }
    }
}

/// Whom a role trusts.
#[derive(Clone, Debug)]
pub struct Trust {
    store: String,
    trusted: Vec<CertificateDer<'static>>,
    revoked: Vec<Vec<u8>>,
}

impl Trust {
    /// Reads what a role uses.
    ///
    /// # Errors
    /// A file is missing or has nothing of use: a sentence that names it.
    pub fn read(files: &Files) -> Result<Self, Fault> {
        let revoked = files.crl.as_deref().map(revocations).transpose()?.unwrap_or_default();
        if revoked.iter().any(|list| CertificateRevocationList::from_der(list).is_err()) {
            let path = files.crl.as_deref().unwrap_or(Path::new("")).display();
            return Err(Fault(format!("cannot parse the certificate revocation list (CRL) in {path}")));
        }
        if let Some(path) = &files.truststore {
            return Ok(Self { store: path.display().to_string(), trusted: certificates(path)?, revoked });
        }
        let trusted = rustls_native_certs::load_native_certs().certs;
        Ok(Self { store: "the system's trust store".to_owned(), trusted, revoked })
    }

    /// The certificates in the trust store.
    #[must_use]
    pub fn trusted(&self) -> &[CertificateDer<'static>] {
        &self.trusted
    }

    /// Judges the certificate of the host `name`. `intermediates` leads from it to its authority.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn judge(
        &self,
        name: &str,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: i64,
    ) -> Result<(), CertError> {
        let cert = Certificate::read(leaf).ok_or(CertError::Unreadable)?;
        if now > cert.ends {
            return Err(CertError::Expired { ends: cert.ends });
        }
        if now < cert.begins {
            return Err(CertError::Early { begins: cert.begins });
        }
        if std::iter::once(leaf).chain(intermediates).any(|one| self.is_revoked(one)) {
            return Err(CertError::Revoked);
        }
        if !self.trusted.iter().any(|trusted| trusted.as_ref() == leaf.as_ref()) {
            self.find_signer(leaf, &cert, intermediates, now)?;
        }
        if !cert.is_for(name) {
            return Err(CertError::Name {
                has: cert.names.join(", ").escape_debug().to_string(),
                wanted: name.to_owned(),
            });
        }
        Ok(())
    }

    fn foreign(&self) -> CertError {
        CertError::Foreign { store: self.store.clone() }
    }

    /// Finds the authority in the trust store that has signed a certificate, itself or through others.
    fn find_signer(
        &self,
        leaf: &CertificateDer<'_>,
        cert: &Certificate,
        intermediates: &[CertificateDer<'_>],
        now: i64,
    ) -> Result<(), CertError> {
        let read = self.trusted.iter().filter_map(|der| Some((der, Certificate::read(der)?)));
        let (current, others): (Vec<_>, Vec<_>) =
            read.filter(|(_, cert)| cert.is_authority).partition(|(_, cert)| cert.holds(now));
        let search = |authorities: &[Authority<'_>]| {
            if cert.is_old {
                self.signer_of_old(leaf, authorities)
            } else {
                self.chain(leaf, intermediates, authorities, now)
            }
        };
        let found = search(&current);
        // One that has expired does not count. It is the reason if nobody else has signed.
        if matches!(found, Err(CertError::Foreign { .. }))
            && let Some((_, one)) = others.iter().find(|one| search(std::slice::from_ref(one)).is_ok())
        {
            return Err(CertError::Authority { ends: one.ends });
        }
        found
    }

    /// Finds the way from a certificate to an authority.
    fn chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        authorities: &[Authority<'_>],
        now: i64,
    ) -> Result<(), CertError> {
        let leaf = EndEntityCert::try_from(leaf).map_err(|_| CertError::Unreadable)?;
        let anchors: Vec<TrustAnchor<'_>> =
            authorities.iter().filter_map(|(der, _)| anchor_from_trusted_cert(der).ok()).collect();
        let time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now.unsigned_abs()));
        let known = algorithms().all;
        let path = leaf.verify_for_usage(known, &anchors, intermediates, time, AnyUse, None, None);
        path.map(drop).map_err(|e| match e {
            webpki::Error::CertExpired { not_after, .. } => {
                CertError::Authority { ends: i64::try_from(not_after.as_secs()).unwrap_or(i64::MAX) }
            }
            // Another authority may have the same name.
            webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => self.foreign(),
            other => CertError::Broken(format!("{other:?}")),
        })
    }

    /// A certificate of version 1 has no extensions, so an authority has to have signed it itself.
    fn signer_of_old(
        &self,
        leaf: &CertificateDer<'_>,
        authorities: &[Authority<'_>],
    ) -> Result<(), CertError> {
        let (_, read) = X509Certificate::from_der(leaf).map_err(|_| CertError::Unreadable)?;
        let has_signed = |(der, cert): &Authority<'_>| {
            let key = SubjectPublicKeyInfoDer::from(cert.key.as_slice());
            let key = RawPublicKeyEntity::try_from(&key);
            let signature = &read.signature_value.data;
            X509Certificate::from_der(der)
                .is_ok_and(|(_, one)| one.subject().as_raw() == read.issuer().as_raw())
                && key.is_ok_and(|key| {
                    let signed = read.tbs_certificate.as_ref();
                    algorithms().all.iter().any(|kind| key.verify_signature(*kind, signed, signature).is_ok())
                })
        };
        if authorities.iter().any(has_signed) { Ok(()) } else { Err(self.foreign()) }
    }

    /// Whether a list of the certificate's authority names it.
    fn is_revoked(&self, der: &CertificateDer<'_>) -> bool {
        let Ok((_, one)) = X509Certificate::from_der(der) else { return false };
        let lists =
            self.revoked.iter().filter_map(|list| Some(CertificateRevocationList::from_der(list).ok()?.1));
        lists.filter(|list| list.issuer().as_raw() == one.issuer().as_raw()).any(|list| {
            list.iter_revoked_certificates().any(|revoked| revoked.raw_serial() == one.raw_serial())
        })
    }
}

/// A certificate of the trust store that may sign others.
type Authority<'a> = (&'a CertificateDer<'static>, Certificate);

/// `tlshd` does not look at what a certificate may be used for.
struct AnyUse;

impl ExtendedKeyUsageValidator for AnyUse {
    fn validate(&self, _: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    crate::provider().signature_verification_algorithms
}

/// Verifies one peer's certificate during a handshake, and records why it was rejected.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub trust: Trust,
    pub name: String,
    pub verdict: Mutex<Option<CertError>>,
}

impl Verifier {
    pub fn new(trust: Trust, name: &str) -> Arc<Self> {
        Arc::new(Self { trust, name: name.to_owned(), verdict: Mutex::default() })
    }

    pub fn verdict(&self) -> Option<CertError> {
        self.verdict.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn decide(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        self.trust.judge(&self.name, leaf, intermediates, now).map_err(|why| {
            let alert = why.alert();
            *self.verdict.lock().unwrap_or_else(PoisonError::into_inner) = Some(why);
            rustls::Error::InvalidCertificate(alert)
        })
    }

    /// Whether the peer has the key of the certificate. The certificate may be one that rustls would not read.
    fn signature(
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let cert = Certificate::read(leaf).ok_or(CertificateError::BadEncoding)?;
        let key = SubjectPublicKeyInfoDer::from(cert.key);
        verify_tls13_signature_with_raw_key(message, &key, signed, &algorithms())
    }
}

/// Only TLS 1.3 is spoken.
fn never() -> Result<HandshakeSignatureValid, rustls::Error> {
    Err(rustls::PeerIncompatible::Tls12NotOffered.into())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.decide(leaf, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        never()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Self::signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    /// None: a peer shows the only certificate it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.decide(leaf, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        never()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Self::signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
