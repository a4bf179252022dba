//! The certificates of the hosts and the clients.

use std::sync::Arc;

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, CertifiedKey, DnType, IsCa, KeyPair};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::PrivateKeyDer;

use crate::ingress::case::{ClientCertificate, Protocol, Request};
use crate::ingress::fixtures::{MARKER_SET, domain};

pub(crate) struct Certificates {
    /// For every set's domain and the names directly below it.
    pub(crate) hosts: CertifiedKey<KeyPair>,
    /// The CA that `auth-tls-secret` names, as PEM.
    pub(crate) client_ca: String,
    anonymous: ClientConfig,
    trusted: ClientConfig,
    untrusted: ClientConfig,
}

impl Certificates {
    pub(crate) fn generate() -> Result<Self> {
        let names = (1..=MARKER_SET).flat_map(|set| [domain(set), format!("*.{}", domain(set))]);
        let client_ca = new_ca("trusted")?;

        Ok(Self {
            hosts: rcgen::generate_simple_self_signed(Vec::from_iter(names))?,
            client_ca: client_ca.pem(),
            anonymous: tls_compat::insecure::builder().with_no_client_auth(),
            trusted: new_client(&client_ca)?,
            untrusted: new_client(&new_ca("untrusted")?)?,
        })
    }

    /// Whether the hosts' certificate is valid for a name in a set's domain.
    pub(crate) fn cover(name: &str) -> bool {
        name.split('.').count() <= 3
    }

    pub(crate) fn client_config(&self, request: &Request) -> Arc<ClientConfig> {
        let mut config = match request.certificate {
            None => self.anonymous.clone(),
            Some(ClientCertificate::Trusted) => self.trusted.clone(),
            Some(ClientCertificate::Untrusted) => self.untrusted.clone(),
        };

        config.alpn_protocols = vec![if request.protocol == Protocol::Http2 { "h2" } else { "http/1.1" }.into()];
        // A resumed session would make a case depend on earlier rounds.
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }
}

fn new_ca(name: &str) -> Result<CertifiedIssuer<'static, KeyPair>> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);

    Ok(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?)
}

fn new_client(ca: &CertifiedIssuer<KeyPair>) -> Result<ClientConfig> {
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(["ann.test".to_owned()])?.signed_by(&key, ca)?;

    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    Ok(tls_compat::insecure::builder().with_client_auth_cert(vec![certificate.der().clone()], key)?)
}
