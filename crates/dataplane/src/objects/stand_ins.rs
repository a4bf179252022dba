//! Decides which ingress controllers the proxy stands in for in network policies, and sends that to the nodes. A policy
//! that admits such a controller's pods also admits the proxy.

use std::sync::Arc;

use api::kinds::namespace::NAMESPACE;
use apiserver::object;
use ingress_core::classes::{ClassOwner, Classes};
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use network_policy::labels;
use network_policy::proxy::{STAND_IN_LABEL, StandIns};
use node_base::handles::Published;
use store::View;

/// Returns the name under which the stand-ins are published. Data planes read them as a route without rules.
pub fn object() -> ObjectRef {
    ObjectRef { kind: ObjectKind::Route, namespace: String::new(), name: "stand-ins".into() }
}

/// Computes the stand-ins from the IngressClasses and Namespaces.
pub fn encode(view: &View, classes: &Classes, shares_ports_with_traefik: bool) -> Option<Vec<u8>> {
    let prefix = object::prefix(&NAMESPACE, "");
    let labelled = view.by_labels(vec![(STAND_IN_LABEL, "true")], &prefix, None);
    let labelled = labelled.map(|record| labels(&object::decode(record))).collect();

    // The proxy connects from one address for all classes. If a class has a dedicated address, a policy may rely on
    // telling the controllers apart. The proxy then replaces none by default, and only an administrator's label makes
    // it a stand-in.
    let replaces = |class: &str| {
        (classes.serves(class) || (class == "traefik" && shares_ports_with_traefik))
            && !classes.has(ClassOwner::Dedicated)
    };
    let namespace_labels = |name: &str| Some(labels(&object::decode(view.get(&object::key(&NAMESPACE, "", name))?)));

    serde_json::to_vec(&StandIns::new(labelled, replaces, namespace_labels)).ok()
}

/// Returns the published stand-ins. There are none while the proxy serves nothing, or from a voter of release 0.2.
pub fn decode(published: &Published) -> Option<Arc<StandIns>> {
    serde_json::from_slice(published.get(&object())?).ok().map(Arc::new)
}
