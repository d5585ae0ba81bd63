//! Makes certificates, for clusters that have no authority of their own.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SubjectPublicKeyInfo, date_time_ymd,
};

use crate::certificate::Certificate;
use crate::paths::Fault;

/// How long an authority lives: nobody should have to replace the one of a cluster.
const AUTHORITY_DAYS: u32 = 30 * 365;
const DAY: i64 = 86_400;

/// A certificate and its private key, both PEM.
#[derive(Clone)]
pub struct Pair {
    /// The certificate.
    pub certificate: String,
    /// Its key. Nobody but its owner may see it.
    pub key: String,
}

/// An authority that can sign.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    ends: i64,
}

fn failed(error: &rcgen::Error) -> Fault {
    Fault(format!("cannot create certificate: {error}"))
}

/// From a day before: the clocks of the nodes may differ a little.
fn period(params: &mut CertificateParams, now: i64, ends: i64) {
    let at = |seconds: i64| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds.unsigned_abs());
    (params.not_before, params.not_after) = (at(now - DAY), at(ends));
}

/// A new authority with this name.
///
/// # Errors
/// There are no random numbers.
pub fn new_authority(name: &str, now: i64) -> Result<Pair, Fault> {
    let make = || {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.distinguished_name.remove(DnType::CommonName);
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        period(&mut params, now, now + i64::from(AUTHORITY_DAYS) * DAY);
        Ok(Pair { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    };
    make().map_err(|e| failed(&e))
}

/// A new private key, PEM.
///
/// # Errors
/// There are no random numbers.
pub fn new_key() -> Result<String, Fault> {
    KeyPair::generate().map(|key| key.serialize_pem()).map_err(|e| failed(&e))
}

/// The public half of a private key, as a certificate has it ([`Certificate::key`]).
///
/// # Errors
/// That is no key that can be used.
pub fn public_key(private: &str) -> Result<Vec<u8>, Fault> {
    KeyPair::from_pem(private).map(|key| key.subject_public_key_info()).map_err(|e| failed(&e))
}

impl Authority {
    /// Opens one that [`new_authority`] made.
    ///
    /// # Errors
    /// The files are damaged, or do not belong together.
    pub fn open(pair: &Pair) -> Result<Self, Fault> {
        let key = KeyPair::from_pem(&pair.key)
            .map_err(|e| Fault(format!("cannot parse the CA private key: {e}")))?;
        let told = read(&pair.certificate);
        let told = told.ok_or_else(|| Fault("cannot parse the CA certificate".to_owned()))?;
        if told.key != key.subject_public_key_info() {
            return Err(Fault("the CA private key does not match the CA certificate".to_owned()));
        }
        let issuer = Issuer::from_ca_cert_pem(&pair.certificate, key).map_err(|e| failed(&e))?;
        Ok(Self { issuer, ends: told.ends })
    }

    /// A certificate for the host of these names, which has the private half of a `public` key, for some days. It never
    /// outlives the authority.
    ///
    /// # Errors
    /// A name or the key is of no use.
    pub fn sign(&self, names: &[String], public: &[u8], days: u32, now: i64) -> Result<String, Fault> {
        let make = || {
            let mut params = CertificateParams::new(Vec::new())?;
            params.distinguished_name.remove(DnType::CommonName);
            params.distinguished_name.push(DnType::CommonName, names.first().map_or("", String::as_str));
            for name in names {
                params.subject_alt_names.push(SanType::DnsName(name.as_str().try_into()?));
            }
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            // Each node is a client on one socket and a server on the other.
            params.extended_key_usages =
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            params.use_authority_key_identifier_extension = true;
            period(&mut params, now, self.ends.min(now + i64::from(days) * DAY));
            let key = SubjectPublicKeyInfo::from_der(public)?;
            params.signed_by(&key, &self.issuer).map(|signed| signed.pem())
        };
        make().map_err(|e| failed(&e))
    }
}

/// What the first certificate of a PEM text says.
#[must_use]
pub fn read(text: &str) -> Option<Certificate> {
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    Certificate::read(&CertificateDer::from_pem_slice(text.as_bytes()).ok()?)
}
