//! The rules by which Go's `crypto/x509` accepts server certificates that WebPKI rejects.
//!
//! Operators often give a webhook a certificate from `openssl req -x509`, which is marked as a CA, and put that same
//! certificate into `caBundle`. Host names are checked by the caller.

use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;

/// Why a server certificate is rejected even though it is trusted or signed by a trusted CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The time is outside its validity period.
    Expired,
    /// Its extended key usage does not include server authentication.
    NotForServers,
    /// It has a critical extension that is not understood.
    UnknownExtension,
}

/// Returns whether a certificate is within its validity period at a Unix time. WebPKI does not check this for roots.
#[must_use]
pub fn is_current(der: &[u8], now: i64) -> bool {
    parse(der).is_some_and(|certificate| is_valid_at(&certificate, now))
}

/// Verifies a server certificate that is itself in `bundle`, or that is marked as a CA and signed by a CA in `bundle`.
/// `None` for any other certificate, which needs ordinary path validation.
#[must_use]
pub fn verify_direct(der: &[u8], bundle: &[impl AsRef<[u8]>], now: i64) -> Option<Result<(), Rejection>> {
    let leaf = parse(der)?;
    let issued = |root: X509Certificate<'_>| {
        let may_sign = root.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
        // Name constraints are not evaluated here, so a root that has them is not accepted as an issuer.
        let is_unconstrained = matches!(root.name_constraints(), Ok(None));
        root.is_ca()
            && may_sign
            && is_unconstrained
            && check(&root, now).is_ok()
            && root.subject() == leaf.issuer()
            && leaf.verify_signature(Some(root.public_key())).is_ok()
    };
    let is_trusted = bundle.iter().any(|trusted| trusted.as_ref() == der)
        || (leaf.is_ca() && bundle.iter().filter_map(|trusted| parse(trusted.as_ref())).any(issued));
    is_trusted.then(|| check(&leaf, now))
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn is_valid_at(certificate: &X509Certificate<'_>, now: i64) -> bool {
    ASN1Time::from_timestamp(now).is_ok_and(|now| certificate.validity().is_valid_at(now))
}

fn check(certificate: &X509Certificate<'_>, now: i64) -> Result<(), Rejection> {
    if !is_valid_at(certificate, now) {
        return Err(Rejection::Expired);
    }
    if certificate.extensions().iter().any(|one| one.critical && one.parsed_extension().unsupported()) {
        return Err(Rejection::UnknownExtension);
    }
    let usage = certificate.extended_key_usage();
    match usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.any || usage.value.server_auth)) {
        true => Ok(()),
        false => Err(Rejection::NotForServers),
    }
}
