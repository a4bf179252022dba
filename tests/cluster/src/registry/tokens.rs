//! A registry token server. A client with the right password gets a signed token for the requested scope.
//! Spec: <https://distribution.github.io/distribution/spec/auth/token/>.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use serde_json::json;

/// The node-local listen address.
const ADDRESS: &str = "127.0.0.1:5003";

/// The service and issuer names in the registry's configuration.
const SERVICE: &str = "registry.test";
const ISSUER: &str = "tokens.test";

/// The token lifetime in seconds.
const LIFETIME: u64 = 300;

/// The timeout for reading a request.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of request lines read.
const LINES: usize = 64;

/// A running token server. It is stopped on drop.
#[derive(Debug)]
pub(super) struct TokenServer {
    listener: Arc<TcpListener>,
    scopes: Arc<Mutex<Vec<String>>>,
    thread: Option<JoinHandle<()>>,
    certificate: String,
}

/// The key and state for issuing tokens.
struct Signer {
    key: EcdsaKeyPair,
    chain: Vec<String>,
    /// The expected `Authorization` header.
    authorization: String,
    scopes: Arc<Mutex<Vec<String>>>,
}

impl TokenServer {
    /// Starts a server in a network namespace that accepts this user and password.
    ///
    /// # Errors
    /// Fails if it cannot listen.
    pub(super) fn start(namespace: &str, user: &str, password: &str) -> Result<Self> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = CertificateParams::new(Vec::new())?.self_signed(&key)?;
        let scopes = Arc::new(Mutex::new(Vec::new()));
        let signer = Signer {
            key: EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &key.serialize_der(), &SystemRandom::new())
                .map_err(|error| anyhow!("{error}"))?,
            chain: vec![STANDARD.encode(certificate.der())],
            authorization: format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))),
            scopes: scopes.clone(),
        };
        let listener = Arc::new(super::listen(namespace, ADDRESS)?);
        let accepting = listener.clone();
        let thread = std::thread::spawn(move || {
            for stream in accepting.incoming() {
                match stream {
                    Ok(stream) => signer.handle(stream).unwrap_or_else(|error| println!("token server: {error:#}")),
                    // The listener was shut down.
                    Err(_) => return,
                }
            }
        });
        Ok(Self { listener, scopes, thread: Some(thread), certificate: certificate.pem() })
    }

    /// Returns the registry's `auth` configuration. `bundle` is the file that holds [`Self::certificate`].
    pub(super) fn settings(bundle: &str) -> String {
        format!(
            "{{token: {{realm: \"http://{ADDRESS}/token\", service: {SERVICE}, issuer: {ISSUER}, rootcertbundle: {bundle}}}}}"
        )
    }

    /// Returns the signing certificate as PEM.
    pub(super) fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Returns the scopes that tokens were issued for.
    pub(super) fn issued(&self) -> Vec<String> {
        self.scopes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for TokenServer {
    fn drop(&mut self) {
        // It may have stopped already.
        let _ = nix::sys::socket::shutdown(self.listener.as_raw_fd(), nix::sys::socket::Shutdown::Both);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Signer {
    fn handle(&self, mut stream: TcpStream) -> Result<()> {
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let head: Vec<String> = BufReader::new(&stream)
            .lines()
            .take(LINES)
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty())
            .collect();
        let known = head.iter().filter_map(|line| line.split_once(": "));
        let known = known
            .into_iter()
            .any(|(name, value)| name.eq_ignore_ascii_case("authorization") && value == self.authorization);
        let (status, body) = match known {
            true => ("200 OK", self.token(head.first().context("an empty request")?)?),
            false => ("401 Unauthorized", String::new()),
        };
        write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len())?;
        Ok(stream.shutdown(Shutdown::Write)?)
    }

    fn signed(&self, message: &str) -> Result<String> {
        let signature = self.key.sign(&SystemRandom::new(), message.as_bytes());
        Ok(format!("{message}.{}", part(signature.map_err(|error| anyhow!("{error}"))?)))
    }

    /// Issues a token for a request line with `scope=repository:<name>:<actions>`.
    fn token(&self, line: &str) -> Result<String> {
        let query = line.split(' ').nth(1).and_then(|path| path.split_once('?')).context("no query")?.1;
        let scope = query.split('&').find_map(|part| part.strip_prefix("scope=")).context("no scope")?;
        let scope = scope.replace("%3A", ":").replace("%2F", "/").replace("%2C", ",");
        let [kind, name, actions] = scope.split(':').collect::<Vec<_>>()[..] else {
            return Err(anyhow!("{scope}: invalid scope"));
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let claims = json!({
            "iss": ISSUER, "sub": "test", "aud": SERVICE, "jti": "1", "iat": now, "nbf": now - LIFETIME, "exp": now + LIFETIME,
            "access": [{ "type": kind, "name": name, "actions": actions.split(',').collect::<Vec<_>>() }],
        });
        let header = json!({ "typ": "JWT", "alg": "ES256", "x5c": self.chain });
        let token = self.signed(&format!("{}.{}", part(header.to_string()), part(claims.to_string())))?;
        self.scopes.lock().unwrap_or_else(PoisonError::into_inner).push(scope.clone());
        Ok(json!({ "token": token, "expires_in": LIFETIME }).to_string())
    }
}

/// Encodes one part of a compact JWS (RFC 7515 §7.1).
fn part(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
