//! Client certificate authentication.
//!
//! The chain is verified for each request, because one connection can serve several hosts and can outlive a change of
//! CA. Only the listener of a Gateway rejects a client in the handshake too.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use ingress_core::options::ClientCa;
use ingress_core::path::escape;
use parking_lot::Mutex;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Name;

/// The prefix of the headers that describe the certificate to the backend.
pub(crate) const HEADER_PREFIX: &str = "ssl-client-";

/// How long the result of a verification is reused on a connection, in seconds.
const VERIFIED_SECONDS: i64 = 60;

type Checked<T> = Result<T, rustls::Error>;

/// The certificates that a client presented when it was asked for them.
#[derive(Debug)]
pub(crate) struct Presented {
    chain: Vec<CertificateDer<'static>>,
    /// The CA that last accepted the chain, and when.
    accepted: Mutex<Option<(ClientCa, i64)>>,
}

impl Presented {
    pub(crate) fn new(chain: Option<&[CertificateDer<'static>]>) -> Arc<Self> {
        Arc::new(Self { chain: chain.unwrap_or_default().to_vec(), accepted: Mutex::default() })
    }

    /// Verifies the client's chain against `ca`, unless the same CA has accepted it in the last `VERIFIED_SECONDS`.
    fn verify(&self, leaf: &CertificateDer<'_>, ca: &ClientCa) -> Checked<()> {
        let now = clock::unix_seconds();
        let is_recent =
            |(accepted_by, at): &(ClientCa, i64)| accepted_by == ca && (0..VERIFIED_SECONDS).contains(&(now - at));
        if self.accepted.lock().as_ref().is_some_and(is_recent) {
            return Ok(());
        }

        let verifier = verifier(ca, now)?;
        let intermediates = &self.chain[1..self.chain.len().min(ca.depth.saturating_add(1))];
        let time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now.unsigned_abs()));
        verifier.verify_client_cert(leaf, intermediates, time)?;

        *self.accepted.lock() = Some((ca.clone(), now));
        Ok(())
    }
}

/// OpenSSL rejects an expired CA or revocation list, which rustls accepts by default.
pub(crate) fn verifier(ca: &ClientCa, now: i64) -> Checked<Arc<dyn ClientCertVerifier>> {
    let invalid = || rustls::Error::General("the CA is invalid or expired".into());

    let is_current = |root: &CertificateDer<'_>| {
        let Ok((_, root)) = parse_x509_certificate(root) else { return false };
        (root.validity().not_before.timestamp()..=root.validity().not_after.timestamp()).contains(&now)
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca.pem.as_bytes()).flatten().filter(is_current));

    let revoked = CertificateRevocationListDer::pem_slice_iter(ca.pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| invalid())?;
    let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), tls_compat::provider());
    builder.with_crls(revoked).enforce_revocation_expiration().build().map_err(|_| invalid())
}

/// Whether a certificate is only self-signed or from another CA. `optional_no_ca` tolerates nothing else.
fn is_unknown_issuer(error: &rustls::Error) -> bool {
    use CertificateError::{BadSignature, Other, UnknownIssuer};

    matches!(error, rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature | Other(_)))
}

/// Returns the headers for the backend, or `None` if the request is denied.
pub(crate) fn check(presented: Option<&Presented>, ca: &ClientCa) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    let Some((presented, leaf)) = presented.and_then(|presented| Some((presented, presented.chain.first()?))) else {
        headers.insert("ssl-client-verify", http::HeaderValue::from_static("NONE"));
        return ca.optional.then_some(headers);
    };

    let outcome = match presented.verify(leaf, ca) {
        Ok(()) => "SUCCESS".to_owned(),
        Err(error) if ca.allows_unverified && is_unknown_issuer(&error) => format!("FAILED:{error}"),
        Err(_) => return None,
    };

    let (_, parsed) = parse_x509_certificate(leaf).ok()?;
    headers.insert("ssl-client-verify", outcome.try_into().ok()?);
    headers.insert("ssl-client-subject-dn", distinguished(parsed.subject()).try_into().ok()?);
    headers.insert("ssl-client-issuer-dn", distinguished(parsed.issuer()).try_into().ok()?);
    if ca.forwards_certificate {
        headers.insert("ssl-client-cert", escape(&pem(leaf)).try_into().ok()?);
    }
    Some(headers)
}

/// Formats a name as in RFC 4514. Escaping keeps one attribute from passing for two.
fn distinguished(name: &X509Name<'_>) -> String {
    let mut attributes = Vec::new();
    for attribute in name.iter_attributes() {
        let kind = match oid2abbrev(attribute.attr_type(), oid_registry()) {
            Ok(abbreviation) => abbreviation.replace("Email", "emailAddress"),
            Err(_) => attribute.attr_type().to_id_string(),
        };
        let value: String = attribute.as_slice().iter().copied().map(escape_in_name).collect();
        attributes.push(format!("{kind}={value}"));
    }

    attributes.reverse();
    attributes.join(",")
}

fn escape_in_name(byte: u8) -> String {
    match byte {
        b',' | b'+' | b'"' | b'\\' | b'<' | b'>' | b';' => format!("\\{}", char::from(byte)),
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("\\{byte:02X}"),
    }
}

fn pem(certificate: &[u8]) -> String {
    /// These encode to a line of 64 characters.
    const LINE_BYTES: usize = 48;

    let lines = certificate.chunks(LINE_BYTES).map(|chunk| STANDARD.encode(chunk) + "\n");
    format!("-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n", lines.collect::<String>())
}
