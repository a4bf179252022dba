//! Resolves object references and checks cross-namespace ones against ReferenceGrants. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#referencegrant>.

use super::GROUP;
use super::evaluator::TrackedLookup;
use crate::source::Name;
use crate::views::gateway_api::{Reference, ReferenceGrant};

/// The kind and namespace of the referring object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Referrer<'a> {
    pub(super) kind: &'a str,
    pub(super) namespace: &'a str,
}

/// Returns a reference's target.
pub(super) fn name(reference: Reference<'_>, default_namespace: &str) -> Name {
    match reference.namespace() {
        "" => Name::new(default_namespace, reference.name()),
        namespace => Name::new(namespace, reference.name()),
    }
}

/// Returns whether a reference is to this kind of the core group, which is also its default.
pub(super) fn is_core_kind(reference: Reference<'_>, kind: &str) -> bool {
    reference.group().is_empty() && ["", kind].contains(&reference.kind())
}

/// Returns whether `from` may refer to the core object `to` of this kind.
pub(super) fn allowed(from: Referrer<'_>, kind: &str, to: &Name, lookup: &TrackedLookup<'_>) -> bool {
    if to.namespace == from.namespace {
        return true;
    }

    let is_referrer = |entry: &Reference<'_>| {
        entry.group() == GROUP && entry.kind() == from.kind && entry.namespace() == from.namespace
    };
    let is_target = |entry: &Reference<'_>| {
        entry.group().is_empty() && entry.kind() == kind && ["", &to.name].contains(&entry.name())
    };

    lookup.grants(&to.namespace).iter().any(|grant| {
        let grant = ReferenceGrant(grant);
        grant.from().iter().any(is_referrer) && grant.to().iter().any(is_target)
    })
}
