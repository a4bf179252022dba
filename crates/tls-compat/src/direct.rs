//! The rules by which Go's `crypto/x509` accepts server certificates that WebPKI rejects.
//!
//! A webhook or registry often has a certificate from `openssl req -x509`, which is marked as a CA, and its clients
//! trust that same certificate. Host names are checked by the caller.

use rustls::CertificateError;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{FromDer, X509Version};
use x509_parser::time::ASN1Time;

/// Returns whether a certificate is within its validity period at a Unix time. WebPKI does not check this for roots.
pub(crate) fn is_current(der: &[u8], now: i64) -> bool {
    parse(der).is_some_and(|certificate| is_valid_at(&certificate, now))
}

/// Verifies a server certificate that is itself in `bundle`, or is signed by a CA in `bundle`. Returns `None` for any
/// other certificate.
pub(crate) fn verify(der: &[u8], bundle: &[CertificateDer<'_>], now: i64) -> Option<Result<(), CertificateError>> {
    let leaf = parse(der)?;
    let is_issuer = |root: X509Certificate<'_>| {
        let may_sign = root.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
        // Name constraints are not evaluated here, so a root that has them is not accepted as an issuer.
        let is_unconstrained = matches!(root.name_constraints(), Ok(None));
        (root.is_ca() || root.version() == X509Version::V1)
            && may_sign
            && is_unconstrained
            && check(&root, now).is_ok()
            && root.subject() == leaf.issuer()
            && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&leaf.signature_algorithm.algorithm)
            && leaf.verify_signature(Some(root.public_key())).is_ok()
    };

    let is_trusted = bundle.iter().any(|trusted| trusted.as_ref() == der)
        || bundle.iter().filter_map(|trusted| parse(trusted)).any(is_issuer);
    is_trusted.then(|| check(&leaf, now))
}

pub(crate) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn is_valid_at(certificate: &X509Certificate<'_>, now: i64) -> bool {
    ASN1Time::from_timestamp(now).is_ok_and(|now| certificate.validity().is_valid_at(now))
}

fn check(certificate: &X509Certificate<'_>, now: i64) -> Result<(), CertificateError> {
    if !is_valid_at(certificate, now) {
        return Err(CertificateError::Expired);
    }
    if certificate.extensions().iter().any(|extension| extension.critical && extension.parsed_extension().unsupported())
    {
        return Err(CertificateError::UnhandledCriticalExtension);
    }

    let usage = certificate.extended_key_usage();
    if !usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.any || usage.value.server_auth)) {
        return Err(CertificateError::InvalidPurpose);
    }

    Ok(())
}
