//! The cluster's secrets: made at founding, stored sealed by the cluster key, opened by voters. Main type: [`Secrets`].
//! While they are replaced ([`crate::rotation`]), the new ones lie beside the old: both are trusted.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use apiserver::http::tls::{self, TlsError};
use auth::certificate::Certificate;
use membership::{NodeId, keys, trust};
use net_cluster::ca::{Ca, CaError, CaKind, Profile, San};
use net_cluster::seal::{OpenError, SealKey};
use net_cluster::{KeyError, KeyPairP256};
use rustls_pki_types::UnixTime;
use store::View;

pub use kubeconfig::Holder;

mod kubeconfig;
use crate::context::feed::SETTLED_SECONDS;

/// How long a certificate we issue to API clients and servers lives. Servers' are issued anew at each start and at half of it.
pub const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);

/// Names in one certificate of an API server, 32 KiB at most. Clients read 64 KiB; addresses, 6 or 18 bytes each, are all in the first.
const NAMES_PER_CERTIFICATE: usize = 128;

/// Separate keys for separate trust (**fixed early**).
#[derive(Debug)]
pub struct Secrets {
    /// Signs certificates between nodes.
    pub node: Ca,
    /// Signs API servers' and their clients' certificates.
    pub api: Ca,
    /// Signs the front proxy's certificate.
    pub front_proxy: Ca,
    /// Signs ServiceAccount tokens.
    pub tokens: KeyPairP256,
    /// What takes their place, while they are replaced.
    pub next: Option<Box<Next>>,
}

/// Secrets that are about to take others' place.
#[derive(Debug)]
pub struct Next {
    /// These.
    pub secrets: Secrets,
    /// Since when they are there, in Unix seconds.
    pub begun: i64,
}

/// Why the secrets are not at hand.
#[derive(Debug, thiserror::Error)]
pub enum SecretsError {
    /// Not in the store.
    #[error("the cluster's secret {0:?} is missing")]
    Missing(&'static str),
    /// Another cluster key, or damage.
    #[error(transparent)]
    Sealed(#[from] OpenError),
    /// Not what it should be.
    #[error(transparent)]
    Authority(#[from] CaError),
    /// Not what it should be.
    #[error(transparent)]
    Key(#[from] KeyError),
}

const NODE: &str = "node-ca";
const API: &str = "api-ca";
const FRONT_PROXY: &str = "front-proxy-ca";
const TOKENS: &str = "service-account-key";

/// All of them.
pub(crate) const NAMES: [&str; 4] = [NODE, API, FRONT_PROXY, TOKENS];

/// Stands before the names of those that are about to take the others' place.
pub(crate) const NEXT: &str = "next-";

impl Secrets {
    /// Makes them for a new cluster.
    ///
    /// # Errors
    /// Where the system gives no randomness.
    pub fn create(cluster: &str, now: SystemTime) -> Result<Self, SecretsError> {
        Ok(Self {
            node: Ca::create(CaKind::Node, cluster, now)?,
            api: Ca::create(CaKind::Api, cluster, now)?,
            front_proxy: Ca::create(CaKind::FrontProxy, cluster, now)?,
            tokens: KeyPairP256::generate()?,
            next: None,
        })
    }

    /// As they are stored: name and sealed bytes. The context is the key they are stored under.
    pub fn seal(&self, key: &SealKey) -> Vec<(&'static str, Vec<u8>)> {
        self.plain().map(|(name, bytes)| (name, sealed(key, name, &bytes))).into()
    }

    /// As [`Secrets::seal`], to lie beside those whose place they are to take.
    pub(crate) fn seal_as_next(&self, key: &SealKey) -> Vec<(String, Vec<u8>)> {
        let named = self.plain().map(|(name, bytes)| (format!("{NEXT}{name}"), bytes));
        named.map(|(name, bytes)| (name.clone(), sealed(key, &name, &bytes))).into()
    }

    fn plain(&self) -> [(&'static str, Vec<u8>); 4] {
        [
            (NODE, self.node.to_bytes()),
            (API, self.api.to_bytes()),
            (FRONT_PROXY, self.front_proxy.to_bytes()),
            (TOKENS, self.tokens.to_pkcs8()),
        ]
    }

    /// Opens what the store holds.
    ///
    /// # Errors
    /// [`SecretsError`].
    pub fn open(view: &View, key: &SealKey) -> Result<Self, SecretsError> {
        let next = match trust::rotation(view) {
            Some(rotation) => {
                Some(Box::new(Next { secrets: Self::open_named(view, key, NEXT)?, begun: rotation.begun }))
            }
            None => None,
        };
        Ok(Self { next, ..Self::open_named(view, key, "")? })
    }

    fn open_named(view: &View, key: &SealKey, prefix: &str) -> Result<Self, SecretsError> {
        let open = |name: &'static str| {
            let at = keys::secret(&format!("{prefix}{name}"));
            let record = view.get(&at).ok_or(SecretsError::Missing(name))?;
            Ok::<_, SecretsError>(key.open(&at, &record.body.head)?)
        };
        Ok(Self {
            node: Ca::from_bytes(&open(NODE)?)?,
            api: Ca::from_bytes(&open(API)?)?,
            front_proxy: Ca::from_bytes(&open(FRONT_PROXY)?)?,
            tokens: KeyPairP256::from_pkcs8(&open(TOKENS)?)?,
            next: None,
        })
    }

    /// Which of a key and its successor the secrets in force are sealed under.
    pub fn key_of(view: &View, key: &SealKey) -> Option<SealKey> {
        let at = keys::secret(NODE);
        key.that_opens(&at, &view.get(&at)?.body.head)
    }

    /// What one API server proves itself with and trusts.
    ///
    /// # Errors
    /// [`SecretsError::Authority`].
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
        let authority = self.api.certificate();
        let (signer, other) = self.token_keys(now);
        // Those servers read the new authority within moments; until then the old one is good.
        let profile = Profile::FrontProxy { user: apiserver::bootstrap::FRONT_PROXY_USER.into() };
        let proxy = self.front_proxy.issue(&profile, now, CERTIFICATE_VALIDITY)?;
        let proxies = std::iter::once(&self.front_proxy).chain(self.next.iter().map(|next| &next.secrets.front_proxy));
        let front_proxy = apiserver::FrontProxy {
            chain: vec![proxy.certificate.into()],
            key: rustls_pki_types::PrivatePkcs8KeyDer::from(proxy.key.to_pkcs8()).into(),
            authority_pem: proxies.map(|ca| pem("CERTIFICATE", ca.certificate())).collect(),
        };
        Ok(apiserver::Secrets {
            serving_chain: first.chain,
            serving_key: first.key,
            more_serving,
            client_roots: self.api_authorities().map(|ca| ca.certificate().to_vec().into()).collect(),
            serving_ca_pem: self.api_authority_pem(),
            token_key_pem: signer.to_pem(),
            more_token_keys_pem: other.map(KeyPairP256::to_pem).into_iter().collect(),
            fading_root: self.next.as_ref().map(|_| authority.to_vec().into()),
            revoked,
            front_proxy: Some(front_proxy),
        })
    }

    /// By the old authority as long as there is one: some clients know no other yet.
    fn serving(&self, name: &str, sans: Vec<San>, now: SystemTime) -> Result<apiserver::Named, SecretsError> {
        let names = sans.iter().filter_map(|san| if let San::Dns(name) = san { Some(name.clone()) } else { None });
        let names = names.collect();
        let issued = self.api.issue(&Profile::Server { name: name.into(), sans }, now, CERTIFICATE_VALIDITY)?;
        let chain = vec![issued.certificate.into(), self.api.certificate().to_vec().into()];
        Ok(apiserver::Named {
            names,
            chain,
            key: rustls_pki_types::PrivatePkcs8KeyDer::from(issued.key.to_pkcs8()).into(),
        })
    }

    /// What an API server goes by, as fingerprints: another one means that it must be told anew.
    pub(crate) fn edition(&self, now: SystemTime) -> Vec<net_cluster::KeyFingerprint> {
        let signer = self.token_keys(now).0.fingerprint();
        self.api_authorities().map(Ca::fingerprint).chain([signer]).collect()
    }

    /// The key that signs tokens now, and another one whose tokens are good.
    pub(crate) fn token_keys(&self, now: SystemTime) -> (&KeyPairP256, Option<&KeyPairP256>) {
        let Some(next) = &self.next else { return (&self.tokens, None) };
        let now = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64);
        match now - next.begun >= SETTLED_SECONDS {
            true => (&next.secrets.tokens, Some(&self.tokens)),
            false => (&self.tokens, Some(&next.secrets.tokens)),
        }
    }

    /// The authorities of API servers and their clients that are trusted, the oldest first.
    fn api_authorities(&self) -> impl Iterator<Item = &Ca> {
        std::iter::once(&self.api).chain(self.next.iter().map(|next| &next.secrets.api))
    }

    /// A client's certificate (DER) that one of them has signed and that is in time.
    ///
    /// # Errors
    /// Where an authority is none.
    pub(crate) fn client(&self, certificate: &[u8], now: SystemTime) -> Result<Option<Certificate>, TlsError> {
        let roots: Vec<_> = self.api_authorities().map(|ca| ca.certificate().to_vec().into()).collect();
        let verifier = tls::signed_by(&roots)?;
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        let verified = verifier.verify_client_cert(&certificate.into(), &[], now);
        Ok(verified.ok().and_then(|_| Certificate::read(certificate).ok()))
    }

    /// Those authorities, in PEM.
    pub fn api_authority_pem(&self) -> String {
        self.api_authorities().map(|ca| pem("CERTIFICATE", ca.certificate())).collect()
    }

    /// A member's certificate, for the key of its request.
    ///
    /// # Errors
    /// [`SecretsError::Authority`].
    pub fn node_certificate(&self, cluster: &str, id: NodeId, name: &str, csr: &[u8]) -> Result<Vec<u8>, SecretsError> {
        let profile = Profile::Node { cluster: cluster.into(), id, name: name.into() };
        Ok(self.node.issue_from_csr(&profile, csr, clock::system(), net_cluster::ca::CA_VALIDITY)?)
    }
}

/// Sealed for the place that it is stored at.
pub(crate) fn sealed(key: &SealKey, name: &str, bytes: &[u8]) -> Vec<u8> {
    key.seal(&keys::secret(name), bytes, &mut rand::rng())
}

/// RFC 7468, lines of 64.
pub(crate) fn pem(label: &str, der: &[u8]) -> String {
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
    fn secrets_open_with_the_cluster_key_and_with_no_other() {
        let (key, other) = (SealKey::from_bytes([1; 32]), SealKey::from_bytes([2; 32]));
        let sealed = secrets().seal(&key);
        let (name, bytes) = &sealed[0];
        assert!(key.open(&keys::secret(name), bytes).is_ok());
        assert!(other.open(&keys::secret(name), bytes).is_err());
        assert!(key.open(&keys::secret(sealed[1].0), bytes).is_err(), "sealed bytes cannot be swapped");
    }

    /// A handshake in memory, of a client that asks for this name.
    fn greet(server: &apiserver::Secrets, name: &str) -> Result<(), rustls::Error> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(server.serving_chain[1].clone())?;
        let client = rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
        let client = client.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
        let client = rustls::ClientConnection::new(client.into(), name.to_owned().try_into().unwrap())?;
        let server = rustls::ServerConnection::new(tls::server_config(server).unwrap().into())?;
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
    fn each_of_3000_members_is_a_name_of_the_api() {
        let name = |number: u32| format!("ip-10-0-{number}.eu-central-1.compute.internal");
        let sans = |number: u32| [San::Dns(name(number)), San::Ip(std::net::Ipv4Addr::from(10 << 24 | number).into())];
        let sans = (0..3000).flat_map(sans).collect();
        let server = secrets().for_api_server("n", sans, Default::default(), SystemTime::now()).unwrap();
        for asked in [&name(0), &name(128), &name(2999).to_uppercase(), "10.0.0.0", "10.0.11.183"] {
            assert_eq!(greet(&server, asked), Ok(()), "{asked}");
        }
        assert!(greet(&server, &name(3000)).is_err());
    }

    #[test]
    fn while_secrets_are_replaced_both_are_trusted_and_the_new_key_signs_once_all_know_it() {
        let (next, at) = (secrets(), |second| UNIX_EPOCH + Duration::from_secs(second));
        let new = next.tokens.to_pem();
        let both = Secrets { next: Some(Next { secrets: next, begun: 1_000 }.into()), ..secrets() };
        let old = both.tokens.to_pem();
        let server = |second| both.for_api_server("n", Vec::new(), Default::default(), at(second)).unwrap();
        for (second, signs, is_taken) in [(1_009, &old, &new), (1_010, &new, &old)] {
            let told = server(second);
            assert_eq!((&told.token_key_pem, &told.more_token_keys_pem[..]), (signs, &[is_taken.clone()][..]));
            assert_eq!((told.client_roots.len(), told.serving_ca_pem.matches("BEGIN").count()), (2, 2));
            assert_eq!(told.serving_chain[1].as_ref(), both.api.certificate(), "clients may know the old one only");
        }
        assert_ne!(both.edition(at(1_009)), both.edition(at(1_010)));
    }
}
