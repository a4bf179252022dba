//! A TLS client configuration that accepts any server certificate. It protects against eavesdropping but not against a
//! man in the middle.
//!
//! It is used for probes, which only check that a server responds, for the pod proxy, because pod certificates are not
//! signed by a known CA, and for registries that an administrator has configured to skip verification.

use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ConfigBuilder, DigitallySignedStruct, SignatureScheme};

/// Returns the client configuration, with no client certificate and no ALPN protocols.
#[must_use]
pub fn client() -> Arc<ClientConfig> {
    Arc::new(builder().with_no_client_auth())
}

/// Returns a builder for clients that may add a client certificate.
///
/// # Panics
/// Never panics, because the provider has cipher suites for its default protocol versions.
#[must_use]
pub fn builder() -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let provider = Arc::new(crate::ring_provider());
    let mut schemes = provider.signature_verification_algorithms.supported_schemes();
    // No signature is verified, so the server may also have a key that the provider does not support.
    schemes.push(SignatureScheme::ECDSA_NISTP521_SHA512);
    ClientConfig::builder_with_details(provider, clock::for_tls())
        .with_safe_default_protocol_versions()
        .expect("the provider has cipher suites for its default protocol versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(schemes)))
}

#[derive(Debug)]
struct AcceptAnyCertificate(Vec<SignatureScheme>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
