//! TokenRequest, the `token` subresource of ServiceAccounts.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/authentication-resources/token-request-v1/>.

use api::field::{Errors, Path};
use api::kinds::read::{items, text};
use api_json::Value;

use super::{Bound, Claims, Reference};
use crate::user::service_account_name;

/// Default token lifetime in seconds.
pub const DEFAULT_SECONDS: i64 = 3600;

/// Minimum token lifetime in seconds.
const MIN_SECONDS: i64 = 600;

/// Maximum token lifetime in seconds, as upstream.
const MAX_SECONDS: i64 = 1 << 32;

/// The parsed spec of a TokenRequest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenSpec {
    /// The audiences. Defaults to the API's own.
    pub audiences: Vec<String>,
    /// Lifetime in seconds.
    pub seconds: i64,
    /// The kind (`Pod`, `Secret` or `Node`) and reference of the object to bind to, if any.
    pub bound: Option<(String, Reference)>,
}

/// Validates a TokenRequest, with upstream's field errors.
pub fn validate_request(request: &Value, errors: &mut Errors) {
    let spec = Path::new("spec");
    let path = spec.child("expirationSeconds");
    let seconds = request.pointer("/spec/expirationSeconds").and_then(Value::as_i64).unwrap_or(DEFAULT_SECONDS);
    if seconds < MIN_SECONDS {
        errors.invalid(&path, seconds, "may not specify a duration less than 10 minutes");
    }
    if seconds > MAX_SECONDS {
        errors.invalid(&path, seconds, "may not specify a duration larger than 2^32 seconds");
    }

    if let Some(object) = request.pointer("/spec/boundObjectRef").filter(|value| value.is_object()) {
        let version = text(object, "/apiVersion");
        let kind = text(object, "/kind");
        if !matches!((version, kind), ("v1", "Pod" | "Secret" | "Node")) {
            let detail = "cannot bind token to this object: only v1 Pod, Secret and Node are supported";
            errors.invalid(&spec.child("boundObjectRef"), format!("{version}, Kind={kind}"), detail);
        }
    }
}

/// Parses a valid TokenRequest.
#[must_use]
pub fn read_request(request: &Value, api_audiences: &[String]) -> TokenSpec {
    let audiences = items(request, "/spec/audiences").iter().filter_map(Value::as_str).map(str::to_owned);
    let audiences: Vec<String> = audiences.collect();

    let object = request.pointer("/spec/boundObjectRef").filter(|object| object.is_object());
    let reference =
        |object: &Value| Reference { name: text(object, "/name").to_owned(), uid: text(object, "/uid").to_owned() };

    TokenSpec {
        audiences: if audiences.is_empty() { api_audiences.to_vec() } else { audiences },
        seconds: request.pointer("/spec/expirationSeconds").and_then(Value::as_i64).unwrap_or(DEFAULT_SECONDS),
        bound: object.map(|object| (text(object, "/kind").to_owned(), reference(object))),
    }
}

impl TokenSpec {
    /// Returns the claims for a ServiceAccount's token. `now` is in Unix seconds, and `node` is the node of a bound
    /// pod. The bound object's UID must already be set from the store.
    #[must_use]
    pub fn claims(&self, namespace: &str, account: Reference, node: Option<Reference>, id: &str, now: i64) -> Claims {
        let bound = |kind: &str| self.bound.as_ref().filter(|(own, _)| own == kind).map(|(_, object)| object.clone());
        Claims {
            aud: self.audiences.clone(),
            exp: now.saturating_add(self.seconds),
            iat: now,
            iss: String::new(),
            jti: id.to_owned(),
            nbf: now,
            sub: service_account_name(namespace, &account.name),
            bound: Bound {
                namespace: namespace.to_owned(),
                node: bound("Node").or(node),
                pod: bound("Pod"),
                secret: bound("Secret"),
                serviceaccount: account,
                warnafter: None,
            },
        }
    }
}
