//! The objects that the control process publishes to the data plane besides those of the Kubernetes API.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;

use crate::handles::Published;

/// Returns the name under which the ingress proxies' cluster-wide source is published.
pub(crate) fn cluster_object() -> ObjectRef {
    ObjectRef { kind: ObjectKind::Route, namespace: "kube-system".to_owned(), name: "settings/proxy".to_owned() }
}

/// Returns the changes from `old` to `new`. A deleted object has no value.
pub(crate) fn changes<'a>(
    old: &'a Published,
    new: &'a Published,
) -> impl Iterator<Item = (&'a ObjectRef, Option<&'a Arc<[u8]>>)> {
    old.diff(new).map(|change| match change {
        DiffItem::Add(object, json) | DiffItem::Update { new: (object, json), .. } => (object, Some(json)),
        DiffItem::Remove(object, _) => (object, None),
    })
}
