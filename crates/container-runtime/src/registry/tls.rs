//! The TLS configuration for registries.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SingleCertAndKey;
use tls_compat::BundleVerifier;

use super::hosts::TlsSettings;

/// Builds the TLS client configuration for a host. It trusts `roots` and the host's CA files.
pub(super) fn config(mut roots: Vec<CertificateDer<'static>>, trust: &TlsSettings) -> io::Result<ClientConfig> {
    for file in &trust.ca_files {
        roots.extend(certificates(file)?);
    }
    let builder = match trust.skip_verify {
        true => tls_insecure::builder(),
        false => {
            let provider = tls_compat::provider();
            let builder = ClientConfig::builder_with_details(provider, clock::for_tls());
            let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
            builder.dangerous().with_custom_certificate_verifier(Arc::new(BundleVerifier::new(roots)))
        }
    };
    let Some((certificate, key)) = &trust.identity else { return Ok(builder.with_no_client_auth()) };
    let key = key.as_ref().unwrap_or(certificate);
    let own = PrivateKeyDer::from_pem_file(key).map_err(|error| named(key, &error))?;
    let own = tls_compat::certified_key(certificates(certificate)?, own).map_err(|error| named(certificate, &error))?;
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))))
}

fn certificates(file: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    read.map_err(|error| named(file, &error))
}

fn named(file: &Path, error: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {error}", file.display()))
}
