//! Signs ServiceAccount tokens and authenticates bearer tokens.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/service-accounts-admin/#bound-service-account-tokens>.

use std::sync::Arc;

use api::{kinds, meta};
use api_json::Value;
use arc_swap::ArcSwap;
use auth::User;
use auth::token::bound::GRACE_SECONDS;
use auth::token::{
    Claims, KeyError, Lookup, SecretError, Signer, TokenCache, Verifier, VerifyError, check_bound, check_secret,
};
use jiff::Timestamp;
use parking_lot::Mutex;
use store::View;
use tokio::sync::Semaphore;

use crate::config::Config;
use crate::object;

/// Signs and verifies tokens.
pub struct Tokens {
    keys: ArcSwap<Keys>,
    audiences: Vec<String>,
    cache: Mutex<TokenCache>,
    /// A single permit that limits last-used updates to one at a time.
    pub(crate) last_used_permit: Arc<Semaphore>,
}

struct Keys {
    signer: Signer,
    verifier: Verifier,
}

impl std::fmt::Debug for Tokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tokens")
    }
}

/// The signing key is unusable.
#[derive(Debug, thiserror::Error)]
#[error("the ServiceAccount token key is not usable")]
pub struct TokensError(#[from] KeyError);

/// The reason that a bearer token was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is invalid.
    #[error(transparent)]
    Token(#[from] VerifyError),
    /// The object that the token is bound to no longer exists.
    #[error(transparent)]
    Bound(#[from] auth::token::BoundError),
    /// The token's Secret was deleted or no longer contains it.
    #[error(transparent)]
    Secret(#[from] SecretError),
}

impl Tokens {
    /// Signs with `key_pem` (PKCS#8 PEM), and accepts tokens signed by it or by any key in `more`.
    ///
    /// # Errors
    /// Fails if a key is invalid.
    pub fn new(config: &Config, key_pem: &str, more: &[String]) -> Result<Self, TokensError> {
        let keys = ArcSwap::from_pointee(Keys::new(config, key_pem, more)?);
        Ok(Self {
            keys,
            audiences: config.audiences(),
            cache: Mutex::default(),
            last_used_permit: Arc::new(Semaphore::new(1)),
        })
    }

    /// Replaces the keys, as in [`Self::new`].
    ///
    /// # Errors
    /// Fails if a key is invalid. Nothing changes in that case.
    pub fn set(&self, config: &Config, key_pem: &str, more: &[String]) -> Result<(), TokensError> {
        self.keys.store(Keys::new(config, key_pem, more)?.into());
        self.cache.lock().clear();
        Ok(())
    }

    /// Authenticates a token against `view`. If `audiences` is empty, the API's own audiences apply.
    ///
    /// # Errors
    /// See [`TokenError`].
    pub fn user(
        &self,
        view: &View,
        token: &str,
        audiences: &[String],
        now: Timestamp,
    ) -> Result<(User, Arc<Claims>), TokenError> {
        let claims = self.cache.lock().verify(&self.keys.load().verifier, token, audiences, now.as_second())?;
        match claims.legacy_secret_name() {
            None => check_bound(&claims, &StoreLookup { view, now })?,
            Some(name) => {
                let find = |kind, name| stored(view, kind, &claims.bound.namespace, name);
                let account = find("serviceaccounts", &claims.bound.serviceaccount.name);
                check_secret(&claims, token, find("secrets", name).as_ref(), account.as_ref())?;
            }
        }
        Ok((claims.user(), claims))
    }

    /// Signs claims.
    ///
    /// # Errors
    /// Fails if signing fails.
    pub fn mint(&self, claims: &Claims) -> Result<String, KeyError> {
        self.keys.load().signer.mint(claims)
    }

    /// Returns whether an already verified token was signed with the current key.
    #[must_use]
    pub fn is_signed_by_current_key(&self, token: &str) -> bool {
        self.keys.load().signer.matches_key_id(token)
    }

    /// Signs a legacy token for the ServiceAccount named in a Secret's annotations.
    ///
    /// # Errors
    /// Fails if signing fails.
    pub fn mint_for(&self, secret: &Value) -> Result<String, KeyError> {
        self.keys.load().signer.mint_for(secret)
    }

    /// Returns the API's own audiences.
    #[must_use]
    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    /// `/openid/v1/jwks`.
    #[must_use]
    pub fn jwks(&self) -> Value {
        self.keys.load().verifier.jwks()
    }

    /// `/.well-known/openid-configuration`.
    #[must_use]
    pub fn discovery(&self, config: &Config) -> Value {
        let local_uri = || format!("https://{}/openid/v1/jwks", config.advertised());
        let elsewhere = Some(&config.service_account_jwks_uri).filter(|uri| !uri.is_empty()).cloned();
        self.keys.load().verifier.openid_configuration(&elsewhere.unwrap_or_else(local_uri))
    }
}

impl Keys {
    fn new(config: &Config, key_pem: &str, more: &[String]) -> Result<Self, TokensError> {
        let read = |pem: &str| Signer::from_pem(pem, &config.service_account_issuer);
        let signer = read(key_pem)?;
        let more = more.iter().map(|pem| read(pem)).collect::<Result<Vec<_>, _>>()?;

        let audiences = config.audiences();
        let audiences: Vec<&str> = audiences.iter().map(String::as_str).collect();
        let verifier = signer.verifier(&more.iter().collect::<Vec<_>>(), &audiences)?;
        Ok(Self { signer, verifier })
    }
}

/// Looks up bound objects in the store.
struct StoreLookup<'a> {
    view: &'a View,
    now: Timestamp,
}

impl Lookup for StoreLookup<'_> {
    fn uid(&self, plural: &str, namespace: &str, name: &str) -> Option<String> {
        let object = stored(self.view, plural, namespace, name)?;
        let deleted = meta::parse_time(meta::deletion_timestamp(&object));
        let is_gone = deleted.is_some_and(|at| self.now.as_second() > at.as_second() + GRACE_SECONDS);
        (!is_gone).then(|| meta::uid(&object).to_owned())
    }
}

/// Reads an object of the core API group.
pub(crate) fn stored(view: &View, plural: &str, namespace: &str, name: &str) -> Option<Value> {
    let kind = kinds::by_resource("", "v1", plural)?;
    view.get(&object::key(kind, namespace, name)).map(|record| object::decode(record))
}
