//! Test API servers with an in-memory store.

use std::sync::Arc;

use apiserver::{ApiServer, Client, Config, Secrets};
use auth::User;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use store::{MemoryStorage, State};

/// Returns a bootstrapped server and an administrator's client.
pub(crate) async fn cluster() -> (ApiServer, Client) {
    cluster_on(&MemoryStorage::new(State::default()), Config::default()).await
}

/// Like [`cluster`], on an existing store.
pub(crate) async fn cluster_on(storage: &MemoryStorage, config: Config) -> (ApiServer, Client) {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec!["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
    let secrets = Secrets {
        serving_chain: vec![certificate.der().clone()],
        serving_key: PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
        more_serving: Vec::new(),
        client_roots: vec![certificate.der().clone()],
        serving_ca_pem: certificate.pem(),
        token_key_pem: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem(),
        more_token_keys_pem: Vec::new(),
        retiring_root: None,
        revoked: Default::default(),
        front_proxy: None,
    };
    let server = ApiServer::new(Arc::new(storage.clone()), config, &secrets).unwrap();
    server.bootstrap(&certificate.pem()).await.unwrap();
    let admin = server.client().as_user(User::new("admin", &["system:masters"]), "test");
    (server, admin)
}
