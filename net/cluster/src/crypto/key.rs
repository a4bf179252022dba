//! Key fingerprints, and the key pairs of nodes and CAs.
//!
//! A fingerprint is the SHA-256 of the key's SubjectPublicKeyInfo (RFC 7469 §2.4), so it does not change when a
//! certificate is reissued.

use std::fmt;

pub use membership_core::KeyFingerprint;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use ring::digest;
use rustls_pki_types::PrivatePkcs8KeyDer;
use x509_parser::parse_x509_certificate;
use x509_parser::prelude::X509Certificate;
use yasna::Tag;
use yasna::models::ObjectIdentifier;

/// The object identifier of the curve P-256 (RFC 5480 §2.1.1.1).
const P256: [u64; 7] = [1, 2, 840, 10045, 3, 1, 7];

/// The version of an `ECPrivateKey` (RFC 5915 §3).
const SEC1_VERSION: u8 = 1;

/// Returns the fingerprint of a DER SubjectPublicKeyInfo.
pub fn of_spki(spki: &[u8]) -> KeyFingerprint {
    KeyFingerprint(sha256(&[spki]))
}

/// Returns the fingerprint of a DER certificate's key, or `None` if the certificate is malformed.
pub fn of_certificate(der: &[u8]) -> Option<KeyFingerprint> {
    Some(of_spki(parse_certificate(der)?.public_key().raw))
}

/// Returns a DER certificate's validity period in Unix seconds, or `None` if the certificate is malformed.
pub fn certificate_validity(der: &[u8]) -> Option<std::ops::Range<i64>> {
    let certificate = parse_certificate(der)?;
    let validity = certificate.validity();
    Some(validity.not_before.timestamp()..validity.not_after.timestamp())
}

/// Parses a certificate and rejects trailing bytes.
pub(crate) fn parse_certificate(der: &[u8]) -> Option<X509Certificate<'_>> {
    match parse_x509_certificate(der) {
        Ok(([], certificate)) => Some(certificate),
        _ => None,
    }
}

/// Returns the SHA-256 of the concatenated parts.
pub fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = digest::Context::new(&digest::SHA256);
    for part in parts {
        context.update(part);
    }
    context.finish().as_ref().try_into().expect("SHA-256 gives 32 bytes")
}

/// Compares in constant time.
pub(crate) fn constant_time_eq(a: &[u8; 32], b: &[u8; 32]) -> bool {
    std::hint::black_box(a.iter().zip(b).fold(0, |difference, (a, b)| difference | (a ^ b))) == 0
}

/// A P-256 key pair, which every Kubernetes client supports. `Debug` shows only the fingerprint.
pub struct KeyPairP256(KeyPair);

impl fmt::Debug for KeyPairP256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyPairP256({})", self.fingerprint())
    }
}

impl KeyPairP256 {
    /// Generates a key with the operating system's random number generator.
    ///
    /// # Errors
    /// [`KeyError`] if no randomness is available.
    pub fn generate() -> Result<Self, KeyError> {
        Ok(Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Parses PKCS#8 DER.
    ///
    /// # Errors
    /// [`KeyError`] if it is not a P-256 key.
    pub fn from_pkcs8(der: &[u8]) -> Result<Self, KeyError> {
        let der = PrivatePkcs8KeyDer::from(der);
        Ok(Self(KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256)?))
    }

    /// Parses PKCS#8 PEM.
    ///
    /// # Errors
    /// [`KeyError`] if it is not a P-256 key.
    pub fn from_pem(pem: &str) -> Result<Self, KeyError> {
        Ok(Self(KeyPair::from_pkcs8_pem_and_sign_algo(pem, &PKCS_ECDSA_P256_SHA256)?))
    }

    /// Encodes the private key as PKCS#8 DER.
    pub fn to_pkcs8(&self) -> Vec<u8> {
        self.0.serialize_der()
    }

    /// Encodes the private key as PKCS#8 PEM.
    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Encodes the private key as SEC 1 DER with its curve (RFC 5915), the content of an `EC PRIVATE KEY` PEM block.
    ///
    /// # Errors
    /// [`KeyError`] if the key was parsed from PKCS#8 with optional fields, which generated keys do not have.
    pub fn to_sec1(&self) -> Result<Vec<u8>, KeyError> {
        let scalar = private_scalar(&self.to_pkcs8()).map_err(|error| KeyError(Box::new(error)))?;
        let point = self.0.public_key_raw();
        let curve = ObjectIdentifier::from_slice(&P256);

        Ok(yasna::construct_der(|writer| {
            writer.write_sequence(|fields| {
                fields.next().write_u8(SEC1_VERSION);
                fields.next().write_bytes(&scalar);
                fields.next().write_tagged(Tag::context(0), |parameters| parameters.write_oid(&curve));
                fields.next().write_tagged(Tag::context(1), |public| public.write_bitvec_bytes(point, point.len() * 8));
            });
        }))
    }

    /// Returns the hash of the public key.
    pub fn fingerprint(&self) -> KeyFingerprint {
        of_spki(&self.0.subject_public_key_info())
    }

    /// Returns the underlying key pair, for signing certificates.
    pub fn inner(&self) -> &KeyPair {
        &self.0
    }

    pub(crate) fn into_inner(self) -> KeyPair {
        self.0
    }
}

/// Returns the private scalar of an elliptic curve key in PKCS#8 (RFC 5208).
fn private_scalar(pkcs8: &[u8]) -> yasna::ASN1Result<Vec<u8>> {
    let key = yasna::parse_der(pkcs8, |reader| {
        reader.read_sequence(|fields| {
            let _version = fields.next().read_u8()?;
            let _algorithm = fields.next().read_der()?;
            fields.next().read_bytes()
        })
    })?;

    yasna::parse_der(&key, |reader| {
        reader.read_sequence(|fields| {
            let _version = fields.next().read_u8()?;
            let scalar = fields.next().read_bytes()?;
            let _public_key = fields.next().read_der()?;
            Ok(scalar)
        })
    })
}

/// A key could not be generated or parsed.
#[derive(Debug, thiserror::Error)]
#[error("not a usable P-256 key in PKCS#8")]
pub struct KeyError(#[source] Box<dyn std::error::Error + Send + Sync>);

impl From<rcgen::Error> for KeyError {
    fn from(error: rcgen::Error) -> Self {
        Self(Box::new(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_and_debug_hides_it() {
        let key = KeyPairP256::generate().unwrap();
        assert_eq!(KeyPairP256::from_pkcs8(&key.to_pkcs8()).unwrap().fingerprint(), key.fingerprint());
        assert_eq!(KeyPairP256::from_pem(&key.to_pem()).unwrap().fingerprint(), key.fingerprint());
        assert_eq!(format!("{key:?}"), format!("KeyPairP256({})", key.fingerprint()));
        assert!(KeyPairP256::from_pkcs8(b"junk").is_err());
    }

    #[test]
    fn sec1_has_the_same_key_and_names_its_curve() {
        let key = KeyPairP256::generate().unwrap();
        let sec1 = key.to_sec1().unwrap();
        let loaded =
            rustls::crypto::ring::sign::any_ecdsa_type(&rustls_pki_types::PrivateKeyDer::Sec1(sec1.clone().into()));
        assert_eq!(of_spki(&loaded.unwrap().public_key().unwrap()), key.fingerprint());
        assert_eq!(sec1[39..51], [0xa0, 10, 0x06, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7]);
    }
}
