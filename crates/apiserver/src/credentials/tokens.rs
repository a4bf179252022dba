//! ServiceAccount tokens: signing them, and finding out whose a bearer token is. Main type: [`Tokens`].
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/service-accounts-admin/#bound-service-account-tokens>.

use std::sync::Arc;

use api::{kinds, meta};
use arc_swap::ArcSwap;
use auth::{
    User,
    token::{
        Claims, KeyError, Lookup, SecretError, Signer, TokenCache, Verifier, VerifyError, bound::GRACE_SECONDS,
        check_bound, check_secret,
    },
};
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::Value;
use store::View;
use tokio::sync::Semaphore;

use crate::{config::Config, object};

/// Signs and reads tokens.
pub struct Tokens {
    keys: ArcSwap<Keys>,
    audiences: Vec<String>,
    cache: Mutex<TokenCache>,
    /// One place, for [`note`].
    pub(crate) noting: Arc<Semaphore>,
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

/// Why the signing key cannot work.
#[derive(Debug, thiserror::Error)]
#[error("the key of ServiceAccount tokens is not usable")]
pub struct TokensError(#[from] KeyError);

/// Why a bearer token names no user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token itself is no good.
    #[error(transparent)]
    Token(#[from] VerifyError),
    /// What it was bound to is gone.
    #[error(transparent)]
    Bound(#[from] auth::token::BoundError),
    /// The Secret that it lay in is gone, or no longer holds it.
    #[error(transparent)]
    Secret(#[from] SecretError),
}

impl Tokens {
    /// Signs with one key (PKCS#8 PEM), and takes what it or one of `more` signed.
    ///
    /// # Errors
    /// Where one is no such key.
    pub fn new(config: &Config, key_pem: &str, more: &[String]) -> Result<Self, TokensError> {
        let keys = ArcSwap::from_pointee(Keys::new(config, key_pem, more)?);
        Ok(Self { keys, audiences: config.audiences(), cache: Mutex::default(), noting: Arc::new(Semaphore::new(1)) })
    }

    /// As if made anew with these.
    ///
    /// # Errors
    /// Where one is no such key; nothing changes then.
    pub fn set(&self, config: &Config, key_pem: &str, more: &[String]) -> Result<(), TokensError> {
        self.keys.store(Keys::new(config, key_pem, more)?.into());
        self.cache.lock().clear();
        Ok(())
    }

    /// Whose token it is, for the audiences wanted (none: the API's own), on this state of the cluster.
    ///
    /// # Errors
    /// See [`TokenError`].
    pub fn user(
        &self,
        view: &View,
        token: &str,
        wanted: &[String],
        now: Timestamp,
    ) -> Result<(User, Arc<Claims>), TokenError> {
        let claims = self.cache.lock().verify(&self.keys.load().verifier, token, wanted, now.as_second())?;
        match claims.lies_in() {
            None => check_bound(&claims, &Stored { view, now })?,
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
    /// Where the key fails.
    pub fn mint(&self, claims: &Claims) -> Result<String, KeyError> {
        self.keys.load().signer.mint(claims)
    }

    /// Whether the key that signs now signed this token, which was found good.
    #[must_use]
    pub fn is_of_today(&self, token: &str) -> bool {
        self.keys.load().signer.is_named_by(token)
    }

    /// Signs the token of a Secret, for the account that its annotations name.
    ///
    /// # Errors
    /// Where the key fails.
    pub fn mint_for(&self, secret: &Value) -> Result<String, KeyError> {
        self.keys.load().signer.mint_for(secret)
    }

    /// Audiences the API itself takes.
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
        let own = || format!("https://{}/openid/v1/jwks", config.advertised());
        let elsewhere = Some(&config.service_account_jwks_uri).filter(|uri| !uri.is_empty()).cloned();
        self.keys.load().verifier.openid_configuration(&elsewhere.unwrap_or_else(own))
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

/// What tokens are bound to, as stored.
struct Stored<'a> {
    view: &'a View,
    now: Timestamp,
}

impl Lookup for Stored<'_> {
    fn uid(&self, plural: &str, namespace: &str, name: &str) -> Option<String> {
        let object = stored(self.view, plural, namespace, name)?;
        let deleted = meta::parse_time(meta::deletion_timestamp(&object));
        let gone = deleted.is_some_and(|at| self.now.as_second() > at.as_second() + GRACE_SECONDS);
        (!gone).then(|| meta::uid(&object).to_owned())
    }
}

pub(crate) fn stored(view: &View, plural: &str, namespace: &str, name: &str) -> Option<Value> {
    let kind = kinds::by_resource("", "v1", plural)?;
    view.get(&object::key(kind, namespace, name)).map(|record| object::decode(record))
}
