//! Resolves object references and checks cross-namespace ones against ReferenceGrants. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#referencegrant>.

use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;

use super::GROUP;
use super::evaluator::TrackedLookup;
use crate::source::Name;

/// The kind and namespace of the referring object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Referrer<'a> {
    pub(super) kind: &'a str,
    pub(super) namespace: &'a str,
}

/// Returns a reference's target. The namespace defaults to `own`.
pub(super) fn name(reference: &Value, own: &str) -> Name {
    let namespace = text(reference, "/namespace");
    Name::new(if namespace.is_empty() { own } else { namespace }, text(reference, "/name"))
}

/// Returns whether a reference names a Secret in the object's own namespace.
pub(super) fn is_own_secret(reference: &Value, object: &Value) -> bool {
    let is_secret = text(reference, "/group").is_empty() && ["", "Secret"].contains(&text(reference, "/kind"));
    is_secret && ["", meta::namespace(object)].contains(&text(reference, "/namespace"))
}

/// Returns whether `from` may refer to the core object `to` of this kind.
pub(super) fn allowed(from: Referrer<'_>, kind: &str, to: &Name, lookup: &TrackedLookup<'_>) -> bool {
    let given = |one: &Value| {
        text(one, "/group") == GROUP && text(one, "/kind") == from.kind && text(one, "/namespace") == from.namespace
    };
    let taken = |one: &Value| {
        text(one, "/group").is_empty() && text(one, "/kind") == kind && ["", &to.name].contains(&text(one, "/name"))
    };
    to.namespace == from.namespace
        || lookup
            .grants(&to.namespace)
            .iter()
            .any(|grant| items(grant, "/spec/from").iter().any(given) && items(grant, "/spec/to").iter().any(taken))
}
