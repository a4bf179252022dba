//! Deserialization types for the Pod and Node fields that scheduling uses. Other fields are ignored.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/>.

use std::collections::BTreeMap;

use api_json::{Map, Value};
use serde::Deserialize;

macro_rules! raw {
    ($($name:ident { $($(#[$meta:meta])* $field:ident: $type:ty),* $(,)? })*) => {$(
        #[derive(Debug, Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        pub(crate) struct $name { $($(#[$meta])* pub(crate) $field: $type),* }
    )*};
}

raw! {
    Metadata {
        name: String,
        namespace: String,
        uid: String,
        labels: BTreeMap<String, String>,
        deletion_timestamp: Option<String>,
        owner_references: Vec<Owner>,
    }
    Owner { uid: String, controller: bool }

    // `Pod::is_unchanged` must compare the same fields of the metadata and status.
    Pod { metadata: Metadata, spec: PodSpec, status: PodStatus }
    PodStatus {
        phase: String,
        start_time: String,
        nominated_node_name: String,
        conditions: Vec<Condition>,
        resource_claim_statuses: Vec<ClaimStatus>,
    }
    ClaimOfPod { name: String, resource_claim_name: Option<String> }
    ClaimStatus { name: String, resource_claim_name: Option<String> }
    Condition { r#type: String, status: String, reason: String }
    PodSpec {
        node_name: String,
        scheduling_gates: Vec<Value>,
        priority: i32,
        preemption_policy: String,
        node_selector: BTreeMap<String, String>,
        affinity: Affinity,
        tolerations: Vec<Toleration>,
        topology_spread_constraints: Vec<SpreadConstraint>,
        containers: Vec<Container>,
        init_containers: Vec<Container>,
        overhead: Map,
        resources: Resources,
        volumes: Vec<Volume>,
        resource_claims: Vec<ClaimOfPod>,
    }
    Volume { name: String, persistent_volume_claim: Option<ClaimName>, ephemeral: Option<Value> }
    ClaimName { claim_name: String }
    Container { name: String, image: String, restart_policy: String, ports: Vec<Port>, resources: Resources }
    Resources { requests: Map }
    Port { host_port: u16, protocol: String, #[serde(rename = "hostIP")] host_ip: String }
    Toleration { key: String, operator: String, value: String, effect: String }
    Affinity { node_affinity: NodeAffinity, pod_affinity: PodAffinity, pod_anti_affinity: PodAffinity }
    NodeAffinity {
        #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")] required: Option<NodeSelector>,
        #[serde(rename = "preferredDuringSchedulingIgnoredDuringExecution")] preferred: Vec<PreferredNode>,
    }
    NodeSelector { node_selector_terms: Vec<NodeSelectorTerm> }
    NodeSelectorTerm { match_expressions: Vec<Requirement>, match_fields: Vec<Requirement> }
    Requirement { key: String, operator: String, values: Vec<String> }
    PreferredNode { weight: i64, preference: NodeSelectorTerm }
    PodAffinity {
        #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")] required: Vec<AffinityTerm>,
        #[serde(rename = "preferredDuringSchedulingIgnoredDuringExecution")] preferred: Vec<PreferredPods>,
    }
    PreferredPods { weight: i64, pod_affinity_term: AffinityTerm }
    AffinityTerm {
        label_selector: Value,
        namespaces: Vec<String>,
        namespace_selector: Option<Value>,
        topology_key: String,
        match_label_keys: Vec<String>,
        mismatch_label_keys: Vec<String>,
    }
    SpreadConstraint {
        max_skew: i64,
        topology_key: String,
        when_unsatisfiable: String,
        label_selector: Value,
        min_domains: Option<i64>,
        node_affinity_policy: String,
        node_taints_policy: String,
        match_label_keys: Vec<String>,
    }

    Node { metadata: Metadata, spec: NodeSpec, status: NodeStatus }
    NodeSpec { unschedulable: bool, taints: Vec<Taint> }
    Taint { key: String, value: String, effect: String }
    NodeStatus { allocatable: Map, images: Vec<Image>, declared_features: Vec<String> }
    Image { names: Vec<String>, size_bytes: i64 }
}
