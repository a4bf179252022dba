//! The cluster's CAs and signing key. They are created at bootstrap, stored encrypted with the cluster key, and
//! decrypted by voters. During a rotation the new ones are stored next to the old, and both are trusted.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use self::kubeconfig_contexts::KubeconfigCluster;
use apiserver::credentials::issued::AuthorityIds;
use apiserver::http::tls::{self, TlsError};
use auth::certificate::{Certificate, key_id};
pub use kubeconfig::KubeconfigUser;
use membership_core::{NodeId, keys, trust};
use net_cluster::ca::{Ca, CaError, CaKind, Profile, San};
use net_cluster::seal::{OpenError, SealKey};
use net_cluster::{KeyError, KeyPairP256};
use rustls_pki_types::UnixTime;
use store::View;

mod kubeconfig;
mod kubeconfig_contexts;
use crate::handles::feed::SETTLED_SECONDS;

/// Validity of certificates issued to API clients and servers. Server certificates are reissued at each start and after
/// half this time.
pub const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);

/// DNS names per API server certificate, at most 32 KiB. Clients accept 64 KiB. All IP addresses, at 6 or 18 bytes
/// each, go into the first certificate.
const NAMES_PER_CERTIFICATE: usize = 128;

/// The cluster's CAs and keys, one for each trust domain.
#[derive(Debug)]
pub struct Secrets {
    /// Signs the certificates that nodes use with each other.
    pub node: Ca,
    /// Signs API servers' and their clients' certificates.
    pub api: Ca,
    /// Signs the front proxy's certificate.
    pub front_proxy: Ca,
    /// Signs ServiceAccount tokens.
    pub tokens: KeyPairP256,
    /// The replacements, during a rotation.
    pub next: Option<Box<NextSecrets>>,
}

/// The secrets that a rotation will switch to.
#[derive(Debug)]
pub struct NextSecrets {
    /// The new secrets.
    pub secrets: Secrets,
    /// When the rotation started, in Unix seconds.
    pub started: i64,
}

/// An error while creating or loading the secrets.
#[derive(Debug, thiserror::Error)]
pub enum SecretsError {
    /// A secret is missing from the store.
    #[error("the cluster's secret {0:?} is missing")]
    Missing(&'static str),
    /// Decryption failed because of a wrong cluster key or corruption.
    #[error(transparent)]
    Sealed(#[from] OpenError),
    /// A CA is invalid or failed to issue a certificate.
    #[error(transparent)]
    Authority(#[from] CaError),
    /// A key is invalid.
    #[error(transparent)]
    Key(#[from] KeyError),
}

const NODE: &str = "node-ca";
const API: &str = "api-ca";
const FRONT_PROXY: &str = "front-proxy-ca";
const TOKENS: &str = "service-account-key";

/// The names of all secrets.
pub const NAMES: [&str; 4] = [NODE, API, FRONT_PROXY, TOKENS];

/// Name prefix of the secrets staged by a rotation.
pub const NEXT: &str = "next-";

impl Secrets {
    /// Generates the secrets of a new cluster.
    ///
    /// # Errors
    /// Fails if the system's random number generator fails.
    pub fn create(cluster: &str, now: SystemTime) -> Result<Self, SecretsError> {
        Ok(Self {
            node: Ca::create(CaKind::Node, cluster, now)?,
            api: Ca::create(CaKind::Api, cluster, now)?,
            front_proxy: Ca::create(CaKind::FrontProxy, cluster, now)?,
            tokens: KeyPairP256::generate()?,
            next: None,
        })
    }

    /// Returns each secret's name and ciphertext. The store key is used as associated data.
    pub fn seal(&self, key: &SealKey) -> Vec<(&'static str, Vec<u8>)> {
        self.plain().map(|(name, bytes)| (name, sealed(key, name, &bytes))).into()
    }

    /// Like [`Secrets::seal`], under the names of staged secrets.
    pub fn seal_as_next(&self, key: &SealKey) -> Vec<(String, Vec<u8>)> {
        let named = self.plain().map(|(name, bytes)| (format!("{NEXT}{name}"), bytes));
        named.map(|(name, bytes)| (name.clone(), sealed(key, &name, &bytes))).into()
    }

    /// Returns the CAs whose dates clients check, each with the name of its secret. Members ignore the node CA's.
    pub fn dated_authorities(&self) -> [(&'static str, &Ca); 2] {
        [(API, &self.api), (FRONT_PROXY, &self.front_proxy)]
    }

    fn plain(&self) -> [(&'static str, Vec<u8>); 4] {
        [
            (NODE, self.node.to_bytes()),
            (API, self.api.to_bytes()),
            (FRONT_PROXY, self.front_proxy.to_bytes()),
            (TOKENS, self.tokens.to_pkcs8()),
        ]
    }

    /// Decrypts the secrets in the store.
    ///
    /// # Errors
    /// See [`SecretsError`].
    pub fn open(view: &View, key: &SealKey) -> Result<Self, SecretsError> {
        let next = match trust::rotation(view) {
            Some(rotation) => Some(Box::new(NextSecrets {
                secrets: Self::open_named(view, key, NEXT)?,
                started: rotation.started_at,
            })),
            None => None,
        };
        Ok(Self { next, ..Self::open_named(view, key, "")? })
    }

    /// Decrypts the secrets whose names have this prefix: none for the current ones, or [`NEXT`].
    fn open_named(view: &View, key: &SealKey, prefix: &str) -> Result<Self, SecretsError> {
        let open = |name: &'static str| {
            let store_key = keys::secret(&format!("{prefix}{name}"));
            let record = view.get(&store_key).ok_or(SecretsError::Missing(name))?;
            Ok::<_, SecretsError>(key.open(&store_key, &record.body.head)?)
        };

        Ok(Self {
            node: Ca::from_bytes(&open(NODE)?)?,
            api: Ca::from_bytes(&open(API)?)?,
            front_proxy: Ca::from_bytes(&open(FRONT_PROXY)?)?,
            tokens: KeyPairP256::from_pkcs8(&open(TOKENS)?)?,
            next: None,
        })
    }

    /// Returns `key` or its successor, whichever decrypts the current secrets.
    pub fn key_of(view: &View, key: &SealKey) -> Option<SealKey> {
        let store_key = keys::secret(NODE);
        key.that_opens(&store_key, &view.get(&store_key)?.body.head)
    }

    /// Returns the certificates, keys and trust roots for one API server.
    ///
    /// # Errors
    /// Fails if a certificate cannot be issued.
    pub fn for_api_server(
        &self,
        name: &str,
        sans: Vec<San>,
        revoked: auth::certificate::Revoked,
        now: SystemTime,
    ) -> Result<apiserver::Secrets, SecretsError> {
        let (addresses, names): (Vec<_>, Vec<_>) = sans.into_iter().partition(|san| matches!(san, San::Ip(_)));
        let mut parts = names.chunks(NAMES_PER_CERTIFICATE);
        let first = self.serving(name, [&addresses, parts.next().unwrap_or_default()].concat(), now)?;
        let more_serving = parts.map(|part| self.serving(name, part.to_vec(), now)).collect::<Result<_, _>>()?;

        let front_proxy = self.front_proxy_credentials(now)?;
        let (signer, other) = self.token_keys(now);

        Ok(apiserver::Secrets {
            serving_chain: first.chain,
            serving_key: first.key,
            more_serving,
            client_roots: self.api_authorities().map(|ca| ca.certificate().to_vec().into()).collect(),
            serving_ca_pem: self.api_authority_pem(),
            token_key_pem: signer.to_pem(),
            more_token_keys_pem: other.map(KeyPairP256::to_pem).into_iter().collect(),
            retiring_root: self.next.is_some().then(|| self.api.certificate().to_vec().into()),
            revoked,
            front_proxy: Some(front_proxy),
        })
    }

    fn front_proxy_credentials(&self, now: SystemTime) -> Result<apiserver::FrontProxy, SecretsError> {
        // Aggregated API servers load the new CA shortly. Until then they accept the old one.
        let profile = Profile::FrontProxy { user: apiserver::bootstrap::FRONT_PROXY_USER.into() };
        let issued = self.front_proxy.issue(&profile, now, CERTIFICATE_VALIDITY)?;

        let mut authority_pem = pem("CERTIFICATE", self.front_proxy.certificate());
        if let Some(next) = &self.next {
            authority_pem += &pem("CERTIFICATE", next.secrets.front_proxy.certificate());
        }

        Ok(apiserver::FrontProxy {
            chain: vec![issued.certificate.into()],
            key: rustls_pki_types::PrivatePkcs8KeyDer::from(issued.key.to_pkcs8()).into(),
            authority_pem,
        })
    }

    /// Issues a serving certificate. It uses the old CA while that exists, because some clients do not trust the new
    /// one yet.
    fn serving(&self, name: &str, sans: Vec<San>, now: SystemTime) -> Result<apiserver::SniCertificate, SecretsError> {
        let mut names = Vec::new();
        for san in &sans {
            if let San::Dns(name) = san {
                names.push(name.clone());
            }
        }

        let issued = self.api.issue(&Profile::Server { name: name.into(), sans }, now, CERTIFICATE_VALIDITY)?;
        let chain = vec![issued.certificate.into(), self.api.certificate().to_vec().into()];
        Ok(apiserver::SniCertificate {
            names,
            chain,
            key: rustls_pki_types::PrivatePkcs8KeyDer::from(issued.key.to_pkcs8()).into(),
        })
    }

    /// Returns the fingerprints of the API CAs and the signing key. If they change, the API server must be
    /// reconfigured.
    pub fn fingerprints(&self, now: SystemTime) -> Vec<net_cluster::KeyFingerprint> {
        let (signer, _) = self.token_keys(now);
        self.api_authorities().map(Ca::fingerprint).chain([signer.fingerprint()]).collect()
    }

    /// Returns the current token signing key, and the other key whose tokens are also valid.
    pub fn token_keys(&self, now: SystemTime) -> (&KeyPairP256, Option<&KeyPairP256>) {
        let Some(next) = &self.next else { return (&self.tokens, None) };
        let now = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64);

        // The new key signs only after a delay, in which the other API servers learn to accept its tokens.
        if now - next.started >= SETTLED_SECONDS {
            (&next.secrets.tokens, Some(&self.tokens))
        } else {
            (&self.tokens, Some(&next.secrets.tokens))
        }
    }

    /// Returns the trusted API CAs, oldest first.
    fn api_authorities(&self) -> impl Iterator<Item = &Ca> {
        std::iter::once(&self.api).chain(self.next.iter().map(|next| &next.secrets.api))
    }

    /// Returns the key identifiers of the trusted API CAs.
    pub fn authority_ids(&self) -> AuthorityIds {
        self.api_authorities().map(|ca| key_id(ca.certificate())).collect()
    }

    /// Parses a client certificate (DER) if a trusted API CA signed it and it is currently valid.
    ///
    /// # Errors
    /// Fails if a CA certificate is invalid.
    pub fn verify_client(&self, certificate: &[u8], now: SystemTime) -> Result<Option<Certificate>, TlsError> {
        let roots: Vec<_> = self.api_authorities().map(|ca| ca.certificate().to_vec().into()).collect();
        let verifier = tls::signed_by(&roots)?;

        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        if verifier.verify_client_cert(&certificate.into(), &[], now).is_err() {
            return Ok(None);
        }
        Ok(Certificate::read(certificate).ok())
    }

    /// Returns the trusted API CAs as a PEM bundle.
    pub fn api_authority_pem(&self) -> String {
        self.api_authorities().map(|ca| pem("CERTIFICATE", ca.certificate())).collect()
    }

    /// Issues a member's certificate for the key in `csr`.
    ///
    /// # Errors
    /// Fails if the certificate cannot be issued.
    pub fn node_certificate(&self, cluster: &str, id: NodeId, name: &str, csr: &[u8]) -> Result<Vec<u8>, SecretsError> {
        let profile = Profile::Node { cluster: cluster.into(), id, name: name.into() };
        Ok(self.node.issue_from_csr(&profile, csr, clock::system(), net_cluster::ca::CA_VALIDITY)?)
    }
}

/// Encrypts a secret, bound to the store key that it is saved under.
pub fn sealed(key: &SealKey, name: &str, bytes: &[u8]) -> Vec<u8> {
    key.seal(&keys::secret(name), bytes, &mut rand::rng())
}

/// Encodes PEM with 64-character lines (RFC 7468).
pub fn pem(label: &str, der: &[u8]) -> String {
    use base64::Engine;
    let body = base64::engine::general_purpose::STANDARD.encode(der);
    let lines: Vec<_> = body.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secrets() -> Secrets {
        Secrets::create("c", SystemTime::now()).unwrap()
    }

    #[test]
    fn decrypts_only_with_cluster_key() {
        let key = SealKey::from_bytes([1; 32]);
        let other = SealKey::from_bytes([2; 32]);
        let sealed = secrets().seal(&key);
        let (name, bytes) = &sealed[0];
        assert!(key.open(&keys::secret(name), bytes).is_ok());
        assert!(other.open(&keys::secret(name), bytes).is_err());
        assert!(key.open(&keys::secret(sealed[1].0), bytes).is_err(), "ciphertexts cannot be swapped");
    }

    /// Runs an in-memory TLS handshake for the server name `name`.
    fn handshake(server: &apiserver::Secrets, name: &str) -> Result<(), rustls::Error> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(server.serving_chain[1].clone())?;
        let server = tls::server_config(server).unwrap().select(&[rustls::NamedGroup::X25519]).clone();
        let client = rustls::ClientConfig::builder_with_provider(server.crypto_provider().clone());
        let client = client.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
        let client = rustls::ClientConnection::new(client.into(), name.to_owned().try_into().unwrap())?;
        let server = rustls::ServerConnection::new(server)?;
        let mut ends = [rustls::Connection::from(client), server.into()];
        while ends.iter().any(|end| end.is_handshaking()) {
            let mut bytes = Vec::new();
            while ends[0].write_tls(&mut bytes).unwrap() > 0 {}
            let mut bytes = &bytes[..];
            while !bytes.is_empty() {
                ends[1].read_tls(&mut bytes).unwrap();
                ends[1].process_new_packets()?;
            }
            ends.reverse();
        }
        Ok(())
    }

    #[test]
    fn serves_names_of_3000_members() {
        let name = |number: u32| format!("ip-10-0-{number}.eu-central-1.compute.internal");
        let sans = |number: u32| [San::Dns(name(number)), San::Ip(std::net::Ipv4Addr::from(10 << 24 | number).into())];
        let sans = (0..3000).flat_map(sans).collect();
        let server = secrets().for_api_server("n", sans, Default::default(), SystemTime::now()).unwrap();
        for requested in [&name(0), &name(128), &name(2999).to_uppercase(), "10.0.0.0", "10.0.11.183"] {
            assert_eq!(handshake(&server, requested), Ok(()), "{requested}");
        }
        assert!(handshake(&server, &name(3000)).is_err());
    }

    #[test]
    fn rotation_trusts_both_and_delays_new_signing_key() {
        let next = secrets();
        let at = |second| UNIX_EPOCH + Duration::from_secs(second);
        let new = next.tokens.to_pem();
        let both = Secrets { next: Some(NextSecrets { secrets: next, started: 1_000 }.into()), ..secrets() };
        let old = both.tokens.to_pem();
        let server = |second| both.for_api_server("n", Vec::new(), Default::default(), at(second)).unwrap();
        for (second, signs, is_taken) in [(1_009, &old, &new), (1_010, &new, &old)] {
            let issued_secrets = server(second);
            assert_eq!(
                (&issued_secrets.token_key_pem, &issued_secrets.more_token_keys_pem[..]),
                (signs, &[is_taken.clone()][..])
            );
            assert_eq!(
                (issued_secrets.client_roots.len(), issued_secrets.serving_ca_pem.matches("BEGIN").count()),
                (2, 2)
            );
            assert_eq!(
                issued_secrets.serving_chain[1].as_ref(),
                both.api.certificate(),
                "clients may trust only the old CA"
            );
        }
        assert_ne!(both.fingerprints(at(1_009)), both.fingerprints(at(1_010)));
    }
}
