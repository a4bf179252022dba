//! The objects of a scheduling scenario.

use serde_json::{Value, json};

pub(super) const NODES: &str = "/api/v1/nodes";
pub(super) const PODS: &str = "/api/v1/namespaces/compare/pods";
pub(super) const BUDGETS: &str = "/apis/policy/v1/namespaces/compare/poddisruptionbudgets";

/// The node labels that rules use as topology keys.
pub(super) const HOST: &str = "kubernetes.io/hostname";
pub(super) const ZONE: &str = "zone";

/// The nodes that a scenario can have, the most preferred first.
pub(super) const NODE_NAMES: [&str; 3] = ["a", "b", "c"];

/// Priorities range from 0 to just below this.
pub(super) const PRIORITIES: u64 = 30;

/// The priorities whose `preemptionPolicy` is `Never`.
const NON_PREEMPTING: [u64; 3] = [7, 17, 27];

/// A change to the cluster, with its API path.
pub(super) enum Write {
    Create(&'static str, Value),
    Patch(String, Value),
    Delete(String),
}

/// A pod's demand besides CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Plain,
    HostPort,
    /// It uses the scenario's ReadWriteOncePod claim.
    Claim,
    InZone(&'static str),
    Near {
        app: &'static str,
        key: &'static str,
    },
    Avoid {
        app: &'static str,
        key: &'static str,
    },
    Spread {
        app: &'static str,
        key: &'static str,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PodShape {
    pub(super) app: &'static str,
    pub(super) priority: u64,
    pub(super) milli_cpu: u64,
    pub(super) rule: Rule,
}

/// Creates the objects that all scenarios use.
pub(super) fn shared_objects() -> Vec<Write> {
    let mut writes = vec![
        Write::Create("/api/v1/namespaces", json!({ "metadata": { "name": "compare" } })),
        Write::Create("/api/v1/namespaces/compare/serviceaccounts", json!({ "metadata": { "name": "default" } })),
    ];

    for priority in 0..PRIORITIES {
        let mut class = json!({ "metadata": { "name": priority.to_string() }, "value": priority });
        if NON_PREEMPTING.contains(&priority) {
            class["preemptionPolicy"] = "Never".into();
        }
        writes.push(Write::Create("/apis/scheduling.k8s.io/v1/priorityclasses", class));
    }
    writes
}

/// Creates a node. Admission taints it as not ready.
pub(super) fn node(name: &str, zone: &str) -> Write {
    let node = json!({
        "metadata": { "name": name, "labels": { HOST: name, ZONE: zone } },
        "status": { "allocatable": { "cpu": "4", "pods": "5" } },
    });
    Write::Create(NODES, node)
}

pub(super) fn pod(name: &str, shape: PodShape, claim: &str) -> Value {
    // The schedulers break ties differently, so the nodes must not score the same.
    let prefer = |node: &str, weight: u32| {
        let is_node = json!({ "key": HOST, "operator": "In", "values": [node] });
        json!({ "weight": weight, "preference": { "matchExpressions": [is_node] } })
    };
    let preferences = [prefer(NODE_NAMES[0], 100), prefer(NODE_NAMES[1], 53)];

    let mut spec = json!({
        "priorityClassName": shape.priority.to_string(),
        "automountServiceAccountToken": false,
        "containers": containers(shape.milli_cpu),
        "affinity": { "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": preferences } },
    });

    let term = |app: &str, key: &str| json!({ "topologyKey": key, "labelSelector": { "matchLabels": { "app": app } } });
    let required = |app: &str, key: &str| json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term(app, key)] });
    match shape.rule {
        Rule::Plain => {}
        Rule::HostPort => spec["containers"][0]["ports"] = json!([{ "containerPort": 80, "hostPort": 8080 }]),
        Rule::Claim => spec["volumes"] = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": claim } }]),
        Rule::InZone(zone) => spec["nodeSelector"] = json!({ ZONE: zone }),
        Rule::Near { app, key } => spec["affinity"]["podAffinity"] = required(app, key),
        Rule::Avoid { app, key } => spec["affinity"]["podAntiAffinity"] = required(app, key),
        Rule::Spread { app, key } => {
            let mut constraint = term(app, key);
            constraint["maxSkew"] = 1.into();
            constraint["whenUnsatisfiable"] = "DoNotSchedule".into();
            spec["topologySpreadConstraints"] = json!([constraint]);
        }
    }

    json!({ "metadata": { "name": name, "labels": { "app": shape.app } }, "spec": spec })
}

pub(super) fn containers(milli_cpu: u64) -> Value {
    json!([{ "name": "main", "image": "none", "resources": { "requests": { "cpu": format!("{milli_cpu}m") } } }])
}

/// Creates a pod of the lowest priority that fits on no node.
pub(super) fn unschedulable_pod(name: &str) -> Write {
    Write::Create(PODS, pod(name, PodShape { app: "none", priority: 0, milli_cpu: 1, rule: Rule::InZone("none") }, ""))
}

pub(super) fn budget(app: &str, allowed: u64) -> Vec<Write> {
    let budget = json!({ "metadata": { "name": app }, "spec": { "selector": { "matchLabels": { "app": app } } } });
    let status = json!({ "status": { "disruptionsAllowed": allowed } });
    vec![Write::Create(BUDGETS, budget), Write::Patch(format!("{BUDGETS}/{app}/status"), status)]
}

/// Creates a volume and a ReadWriteOncePod claim that is bound to it.
pub(super) fn bound_claim(name: &str) -> Vec<Write> {
    let modes = ["ReadWriteOncePod"];
    let size = json!({ "storage": "1Gi" });
    let volume = json!({
        "metadata": { "name": name },
        "spec": { "accessModes": modes, "capacity": size, "csi": { "driver": "example.com", "volumeHandle": name } },
    });
    let claim = json!({
        "metadata": { "name": name, "annotations": { "pv.kubernetes.io/bind-completed": "yes" } },
        "spec": { "accessModes": modes, "resources": { "requests": size }, "storageClassName": "", "volumeName": name },
    });

    vec![
        Write::Create("/api/v1/persistentvolumes", volume),
        Write::Create("/api/v1/namespaces/compare/persistentvolumeclaims", claim),
    ]
}
