//! A token is valid only while the objects that it is bound to exist.

use super::{Claims, Reference};

/// Looks up objects in the current state.
pub trait Lookup {
    /// Returns the UID of a core object, unless it is missing or its `deletionTimestamp` is more than [`GRACE_SECONDS`]
    /// ago. `namespace` is empty for cluster-scoped objects.
    fn uid(&self, plural: &str, namespace: &str, name: &str) -> Option<String>;
}

/// Seconds after an object's `deletionTimestamp` during which its tokens stay valid, so that it can shut down cleanly.
pub const GRACE_SECONDS: i64 = 60;

/// An object that the token is bound to no longer exists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BoundError {
    /// The object was not found.
    #[error("{what} {name:?} that the token is bound to was not found")]
    Gone {
        /// `service account`, `pod`, `secret` or `node`.
        what: &'static str,
        /// The object's name.
        name: String,
    },
    /// The object was replaced by another with the same name.
    #[error(
        "{what} {name:?} is not the one that the token is bound to: its UID ({uid}) does not match the claim ({claim})"
    )]
    Replaced {
        /// `service account`, `pod`, `secret` or `node`.
        what: &'static str,
        /// The object's name.
        name: String,
        /// The UID of the existing object.
        uid: String,
        /// The UID in the token.
        claim: String,
    },
}

/// Checks that the token's ServiceAccount, and its bound pod, secret or node, still exist with the same UID.
///
/// # Errors
/// [`BoundError`] for the first that does not.
pub fn check_bound(claims: &Claims, lookup: &dyn Lookup) -> Result<(), BoundError> {
    let bound = &claims.bound;
    let namespace = bound.namespace.as_str();
    check(lookup, "service account", "serviceaccounts", namespace, &bound.serviceaccount)?;

    if let Some(pod) = &bound.pod {
        // The node in a pod-bound token is informational and is not checked.
        return check(lookup, "pod", "pods", namespace, pod);
    }
    if let Some(secret) = &bound.secret {
        check(lookup, "secret", "secrets", namespace, secret)?;
    }
    match &bound.node {
        Some(node) => check(lookup, "node", "nodes", "", node),
        None => Ok(()),
    }
}

fn check(
    lookup: &dyn Lookup,
    what: &'static str,
    plural: &str,
    namespace: &str,
    reference: &Reference,
) -> Result<(), BoundError> {
    let name = reference.name.clone();
    match lookup.uid(plural, namespace, &name) {
        None => Err(BoundError::Gone { what, name }),
        Some(uid) if uid == reference.uid => Ok(()),
        Some(uid) => Err(BoundError::Replaced { what, name, uid, claim: reference.uid.clone() }),
    }
}
