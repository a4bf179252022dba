//! The key types of pod certificates, and the PKCS #10 request (RFC 2986) that proves possession of a key.

use api_views::PodCertificateRequestSpec;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::digest::{SHA256, SHA384, SHA512, digest};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ECDSA_WITH_SHA256,
    OID_SIG_ECDSA_WITH_SHA384, OID_SIG_ECDSA_WITH_SHA512, OID_SIG_ED25519,
};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::field::{Errors, Kind, Path};

/// Maximum size of `spec.stubPKCS10Request`.
const REQUEST_BYTES_MAX: usize = 10 * 1024;

/// A type of key that a pod certificate can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names describe the variants")]
pub enum KeyType {
    Rsa3072,
    Rsa4096,
    EcdsaP256,
    EcdsaP384,
    EcdsaP521,
    Ed25519,
}

impl KeyType {
    /// All key types.
    pub const ALL: [Self; 6] =
        [Self::Rsa3072, Self::Rsa4096, Self::EcdsaP256, Self::EcdsaP384, Self::EcdsaP521, Self::Ed25519];

    /// Parses the `keyType` of a projected source.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key_type| key_type.name() == name)
    }

    /// Returns the spelling in `keyType`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rsa3072 => "RSA3072",
            Self::Rsa4096 => "RSA4096",
            Self::EcdsaP256 => "ECDSAP256",
            Self::EcdsaP384 => "ECDSAP384",
            Self::EcdsaP521 => "ECDSAP521",
            Self::Ed25519 => "ED25519",
        }
    }
}

/// Why a public key is not of any [`KeyType`].
#[derive(Debug, thiserror::Error)]
enum UnsupportedKey {
    #[error("elliptic public keys must use curve P256, P384, or P521")]
    Curve,
    #[error("RSA keys must have modulus size 3072 or 4096")]
    Modulus { bits: usize },
    #[error("unknown public key type; supported types are Ed25519, ECDSA, and RSA")]
    Algorithm,
}

/// Validates `spec.stubPKCS10Request`. Only its key and its signature matter.
pub(super) fn validate_request(spec: &PodCertificateRequestSpec, path: &Path<'_>, errors: &mut Errors) {
    let der = request_der(spec);
    if der.len() > REQUEST_BYTES_MAX {
        return errors.too_long(path, REQUEST_BYTES_MAX);
    }

    let Ok(([], request)) = X509CertificationRequest::from_der(&der) else {
        return errors.push(Kind::Invalid, path, None, "must be a valid PKCS#10 CSR");
    };

    match key_type(&request.certification_request_info.subject_pki) {
        Ok(key_type) if is_self_signed(&request, key_type) => {}
        Ok(_) => errors.push(Kind::Invalid, path, None, "invalid signature"),
        Err(error @ UnsupportedKey::Modulus { bits }) => {
            errors.invalid(path, format!("{bits}-bit modulus"), error.to_string());
        }
        Err(error) => errors.push(Kind::Invalid, path, None, error.to_string()),
    }
}

/// Returns whether a DER-encoded certificate is for the key of a request.
#[must_use]
pub fn is_certified_by(spec: &PodCertificateRequestSpec, certificate: &[u8]) -> bool {
    let der = request_der(spec);
    let Ok((_, request)) = X509CertificationRequest::from_der(&der) else { return false };
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(certificate) else { return false };

    let requested = &request.certification_request_info.subject_pki;
    let certified = certificate.public_key();
    requested.subject_public_key == certified.subject_public_key && key_type(requested).ok() == key_type(certified).ok()
}

fn request_der(spec: &PodCertificateRequestSpec) -> Vec<u8> {
    STANDARD.decode(spec.stub_pkcs10_request()).unwrap_or_default()
}

fn key_type(key: &SubjectPublicKeyInfo<'_>) -> Result<KeyType, UnsupportedKey> {
    if key.algorithm.algorithm == OID_SIG_ED25519 {
        return Ok(KeyType::Ed25519);
    }

    if key.algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY {
        return match key.algorithm.parameters().and_then(|curve| curve.as_oid().ok()) {
            Some(curve) if curve == OID_EC_P256 => Ok(KeyType::EcdsaP256),
            Some(curve) if curve == OID_NIST_EC_P384 => Ok(KeyType::EcdsaP384),
            Some(curve) if curve == OID_NIST_EC_P521 => Ok(KeyType::EcdsaP521),
            _ => Err(UnsupportedKey::Curve),
        };
    }

    let Ok(PublicKey::RSA(rsa)) = key.parsed() else { return Err(UnsupportedKey::Algorithm) };
    match rsa.modulus.iter().skip_while(|byte| **byte == 0).count() * 8 {
        3072 => Ok(KeyType::Rsa3072),
        4096 => Ok(KeyType::Rsa4096),
        bits => Err(UnsupportedKey::Modulus { bits }),
    }
}

fn is_self_signed(request: &X509CertificationRequest<'_>, key_type: KeyType) -> bool {
    match key_type {
        // `ring`, on which the parser relies, lacks this curve.
        KeyType::EcdsaP521 => verify_p521(request).is_ok(),
        _ => request.verify_signature().is_ok(),
    }
}

fn verify_p521(request: &X509CertificationRequest<'_>) -> Result<(), p521::ecdsa::Error> {
    let hash = match &request.signature_algorithm.algorithm {
        algorithm if *algorithm == OID_SIG_ECDSA_WITH_SHA256 => &SHA256,
        algorithm if *algorithm == OID_SIG_ECDSA_WITH_SHA384 => &SHA384,
        algorithm if *algorithm == OID_SIG_ECDSA_WITH_SHA512 => &SHA512,
        _ => return Err(p521::ecdsa::Error::new()),
    };

    let signed = &request.certification_request_info;
    let key = p521::ecdsa::VerifyingKey::from_sec1_bytes(&signed.subject_pki.subject_public_key.data)?;
    let signature = p521::ecdsa::Signature::from_der(&request.signature_value.data)?;
    key.verify_prehash(digest(hash, signed.raw).as_ref(), &signature)
}
