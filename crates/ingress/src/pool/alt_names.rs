//! Verifies a backend by the subject alternative names that a BackendTLSPolicy lists, instead of by its server name.

use ingress_core::options::AltName;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tls_compat::BundleVerifier;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

#[derive(Debug)]
pub(super) struct AltNameVerifier {
    chain: BundleVerifier,
    names: Vec<AltName>,
}

impl AltNameVerifier {
    pub(super) fn new(cas: Vec<CertificateDer<'static>>, names: Vec<AltName>) -> Self {
        Self { chain: BundleVerifier::new(cas), names }
    }
}

impl ServerCertVerifier for AltNameVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.chain.verify_chain(leaf, intermediates, now)?;

        if !self.names.iter().any(|name| has_name(leaf, name)) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

fn has_name(leaf: &CertificateDer<'_>, name: &AltName) -> bool {
    match name {
        AltName::Uri(uri) => lists(leaf, &GeneralName::URI(uri)),
        // A wildcard is not a server name, and stands only for the same wildcard in the certificate.
        AltName::Hostname(host) => match ServerName::try_from(host.as_str()) {
            Ok(name) => ParsedCertificate::try_from(leaf).is_ok_and(|leaf| verify_server_name(&leaf, &name).is_ok()),
            Err(_) => lists(leaf, &GeneralName::DNSName(host)),
        },
    }
}

fn lists(leaf: &CertificateDer<'_>, name: &GeneralName<'_>) -> bool {
    let Ok((_, leaf)) = parse_x509_certificate(leaf) else { return false };
    leaf.subject_alternative_name().ok().flatten().is_some_and(|names| names.value.general_names.contains(name))
}
