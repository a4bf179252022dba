//! Parses ID tokens and verifies their signatures with a provider's keys (RFC 7515, RFC 7517 and RFC 7518).

use api_json::Value;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, EcdsaVerificationAlgorithm, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey};

/// Maximum size of a token. Tokens with hundreds of groups have about 16 KiB.
const MAX_TOKEN_BYTES: usize = 128 << 10;

/// Maximum number of keys used from one set. A token without a key ID is tried against all of them.
const MAX_KEYS: usize = 64;

#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(&'static RsaParameters),
    Ecdsa(&'static str, &'static EcdsaVerificationAlgorithm),
}

/// The accepted algorithms. HMAC is absent on purpose: anyone who knows the client secret could sign with it.
static ALGORITHMS: [(&str, Algorithm); 8] = [
    ("RS256", Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256)),
    ("RS384", Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384)),
    ("RS512", Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA256)),
    ("PS384", Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA384)),
    ("PS512", Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA512)),
    ("ES256", Algorithm::Ecdsa("P-256", &signature::ECDSA_P256_SHA256_FIXED)),
    ("ES384", Algorithm::Ecdsa("P-384", &signature::ECDSA_P384_SHA384_FIXED)),
];

/// A parsed token. Nothing in it is trustworthy until [`KeySet::verify`] has accepted it.
pub struct Jwt<'a> {
    signed: &'a str,
    signature: Vec<u8>,
    header: Value,
    claims: Value,
}

impl std::fmt::Debug for Jwt<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Jwt").field(&self.issuer()).finish()
    }
}

impl<'a> Jwt<'a> {
    /// Returns `None` if the text is not a JWT in compact form.
    #[must_use]
    pub fn parse(token: &'a str) -> Option<Self> {
        if token.len() > MAX_TOKEN_BYTES {
            return None;
        }

        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let object = |part: &str| serde_json::from_slice(&decode(part)?).ok().filter(Value::is_object);
        Some(Self { signed, signature: decode(signature)?, header: object(header)?, claims: object(claims)? })
    }

    /// Returns the `iss` claim.
    #[must_use]
    pub fn issuer(&self) -> &str {
        match self.claims["iss"].as_str().unwrap_or_default() {
            // Google omits the scheme in some tokens.
            "accounts.google.com" => "https://accounts.google.com",
            issuer => issuer,
        }
    }

    pub(super) fn claims(&self) -> &Value {
        &self.claims
    }

    pub(super) fn audiences(&self) -> Vec<&str> {
        let audience = &self.claims["aud"];
        let all = audience.as_array().map_or(std::slice::from_ref(audience), Vec::as_slice);
        all.iter().filter_map(Value::as_str).collect()
    }

    /// Returns a claim that holds Unix seconds. Some providers quote them.
    pub(super) fn time(&self, claim: &str) -> Result<Option<i64>, String> {
        let Some(value) = self.claims.get(claim).filter(|value| !value.is_null()) else { return Ok(None) };
        let seconds = value.as_f64().or_else(|| value.as_str()?.parse().ok()).filter(|seconds| seconds.is_finite());
        seconds.map(|seconds| Some(seconds as i64)).ok_or_else(|| format!("the {claim} claim is not a time"))
    }
}

fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// A provider's public keys.
#[derive(Debug, Default)]
pub struct KeySet(Vec<Key>);

#[derive(Debug)]
struct Key {
    id: String,
    material: Material,
}

#[derive(Debug)]
enum Material {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    Ecdsa { curve: String, point: Vec<u8> },
}

/// Why a signature is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    /// The token's algorithm is not accepted.
    #[error(
        "the signing algorithm {0:?} is not supported: use RS256, RS384, RS512, PS256, PS384, PS512, ES256 or ES384"
    )]
    Algorithm(String),
    /// No key verifies the signature. The provider may have rotated its keys.
    #[error("no key of the issuer verifies the token's signature")]
    NoKey,
}

impl KeySet {
    /// Parses a JWK Set. Keys of other types and uses are skipped.
    ///
    /// # Errors
    /// Fails if the document has no usable key.
    pub fn parse(document: &[u8]) -> Result<Self, String> {
        let document: Value = serde_json::from_slice(document).map_err(|error| format!("it is not JSON: {error}"))?;
        let keys: Vec<Key> =
            document["keys"].as_array().into_iter().flatten().filter_map(Key::read).take(MAX_KEYS).collect();
        if keys.is_empty() { Err("it has no RSA or ECDSA signing key".to_owned()) } else { Ok(Self(keys)) }
    }

    /// Verifies a token's signature.
    ///
    /// # Errors
    /// See [`SignatureError`].
    pub fn verify(&self, token: &Jwt<'_>) -> Result<(), SignatureError> {
        let field = |name: &str| token.header[name].as_str().unwrap_or_default();
        let name = field("alg");
        let key_id = field("kid");

        let algorithm = ALGORITHMS.iter().find(|(known, _)| *known == name).map(|(_, algorithm)| *algorithm);
        // The name comes from an unverified token, so only its start goes into the message.
        let algorithm = algorithm.ok_or_else(|| SignatureError::Algorithm(name.chars().take(16).collect()))?;

        let mut candidates = self.0.iter().filter(|key| key_id.is_empty() || key.id == key_id);
        if candidates.any(|key| key.verifies(algorithm, token)) { Ok(()) } else { Err(SignatureError::NoKey) }
    }
}

impl Key {
    /// Parses a JWK. Returns `None` unless it is a well-formed RSA or ECDSA signing key.
    fn read(key: &Value) -> Option<Self> {
        let field = |name: &str| key[name].as_str().unwrap_or_default();
        // ring rejects the leading zero that some providers add.
        let integer = |name: &str| Some(decode(field(name))?.into_iter().skip_while(|byte| *byte == 0).collect());

        let material = match (field("kty"), field("use")) {
            ("RSA", "" | "sig") => Material::Rsa { modulus: integer("n")?, exponent: integer("e")? },
            ("EC", "" | "sig") => {
                // An uncompressed point (SEC 1, section 2.3.3).
                let point = [vec![4], decode(field("x"))?, decode(field("y"))?].concat();
                Material::Ecdsa { curve: field("crv").to_owned(), point }
            }
            _ => return None,
        };
        Some(Self { id: field("kid").to_owned(), material })
    }

    fn verifies(&self, algorithm: Algorithm, token: &Jwt<'_>) -> bool {
        let message = token.signed.as_bytes();
        let signature = token.signature.as_slice();
        match (algorithm, &self.material) {
            (Algorithm::Rsa(parameters), Material::Rsa { modulus, exponent }) => {
                RsaPublicKeyComponents { n: modulus, e: exponent }.verify(parameters, message, signature).is_ok()
            }
            (Algorithm::Ecdsa(expected, parameters), Material::Ecdsa { curve, point }) if expected == curve => {
                UnparsedPublicKey::new(parameters, point).verify(message, signature).is_ok()
            }
            _ => false,
        }
    }
}
