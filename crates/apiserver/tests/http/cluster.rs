//! A test server on a loopback port, with certificates for it and its clients.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use apiserver::{ApiServer, Config, FrontProxy, Secrets};
use auth::certificate::Revoked;
use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::faulty::Faulty;
use crate::wire::{Connection, Protocol, Tls, http_request};

/// A test CA.
pub(crate) struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    certificate: Certificate,
}

impl TestCa {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "test authority");
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        Self { issuer: Issuer::new(params, key), certificate }
    }

    /// Returns a root store that trusts this CA.
    pub(crate) fn roots(&self) -> Arc<RootCertStore> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.der().clone()).unwrap();
        Arc::new(roots)
    }

    /// Returns the CA certificate in PEM.
    pub(crate) fn pem(&self) -> String {
        self.certificate.pem()
    }

    pub(crate) fn leaf(&self, name: &str, group: &str) -> (Certificate, KeyPair) {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        if !group.is_empty() {
            params.distinguished_name.push(DnType::OrganizationName, group);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }

    /// Returns the secrets for a server that uses this CA.
    pub(crate) fn secrets(&self, revoked: Revoked) -> Secrets {
        let (serving, key) = self.leaf("kube-apiserver", "");
        let (front, front_key) = self.leaf("front-proxy-client", "");
        Secrets {
            serving_chain: vec![serving.der().clone()],
            serving_key: PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
            more_serving: Vec::new(),
            client_roots: vec![self.certificate.der().clone()],
            serving_ca_pem: self.certificate.pem(),
            token_key_pem: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem(),
            more_token_keys_pem: Vec::new(),
            retiring_root: None,
            revoked,
            front_proxy: Some(FrontProxy {
                chain: vec![front.der().clone()],
                key: PrivatePkcs8KeyDer::from(front_key.serialize_der()).into(),
                authority_pem: self.certificate.pem(),
            }),
        }
    }
}

/// A client's identity.
pub(crate) enum ClientIdentity<'a> {
    /// A member of `system:masters`.
    Admin,
    /// No credentials.
    Anonymous,
    /// A user with a certificate from this CA.
    User(&'a TestCa, &'a str),
}

/// A running server.
pub(crate) struct Cluster {
    pub(crate) server: ApiServer,
    pub(crate) storage: Faulty,
    pub(crate) authority: TestCa,
    pub(crate) address: SocketAddr,
    pub(crate) stop: CancellationToken,
    pub(crate) running: JoinHandle<()>,
}

impl Cluster {
    /// Starts a server with the default configuration.
    pub(crate) async fn new() -> Self {
        Self::with(|_| {}).await
    }

    /// Starts a server with a modified configuration and waits until it is ready.
    pub(crate) async fn with(change: impl FnOnce(&mut Config)) -> Self {
        let authority = TestCa::new();
        let secrets = authority.secrets(Revoked::default());
        let mut config = Config::default();
        change(&mut config);
        let storage = Faulty::default();
        let server = ApiServer::new(Arc::new(storage.clone()), config, &secrets).unwrap();
        server.set_dashboard(dashboard::handle);
        server.bootstrap(&authority.certificate.pem()).await.unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let running = tokio::spawn({
            let server = server.clone();
            let stop = stop.clone();
            async move { server.run(listener, mpsc::channel(1).1, stop).await }
        });
        let cluster = Self { server, storage, authority, address, stop, running };
        let mut admin = cluster.admin(Protocol::H1).await;
        while admin.send(http_request("GET /readyz")).await.code != 200 {
            tokio::task::yield_now().await;
        }
        cluster
    }

    /// Connects as the administrator.
    pub(crate) async fn admin(&self, protocol: Protocol) -> Connection {
        self.connect(&ClientIdentity::Admin, protocol).await
    }

    /// Connects with the given identity.
    pub(crate) async fn connect(&self, identity: &ClientIdentity<'_>, protocol: Protocol) -> Connection {
        Connection::new(self.tls(identity, protocol).await, protocol).await
    }

    /// Opens a TLS stream without sending a request.
    pub(crate) async fn tls(&self, identity: &ClientIdentity<'_>, protocol: Protocol) -> Tls<tokio::net::TcpStream> {
        let tcp = tokio::net::TcpStream::connect(self.address).await.unwrap();
        self.over(tcp, identity, protocol).await
    }

    /// Runs the TLS handshake over an existing stream.
    pub(crate) async fn over<S: apiserver::http::listener::Stream>(
        &self,
        stream: S,
        identity: &ClientIdentity<'_>,
        protocol: Protocol,
    ) -> Tls<S> {
        let connector = tokio_rustls::TlsConnector::from(Arc::new(self.client_config(identity, protocol)));
        connector.connect("localhost".try_into().unwrap(), stream).await.unwrap()
    }

    fn client_config(&self, identity: &ClientIdentity<'_>, protocol: Protocol) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.certificate.der().clone()).unwrap();
        let provider = Arc::new(tls_compat::ring_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let builder = builder.with_root_certificates(roots);
        let (certificate, key) = match identity {
            ClientIdentity::Anonymous => return with_alpn(builder.with_no_client_auth(), protocol),
            ClientIdentity::Admin => self.authority.leaf("admin", "system:masters"),
            ClientIdentity::User(authority, name) => authority.leaf(name, ""),
        };
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        with_alpn(builder.with_client_auth_cert(vec![certificate.der().clone()], key).unwrap(), protocol)
    }
}

fn with_alpn(mut config: ClientConfig, protocol: Protocol) -> ClientConfig {
    config.alpn_protocols = vec![protocol.alpn().to_vec()];
    config
}
