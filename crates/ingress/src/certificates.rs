//! Selects the TLS certificate by SNI (RFC 6066, section 3).

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use ingress_core::options::{BackendTls, ClientCa};
use ingress_core::{Name, host};
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, ResolvesServerCert, ResolvesServerCertUsingSni};
use rustls::sign::CertifiedKey;
use rustls::{NamedGroup, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tls_compat::ServerConfigs;

use crate::body::Error;
use crate::handler::Client;
use crate::pool::tls::ClientTls;
use crate::{State, client_certificates};

/// Why a Secret's certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The data is not valid PEM.
    #[error("tls.crt or tls.key is not valid PEM: {0}")]
    Pem(#[from] rustls_pki_types::pem::Error),
    /// There is no certificate.
    #[error("tls.crt contains no certificate")]
    Empty,
    /// The key does not match the certificate or has an unsupported type.
    #[error("tls.key is unsupported or does not match the certificate: {0}")]
    Key(#[from] rustls::Error),
}

/// Certificates by Secret name.
#[derive(Clone, Debug, Default)]
pub struct Certificates(HashMap<Name, Arc<CertifiedKey>>);

impl Certificates {
    /// Adds or replaces a Secret's certificate.
    ///
    /// # Errors
    /// After a [`CertificateError`], the previous certificate stays in use.
    pub fn put(&mut self, secret: Name, certificate: &[u8], key: &[u8]) -> Result<(), CertificateError> {
        let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<Vec<_>, _>>()?;
        if chain.is_empty() {
            return Err(CertificateError::Empty);
        }

        let certified = tls_compat::certified_key(chain, PrivateKeyDer::from_pem_slice(key)?)?;
        self.0.insert(secret, Arc::new(certified));
        Ok(())
    }

    /// Removes a Secret's certificate.
    pub fn remove(&mut self, secret: &Name) {
        self.0.remove(secret);
    }

    fn find<'a>(&self, mut candidates: impl Iterator<Item = &'a Name>) -> Option<Arc<CertifiedKey>> {
        candidates.find_map(|secret| self.0.get(secret).cloned())
    }
}

impl State {
    /// Returns the certificate for a host and port, on a Gateway's dedicated address or on the nodes' addresses.
    pub(crate) fn certificate(&self, gateway: Option<IpAddr>, port: u16, host: &str) -> Option<Arc<CertifiedKey>> {
        let table = self.table.load();
        self.certificates.load().find(table.at(gateway, port)?.certificates(port, host))
    }

    /// Completes a backend's TLS settings with the client certificate that they name.
    pub(crate) fn client_tls(&self, settings: &Arc<BackendTls>) -> Result<ClientTls, Error> {
        let load = |secret| self.certificates.load().0.get(secret).cloned().ok_or("the client certificate is unusable");
        let identity = settings.client_certificate.as_ref().map(load).transpose()?;

        Ok(ClientTls { settings: settings.clone(), identity })
    }
}

/// The fallback certificate for unknown hosts, generated on first use.
static FALLBACK: LazyLock<Option<Arc<CertifiedKey>>> = LazyLock::new(self_signed);

/// Selects the certificate for one connection.
#[derive(Debug)]
struct Resolver {
    state: Arc<State>,
    gateway: Option<IpAddr>,
    port: u16,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = host::of_authority(hello.server_name().unwrap_or_default());
        self.state.certificate(self.gateway, self.port, &host).or_else(|| FALLBACK.clone())
    }
}

/// Generates a self-signed fallback certificate, as other ingress controllers do.
fn self_signed() -> Option<Arc<CertifiedKey>> {
    // Any client can trigger a handshake with this key, and P-256 signs several times faster than the default curve.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
    let certificate = rcgen::CertificateParams::new(["mesh.invalid".to_owned()]).ok()?.self_signed(&key).ok()?;

    let key = PrivateKeyDer::try_from(key.serialize_der()).ok()?;
    CertifiedKey::from_der(vec![certificate.der().clone()], key, &tls_compat::ring_provider()).ok().map(Arc::new)
}

/// The TLS configuration of one listener.
pub(crate) struct Tls {
    state: Arc<State>,
    /// Requests no client certificate. Each configuration has its own session ticket key, which its clones share.
    without_client_auth: ServerConfigs,
    with_client_auth: ServerConfigs,
}

/// What a handshake asks of the client.
pub(crate) enum Handshake {
    /// HTTP without a certificate.
    Anonymous,
    /// HTTP with any certificate or none. Each request checks it.
    Requesting,
    /// HTTP with a certificate from this CA.
    Requiring(Arc<ClientCa>),
    /// Any protocol, without a certificate.
    Stream,
}

impl Tls {
    pub(crate) fn new(state: Arc<State>) -> Result<Self, rustls::Error> {
        let with_tickets = |verifier: Arc<dyn ClientCertVerifier>| {
            ServerConfigs::new(move |provider| {
                let mut config = http_config(provider, verifier.clone())?;
                config.ticketer = ring::Ticketer::new()?;
                Ok::<_, rustls::Error>(config)
            })
        };

        Ok(Self {
            state,
            without_client_auth: with_tickets(Arc::new(NoClientAuth))?,
            with_client_auth: with_tickets(tls_compat::accept_any_client(&tls_compat::provider()))?,
        })
    }

    /// Returns the configuration with the certificates for the address and port that the client connected to.
    pub(crate) fn config(
        &self,
        client: &Client,
        name: Option<&str>,
        groups: &[NamedGroup],
        handshake: &Handshake,
    ) -> Result<Arc<ServerConfig>, rustls::Error> {
        let mut config = match handshake {
            Handshake::Anonymous | Handshake::Stream => ServerConfig::clone(self.without_client_auth.select(groups)),
            Handshake::Requesting => ServerConfig::clone(self.with_client_auth.select(groups)),
            Handshake::Requiring(ca) => {
                let shared = self.with_client_auth.select(groups);
                let verifier = client_certificates::verifier(ca, clock::unix_seconds())?;

                let mut config = http_config(shared.crypto_provider().clone(), verifier)?;
                // A resumed session skips the verifier, but each request checks the certificate again.
                config.ticketer = shared.ticketer.clone();
                config
            }
        };
        if matches!(handshake, Handshake::Stream) {
            config.alpn_protocols.clear();
        }

        let gateway = name.map_or(client.gateway, |name| client.table_address(&self.state.table.load(), name));
        config.cert_resolver = Arc::new(Resolver { state: self.state.clone(), gateway, port: client.port });
        Ok(Arc::new(config))
    }
}

fn http_config(
    provider: Arc<CryptoProvider>,
    verifier: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions()?.with_client_cert_verifier(verifier);

    let mut config = builder.with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}
