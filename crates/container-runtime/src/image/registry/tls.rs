//! Reads a registry's CA and client certificate files.

use std::io;
use std::path::Path;
use std::sync::Arc;

use http_client::{Tls, Trust};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::hosts::{ClientIdentity, TlsSettings};

pub(super) fn load(settings: &TlsSettings) -> io::Result<Tls> {
    let mut cas = Vec::new();
    for file in &settings.ca_files {
        cas.extend(certificates(file)?);
    }
    let trust = if settings.skip_verify { Trust::Unverified } else { Trust::SystemAnd(cas) };

    let identity = match &settings.identity {
        Some(ClientIdentity { certificate, key }) => {
            Some(Arc::new(identity(certificate, key.as_ref().unwrap_or(certificate))?))
        }
        None => None,
    };

    Ok(Tls { trust, identity, server_name: None })
}

fn identity(certificate: &Path, key: &Path) -> io::Result<CertifiedKey> {
    let key = PrivateKeyDer::from_pem_file(key).map_err(|error| named(key, &error))?;
    tls_compat::certified_key(certificates(certificate)?, key).map_err(|error| named(certificate, &error))
}

fn certificates(file: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    read.map_err(|error| named(file, &error))
}

fn named(file: &Path, error: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {error}", file.display()))
}
