//! Legacy tokens in Secrets of type `kubernetes.io/service-account-token`. They do not expire, and are valid while
//! their Secret contains them.
//!
//! See
//! <https://kubernetes.io/docs/reference/access-authn-authz/service-accounts-admin/#auto-generated-legacy-serviceaccount-token-clean-up>.

use api::kinds::read::text;
use api::kinds::secret::{ACCOUNT_NAME, ACCOUNT_UID, decoded};
use api::meta;
use api_json::Value;
use jiff::{Span, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Bound, Claims, KeyError, Reference, Signer};
use crate::user::service_account_name;

/// The issuer of legacy tokens.
pub(super) const ISSUER: &str = "kubernetes/serviceaccount";

/// The Secret label with the day that its token was last used.
pub const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";

/// The Secret label with the day that its token was invalidated.
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

/// The claims of a legacy token, in upstream's layout.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SecretClaims {
    iss: String,
    #[serde(rename = "kubernetes.io/serviceaccount/namespace")]
    namespace: String,
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name")]
    secret: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name")]
    account: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid")]
    uid: String,
    sub: String,
}

/// The reason that a legacy token is no longer valid. Messages match upstream.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The Secret was deleted.
    #[error("Token has been invalidated")]
    Gone,
    /// The Secret contains a different token.
    #[error("Token does not match server's copy")]
    Other,
    /// The ServiceAccount was deleted.
    #[error("ServiceAccount {namespace}/{name} has been deleted")]
    NoAccount {
        /// The ServiceAccount's namespace.
        namespace: String,
        /// The ServiceAccount's name.
        name: String,
    },
    /// The ServiceAccount was replaced by another with the same name.
    #[error("ServiceAccount UID ({uid}) does not match claim ({claim})")]
    OtherAccount {
        /// The UID of the existing ServiceAccount.
        uid: String,
        /// The UID in the token.
        claim: String,
    },
    /// The token was marked invalid because it appeared to be unused.
    #[error(
        "the token in secret {namespace}/{secret} for service account {namespace}/{account} has been marked invalid. Use \
         tokens from the TokenRequest API or manually created secret-based tokens, or remove the '{label}' label from the \
         secret to temporarily allow use of this token",
        label = INVALID_SINCE
    )]
    Marked {
        /// The namespace of the Secret and the ServiceAccount.
        namespace: String,
        /// The Secret's name.
        secret: String,
        /// The ServiceAccount's name.
        account: String,
    },
}

impl Signer {
    /// Signs a legacy token for the ServiceAccount named in a Secret's annotations.
    ///
    /// # Errors
    /// [`KeyError::Sign`] if signing fails.
    pub fn mint_for(&self, secret: &Value) -> Result<String, KeyError> {
        let annotation = |name| meta::annotation(secret, name).unwrap_or_default().to_owned();
        let namespace = meta::namespace(secret).to_owned();
        let account = annotation(ACCOUNT_NAME);
        self.sign(&SecretClaims {
            iss: ISSUER.to_owned(),
            sub: service_account_name(&namespace, &account),
            secret: meta::name(secret).to_owned(),
            uid: annotation(ACCOUNT_UID),
            namespace,
            account,
        })
    }
}

impl SecretClaims {
    /// Converts to regular claims with these audiences and no expiry.
    pub(super) fn into_claims(self, audiences: &[String]) -> Claims {
        Claims {
            aud: audiences.to_vec(),
            exp: i64::MAX,
            iat: 0,
            iss: self.iss,
            jti: String::new(),
            nbf: 0,
            sub: self.sub,
            bound: Bound {
                namespace: self.namespace,
                secret: Some(Reference { name: self.secret, uid: String::new() }),
                serviceaccount: Reference { name: self.account, uid: self.uid },
                ..Bound::default()
            },
        }
    }
}

impl Claims {
    /// Returns the name of a legacy token's Secret, or `None` for any other token.
    #[must_use]
    pub fn legacy_secret_name(&self) -> Option<&str> {
        self.bound.secret.as_ref().filter(|_| self.iss == ISSUER).map(|secret| secret.name.as_str())
    }
}

/// Returns a digest of the token's payload, so that comparison time reveals nothing. The signature is excluded: during
/// a key rotation the Secret is re-signed, and copies signed with the old key stay valid until that key is removed.
fn payload_digest(token: &[u8]) -> impl PartialEq {
    Sha256::digest(token.split(|byte| *byte == b'.').nth(1).unwrap_or(token))
}

/// Checks a legacy token against its stored Secret and ServiceAccount.
///
/// # Errors
/// The first [`SecretError`] that applies.
pub fn check_secret(
    claims: &Claims,
    token: &str,
    secret: Option<&Value>,
    account: Option<&Value>,
) -> Result<(), SecretError> {
    let secret = secret.filter(|secret| !meta::is_being_deleted(secret)).ok_or(SecretError::Gone)?;
    let stored_token = decoded(secret, "token").unwrap_or_default();
    if payload_digest(&stored_token) != payload_digest(token.as_bytes()) {
        return Err(SecretError::Other);
    }

    let namespace = claims.bound.namespace.clone();
    let claimed = &claims.bound.serviceaccount;
    let Some(account) = account.filter(|account| !meta::is_being_deleted(account)) else {
        return Err(SecretError::NoAccount { namespace, name: claimed.name.clone() });
    };
    if meta::uid(account) != claimed.uid {
        return Err(SecretError::OtherAccount { uid: meta::uid(account).to_owned(), claim: claimed.uid.clone() });
    }

    if meta::label(secret, INVALID_SINCE).is_some_and(|since| !since.is_empty()) {
        let secret = text(secret, "/metadata/name").to_owned();
        return Err(SecretError::Marked { namespace, secret, account: claimed.name.clone() });
    }
    Ok(())
}

/// Returns the day to write to [`LAST_USED`], or `None` if the label is current. Tomorrow also counts as current,
/// because another server's clock may be ahead.
#[must_use]
pub fn last_used_update(secret: &Value, now: Timestamp) -> Option<String> {
    let day = |at: Timestamp| at.strftime("%Y-%m-%d").to_string();
    let today = day(now);
    let tomorrow = now.checked_add(Span::new().hours(24)).map(day);
    let last_used = meta::label(secret, LAST_USED).unwrap_or_default();
    let is_current = last_used == today || tomorrow.is_ok_and(|tomorrow| last_used == tomorrow);
    (!is_current).then_some(today)
}
