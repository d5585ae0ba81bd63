//! The own certificate and its private key, from PEM files or from keyrings.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};

use crate::certificate::Certificate;
use crate::keyring;
use crate::paths::{Fault, Files, Keys};

/// What OpenSSL and GnuTLS write into an encrypted key, in either form.
const ENCRYPTED: [&str; 2] = ["ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"];

/// A certificate, those that lead to its authority, and its key.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The own one first.
    pub chain: Vec<CertificateDer<'static>>,
    /// The key of the first one.
    pub key: Arc<dyn SigningKey>,
}

impl Identity {
    /// Reads what a role uses. `configuration` is the file that names the others.
    ///
    /// # Errors
    /// Something is missing or does not fit: a sentence that names it.
    pub fn read(files: &Files, configuration: &Path, keys: &Keys) -> Result<Self, Fault> {
        let unnamed = |option: &str, what: &str| {
            let configuration = configuration.display();
            Fault(format!("{configuration} does not specify {what} for this node; add '{option}='"))
        };
        let (key, key_at) = if let Some(name) = &keys.private_key {
            let der = keyring::read(keys.keyring.as_deref(), name)?;
            let at = format!("keyring key '{name}'");
            let read = PrivateKeyDer::try_from(der)
                .map_err(|_| Fault(format!("{at} is not a DER-encoded private key")));
            (read?, at)
        } else {
            let path = files.private_key.as_deref();
            let path = path.ok_or_else(|| unnamed("x509.private_key", "the private key"))?;
            (private_key(path)?, path.display().to_string())
        };
        let key = rustls::crypto::ring::sign::any_supported_type(&key).map_err(|_| {
            Fault(format!(
                "unsupported private key type in {key_at}; use ECDSA (P-256, P-384), Ed25519 or RSA"
            ))
        })?;
        let (mut chain, at) = if let Some(name) = &keys.certificate {
            let der = keyring::read(keys.keyring.as_deref(), name)?;
            (vec![CertificateDer::from(der)], format!("keyring key '{name}'"))
        } else {
            let path = files.certificate.as_deref();
            let path = path.ok_or_else(|| unnamed("x509.certificate", "the certificate"))?;
            (certificates(path)?, path.display().to_string())
        };
        // In some files the authority comes first.
        let own = key.public_key();
        let fits = |der: &CertificateDer<'_>| {
            Certificate::read(der).is_some_and(|read| own.as_ref().is_none_or(|own| own.as_ref() == read.key))
        };
        let Some(first) = chain.iter().position(fits) else {
            return Err(Fault(format!("the private key in {key_at} does not match the certificate in {at}")));
        };
        chain.swap(0, first);
        Ok(Self { chain, key })
    }

    /// The same for rustls.
    pub(crate) fn certified(&self) -> CertifiedKey {
        CertifiedKey::new(self.chain.clone(), Arc::clone(&self.key))
    }
}

/// All certificates of a PEM file.
///
/// # Errors
/// It cannot be read, or has none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Fault> {
    let text = pem(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let found = found.map_err(|e| Fault(format!("cannot parse {}: {e}", path.display())))?;
    if found.is_empty() {
        let what = "contains no PEM certificate ('-----BEGIN CERTIFICATE-----')";
        return Err(Fault(format!("{} {what}", path.display())));
    }
    if found.iter().any(|der| Certificate::read(der).is_none()) {
        return Err(Fault(format!("cannot parse a certificate in {}", path.display())));
    }
    Ok(found)
}

fn pem(path: &Path) -> Result<String, Fault> {
    palisade_conf::text::read(path).map_err(|e| {
        // It may be DER.
        let format = if e.kind() == ErrorKind::InvalidData { ", in PEM format" } else { "" };
        Fault(format!("cannot read {}: {e}{format}", path.display()))
    })
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Fault> {
    let text = pem(path)?;
    if ENCRYPTED.iter().any(|mark| text.contains(mark)) {
        let path = path.display();
        return Err(Fault(format!(
            "the private key in {path} is encrypted, and passphrases are not supported; decrypt it with \
             'openssl pkey -in {path} -out NEW', then replace it with NEW (mode 0600)"
        )));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
        let what = "contains no PEM private key ('-----BEGIN PRIVATE KEY-----')";
        Fault(format!("{} {what}", path.display()))
    })
}

/// All lists of revoked certificates of a PEM file, as DER.
///
/// # Errors
/// It cannot be read, or has none.
pub(crate) fn revocations(path: &Path) -> Result<Vec<Vec<u8>>, Fault> {
    let text = pem(path)?;
    let sections: Result<Vec<(SectionKind, Vec<u8>)>, _> =
        PemObject::pem_slice_iter(text.as_bytes()).collect();
    let sections = sections.map_err(|e| Fault(format!("cannot parse {}: {e}", path.display())))?;
    let lists = sections.into_iter().filter(|(kind, _)| matches!(kind, SectionKind::Crl));
    let lists: Vec<Vec<u8>> = lists.map(|(_, der)| der).collect();
    if lists.is_empty() {
        return Err(Fault(format!("{} contains no PEM certificate revocation list (CRL)", path.display())));
    }
    Ok(lists)
}
