//! The parts of a pod that scheduling uses, computed once so that filters and scores do not read JSON for each node.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/>.

use api::kinds::pod::amounts::reserved_spec;
use api::kinds::pod::{ephemeral_claim, features};
use api_json::Value;
use api_views::{
    Affinity, Container, ContainerPort, PodAffinityTerm, PodCondition, PodResourceClaim, PodSpec, PodStatus, Volume,
};

use crate::amounts::Amounts;
use crate::devices::ExtendedRequest;
use crate::labels::{Labels, label, labels_of};
use crate::node::{Node, Taint};
use crate::terms::{NodeTerm, PodTerm, Preference, Spread, Toleration};

mod change;
mod requests;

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
#[error("cannot parse the pod: it is not an object")]
#[non_exhaustive]
pub struct PodError;

impl DeviceClaim {
    /// Returns `None` if the pod's status says that no claim is needed.
    fn of(reference: &PodResourceClaim, status: &PodStatus) -> Option<Self> {
        if let Some(name) = reference.resource_claim_name_opt() {
            return Some(Self { claim: Some(name.to_owned()), is_generated: false });
        }

        let statuses = status.resource_claim_statuses();
        let Some(generated) = statuses.iter().find(|generated| generated.name() == reference.name()) else {
            return Some(Self { claim: None, is_generated: true });
        };

        let name = generated.resource_claim_name_opt()?;
        Some(Self { claim: Some(name.to_owned()), is_generated: true })
    }
}

impl HostPort {
    /// The wildcard address.
    const ANY: &'static str = "0.0.0.0";

    fn of(port: &ContainerPort) -> Option<Self> {
        let number = u16::try_from(port.host_port()).ok().filter(|number| *number != 0)?;
        let protocol = if port.protocol().is_empty() { "TCP" } else { port.protocol() };
        let address = if port.host_ip().is_empty() { Self::ANY } else { port.host_ip() };

        Some(Self { port: number, protocol: protocol.to_owned(), address: address.to_owned() })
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
    /// Fails if the value is not a JSON object.
    pub fn read(object: &Value) -> Result<Self, PodError> {
        if !object.is_object() {
            return Err(PodError);
        }

        // `Pod::is_unchanged` must compare every field of the metadata and status that is read here.
        let metadata = api_views::Pod::of(object).metadata();
        let status = api_views::Pod::of(object).status();

        // During a resize, a pod counts with the larger of its desired requests and the ones that it still holds.
        let reserved = reserved_spec(object);
        let spec = PodSpec::of(&reserved);

        let labels = labels_of(metadata.labels());
        let controller = metadata.owner_references().iter().find(|owner| owner.controller());
        let deleting = metadata.deletion_timestamp_opt().is_some();
        let containers = spec.init_containers().iter().chain(spec.containers());

        let device_claims: Vec<DeviceClaim> =
            spec.resource_claims().iter().filter_map(|reference| DeviceClaim::of(reference, status)).collect();
        let waits_for_claims = device_claims.iter().any(|reference| reference.claim.is_none());

        let mut pod = Self {
            namespace: metadata.namespace().to_owned(),
            name: metadata.name().to_owned(),
            uid: metadata.uid().to_owned(),
            controller: controller.map(|owner| owner.uid().to_owned()).unwrap_or_default(),
            node: spec.node_name().to_owned(),
            priority: i32::try_from(spec.priority()).unwrap_or_default(),
            preempts: spec.preemption_policy() != "Never",
            finished: matches!(status.phase(), "Succeeded" | "Failed"),
            deleting,
            preempted: deleting && status.conditions().iter().any(is_preemption),
            nominated: status.nominated_node_name().to_owned(),
            started: status.start_time().to_owned(),
            gated: !spec.scheduling_gates().is_empty() || waits_for_claims,
            device_claims,
            extended: requests::extended(spec),
            requests: requests::effective(spec),
            scoring_requests: requests::for_scoring(spec),
            ports: host_ports(spec),
            images: containers.map(|container| tagged(container.image())).collect(),
            tolerations: spec.tolerations().iter().map(Toleration::of).collect(),
            node_selector: labels_of(spec.node_selector()),
            spread: spec.topology_spread_constraints().iter().map(|spread| Spread::of(spread, &labels)).collect(),
            claims: spec.volumes().iter().filter_map(|volume| claim_of(volume, metadata.name())).collect(),
            required_features: features::required_to_run(object),
            labels,
            ..Self::default()
        };

        if let Some(affinity) = spec.affinity_opt() {
            pod.read_node_affinity(affinity);
            pod.read_pod_affinity(affinity);
        }
        Ok(pod)
    }

    fn read_node_affinity(&mut self, affinity: &Affinity) {
        let required = affinity.node_affinity().required_during_scheduling_ignored_during_execution_opt();
        self.node_terms = required.map(NodeTerm::of_selector);

        for preferred in affinity.node_affinity().preferred_during_scheduling_ignored_during_execution() {
            let term = NodeTerm::of(preferred.preference());
            self.preferred_nodes.push(Preference { weight: preferred.weight(), term });
        }
    }

    /// The terms refer to the pod's namespace and labels, which must already be set.
    fn read_pod_affinity(&mut self, affinity: &Affinity) {
        let together = affinity.pod_affinity();
        let apart = affinity.pod_anti_affinity();
        let parse = |term: &PodAffinityTerm| PodTerm::of(term, &self.namespace, &self.labels);

        self.pod_affinity = together.required_during_scheduling_ignored_during_execution().iter().map(parse).collect();
        self.pod_anti_affinity =
            apart.required_during_scheduling_ignored_during_execution().iter().map(parse).collect();

        for preferred in together.preferred_during_scheduling_ignored_during_execution() {
            let term = parse(preferred.pod_affinity_term());
            self.preferred_pods.push(Preference { weight: preferred.weight(), term });
        }
        for avoided in apart.preferred_during_scheduling_ignored_during_execution() {
            let term = parse(avoided.pod_affinity_term());
            self.preferred_pods.push(Preference { weight: -avoided.weight(), term });
        }

        self.affinity_key = format!("{} {}", together.as_value(), apart.as_value());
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
        node.taints.iter().find(|taint| taint.blocks_scheduling() && !self.tolerates(taint))
    }

    /// Returns whether a node matches the node selector and required node affinity.
    #[must_use]
    pub fn matches_node(&self, node: &Node) -> bool {
        self.node_selector.iter().all(|(key, value)| label(&node.labels, key) == Some(value))
            && self.node_terms.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(node)))
    }
}

fn is_preemption(condition: &PodCondition) -> bool {
    condition.type_() == "DisruptionTarget" && condition.status() == "True" && condition.reason() == PREEMPTED
}

/// Returns the name of the volume's PVC, and whether it is ephemeral.
fn claim_of(volume: &Volume, pod: &str) -> Option<(String, bool)> {
    if let Some(source) = volume.persistent_volume_claim_opt() {
        return Some((source.claim_name().to_owned(), false));
    }

    volume.ephemeral_opt().map(|_| (ephemeral_claim(pod, volume.name()), true))
}

/// Returns whether an init container keeps running alongside the containers.
fn is_sidecar(init_container: &Container) -> bool {
    init_container.restart_policy() == "Always"
}

/// Returns the host ports of the containers that keep running.
fn host_ports(spec: &PodSpec) -> Vec<HostPort> {
    let sidecars = spec.init_containers().iter().filter(|container| is_sidecar(container));
    let running = spec.containers().iter().chain(sidecars);
    running.flat_map(Container::ports).filter_map(HostPort::of).collect()
}

/// Normalizes an image name to the form that nodes report.
fn tagged(image: &str) -> String {
    let after_host = image.rsplit('/').next().unwrap_or(image);
    if after_host.contains(':') { image.to_owned() } else { format!("{image}:latest") }
}
