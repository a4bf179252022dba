//! Certificate authorities: one each for nodes, the API and front proxies. **Stable format.**
//!
//! A [`Profile`] determines the contents of a certificate. Only the verified public key is taken from a CSR. The caller
//! passes in the current time. Validity periods are not checked between members.
//!
//! See RFC 5280, SPIFFE IDs, and <https://kubernetes.io/docs/setup/best-practices/certificates/> for the Kubernetes PKI
//! and node users.

use std::fmt;
use std::time::{Duration, SystemTime};

pub use profile::{Profile, San};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SerialNumber,
};
use ring::rand::{SecureRandom, SystemRandom};
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer};
use serde::{Deserialize, Serialize};

use crate::crypto::key::{self, KeyError, KeyFingerprint, KeyPairP256, parse_certificate};
use crate::rpc::codec;

mod profile;
mod subject;

/// How far certificates are backdated, so that machines with slow clocks accept them immediately.
pub const BACKDATE: Duration = Duration::from_secs(3600);

/// How far [`Ca::issue_short_lived`] backdates, as upstream.
const SHORT_BACKDATE: Duration = Duration::from_secs(300);

/// The length of a serial number, in bytes, and of one whose certificate is backdated by [`SHORT_BACKDATE`].
const SERIAL_BYTES: usize = 16;
const SHORT_LIVED_SERIAL_BYTES: usize = 17;

/// A CA is valid for 10 years, so that rotation is planned and not forced by expiry.
pub const CA_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Maximum groups in a certificate, which is sent with every connection.
const GROUPS_LIMIT: usize = 64;

/// Maximum CSR size in bytes. A P-256 CSR has about 300, an RSA-4096 CSR about 1,700.
const CSR_LIMIT: usize = 16 << 10;

/// Maximum size of a stored CA (certificate and key) in bytes.
const STORED_LIMIT: usize = 64 << 10;

/// The CAs of a cluster. None signs another's certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CaKind {
    /// Signs the certificates that nodes present to each other. Join tokens pin it.
    Node,
    /// Signs API server and API client certificates.
    Api,
    /// Signs the client certificate that the front proxy presents to aggregated API servers.
    FrontProxy,
}

/// A CA with its private key. `Debug` shows only the kind and the key's fingerprint.
pub struct Ca {
    kind: CaKind,
    certificate: CertificateDer<'static>,
    fingerprint: KeyFingerprint,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its newly generated key.
#[derive(Debug)]
pub struct Issued {
    /// The certificate in DER.
    pub certificate: Vec<u8>,
    /// The private key.
    pub key: KeyPairP256,
}

/// An error from creating a CA or issuing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The profile belongs to another CA.
    #[error("the {0:?} CA does not sign this kind of certificate")]
    WrongAuthority(CaKind),
    /// The CSR is too large, malformed or not signed by its own key.
    #[error("the certificate request is malformed or not signed by its own key")]
    Request(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A name is not valid in a certificate.
    #[error("{0:?} is not a valid name in a certificate: it is empty, too long or has a control character")]
    Name(String),
    /// A host name cannot be a subject alternative name.
    #[error("{0:?} is not a valid host name in a certificate: use printable ASCII without spaces")]
    Host(String),
    /// The certificate would have too many groups.
    #[error("a certificate can have at most {GROUPS_LIMIT} groups, got {0}: bind roles to fewer groups")]
    Groups(usize),
    /// The stored CA cannot be decoded.
    #[error("the stored CA is corrupt or was written by a newer version of mesh")]
    Stored,
    /// Key generation, random number generation or signing failed.
    #[error("cannot create the certificate")]
    Key(#[from] KeyError),
}

impl From<rcgen::Error> for CaError {
    fn from(error: rcgen::Error) -> Self {
        Self::Key(error.into())
    }
}

impl fmt::Debug for Ca {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ca").field("kind", &self.kind).field("key", &self.fingerprint).finish_non_exhaustive()
    }
}

/// The storage format of a CA. Add new versions; never change existing ones.
#[derive(Serialize, Deserialize)]
enum Stored {
    V1 { kind: CaKind, certificate: Vec<u8>, key: Vec<u8> },
}

impl Ca {
    /// Creates a CA for the cluster with the given ID.
    ///
    /// # Errors
    /// [`CaError::Key`] or [`CaError::Name`].
    pub fn create(kind: CaKind, cluster: &str, now: SystemTime) -> Result<Self, CaError> {
        let key = KeyPairP256::generate()?.into_inner();
        Self::certify(kind, cluster, key, now)
    }

    /// Returns this CA with a certificate that is valid at `now`, and whenever the old one is. Its name and key stay the
    /// same, so everything that it has signed stays valid.
    ///
    /// # Errors
    /// [`CaError::Key`] or [`CaError::Stored`].
    pub fn renewed(&self, now: SystemTime) -> Result<Self, CaError> {
        let old = parse_certificate(&self.certificate).ok_or(CaError::Stored)?;
        let organization = old.subject().iter_organization().next();
        let cluster = organization.and_then(|name| name.as_str().ok()).ok_or(CaError::Stored)?;
        let old_expiry = SystemTime::from(old.validity().not_after.to_datetime());

        let key = KeyPairP256::from_pkcs8(&self.issuer.key().serialize_der())?.into_inner();
        Self::certify(self.kind, cluster, key, now.max(old_expiry - CA_VALIDITY))
    }

    /// Creates a CA from a key, with a new self-signed certificate.
    fn certify(kind: CaKind, cluster: &str, key: KeyPair, now: SystemTime) -> Result<Self, CaError> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, format!("mesh-{}-ca", kind.as_str()));
        params.distinguished_name.push(DnType::OrganizationName, cluster);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages =
            vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];

        // Clients keep their copy of this certificate, so it must be usable even if the clock is wrong now.
        let earliest = SystemTime::UNIX_EPOCH + clock::EARLIEST.as_duration().unsigned_abs();
        set_validity_and_serial(&mut params, now.max(earliest), CA_VALIDITY, BACKDATE)?;
        params.not_before = SystemTime::UNIX_EPOCH.into();

        let certificate = params.self_signed(&key)?.der().clone();
        Self::assemble(kind, certificate, key)
    }

    /// Decodes the output of [`Ca::to_bytes`].
    ///
    /// # Errors
    /// [`CaError::Stored`] if the bytes are not a valid CA.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CaError> {
        let Stored::V1 { kind, certificate, key } =
            codec::decode::<_, STORED_LIMIT>(bytes).map_err(|_| CaError::Stored)?;

        let key = KeyPairP256::from_pkcs8(&key).map_err(|_| CaError::Stored)?;
        if key::of_certificate(&certificate) != Some(key.fingerprint()) {
            return Err(CaError::Stored);
        }

        Self::assemble(kind, certificate.into(), key.into_inner())
    }

    /// Encodes the certificate and private key. The result is secret and must be encrypted before it is stored.
    pub fn to_bytes(&self) -> Vec<u8> {
        codec::encode(&Stored::V1 {
            kind: self.kind,
            certificate: self.certificate.to_vec(),
            key: self.issuer.key().serialize_der(),
        })
    }

    fn assemble(kind: CaKind, certificate: CertificateDer<'static>, key: KeyPair) -> Result<Self, CaError> {
        let fingerprint = key::of_spki(&key.subject_public_key_info());
        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(|_| CaError::Stored)?;
        Ok(Self { kind, certificate, fingerprint, issuer })
    }

    pub(crate) fn key(&self) -> &KeyPair {
        self.issuer.key()
    }

    /// Returns the kind of CA.
    pub fn kind(&self) -> CaKind {
        self.kind
    }

    /// Returns the CA certificate in DER.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// Returns the hash of the CA's public key, which join tokens pin.
    pub fn fingerprint(&self) -> KeyFingerprint {
        self.fingerprint
    }

    /// Issues a certificate for a new key.
    ///
    /// # Errors
    /// See [`CaError`].
    pub fn issue(&self, profile: &Profile, now: SystemTime, validity: Duration) -> Result<Issued, CaError> {
        let key = KeyPairP256::generate()?;
        let certificate = self.sign(profile, key.inner(), now, validity, BACKDATE)?;
        Ok(Issued { certificate, key })
    }

    /// Issues a DER certificate for an existing key.
    ///
    /// # Errors
    /// See [`CaError`].
    pub fn issue_for(
        &self,
        profile: &Profile,
        key: &KeyPairP256,
        now: SystemTime,
        validity: Duration,
    ) -> Result<Vec<u8>, CaError> {
        self.sign(profile, key.inner(), now, validity, BACKDATE)
    }

    /// Issues a DER certificate for the key in a DER CSR (PKCS #10, RFC 2986). The CSR must be signed by that key. Its
    /// other contents are ignored.
    ///
    /// # Errors
    /// See [`CaError`].
    pub fn issue_from_csr(
        &self,
        profile: &Profile,
        csr: &[u8],
        now: SystemTime,
        validity: Duration,
    ) -> Result<Vec<u8>, CaError> {
        self.sign(profile, &key_of_csr(csr)?, now, validity, BACKDATE)
    }

    /// Like [`Ca::issue_from_csr`], but backdates by only five minutes. Clients renew a certificate after a share of its
    /// validity, so with [`BACKDATE`] a short-lived one would be due as soon as it is issued.
    ///
    /// # Errors
    /// See [`CaError`].
    pub fn issue_short_lived(
        &self,
        profile: &Profile,
        csr: &[u8],
        now: SystemTime,
        validity: Duration,
    ) -> Result<Vec<u8>, CaError> {
        self.sign(profile, &key_of_csr(csr)?, now, validity, SHORT_BACKDATE)
    }

    /// Issues a DER certificate for a public key. It is valid from `backdate` before `now` until `validity` after it.
    fn sign(
        &self,
        profile: &Profile,
        key: &impl PublicKeyData,
        now: SystemTime,
        validity: Duration,
        backdate: Duration,
    ) -> Result<Vec<u8>, CaError> {
        if profile.authority() != self.kind {
            return Err(CaError::WrongAuthority(self.kind));
        }

        let mut params = profile.params()?;
        set_validity_and_serial(&mut params, now, validity, backdate)?;
        let signed = params.signed_by(key, &self.issuer)?.der().to_vec();

        match profile {
            // rcgen keeps only one group, so the subject is rewritten and signed again.
            Profile::Client { user, groups } if groups.len() > 1 => {
                subject::replace(&signed, user, groups, self.issuer.key())
            }
            _ => Ok(signed),
        }
    }
}

impl CaKind {
    fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Api => "api",
            Self::FrontProxy => "front-proxy",
        }
    }
}

/// Returns a CSR's public key, after verifying that the CSR is signed by it.
fn key_of_csr(csr: &[u8]) -> Result<rcgen::PublicKey, CaError> {
    if csr.len() > CSR_LIMIT {
        return Err(CaError::Request("longer than 16 KiB".into()));
    }

    let request = CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(csr));
    Ok(request.map_err(|error| CaError::Request(Box::new(error)))?.public_key)
}

/// Sets the validity period and a random serial number (positive and at most 20 bytes, RFC 5280 §4.1.2.2).
///
/// Revocation needs the time of issue, for which X.509 has no field. The serial number's length shows the backdating.
fn set_validity_and_serial(
    params: &mut CertificateParams,
    now: SystemTime,
    validity: Duration,
    backdate: Duration,
) -> Result<(), CaError> {
    let mut serial = vec![0; if backdate == SHORT_BACKDATE { SHORT_LIVED_SERIAL_BYTES } else { SERIAL_BYTES }];
    SystemRandom::new().fill(&mut serial).map_err(|_| KeyError::from(rcgen::Error::RingUnspecified))?;

    // Start with the bits 01, so that the number is positive and DER keeps its length.
    serial[0] = (serial[0] & 0x7f) | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));

    // rustls cannot parse a date before 1970.
    params.not_before = (now - backdate).max(SystemTime::UNIX_EPOCH).into();
    params.not_after = (now + validity).into();
    params.use_authority_key_identifier_extension = true;
    Ok(())
}

/// Creates a DER CSR that contains only the public key. The CA decides the rest.
///
/// # Errors
/// [`KeyError`] if signing fails.
pub fn csr(key: &KeyPairP256) -> Result<Vec<u8>, KeyError> {
    Ok(CertificateParams::default().serialize_request(key.inner())?.der().to_vec())
}

/// Creates a self-signed DER certificate that a joining node uses only to prove possession of its key.
pub(crate) fn self_signed(key: &KeyPairP256, now: SystemTime) -> Result<Vec<u8>, CaError> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "mesh joiner");
    set_validity_and_serial(&mut params, now, BACKDATE, BACKDATE)?;
    Ok(params.self_signed(key.inner())?.der().to_vec())
}

/// Returns whether `authority` is a CA certificate whose key signed `certificate`. Does not check validity periods.
pub(crate) fn is_signed_by(certificate: &[u8], authority: &[u8]) -> bool {
    let Some(leaf) = parse_certificate(certificate) else { return false };
    let Some(ca) = parse_certificate(authority) else { return false };
    ca.is_ca() && !leaf.is_ca() && leaf.verify_signature(Some(ca.public_key())).is_ok()
}

/// Returns the hash of the public key in a DER CSR, or `None` if the CSR is malformed.
pub fn csr_fingerprint(csr: &[u8]) -> Option<KeyFingerprint> {
    use x509_parser::certification_request::X509CertificationRequest;
    use x509_parser::prelude::FromDer;

    match X509CertificationRequest::from_der(csr) {
        Ok(([], csr)) => Some(key::of_spki(csr.certification_request_info.subject_pki.raw)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
