//! Checks every served subresource against the fields that upstream's strategy for it lets through.

use api_json::json;

use super::*;
use crate::custom;
use crate::kinds::certificate_signing_request::CERTIFICATE_SIGNING_REQUEST;
use crate::kinds::horizontal_pod_autoscaler::HORIZONTAL_POD_AUTOSCALER_V1;
use crate::kinds::pod::POD;
use crate::kinds::{KINDS, Kind};
use crate::managed::{Scope, Set};

/// Subresources, and the JSON pointers and the fields of `metadata` that they let through, separated by spaces.
struct Case {
    subresources: &'static str,
    fields: &'static str,
    metadata: &'static str,
}

const CASES: &[Case] = &[
    Case {
        subresources: "certificatesigningrequests/status cronjobs/status customresourcedefinitions/status \
                       daemonsets/status horizontalpodautoscalers/status ingresses/status jobs/status \
                       namespaces/status nodes/status persistentvolumeclaims/status persistentvolumes/status \
                       poddisruptionbudgets/status replicasets/status replicationcontrollers/status \
                       resourcequotas/status services/status statefulsets/status",
        fields: "/status /metadata",
        metadata: "",
    },
    Case {
        subresources: "devicetaintrules/status podcertificaterequests/status resourceclaims/status \
                       servicecidrs/status storageversionmigrations/status validatingadmissionpolicies/status \
                       volumeattachments/status",
        fields: "/status",
        metadata: "generateName deletionGracePeriodSeconds",
    },
    Case {
        subresources: "apiservices/status",
        fields: "/status",
        metadata: "generateName deletionGracePeriodSeconds deletionTimestamp",
    },
    Case {
        subresources: "flowschemas/status prioritylevelconfigurations/status widgets/status",
        fields: "/status",
        metadata: "",
    },
    Case {
        subresources: "deployments/status",
        fields: "/status",
        metadata: "annotations finalizers ownerReferences generateName deletionGracePeriodSeconds deletionTimestamp",
    },
    Case {
        subresources: "pods/status",
        fields: "/status",
        metadata: "labels annotations finalizers generateName deletionGracePeriodSeconds",
    },
    Case {
        subresources: "pods/ephemeralcontainers",
        fields: "/spec/ephemeralContainers",
        metadata: "generateName deletionGracePeriodSeconds",
    },
    // The containers in a list are the subject of another test.
    Case {
        subresources: "pods/resize",
        fields: "/spec/resources",
        metadata: "generateName deletionGracePeriodSeconds",
    },
    Case {
        subresources: "pods/binding",
        fields: "/spec/nodeName /status/conditions /status/nominatedNodeName",
        metadata: "labels annotations",
    },
    Case { subresources: "namespaces/finalize", fields: "/spec /metadata", metadata: "" },
    Case { subresources: "certificatesigningrequests/approval", fields: "/status/conditions /metadata", metadata: "" },
    Case {
        subresources: "deployments/scale replicasets/scale replicationcontrollers/scale statefulsets/scale",
        fields: "/spec/replicas",
        metadata: "",
    },
    Case { subresources: "widgets/scale", fields: "/spec/capacity", metadata: "" },
    Case {
        subresources: "nodes/proxy pods/attach pods/eviction pods/exec pods/log pods/portforward pods/proxy \
                       serviceaccounts/token services/proxy",
        fields: "",
        metadata: "",
    },
];

impl Case {
    fn lets_through(&self, part: &str, field: &str) -> bool {
        let is_metadata = part == "metadata" && self.metadata.split(' ').chain(["managedFields"]).any(|f| f == field);
        let pointers = [format!("/{part}"), format!("/{part}/{field}")];
        is_metadata || self.fields.split(' ').any(|listed| pointers.iter().any(|pointer| pointer == listed))
    }
}

fn widget() -> Kind {
    let names = json!({ "plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList" });
    let number = json!({ "type": "integer" });
    let part = json!({ "type": "object", "properties": { "capacity": number, "replicas": number } });
    let schema = json!({ "type": "object", "properties": { "spec": part, "status": part, "extra": part } });
    let scale = json!({ "specReplicasPath": ".spec.capacity", "statusReplicasPath": ".status.capacity" });
    let version = json!({
        "name": "v1", "served": true, "storage": true,
        "schema": { "openAPIV3Schema": schema }, "subresources": { "status": {}, "scale": scale },
    });
    custom::kinds(&json!({
        "metadata": { "name": "widgets.example.com" },
        "spec": { "group": "example.com", "scope": "Namespaced", "names": names, "versions": [version] },
        "status": { "acceptedNames": names, "conditions": [{ "type": "Established", "status": "True" }] },
    }))
    .remove(0)
}

/// Builds an object in which each field of `metadata`, `spec`, `status` and any other part has the given value.
fn filled(kind: &Kind, value: &str) -> Value {
    let mut object = json!({});
    if let Some(custom) = kind.custom() {
        object["metadata"] = filled(&POD, value)["metadata"].clone();
        for (name, part) in custom.raw_schema()["properties"].as_object().unwrap() {
            part["properties"]
                .as_object()
                .unwrap()
                .keys()
                .for_each(|field| object[name.as_str()][field.as_str()] = value.into());
        }
        return object;
    }

    for part in kind.ty().unwrap().fields.iter() {
        for field in part.shape.object().into_iter().flat_map(|ty| ty.fields.iter()) {
            object[part.name][field.name] = value.into();
        }
    }
    object
}

#[test]
fn every_subresource_lets_through_exactly_upstreams_fields() {
    for kind in KINDS.iter().copied().chain([&widget()]) {
        for subresource in kind.subresources() {
            let name = format!("{}/{}", kind.plural(), subresource.name);
            let case = CASES.iter().find(|case| case.subresources.split_whitespace().any(|listed| listed == name));
            let case = case.unwrap_or_else(|| panic!("{name} has no case"));

            let stored = filled(kind, "stored");
            let requested = filled(kind, "requested");
            assert_eq!(stored["metadata"]["ownerReferences"], "stored", "{name}");

            let mut changed = requested.clone();
            kind.prepare_subresource_update(subresource, &mut changed, &stored);
            let mut added = requested.clone();
            kind.writable(subresource).restrict(&mut added, &json!({}));
            let mut removed = json!({});
            kind.writable(subresource).restrict(&mut removed, &stored);

            for (part, fields) in stored.as_object().unwrap() {
                for field in fields.as_object().unwrap().keys() {
                    let is_writable = case.lets_through(part, field);
                    let what = format!("{name}: {part}.{field}");
                    assert_eq!(changed[part][field] == "requested", is_writable, "{what}");
                    assert_eq!(added[part].get(field).is_some(), is_writable, "{what}");
                    assert_eq!(removed[part].get(field).is_none(), is_writable, "{what}");
                }
            }
        }
    }
}

#[test]
fn resize_copies_only_the_resources_of_each_container() {
    let pod = |value: &str| {
        let container = json!([{ "name": "a", "image": value, "resources": value, "resizePolicy": value }]);
        json!({ "spec": { "containers": container, "initContainers": container } })
    };

    let mut new = pod("requested");
    POD_RESIZE.restrict(&mut new, &pod("stored"));
    let expected = json!([{ "name": "a", "image": "stored", "resources": "requested", "resizePolicy": "requested" }]);
    assert_eq!(new["spec"], json!({ "containers": expected, "initContainers": expected }));
}

#[test]
fn a_manager_owns_only_writable_fields() {
    let fields = json!({
        "f:metadata": { "f:labels": { "f:a": {} } },
        "f:spec": {
            "f:resourcesOfAnotherName": {},
            "f:containers": { r#"k:{"name":"a"}"#: { ".": {}, "f:image": {}, "f:resources": { "f:limits": {} } } },
        },
    });
    let owned = Set::from_json(&fields).unwrap().within(Scope::Only(POD_RESIZE));
    assert_eq!(owned.paths(), [r#".spec.containers[name="a"]"#, r#".spec.containers[name="a"].resources.limits"#]);
}

#[test]
fn autoscaler_annotations_do_not_cross_between_spec_and_status() {
    const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
    const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
    const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
    let kind = &HORIZONTAL_POD_AUTOSCALER_V1;
    let old = json!({ "metadata": { "annotations": { METRICS: "stored", CONDITIONS: "stored" } } });
    let requested = json!({ "metadata": { "annotations": { BEHAVIOR: "new", CONDITIONS: "new", "other": "new" } } });

    let mut new = requested.clone();
    kind.prepare_subresource_update(kind.subresource("status").unwrap(), &mut new, &old);
    assert_eq!(new["metadata"]["annotations"], json!({ METRICS: "stored", CONDITIONS: "new", "other": "new" }));

    let mut new = requested;
    (kind.hooks().prepare_update)(&mut new, &old);
    assert_eq!(new["metadata"]["annotations"], json!({ BEHAVIOR: "new", CONDITIONS: "stored", "other": "new" }));
}

#[test]
fn signer_cannot_reword_the_approval() {
    let csr = |reason: &str| {
        let conditions = ["Approved", "Failed"].map(|name| json!({ "type": name, "reason": reason }));
        json!({ "status": { "conditions": conditions.to_vec() } })
    };

    let mut new = csr("new");
    CERTIFICATE_SIGNING_REQUEST.prepare_subresource_update(
        CERTIFICATE_SIGNING_REQUEST.subresource("status").unwrap(),
        &mut new,
        &csr("stored"),
    );
    let expected = json!([{ "type": "Approved", "reason": "stored" }, { "type": "Failed", "reason": "new" }]);
    assert_eq!(new["status"]["conditions"], expected);
}

#[test]
fn pod_status_keeps_omitted_observed_generations() {
    let condition = |name: &str, generation: i64| json!({ "type": name, "observedGeneration": generation });
    let old = json!({ "status": { "observedGeneration": 2, "conditions": [condition("a", 1), condition("b", 2)] } });

    let mut new = json!({ "status": { "conditions": [{ "type": "b" }, condition("a", 3), { "type": "c" }] } });
    POD.prepare_subresource_update(POD.subresource("status").unwrap(), &mut new, &old);
    let conditions = json!([condition("b", 2), condition("a", 3), { "type": "c" }]);
    assert_eq!(new["status"], json!({ "observedGeneration": 2, "conditions": conditions }));
}
