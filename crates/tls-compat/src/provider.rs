//! A rustls provider that adds the missing kinds of ECDSA to `ring`.

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{PrivateKeyDer, SignatureVerificationAlgorithm};
use rustls::sign::SigningKey;
use rustls::{Error, SignatureScheme};

use crate::ecdsa::{P256_SHA512, P384_SHA512, P521_SHA256, P521_SHA384, P521_SHA512, P521Key};

type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

/// In TLS 1.3, a scheme means its first algorithm. In TLS 1.2, it names only the hash, and allows any curve.
static ADDED: [(SignatureScheme, Algorithms); 3] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, &[&P521_SHA256]),
    (SignatureScheme::ECDSA_NISTP384_SHA384, &[&P521_SHA384]),
    (SignatureScheme::ECDSA_NISTP521_SHA512, &[&P521_SHA512, &P384_SHA512, &P256_SHA512]),
];

/// Returns the provider of `ring`, which is Mesh's only cryptography library for TLS. Servers use
/// [`ServerConfigs`](crate::ServerConfigs).
#[must_use]
#[expect(deprecated, reason = "it lacks post-quantum key exchange, as the threat model says")]
pub fn ring_provider() -> CryptoProvider {
    // A client sends a key share for its first group. By default that is P-384, which is the slowest.
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1, ring::kx_group::SECP384R1];
    CryptoProvider { kx_groups, ..ring::default_provider() }
}

/// Returns the provider for connections on which either certificate comes from a user.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let base = ring_provider();
        let signature_verification_algorithms = extended(base.signature_verification_algorithms);
        Arc::new(CryptoProvider { signature_verification_algorithms, key_provider: &Keys, ..base })
    });
    PROVIDER.clone()
}

#[expect(clippy::disallowed_methods, reason = "the provider is built once")]
fn extended(base: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    let mut all = base.all.to_vec();
    let mut mapping = base.mapping.to_vec();
    for (scheme, added) in ADDED {
        all.extend(added);
        match mapping.iter_mut().find(|(known, _)| *known == scheme) {
            Some((_, algorithms)) => *algorithms = [algorithms, added].concat().leak(),
            None => mapping.push((scheme, added)),
        }
    }

    // rustls needs static slices. This runs once per process, so the leak is bounded.
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
}

#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        ring::sign::any_supported_type(&der).or_else(|error| Ok(Arc::new(P521Key::parse(&der).ok_or(error)?) as _))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::client::danger::ServerCertVerifier;
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
    use rustls::version::{TLS12, TLS13};
    use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

    use super::*;
    use crate::BundleVerifier;

    fn name() -> ServerName<'static> {
        "own.default.svc".try_into().unwrap()
    }

    /// The file has a CA and its leaf for each added algorithm, made with OpenSSL.
    #[test]
    fn verifies_certificates_of_each_added_algorithm() {
        let all: Vec<_> =
            CertificateDer::pem_slice_iter(include_bytes!("../testdata/ecdsa-chains.pem")).flatten().collect();
        assert_eq!(all.len(), 10);
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        // All CAs have the same name, so only the signature tells them apart.
        for (issuer, trusted) in (0..5).flat_map(|issuer| (0..5).map(move |trusted| (issuer, trusted))) {
            let verifier = BundleVerifier::new(vec![all[2 * trusted].clone()]);
            let result = verifier.verify_server_cert(&all[2 * issuer + 1], &[], &name(), &[], now);
            assert_eq!(result.is_ok(), issuer == trusted, "{issuer} under {trusted}: {result:?}");
        }
    }

    /// The file has a self-signed certificate, and its key as SEC1 and as PKCS#8.
    #[test]
    fn completes_handshakes_with_a_p521_key() {
        let pem = include_bytes!("../testdata/p521.pem");
        let chain = vec![CertificateDer::from_pem_slice(pem).unwrap()];
        let mut keys = PrivateKeyDer::pem_slice_iter(pem).flatten();
        for version in [&TLS12, &TLS13] {
            let server = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
            let server = server.with_no_client_auth().with_single_cert(chain.clone(), keys.next().unwrap()).unwrap();
            let client = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
            let verifier = Arc::new(BundleVerifier::new(chain.clone()));
            let client = client.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
            let mut sender = Connection::from(ClientConnection::new(client.into(), name()).unwrap());
            let mut receiver = Connection::from(ServerConnection::new(server.into()).unwrap());
            while sender.wants_write() {
                let mut bytes = Vec::new();
                sender.write_tls(&mut bytes).unwrap();
                receiver.read_tls(&mut bytes.as_slice()).unwrap();
                receiver.process_new_packets().unwrap();
                std::mem::swap(&mut sender, &mut receiver);
            }
            assert!(!sender.is_handshaking() && !receiver.is_handshaking(), "{version:?}");
        }
    }
}
