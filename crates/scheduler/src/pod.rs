//! The scheduler's view of a pod.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/> and, for effective requests,
//! <https://kubernetes.io/docs/concepts/workloads/pods/init-containers/#resource-sharing-within-containers>.
//!
//! During a resize, a pod counts with the larger of its desired requests and the ones that it still holds.

use std::borrow::Cow;

use api::kinds::pod::amounts::reserved_spec;
use api::kinds::pod::{ephemeral_claim, features};
use api_json::{Map, Value};
use serde::Deserialize;

use crate::amounts::Amounts;
use crate::devices::ExtendedRequest;
use crate::labels::{Labels, label, sorted};
use crate::node::{Node, Taint};
use crate::raw;
use crate::terms::{NodeTerm, PodTerm, Preference, Spread, Toleration};

mod change;

/// The CPU request assumed for scoring if a container has none, so that such pods do not all go to one node.
const DEFAULT_MILLI_CPU: i64 = 100;

/// The memory request in bytes assumed for scoring if a container has none.
const DEFAULT_MEMORY: i64 = 200 << 20;

/// The `DisruptionTarget` reason of a preempted pod.
pub const PREEMPTED: &str = "PreemptionByScheduler";

/// The fields of a Pod that scheduling uses.
#[derive(Clone, Debug, Default)]
pub struct Pod {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: String,
    /// The pod's labels.
    pub labels: Labels,
    /// The UID of its controller, or empty.
    pub controller: String,
    /// The node it is bound to, or empty.
    pub node: String,
    /// Its priority. Higher values are scheduled first.
    pub priority: i32,
    /// Whether it may preempt lower-priority pods.
    pub preempts: bool,
    /// Whether it is terminal and no longer uses resources.
    pub finished: bool,
    /// Whether it is being deleted.
    pub deleting: bool,
    /// Whether it is terminating because it was preempted.
    pub preempted: bool,
    /// Its `nominatedNodeName`, or empty.
    pub nominated: String,
    /// Its `startTime`, as a string that sorts chronologically.
    pub started: String,
    /// Whether it has scheduling gates or waits for ResourceClaims to be generated.
    pub gated: bool,
    /// Its ResourceClaims.
    pub device_claims: Vec<DeviceClaim>,
    /// Its extended resource requests.
    pub(crate) extended: Vec<ExtendedRequest>,
    /// Its effective resource requests.
    pub requests: Amounts,
    /// Its requests with defaults for missing CPU and memory, used for scoring.
    pub scoring_requests: Amounts,
    /// Its host ports.
    pub ports: Vec<HostPort>,
    /// Its container images, each with a tag or digest.
    pub images: Vec<String>,
    /// Its tolerations.
    pub tolerations: Vec<Toleration>,
    /// Its node selector.
    pub node_selector: Labels,
    /// Its required node affinity terms, of which one must match.
    pub node_terms: Option<Vec<NodeTerm>>,
    /// Its preferred node affinity.
    pub preferred_nodes: Vec<Preference<NodeTerm>>,
    /// Its required pod affinity.
    pub pod_affinity: Vec<PodTerm>,
    /// Its required pod anti-affinity.
    pub pod_anti_affinity: Vec<PodTerm>,
    /// Its preferred pod affinity (positive weights) and anti-affinity (negative weights).
    pub preferred_pods: Vec<Preference<PodTerm>>,
    /// Its topology spread constraints.
    pub spread: Vec<Spread>,
    /// The names of its PVCs, each with whether it is ephemeral.
    pub claims: Vec<(String, bool)>,
    /// The features that a node must declare.
    pub required_features: Vec<&'static str>,
    /// Its serialized pod affinity and anti-affinity. Pods with equal values are counted together.
    pub(crate) affinity_key: String,
}

/// A pod's reference to a ResourceClaim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceClaim {
    /// The claim's name, or `None` until it is generated from a template.
    pub claim: Option<String>,
    /// Whether the claim is generated for the pod and deleted with it.
    pub is_generated: bool,
}

/// A host port that a pod uses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// The port number.
    pub port: u16,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The host IP, or `0.0.0.0` for all addresses.
    pub address: String,
}

/// An error from parsing a Pod.
#[derive(Debug, thiserror::Error)]
#[error("cannot parse the pod: {0}")]
pub struct PodError(serde_json::Error);

impl HostPort {
    /// The wildcard address.
    const ANY: &'static str = "0.0.0.0";

    fn of(raw: &raw::Port) -> Option<Self> {
        if raw.host_port == 0 {
            return None;
        }

        let protocol = if raw.protocol.is_empty() { "TCP" } else { &raw.protocol };
        let address = if raw.host_ip.is_empty() { Self::ANY } else { &raw.host_ip };
        Some(Self { port: raw.host_port, protocol: protocol.to_owned(), address: address.to_owned() })
    }

    /// Returns whether the two ports conflict.
    #[must_use]
    pub fn clashes(&self, other: &Self) -> bool {
        let addresses_overlap =
            self.address == other.address || self.address == Self::ANY || other.address == Self::ANY;
        addresses_overlap && self.port == other.port && self.protocol == other.protocol
    }
}

impl Pod {
    /// Parses a Pod object.
    ///
    /// # Errors
    /// Fails if a field has the wrong type.
    pub fn read(object: &Value) -> Result<Self, PodError> {
        let mut raw = raw::Pod::deserialize(object).map_err(PodError)?;
        if let Cow::Owned(spec) = reserved_spec(object) {
            raw.spec = raw::PodSpec::deserialize(&spec).map_err(PodError)?;
        }

        let mut pod = Self::of(raw);
        pod.required_features = features::required_to_run(object);

        if let Some(affinity) = api_views::Pod::of(object).spec().affinity_opt() {
            let rules =
                [affinity.pod_affinity().as_value().to_string(), affinity.pod_anti_affinity().as_value().to_string()];
            pod.affinity_key = rules.join(" ");
        }
        Ok(pod)
    }

    fn of(raw: raw::Pod) -> Self {
        let raw::Pod { metadata, spec, status } = raw;
        let labels = sorted(metadata.labels);
        let controller = metadata.owner_references.iter().find(|owner| owner.controller);
        let deleting = metadata.deletion_timestamp.is_some();

        let affinity = &spec.affinity;
        let node_terms = affinity.node_affinity.required.as_ref();
        let term = |raw: &raw::AffinityTerm| PodTerm::of(raw, &metadata.namespace, &labels);

        let preferences = affinity.pod_affinity.preferred.len() + affinity.pod_anti_affinity.preferred.len();
        let mut preferred_pods = Vec::with_capacity(preferences);
        for preferred in &affinity.pod_affinity.preferred {
            preferred_pods.push(Preference { weight: preferred.weight, term: term(&preferred.pod_affinity_term) });
        }
        for avoided in &affinity.pod_anti_affinity.preferred {
            preferred_pods.push(Preference { weight: -avoided.weight, term: term(&avoided.pod_affinity_term) });
        }

        let device_claims: Vec<DeviceClaim> =
            spec.resource_claims.iter().filter_map(|claim| claim.read(&status.resource_claim_statuses)).collect();

        Self {
            controller: controller.map(|owner| owner.uid.clone()).unwrap_or_default(),
            preempts: spec.preemption_policy != "Never",
            finished: matches!(status.phase.as_str(), "Succeeded" | "Failed"),
            deleting,
            preempted: deleting && status.conditions.iter().any(raw::Condition::is_preemption),
            nominated: status.nominated_node_name,
            started: status.start_time,
            gated: !spec.scheduling_gates.is_empty() || device_claims.iter().any(|reference| reference.claim.is_none()),
            device_claims,
            extended: spec.extended(),
            requests: spec.requests(0, 0),
            scoring_requests: spec.requests(DEFAULT_MILLI_CPU, DEFAULT_MEMORY),
            ports: spec.host_ports(),
            images: spec
                .init_containers
                .iter()
                .chain(&spec.containers)
                .map(|container| tagged(&container.image))
                .collect(),
            node_terms: node_terms.map(|terms| terms.node_selector_terms.iter().map(NodeTerm::of).collect()),
            preferred_nodes: affinity.node_affinity.preferred.iter().map(raw::PreferredNode::read).collect(),
            pod_affinity: affinity.pod_affinity.required.iter().map(term).collect(),
            pod_anti_affinity: affinity.pod_anti_affinity.required.iter().map(term).collect(),
            preferred_pods,
            spread: spec.topology_spread_constraints.iter().map(|raw| Spread::of(raw, &labels)).collect(),
            claims: spec.volumes.iter().filter_map(|volume| volume.claim(&metadata.name)).collect(),
            node: spec.node_name,
            priority: spec.priority,
            tolerations: spec.tolerations.into_iter().map(Toleration::of).collect(),
            node_selector: sorted(spec.node_selector),
            namespace: metadata.namespace,
            name: metadata.name,
            uid: metadata.uid,
            labels,
            required_features: Vec::new(),
            affinity_key: String::new(),
        }
    }

    /// Returns `namespace/name`.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Returns whether the pod tolerates a taint.
    #[must_use]
    pub fn tolerates(&self, taint: &Taint) -> bool {
        self.tolerations.iter().any(|toleration| toleration.covers(taint))
    }

    /// Returns the node's first NoSchedule or NoExecute taint that the pod does not tolerate.
    #[must_use]
    pub fn untolerated_taint<'a>(&self, node: &'a Node) -> Option<&'a Taint> {
        let repels =
            |taint: &&Taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute") && !self.tolerates(taint);
        node.taints.iter().find(repels)
    }

    /// Returns whether a node matches the node selector and required node affinity.
    #[must_use]
    pub fn matches_node(&self, node: &Node) -> bool {
        self.node_selector.iter().all(|(key, value)| label(&node.labels, key) == Some(value))
            && self.node_terms.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(node)))
    }
}

impl raw::Condition {
    fn is_preemption(&self) -> bool {
        self.r#type == "DisruptionTarget" && self.status == "True" && self.reason == PREEMPTED
    }
}

impl raw::PreferredNode {
    fn read(&self) -> Preference<NodeTerm> {
        Preference { weight: self.weight, term: NodeTerm::of(&self.preference) }
    }
}

impl raw::ClaimOfPod {
    /// Returns `None` if the status says that no claim is needed.
    fn read(&self, statuses: &[raw::ClaimStatus]) -> Option<DeviceClaim> {
        if let Some(name) = &self.resource_claim_name {
            return Some(DeviceClaim { claim: Some(name.clone()), is_generated: false });
        }

        let Some(status) = statuses.iter().find(|status| status.name == self.name) else {
            return Some(DeviceClaim { claim: None, is_generated: true });
        };
        let name = status.resource_claim_name.clone()?;
        Some(DeviceClaim { claim: Some(name), is_generated: true })
    }
}

impl raw::Volume {
    /// Returns the name of the volume's PVC, and whether it is ephemeral.
    fn claim(&self, pod: &str) -> Option<(String, bool)> {
        if let Some(source) = &self.persistent_volume_claim {
            return Some((source.claim_name.clone(), false));
        }
        if self.ephemeral.is_some() {
            return Some((ephemeral_claim(pod, &self.name), true));
        }
        None
    }
}

impl raw::Container {
    fn is_sidecar(&self) -> bool {
        self.restart_policy == "Always"
    }

    fn requests(&self, default_milli_cpu: i64, default_memory: i64) -> Amounts {
        let requests = &self.resources.requests;
        let mut amounts = Amounts::of(requests);

        if !requests.contains_key("cpu") {
            amounts.milli_cpu = default_milli_cpu;
        }
        if !requests.contains_key("memory") {
            amounts.memory = default_memory;
        }
        amounts
    }
}

impl raw::PodSpec {
    /// Computes the effective requests. Containers and sidecars run together; each init container runs alongside the
    /// sidecars before it.
    fn requests(&self, default_milli_cpu: i64, default_memory: i64) -> Amounts {
        let mut total = Amounts::default();
        for container in &self.containers {
            total.add(&container.requests(default_milli_cpu, default_memory));
        }

        let mut sidecars = Amounts::default();
        let mut init_peak = Amounts::default();
        for container in &self.init_containers {
            let requests = container.requests(default_milli_cpu, default_memory);
            if container.is_sidecar() {
                total.add(&requests);
                sidecars.add(&requests);
                init_peak.raise_to(&sidecars);
            } else {
                let mut with_sidecars = sidecars.clone();
                with_sidecars.add(&requests);
                init_peak.raise_to(&with_sidecars);
            }
        }

        total.raise_to(&init_peak);
        self.apply_pod_level(&mut total);
        total.add(&Amounts::of(&self.overhead));
        total
    }

    /// Returns the host ports of the containers that keep running.
    fn host_ports(&self) -> Vec<HostPort> {
        let sidecars = self.init_containers.iter().filter(|container| container.is_sidecar());
        let running = self.containers.iter().chain(sidecars);
        running.flat_map(|container| &container.ports).filter_map(HostPort::of).collect()
    }

    fn extended(&self) -> Vec<ExtendedRequest> {
        let mut requests = Vec::new();
        for (index, container) in self.init_containers.iter().chain(&self.containers).enumerate() {
            let is_init = index < self.init_containers.len() && !container.is_sidecar();
            requests.extend(ExtendedRequest::of(index, container, is_init));
        }
        requests
    }

    /// Pod-level requests replace the sum over the containers.
    fn apply_pod_level(&self, total: &mut Amounts) {
        let pod_level: &Map = &self.resources.requests;
        let amounts = Amounts::of(pod_level);

        if pod_level.contains_key("cpu") {
            total.milli_cpu = amounts.milli_cpu;
        }
        if pod_level.contains_key("memory") {
            total.memory = amounts.memory;
        }
        total.extended.extend(amounts.extended);
    }
}

/// Normalizes an image name to the form that nodes report.
fn tagged(image: &str) -> String {
    let after_host = image.rsplit('/').next().unwrap_or(image);
    if after_host.contains(':') { image.to_owned() } else { format!("{image}:latest") }
}
