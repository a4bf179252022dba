//! Administrator access to a cluster over TLS, using the client certificate from a kubeconfig.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use base64::Engine;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ClientConnection, RootCertStore, SignatureScheme};

/// The trusted CA and client identity. Valid for every server of the cluster.
#[derive(Clone, Debug)]
pub struct Access {
    config: Arc<ClientConfig>,
    /// The server address in the kubeconfig.
    pub server: SocketAddr,
    /// The kubeconfig's `tls-server-name`.
    server_name: Option<ServerName<'static>>,
}

impl Access {
    /// Parses a kubeconfig with a client certificate.
    ///
    /// # Errors
    /// Fails if a field is missing or is not valid PEM.
    pub fn new(kubeconfig: &str) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(ca_certificate(kubeconfig)?)?;
        let chain = CertificateDer::pem_slice_iter(&decoded(kubeconfig, "client-certificate-data: ")?)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| anyhow!("the client certificate is not valid PEM: {error:?}"))?;
        let key = PrivateKeyDer::from_pem_slice(&decoded(kubeconfig, "client-key-data: ")?);
        let key = key.map_err(|error| anyhow!("the client key is not valid PEM: {error:?}"))?;
        let provider = Arc::new(tls_compat::ring_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let config = Arc::new(config.with_root_certificates(roots).with_client_auth_cert(chain, key)?);
        let server = field(kubeconfig, "server: https://")?.parse().context("the server is not an address and port")?;
        let server_name =
            field(kubeconfig, "tls-server-name: ").ok().map(|name| name.to_owned().try_into()).transpose()?;
        Ok(Self { config, server, server_name })
    }

    /// Returns the access of a client that trusts the same CA, but has no certificate.
    #[must_use]
    pub fn without_certificate(&self) -> Self {
        let mut config = ClientConfig::clone(&self.config);
        config.client_auth_cert_resolver = Arc::new(NoCertificate);
        // A resumed session would keep the certificate's identity.
        config.resumption = Resumption::disabled();

        Self { config: Arc::new(config), ..self.clone() }
    }

    /// Returns the TLS configuration, for a client other than [`crate::Connection`].
    pub fn tls_config(&self) -> &ClientConfig {
        &self.config
    }

    /// Creates a TLS session for the server at this address.
    ///
    /// # Errors
    /// Fails if TLS cannot be set up.
    pub(crate) fn session(&self, server: IpAddr) -> Result<ClientConnection> {
        Ok(ClientConnection::new(self.config.clone(), self.server_name.clone().unwrap_or_else(|| server.into()))?)
    }
}

#[derive(Debug)]
struct NoCertificate;

impl ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

/// Returns the CA certificate in a kubeconfig.
pub(crate) fn ca_certificate(kubeconfig: &str) -> Result<CertificateDer<'static>> {
    let pem = decoded(kubeconfig, "certificate-authority-data: ")?;
    CertificateDer::from_pem_slice(&pem).map_err(|error| anyhow!("the CA is not valid PEM: {error:?}"))
}

fn decoded(kubeconfig: &str, name: &str) -> Result<Vec<u8>> {
    Ok(base64::engine::general_purpose::STANDARD.decode(field(kubeconfig, name)?)?)
}

fn field<'a>(kubeconfig: &'a str, name: &str) -> Result<&'a str> {
    let rest =
        kubeconfig.lines().find_map(|line| line.trim().strip_prefix("- ").unwrap_or(line.trim()).strip_prefix(name));
    rest.map(|value| value.trim().trim_matches('"')).with_context(|| format!("no {name:?} in the kubeconfig"))
}
