//! Parses verified client certificates and checks them for revocation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate};

use crate::user::{CertificateError, User};

/// The cluster's CA gives a serial number of this length to certificates that it backdates by five minutes instead of
/// an hour.
const SHORT_LIVED_SERIAL_BYTES: usize = 17;

/// The difference between those two ways to backdate. Revocation compares issue times, so it needs them to be equal.
const BACKDATING_DIFFERENCE_SECONDS: i64 = 55 * 60;

/// A client certificate that TLS has verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The user that it identifies.
    pub user: Arc<User>,
    /// The credential ID: the certificate's SHA-256 hash in hexadecimal.
    pub id: String,
    /// The same hash without the signature. An ECDSA signature has two valid forms, so a holder can change `id`.
    pub content_id: String,
    /// An hour before it was issued, in Unix seconds. Its validity starts then, unless it is short-lived.
    pub not_before: i64,
    /// The end of its validity, in Unix seconds.
    pub not_after: i64,
    /// The authority key identifier (RFC 5280 §4.2.1.1), or empty if it has none.
    pub authority_key_id: Vec<u8>,
}

/// The revoked client certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revoked {
    /// For each user, certificates whose [`Certificate::not_before`] is before this Unix time are revoked.
    pub users: BTreeMap<String, i64>,
    /// The credential IDs of individually revoked certificates.
    pub certificates: BTreeSet<String>,
}

impl Certificate {
    /// Parses a **verified** DER certificate.
    ///
    /// # Errors
    /// [`CertificateError`] if it does not identify a user.
    pub fn read(der: &[u8]) -> Result<Self, CertificateError> {
        let id = id(der);
        let user = Arc::new(User::from_certificate(der, &id)?);

        let (_, parsed) =
            X509Certificate::from_der(der).map_err(|error| CertificateError::Malformed(error.to_string()))?;
        let authority = parsed.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(named) => named.key_identifier.as_ref().map(|key| key.0.to_vec()),
            _ => None,
        });

        let mut not_before = parsed.validity().not_before.timestamp();
        if parsed.raw_serial().len() == SHORT_LIVED_SERIAL_BYTES {
            not_before -= BACKDATING_DIFFERENCE_SECONDS;
        }
        let not_after = parsed.validity().not_after.timestamp();

        let content_id = self::id(parsed.tbs_certificate.as_ref());
        let authority_key_id = authority.unwrap_or_default();
        Ok(Self { user, id, content_id, not_before, not_after, authority_key_id })
    }

    /// Returns the IDs under which it can be revoked.
    #[must_use]
    pub fn ids(&self) -> Vec<String> {
        vec![self.id.clone(), self.content_id.clone()]
    }
}

impl Revoked {
    /// Returns whether the certificate is revoked.
    #[must_use]
    pub fn covers(&self, certificate: &Certificate) -> bool {
        self.certificates.contains(&certificate.id)
            || self.certificates.contains(&certificate.content_id)
            || self.users.get(&certificate.user.name).is_some_and(|before| certificate.not_before < *before)
    }
}

/// Returns the credential ID of a DER certificate.
#[must_use]
pub fn id(der: &[u8]) -> String {
    Sha256::digest(der).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the subject key identifier of a DER CA certificate, or empty if it has none.
#[must_use]
pub fn key_id(authority: &[u8]) -> Vec<u8> {
    let Ok((_, parsed)) = X509Certificate::from_der(authority) else { return Vec::new() };
    let key_id = parsed.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0.to_vec()),
        _ => None,
    });
    key_id.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revokes_by_id_or_by_user_and_time() {
        let certificate = |user: &str, id: &str, from| Certificate {
            user: Arc::new(User::new(user, &[])),
            id: id.into(),

            content_id: String::new(),
            not_before: from,
            not_after: from + 1,
            authority_key_id: Vec::new(),
        };
        let revoked = Revoked { users: [("ann".into(), 100)].into(), certificates: ["lost".into()].into() };
        for (user, id, from, expected) in
            [("ann", "a", 99, true), ("ann", "a", 100, false), ("bob", "b", 0, false), ("bob", "lost", 500, true)]
        {
            assert_eq!(revoked.covers(&certificate(user, id, from)), expected, "{user}, {id}, {from}");
        }
    }

    #[test]
    fn revocation_does_not_depend_on_the_signature() {
        let key = rcgen::KeyPair::generate().unwrap();
        let sign = || Certificate::read(rcgen::CertificateParams::default().self_signed(&key).unwrap().der()).unwrap();
        let first = sign();
        let second = sign();
        assert_ne!(first.id, second.id);

        let revoked = Revoked { certificates: first.ids().into_iter().collect(), ..Revoked::default() };
        assert!(revoked.covers(&second));
    }

    #[test]
    fn reads_authority_key_identifier() {
        use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
        let authority = || {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let key = KeyPair::generate().unwrap();
            let certificate = params.self_signed(&key).unwrap().der().to_vec();
            (certificate, Issuer::new(params, key))
        };
        let (signer, issuer) = authority();
        let (other, _) = authority();

        let mut params = CertificateParams::default();
        params.use_authority_key_identifier_extension = true;
        params.distinguished_name.push(DnType::CommonName, "ann");
        let leaf = params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();

        let read = Certificate::read(leaf.der()).unwrap();
        assert_eq!((read.user.name.as_str(), read.id.len()), ("ann", 64));
        assert_eq!(read.authority_key_id, key_id(&signer));
        assert!(!read.authority_key_id.is_empty() && read.authority_key_id != key_id(&other));
    }
}
