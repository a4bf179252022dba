//! Tests the choice of the key exchange group.

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::{ClientConfig, HandshakeKind, NamedGroup};
use tokio_rustls::TlsConnector;

use super::*;

#[tokio::test]
async fn p384_is_chosen_only_for_clients_without_another_group() {
    let proxy = Proxy::default();
    let port = free().await;
    let secret = Name::new("d", "tls");
    let listener =
        Listener { port, protocol: Protocol::Https, certificates: vec![secret.clone()], ..Listener::default() };
    let source = Source { listeners: vec![listener], ..Source::default() };
    assert!(proxy.set_table(Table::new([("one", &source)]), &none()).await.is_empty());

    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    let certificate = rcgen::CertificateParams::new(["a.test".to_owned()]).unwrap().self_signed(&key).unwrap();
    let mut certificates = Certificates::default();
    certificates.put(secret, certificate.pem().as_bytes(), key.serialize_pem().as_bytes()).unwrap();
    proxy.set_certificates(certificates);
    let verifier = Arc::new(tls_compat::BundleVerifier::new(vec![certificate.der().clone()]));

    for (kx_groups, expected) in [
        (vec![X25519, SECP256R1, SECP384R1], NamedGroup::X25519),
        (vec![SECP256R1, SECP384R1], NamedGroup::secp256r1),
        (vec![SECP384R1], NamedGroup::secp384r1),
    ] {
        let provider = CryptoProvider { kx_groups, ..tls_compat::ring_provider() };
        let config = ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions();
        let config = config.unwrap().dangerous().with_custom_certificate_verifier(verifier.clone());

        let tcp = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
        let stream = connector.connect("a.test".try_into().unwrap(), tcp).await.unwrap();

        let (_, session) = stream.get_ref();
        assert_eq!(session.negotiated_key_exchange_group().unwrap().name(), expected);
        assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full), "{expected:?}");
    }
}
