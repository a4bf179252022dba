//! The objects that the control process publishes to the data plane besides those of the Kubernetes API.

pub mod custom_dns;
pub mod node_names;
pub(crate) mod pool_links;
pub mod stand_ins;

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use node_base::handles::Published;

/// Returns the name under which the ingress proxies' cluster-wide source is published.
pub fn cluster_object() -> ObjectRef {
    ObjectRef { kind: ObjectKind::Route, namespace: "kube-system".to_owned(), name: "settings/proxy".to_owned() }
}

/// Returns the changes from `old` to `new`. A deleted object has no value.
pub fn changes<'a>(
    old: &'a Published,
    new: &'a Published,
) -> impl Iterator<Item = (&'a ObjectRef, Option<&'a Arc<[u8]>>)> {
    old.diff(new).map(|change| match change {
        DiffItem::Add(object, json) | DiffItem::Update { new: (object, json), .. } => (object, Some(json)),
        DiffItem::Remove(object, _) => (object, None),
    })
}
