//! Resolves object references and checks cross-namespace ones against ReferenceGrants. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#referencegrant>.

use api::meta;
use api::selector::Labels;
use api_views::Service;

use super::GROUP;
use super::evaluator::TrackedLookup;
use crate::source::{Name, Transport};
use crate::views::gateway_api::{Namespaces, Reference, ReferenceGrant};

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

/// Returns whether an object in the namespace `own` lets the objects of `namespace` attach. By default it does not.
pub(super) fn selects(allowed: Namespaces<'_>, own: &str, namespace: &str, lookup: &TrackedLookup<'_>) -> bool {
    match allowed.from() {
        "All" => true,
        "Same" => namespace == own,
        "Selector" => {
            let selector = allowed.selector().map(Labels::from_object);
            let object = lookup.get("namespaces", &Name::new("", namespace)).unwrap_or_default();
            let labels: Vec<(&str, &str)> = meta::labels(&object).collect();
            selector.and_then(Result::ok).is_some_and(|selector| selector.matches(&labels))
        }
        _ => false,
    }
}

/// Returns the name of a Service's port, or `None` if there is no such port.
pub(super) fn port_name(service: &Name, port: u16, protocol: Transport, lookup: &TrackedLookup<'_>) -> Option<String> {
    let service = lookup.get("services", service)?;
    let mut ports = Service::of(&service).spec().ports().iter();

    let found = ports.find(|other| other.port() == i64::from(port) && other.protocol() == protocol.as_str())?;
    Some(found.name().to_owned())
}
