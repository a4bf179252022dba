//! Signs and verifies tokens with ES256 keys, and provides the OIDC discovery documents.

use std::fmt;

use api_json::{Value, json};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse, ThumbprintHash};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::secret::{self, SecretClaims};
use super::{Claims, provider};

/// Maximum token length. Real tokens are below 2 KiB.
pub const TOKEN_MAX: usize = 16 * 1024;

/// Allowed clock skew for `nbf` and `exp`, in seconds.
const LEEWAY_SECONDS: i64 = 60;

/// A private signing key. `Debug` omits the key.
pub struct Signer {
    key: EncodingKey,
    kid: String,
    issuer: String,
    jwk: Jwk,
}

/// Public verification keys, newest first. `Debug` shows only their IDs.
#[derive(Clone)]
pub struct Verifier {
    keys: Vec<(String, DecodingKey)>,
    jwks: Vec<Jwk>,
    issuer: String,
    audiences: Vec<String>,
}

/// An error using a key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The key is not a P-256 private key in PKCS #8 PEM.
    #[error("service account signing key is not a P-256 key in PKCS #8 PEM")]
    Malformed(#[source] jsonwebtoken::errors::Error),
    /// The token could not be signed.
    #[error("token could not be signed")]
    Sign(#[source] jsonwebtoken::errors::Error),
}

/// The reason that a token is rejected. After `Other`, another authenticator may still accept it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The token is not a JWT from this issuer.
    #[error("invalid bearer token")]
    Other,
    /// The signature or the claims are invalid.
    #[error("service account token is invalid")]
    Invalid,
    /// The token is not valid yet.
    #[error("service account token is not valid yet")]
    NotYet,
    /// The token has expired.
    #[error("service account token has expired")]
    Expired,
    /// The token is for other audiences.
    #[error("token audiences {got:?} is invalid for the target audiences {wanted:?}")]
    Audience {
        /// The token's audiences.
        got: Vec<String>,
        /// The accepted audiences.
        wanted: Vec<String>,
    },
}

impl Signer {
    /// Creates a signer from a P-256 private key in PKCS #8 PEM.
    ///
    /// # Errors
    /// [`KeyError::Malformed`] if the key is invalid.
    pub fn from_pem(pem: &str, issuer: &str) -> Result<Self, KeyError> {
        provider::install();
        let key = EncodingKey::from_ec_pem(pem.as_bytes()).map_err(KeyError::Malformed)?;
        let mut jwk = Jwk::from_encoding_key(&key, Algorithm::ES256).map_err(KeyError::Malformed)?;

        let kid = jwk.thumbprint(ThumbprintHash::SHA256).map_err(KeyError::Malformed)?;
        jwk.common.key_id = Some(kid.clone());
        jwk.common.public_key_use = Some(PublicKeyUse::Signature);
        Ok(Self { key, kid, issuer: issuer.to_owned(), jwk })
    }

    /// Signs claims, with this signer's issuer.
    ///
    /// # Errors
    /// [`KeyError::Sign`] if signing fails.
    pub fn mint(&self, claims: &Claims) -> Result<String, KeyError> {
        self.sign(&Claims { iss: self.issuer.clone(), ..claims.clone() })
    }

    pub(super) fn sign(&self, claims: &impl Serialize) -> Result<String, KeyError> {
        let header = Header { kid: Some(self.kid.clone()), typ: None, ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, claims, &self.key).map_err(KeyError::Sign)
    }

    /// Returns whether the token's header has this key's ID. Does not verify the signature.
    #[must_use]
    pub fn matches_key_id(&self, token: &str) -> bool {
        jsonwebtoken::decode_header(token).is_ok_and(|header| header.kid.as_deref() == Some(&self.kid))
    }

    /// Returns a verifier for these audiences that accepts this signer and the `older` ones.
    ///
    /// # Errors
    /// [`KeyError::Malformed`] if a public key is unusable.
    pub fn verifier(&self, older: &[&Self], audiences: &[&str]) -> Result<Verifier, KeyError> {
        let signers = || std::iter::once(self).chain(older.iter().copied());
        let key = |signer: &Self| {
            let key = DecodingKey::from_jwk(&signer.jwk).map_err(KeyError::Malformed)?;
            Ok((signer.kid.clone(), key))
        };

        Ok(Verifier {
            keys: signers().map(key).collect::<Result<_, KeyError>>()?,
            jwks: signers().map(|signer| signer.jwk.clone()).collect(),
            issuer: self.issuer.clone(),
            audiences: audiences.iter().map(|audience| (*audience).to_owned()).collect(),
        })
    }
}

impl Verifier {
    /// Verifies the signature, issuer, times and audiences. If `audiences` is empty, the verifier's own apply. `now` is
    /// in Unix seconds. Bound objects are checked separately by [`super::check_bound`].
    ///
    /// # Errors
    /// [`VerifyError`]. Only after [`VerifyError::Other`] should another authenticator be tried.
    pub fn verify(&self, token: &str, audiences: &[String], now: i64) -> Result<Claims, VerifyError> {
        let claims = self.signed_claims(token)?;
        self.check(&claims, audiences, now)?;
        Ok(claims)
    }

    /// Checks the times and audiences of claims whose signature was verified earlier.
    ///
    /// # Errors
    /// See [`Self::verify`].
    pub fn check(&self, claims: &Claims, audiences: &[String], now: i64) -> Result<(), VerifyError> {
        let audiences = if audiences.is_empty() { self.audiences.as_slice() } else { audiences };
        if now + LEEWAY_SECONDS < claims.nbf {
            return Err(VerifyError::NotYet);
        }
        if now - LEEWAY_SECONDS >= claims.exp {
            return Err(VerifyError::Expired);
        }
        if !claims.aud.iter().any(|audience| audiences.contains(audience)) {
            return Err(VerifyError::Audience { got: claims.aud.clone(), wanted: audiences.to_vec() });
        }
        Ok(())
    }

    /// Returns the API's own audiences.
    #[must_use]
    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    /// Returns the document for `/openid/v1/jwks`.
    #[must_use]
    pub fn jwks(&self) -> Value {
        json!({ "keys": self.jwks })
    }

    /// Returns the document for `/.well-known/openid-configuration`.
    #[must_use]
    pub fn openid_configuration(&self, jwks_uri: &str) -> Value {
        json!({
            "issuer": self.issuer,
            "jwks_uri": jwks_uri,
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256"],
        })
    }

    /// Returns the claims of a bound or legacy token whose signature is valid. Does not check times or audiences.
    fn signed_claims(&self, token: &str) -> Result<Claims, VerifyError> {
        if token.len() > TOKEN_MAX || token.matches('.').count() != 2 {
            return Err(VerifyError::Other);
        }

        let header = jsonwebtoken::decode_header(token).map_err(|_| VerifyError::Other)?;
        // The issuer selects the layout of the claims. Nothing else is read before the signature is verified.
        let unverified =
            jsonwebtoken::dangerous::insecure_decode_claims::<Value>(token).map_err(|_| VerifyError::Other)?;

        let kid = header.kid.as_deref();
        let claims = match unverified.get("iss").and_then(Value::as_str) {
            Some(issuer) if issuer == self.issuer => self.verified_claims(token, kid)?,
            Some(secret::ISSUER) => self.verified_claims::<SecretClaims>(token, kid)?.into_claims(&self.audiences),
            _ => return Err(VerifyError::Other),
        };
        if claims.is_consistent() { Ok(claims) } else { Err(VerifyError::Invalid) }
    }

    /// Returns the claims if one of the keys signed the token. If it has a key ID, only that key is tried.
    fn verified_claims<T: DeserializeOwned + Clone>(&self, token: &str, kid: Option<&str>) -> Result<T, VerifyError> {
        let keys = self.keys.iter().filter(|(own, _)| kid.is_none_or(|id| id == own));
        keys.filter_map(|(_, key)| signed_by(token, key)).next().ok_or(VerifyError::Invalid)
    }
}

/// Returns the claims if `key` signed the token. Verifies only the signature, because the library would read the system
/// clock for the other checks.
fn signed_by<T: DeserializeOwned + Clone>(token: &str, key: &DecodingKey) -> Option<T> {
    let mut validation = Validation::new(Algorithm::ES256);
    validation.validate_exp = false;
    validation.validate_nbf = false;
    validation.validate_aud = false;
    validation.required_spec_claims.clear();
    jsonwebtoken::decode::<T>(token, key, &validation).ok().map(|data| data.claims)
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").field("kid", &self.kid).field("issuer", &self.issuer).finish_non_exhaustive()
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kids: Vec<&str> = self.keys.iter().map(|(kid, _)| kid.as_str()).collect();
        f.debug_struct("Verifier").field("kids", &kids).field("issuer", &self.issuer).finish_non_exhaustive()
    }
}
