//! Tests the choice of the key exchange group. The server's certificate has a P-384 key.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, HandshakeKind, NamedGroup};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::cluster::Cluster;

#[tokio::test]
async fn p384_is_chosen_only_for_clients_without_another_group() {
    let cluster = Cluster::new().await;

    for version in [&TLS12, &TLS13] {
        for (kx_groups, expected) in [
            (vec![X25519, SECP256R1, SECP384R1], NamedGroup::X25519),
            (vec![SECP256R1, SECP384R1], NamedGroup::secp256r1),
            (vec![SECP384R1], NamedGroup::secp384r1),
        ] {
            let provider = CryptoProvider { kx_groups, ..tls_compat::ring_provider() };
            let config = ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&[version]);
            let config = config.unwrap().with_root_certificates(cluster.authority.roots()).with_no_client_auth();

            let tcp = TcpStream::connect(cluster.address).await.unwrap();
            let connector = TlsConnector::from(Arc::new(config));
            let stream = connector.connect("localhost".try_into().unwrap(), tcp).await.unwrap();

            let (_, session) = stream.get_ref();
            assert_eq!(session.negotiated_key_exchange_group().unwrap().name(), expected, "{version:?}");
            assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full), "{version:?}, {expected:?}");
        }
    }
}
