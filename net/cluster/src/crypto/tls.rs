//! TLS 1.3 between nodes. A peer is identified by its key, whose possession the handshake proves (RFC 8446 §4.4.3).
//! Validity periods and names are not checked.
//!
//! A client expects one pinned key, or a pinned CA when joining. A server completes the handshake with any key and then
//! authorizes it against the peer table. Session resumption is disabled, so every connection is authenticated.

use std::any::Any;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, CipherSuite, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};

use crate::crypto::ca::is_signed_by;
use crate::crypto::cipher::Cipher;
use crate::crypto::key;
use crate::{KeyFingerprint, KeyPairP256, Protocol};
use join_token::CaHash;

/// Sent as the SNI because TLS needs one. No certificate is checked against it.
pub const SERVER_NAME: &str = "node.mesh.internal";

/// The ALPN IDs of connections for a single exchange. Add a protocol's next version above its current one.
const ALPN: &[(Protocol, &[u8])] =
    &[(Protocol::Join, b"mesh/join/1"), (Protocol::Rpc, b"mesh/rpc/1"), (Protocol::Link, b"mesh/link/1")];

/// The ALPN IDs of pooled connections and tunnels, where one [`crate::liveness`] signal replaces keep-alives and the idle
/// timeout. A pooled RPC connection also offers version 1, to recognize an [`crate::outdated`] member.
const MONITORED_ALPN: &[(Protocol, &[u8])] = &[
    (Protocol::Raft, b"mesh/raft/2"),
    (Protocol::Rpc, b"mesh/rpc/2"),
    (Protocol::Pipe, b"mesh/pipe/2"),
    (Protocol::Pods, b"mesh/pods/2"),
];

/// Returns all ALPN IDs of these protocols, in order of preference.
fn alpn_ids(protocols: &[Protocol]) -> Vec<Vec<u8>> {
    let entries = MONITORED_ALPN.iter().chain(ALPN);
    entries.filter(|(protocol, _)| protocols.contains(protocol)).map(|(_, alpn)| alpn.to_vec()).collect()
}

/// The protocols of the control endpoint.
pub(crate) const CONTROL: &[Protocol] = &[Protocol::Join, Protocol::Raft, Protocol::Rpc, Protocol::Pipe];

/// The protocols of the overlay endpoint.
pub const PODS: &[Protocol] = &[Protocol::Pods];

/// An error from building a TLS configuration.
#[derive(Debug, thiserror::Error)]
#[error("cannot build a TLS configuration from the node's certificate and key")]
pub struct TlsError(#[source] Box<dyn std::error::Error + Send + Sync>);

impl TlsError {
    pub(crate) fn new(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self(Box::new(error))
    }
}

/// This node's certificate chain and key. They can be replaced while connections are open.
#[derive(Debug)]
pub struct Credentials {
    certified: ArcSwap<CertifiedKey>,
    /// A connection uses ChaCha20 if either end prefers it.
    cipher: Cipher,
}

impl Credentials {
    /// Takes a DER chain, leaf first, and the leaf's key.
    pub fn new(chain: Vec<Vec<u8>>, key: &KeyPairP256) -> Result<Arc<Self>, TlsError> {
        Self::with_cipher(chain, key, Cipher::fastest())
    }

    /// Like [`Credentials::new`], for handshakes that prefer `cipher`.
    pub fn with_cipher(chain: Vec<Vec<u8>>, key: &KeyPairP256, cipher: Cipher) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(Self { certified: ArcSwap::from_pointee(certified(chain, key)?), cipher }))
    }

    /// Uses another chain for new handshakes.
    pub(crate) fn replace(&self, chain: Vec<Vec<u8>>, key: &KeyPairP256) -> Result<(), TlsError> {
        self.certified.store(Arc::new(certified(chain, key)?));
        Ok(())
    }
}

fn certified(chain: Vec<Vec<u8>>, key: &KeyPairP256) -> Result<CertifiedKey, TlsError> {
    let key = PrivateKeyDer::Pkcs8(key.to_pkcs8().into());
    let key = ring::sign::any_ecdsa_type(&key).map_err(TlsError::new)?;

    let certified = CertifiedKey::new(chain.into_iter().map(CertificateDer::from).collect(), key);
    certified.keys_match().map_err(TlsError::new)?;
    Ok(certified)
}

impl ResolvesServerCert for Credentials {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.certified.load_full())
    }
}

impl ResolvesClientCert for Credentials {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.certified.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The server identity that a client expects.
#[derive(Clone, Debug)]
pub enum Expect {
    /// The member with this key.
    Key(KeyFingerprint),
    /// A node certified by the CA with this key hash. The cell receives the hash that the server presented.
    Authority(CaHash, Arc<Mutex<Option<CaHash>>>),
    /// Any key. The caller must authenticate the server afterwards, as [`crate::join::probe`] does.
    Anyone,
}

impl Expect {
    /// Returns whether a server's chain has the expected identity. `others` are the certificates after the leaf.
    fn is_met(&self, leaf: &[u8], others: &[CertificateDer<'_>]) -> bool {
        match self {
            Self::Key(key) => key::of_certificate(leaf) == Some(*key),
            Self::Anyone => key::of_certificate(leaf).is_some(),
            Self::Authority(expected, presented_cell) => {
                let authority = others.first().map_or(&[][..], |der| der.as_ref());
                // rustls reports only that verification failed. The hash lets the caller say that this is another
                // cluster.
                let presented = key::of_certificate(authority).map(|key| CaHash::of(&key));
                *presented_cell.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = presented;

                presented == Some(*expected) && is_signed_by(leaf, authority)
            }
        }
    }
}

/// Checks a server against [`Expect`].
#[derive(Debug)]
struct ServerCheck(Expect, Arc<CryptoProvider>);

/// Accepts every client that proves possession of its key.
#[derive(Debug)]
struct ClientCheck(Arc<CryptoProvider>);

impl ServerCertVerifier for ServerCheck {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.0.is_met(leaf, others) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("QUIC has no TLS 1.2".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signature, &self.1.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.1.signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for ClientCheck {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match key::of_certificate(leaf) {
            Some(_) => Ok(ClientCertVerified::assertion()),
            None => Err(CertificateError::BadEncoding.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("QUIC has no TLS 1.2".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Returns a provider that lists the preferred cipher suite first.
fn provider(cipher: Cipher, protocols: &[Protocol]) -> Arc<CryptoProvider> {
    let preferred = match cipher {
        Cipher::ChaCha20 => CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
        // AES-256 would cost a fifth of the throughput.
        Cipher::Aes if protocols == PODS => CipherSuite::TLS13_AES_128_GCM_SHA256,
        Cipher::Aes => CipherSuite::TLS13_AES_256_GCM_SHA384,
    };

    #[expect(deprecated, reason = "it lacks post-quantum key exchange, as the threat model says")]
    let mut provider = ring::default_provider();

    // rustls would otherwise choose P-384, which is several times slower. Every release supports X25519.
    provider.kx_groups = vec![ring::kx_group::X25519];

    // `false` sorts first, and the sort is stable, so the other suites keep their order.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != preferred);
    Arc::new(provider)
}

/// Builds the client configuration for one handshake.
pub(crate) fn client(
    credentials: Arc<Credentials>,
    protocol: Protocol,
    expect: Expect,
) -> Result<QuicClientConfig, TlsError> {
    QuicClientConfig::try_from(client_over_tcp(credentials, protocol, expect)?).map_err(TlsError::new)
}

/// Like [`client`], without QUIC.
pub(crate) fn client_over_tcp(
    credentials: Arc<Credentials>,
    protocol: Protocol,
    expect: Expect,
) -> Result<ClientConfig, TlsError> {
    let provider = provider(credentials.cipher, &[protocol]);
    let mut config = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .map_err(TlsError::new)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerCheck(expect, provider)))
        .with_client_cert_resolver(credentials);

    config.resumption = Resumption::disabled();
    config.alpn_protocols =
        ALPN.iter().filter(|(listed, _)| *listed == protocol).map(|(_, alpn)| alpn.to_vec()).collect();
    Ok(config)
}

/// Builds the client configuration for a pooled connection or a tunnel.
pub fn monitored_client(
    credentials: Arc<Credentials>,
    protocol: Protocol,
    expect: Expect,
) -> Result<QuicClientConfig, TlsError> {
    let mut config = client_over_tcp(credentials, protocol, expect)?;
    config.alpn_protocols = alpn_ids(&[protocol]);
    QuicClientConfig::try_from(config).map_err(TlsError::new)
}

/// Builds the server configuration for the `offered` protocols.
pub fn server(credentials: Arc<Credentials>, offered: &[Protocol]) -> Result<QuicServerConfig, TlsError> {
    QuicServerConfig::try_from(server_over_tcp(credentials, offered)?).map_err(TlsError::new)
}

/// Like [`server`], without QUIC.
pub(crate) fn server_over_tcp(credentials: Arc<Credentials>, offered: &[Protocol]) -> Result<ServerConfig, TlsError> {
    let cipher = credentials.cipher;
    let provider = provider(cipher, offered);
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])
        .map_err(TlsError::new)?
        .with_client_cert_verifier(Arc::new(ClientCheck(provider)))
        .with_cert_resolver(credentials);

    // A server with AES instructions follows the client, which may lack them.
    config.ignore_client_order = cipher == Cipher::ChaCha20;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = alpn_ids(offered);
    Ok(config)
}

/// Returns the protocol negotiated in a completed handshake.
pub(crate) fn negotiated_protocol(handshake: Option<Box<dyn Any>>) -> Option<Protocol> {
    let agreed = handshake?.downcast::<HandshakeData>().ok()?.protocol?;
    MONITORED_ALPN.iter().chain(ALPN).find(|(_, alpn)| *alpn == agreed).map(|(protocol, _)| *protocol)
}

/// Returns whether both ends of a completed handshake monitor the connection.
pub(crate) fn is_monitored(handshake: Option<Box<dyn Any>>) -> bool {
    let agreed = handshake.and_then(|data| data.downcast::<HandshakeData>().ok()?.protocol);
    agreed.is_some_and(|agreed| MONITORED_ALPN.iter().any(|(_, alpn)| *alpn == agreed))
}

impl Credentials {
    /// Returns the key of the CA that signed this node's certificate.
    pub(crate) fn authority(&self) -> Option<KeyFingerprint> {
        key::of_certificate(self.certified.load().cert.get(1)?)
    }

    /// Returns whether this node's CA also signed the peer's certificate.
    pub(crate) fn shares_ca_with(&self, identity: Option<Box<dyn Any>>) -> bool {
        let Some(peer_chain) = peer_chain(identity) else { return false };
        let Some(peer_leaf) = peer_chain.first() else { return false };

        match self.certified.load().cert.as_slice() {
            [_leaf, authority, ..] => is_signed_by(peer_leaf, authority),
            _ => false,
        }
    }
}

/// Returns the peer's authenticated key after a completed handshake.
pub fn peer_key(identity: Option<Box<dyn Any>>) -> Option<KeyFingerprint> {
    key::of_certificate(peer_chain(identity)?.first()?)
}

fn peer_chain(identity: Option<Box<dyn Any>>) -> Option<Vec<CertificateDer<'static>>> {
    identity?.downcast().ok().map(|chain| *chain)
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, ServerConnection};

    use super::*;
    use crate::Identity;

    fn negotiate(dialer: Cipher, listener: Cipher) -> CipherSuite {
        let identity = Identity::ephemeral(&mut rand::rng()).unwrap();
        let certificate = rcgen::CertificateParams::default().self_signed(identity.key().inner()).unwrap();
        let credentials =
            |cipher| Credentials::with_cipher(vec![certificate.der().to_vec()], identity.key(), cipher).unwrap();

        let config = client_over_tcp(credentials(dialer), Protocol::Pods, Expect::Key(identity.fingerprint())).unwrap();
        let mut client = ClientConnection::new(Arc::new(config), SERVER_NAME.try_into().unwrap()).unwrap();
        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();

        let config = server_over_tcp(credentials(listener), PODS).unwrap();
        let mut server = ServerConnection::new(Arc::new(config)).unwrap();
        server.read_tls(&mut hello.as_slice()).unwrap();
        server.process_new_packets().unwrap();
        server.negotiated_cipher_suite().unwrap().suite()
    }

    #[test]
    fn uses_chacha20_if_either_end_prefers_it() {
        assert_eq!(negotiate(Cipher::Aes, Cipher::Aes), CipherSuite::TLS13_AES_128_GCM_SHA256);
        assert_eq!(negotiate(Cipher::Aes, Cipher::ChaCha20), CipherSuite::TLS13_CHACHA20_POLY1305_SHA256);
        assert_eq!(negotiate(Cipher::ChaCha20, Cipher::Aes), CipherSuite::TLS13_CHACHA20_POLY1305_SHA256);
    }
}
