//! Which certificate a client is shown, by the name it asks for (RFC 6066, section 3). Main type: [`Certificates`].

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use routing::{Name, host};
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::server::{ClientHello, ResolvesServerCert, ResolvesServerCertUsingSni};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

use crate::State;
use crate::answer::Client;

/// Why a Secret holds no certificate that can be shown.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// It is no PEM.
    #[error("tls.crt or tls.key is no PEM: {0}")]
    Pem(#[from] rustls_pki_types::pem::Error),
    /// There is none in it.
    #[error("tls.crt holds no certificate")]
    Empty,
    /// Key and certificate do not belong together, or are of an unknown kind.
    #[error("tls.key does not fit: {0}")]
    Key(#[from] rustls::Error),
}

/// Certificates by the Secret they are in.
#[derive(Clone, Debug, Default)]
pub struct Certificates(HashMap<Name, Arc<CertifiedKey>>);

impl Certificates {
    /// Takes one over.
    ///
    /// # Errors
    /// [`CertificateError`]: what was there before stays.
    pub fn put(&mut self, secret: Name, certificate: &[u8], key: &[u8]) -> Result<(), CertificateError> {
        let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<Vec<_>, _>>()?;
        if chain.is_empty() {
            return Err(CertificateError::Empty);
        }
        let certified = CertifiedKey::from_der(chain, PrivateKeyDer::from_pem_slice(key)?, &ring::default_provider())?;
        self.0.insert(secret, Arc::new(certified));
        Ok(())
    }

    /// Forgets one.
    pub fn remove(&mut self, secret: &Name) {
        self.0.remove(secret);
    }

    fn find<'a>(&self, mut wanted: impl Iterator<Item = &'a Name>) -> Option<Arc<CertifiedKey>> {
        wanted.find_map(|secret| self.0.get(secret).cloned())
    }
}

impl State {
    /// The certificate for a host at a port, of a Gateway's own address or of the nodes'.
    pub(crate) fn certificate(&self, gateway: Option<IpAddr>, port: u16, host: &str) -> Option<Arc<CertifiedKey>> {
        let table = self.table.load();
        self.certificates.load().find(table.at(gateway, port)?.certificates(port, host))
    }
}

/// For who asks for nothing known; made when first wanted.
static OWN: LazyLock<Option<Arc<CertifiedKey>>> = LazyLock::new(own);

/// Chooses for one connection.
#[derive(Debug)]
struct Resolver {
    state: Arc<State>,
    gateway: Option<IpAddr>,
    port: u16,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = host::of_authority(hello.server_name().unwrap_or_default());
        self.state.certificate(self.gateway, self.port, &host).or_else(|| OWN.clone())
    }
}

/// A certificate that nobody trusts, as others show one where they have none.
fn own() -> Option<Arc<CertifiedKey>> {
    let made = rcgen::generate_simple_self_signed(["mesh.invalid".to_owned()]).ok()?;
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).ok()?;
    CertifiedKey::from_der(vec![made.cert.der().clone()], key, &ring::default_provider()).ok().map(Arc::new)
}

/// TLS of one socket that listens.
pub(crate) struct Tls {
    state: Arc<State>,
    /// Its copies share the key of tickets, so that sessions are resumed.
    config: ServerConfig,
}

impl Tls {
    pub(crate) fn new(state: Arc<State>) -> Result<Self, rustls::Error> {
        let builder = ServerConfig::builder_with_provider(ring::default_provider().into())
            .with_safe_default_protocol_versions()?;
        let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        config.ticketer = ring::Ticketer::new()?;
        Ok(Self { state, config })
    }

    /// Shows the certificates of the address and port that a client came to.
    pub(crate) fn acceptor(&self, client: &Client) -> TlsAcceptor {
        let mut config = self.config.clone();
        config.cert_resolver =
            Arc::new(Resolver { state: self.state.clone(), gateway: client.gateway, port: client.port });
        Arc::new(config).into()
    }
}
