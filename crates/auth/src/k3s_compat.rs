//! The cluster-wide objects that manifests for k3s rely on, and who may request them (ADR 133).
//!
//! The API server records an authorized request as an annotation of [`NAMESPACE`], and a controller carries it out.

use api::kinds::node::NODE;
use api::kinds::storage_class::STORAGE_CLASS;
use api_json::Value;
use api_views::{PersistentVolumeClaimSpec, PodSpec};

use crate::{Attributes, User};

/// The Namespace whose annotations hold the pending requests.
pub const NAMESPACE: &str = "kube-system";

/// The name of k3s's StorageClass.
pub const CLASS: &str = "local-path";

/// The domain of the role labels.
pub const ROLE_DOMAIN: &str = "node-role.kubernetes.io";

/// The values that k3s and kubeadm give the role labels.
const LABEL_VALUES: [&str; 2] = ["true", ""];

/// Something that every k3s cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prerequisite {
    /// The StorageClass [`CLASS`].
    StorageClass,
    /// Nodes with this label.
    NodeLabel(&'static str),
}

impl Prerequisite {
    /// Every prerequisite, with the annotation that requests it. The annotation's value is the label's.
    pub const ALL: [(Self, &str); 3] = [
        (Self::StorageClass, "mesh.dev/create-local-path"),
        (Self::NodeLabel("node-role.kubernetes.io/control-plane"), "mesh.dev/label-control-plane"),
        (Self::NodeLabel("node-role.kubernetes.io/master"), "mesh.dev/label-master"),
    ];

    /// Returns the permission with which a user could provide it. Returns `None` for a node, which passes the
    /// authorization for all Nodes and is then confined to its own by admission.
    #[must_use]
    pub fn permission(self, user: &User) -> Option<Attributes<'_>> {
        let (verb, kind) = match self {
            Self::StorageClass => ("create", &STORAGE_CLASS),
            Self::NodeLabel(_) => ("patch", &NODE),
        };

        let attributes = Attributes::resource(user, verb, kind.group(), kind.plural(), "", "");
        user.node_name().is_none().then_some(Attributes { version: kind.version(), ..attributes })
    }

    /// Returns the value to request if an object requires the prerequisite.
    ///
    /// The fields are found at any depth, so that templates and an operator's custom resources count. The controller
    /// that later creates the pod or claim has no permission to make the request.
    #[must_use]
    pub fn required_by(self, object: &Value) -> Option<&'static str> {
        let fields = match object {
            Value::Object(fields) => fields,
            Value::Array(items) => return items.iter().find_map(|item| self.required_by(item)),
            _ => return None,
        };

        let here = match self {
            Self::StorageClass => requires_class(PersistentVolumeClaimSpec::of(object)).then_some(""),
            Self::NodeLabel(label) => required_label_value(PodSpec::of(object), label),
        };
        here.or_else(|| fields.values().find_map(|field| self.required_by(field)))
    }
}

fn requires_class(spec: &PersistentVolumeClaimSpec) -> bool {
    // Many operators shorten the field's name.
    let names_class = spec.storage_class_name() == CLASS || spec.as_value()["storageClass"] == CLASS;
    names_class && spec.volume_name().is_empty()
}

/// Returns the value that a pod requires the node label to have, if k3s or kubeadm would give it that value.
fn required_label_value(spec: &PodSpec, label: &str) -> Option<&'static str> {
    if !spec.node_name().is_empty() {
        return None;
    }

    if let Some(selected) = spec.node_selector().get(label) {
        return LABEL_VALUES.into_iter().find(|value| selected == *value);
    }

    let affinity = spec.affinity().node_affinity().required_during_scheduling_ignored_during_execution();
    let expressions = affinity.node_selector_terms().iter().flat_map(|term| term.match_expressions());
    expressions.filter(|expression| expression.key() == label).find_map(|expression| match expression.operator() {
        "Exists" => Some(LABEL_VALUES[0]),
        "In" => LABEL_VALUES.into_iter().find(|value| expression.values().iter().any(|listed| listed == *value)),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn finds_requirements_at_any_depth() {
        const ROLE: &str = "node-role.kubernetes.io/master";
        let label = Prerequisite::NodeLabel(ROLE);
        let class = Prerequisite::StorageClass;
        let affinity = |operator: &str| {
            let terms =
                json!({ "nodeSelectorTerms": [{ "matchExpressions": [{ "key": ROLE, "operator": operator }] }] });
            json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } })
        };

        for (prerequisite, spec, expected) in [
            (label, affinity("Exists"), Some("true")),
            (label, affinity("DoesNotExist"), None),
            (label, json!({ "template": { "spec": { "nodeSelector": { ROLE: "" } } } }), Some("")),
            (label, json!({ "nodeSelector": { ROLE: "" }, "nodeName": "a" }), None),
            (label, json!({ "tolerations": [{ "key": ROLE }] }), None),
            (class, json!({ "volumeClaimTemplates": [{ "spec": { "storageClassName": CLASS } }] }), Some("")),
            (class, json!({ "storage": { "storageClass": CLASS } }), Some("")),
            (class, json!({ "storageClassName": CLASS, "volumeName": "a" }), None),
            (class, json!({ "storageClassName": "local" }), None),
        ] {
            assert_eq!(prerequisite.required_by(&json!({ "spec": spec })), expected, "{spec}");
        }
    }
}
