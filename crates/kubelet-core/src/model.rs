//! The fields of a Pod that the kubelet uses, deserialized from the stored object. Other fields are ignored.
//!
//! Validation and defaulting are left to the API server. Scheduling fields are evaluated in [`crate::node`].
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/>.

use std::collections::BTreeMap;

use api_json::Value;
use api_views::PodStatus;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

mod container;
mod probe;
mod security;
mod volume;

pub use container::{
    Container, ContainerPort, EnvFrom, EnvVar, EnvVarSource, FieldRef, FileKeyRef, KeyRef, ObjectRef, ResizePolicy,
    ResourceFieldRef, Resources, RestartRule, VolumeDevice, VolumeMount,
};
pub use probe::{ExecAction, GrpcAction, Header, HttpGet, Lifecycle, LifecycleHandler, Probe, SleepAction, TcpSocket};
pub use security::{Capabilities, PodSecurityContext, Profile, SecurityContext, Sysctl};
pub use volume::{
    ConfigMapSource, CsiSource, DownwardItem, DownwardSource, EmptyDir, HostPath, KeyToPath, NfsSource, Projected,
    Projection, SecretSource, TokenSource, Volume,
};

/// A pod.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Pod {
    /// The object metadata.
    pub metadata: Metadata,
    /// The desired state.
    pub spec: PodSpec,
    /// The stored status, or null if there is none.
    pub status: Value,
}

/// `metadata`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    /// The pod's name.
    pub name: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's UID.
    pub uid: String,
    /// The store revision of this copy of the pod.
    pub resource_version: String,
    /// Generation, copied to `observedGeneration`.
    pub generation: i64,
    /// When the pod was created.
    pub creation_timestamp: Option<Timestamp>,
    /// When the grace period ends. Set once deletion has started.
    pub deletion_timestamp: Option<Timestamp>,
    /// The grace period of the deletion, in seconds.
    pub deletion_grace_period_seconds: Option<i64>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Annotations.
    pub annotations: BTreeMap<String, String>,
    /// The pod's owners.
    pub owner_references: Vec<OwnerReference>,
}

/// An entry of `ownerReferences`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct OwnerReference {
    /// Whether the owner manages the pod.
    pub controller: bool,
}

/// When exited containers are restarted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartPolicy {
    /// Restart after every exit.
    #[default]
    Always,
    /// Restart after a failure.
    OnFailure,
    /// Never restart.
    Never,
}

/// `spec`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodSpec {
    /// The node that the pod is bound to.
    pub node_name: String,
    /// The operating system that the containers need, as stored.
    pub os: Value,
    /// Containers that run to completion, in order, before the others start.
    pub init_containers: Vec<Container>,
    /// The main containers.
    pub containers: Vec<Container>,
    /// Debug containers, which are never restarted.
    pub ephemeral_containers: Vec<Container>,
    /// The policy for containers that do not set one.
    pub restart_policy: RestartPolicy,
    /// Volumes.
    pub volumes: Vec<Volume>,
    /// Dynamic resource allocation claims, as stored.
    pub resource_claims: Vec<Value>,
    /// Seconds between the stop signal and SIGKILL. Defaults to 30.
    pub termination_grace_period_seconds: Option<i64>,
    /// Seconds after its start at which the pod fails.
    pub active_deadline_seconds: Option<i64>,
    /// `ClusterFirst`, `ClusterFirstWithHostNet`, `Default` or `None`.
    pub dns_policy: String,
    /// DNS settings that are merged with those of the policy.
    pub dns_config: Option<DnsConfig>,
    /// Use the host's network namespace.
    pub host_network: bool,
    /// Use the host's PID namespace.
    #[serde(rename = "hostPID")]
    pub host_pid: bool,
    /// Use the host's IPC namespace.
    #[serde(rename = "hostIPC")]
    pub host_ipc: bool,
    /// Share one PID namespace between the containers.
    pub share_process_namespace: bool,
    /// Use the host's user namespace. Defaults to true.
    pub host_users: Option<bool>,
    /// The RuntimeClass that runs the pod.
    pub runtime_class_name: String,
    /// The hostname. Defaults to the pod's name.
    pub hostname: String,
    /// The subdomain in the pod's fully qualified domain name.
    pub subdomain: String,
    /// Use the fully qualified domain name as the hostname.
    #[serde(rename = "setHostnameAsFQDN")]
    pub set_hostname_as_fqdn: bool,
    /// A hostname that takes precedence over all other settings.
    pub hostname_override: Option<String>,
    /// Additional entries for `/etc/hosts`.
    pub host_aliases: Vec<HostAlias>,
    /// Pod-level security settings.
    pub security_context: PodSecurityContext,
    /// Pod-level resources.
    pub resources: Option<Resources>,
    /// Inject Service environment variables. Defaults to true.
    pub enable_service_links: Option<bool>,
    /// Additional conditions for readiness.
    pub readiness_gates: Vec<ReadinessGate>,
    /// Secrets with registry credentials.
    pub image_pull_secrets: Vec<ObjectRef>,
    /// The pod's service account.
    pub service_account_name: String,
    /// The priority. Pods with a higher priority are evicted last.
    pub priority: Option<i64>,
    /// Labels that the node must have.
    pub node_selector: BTreeMap<String, String>,
    /// Affinity rules, as stored.
    pub affinity: Value,
    /// Tolerations, as stored.
    pub tolerations: Vec<Value>,
    /// The resource overhead of the RuntimeClass.
    pub overhead: BTreeMap<String, Value>,
}

/// `dnsConfig`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DnsConfig {
    /// Name servers.
    pub nameservers: Vec<String>,
    /// Search domains.
    pub searches: Vec<String>,
    /// Resolver options.
    pub options: Vec<DnsOption>,
}

/// An option of `/etc/resolv.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DnsOption {
    /// The name, such as `ndots`.
    pub name: String,
    /// The value, such as `5`.
    pub value: Option<String>,
}

/// An entry of `/etc/hosts`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HostAlias {
    /// The IP address.
    pub ip: String,
    /// The hostnames for the address.
    pub hostnames: Vec<String>,
}

/// A readiness condition that another component sets.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReadinessGate {
    /// The condition's type.
    pub condition_type: String,
}

impl Pod {
    /// Deserializes a stored Pod.
    ///
    /// # Errors
    /// Fails if a field has the wrong type, which the API server does not allow.
    pub fn read(object: &api_views::Pod) -> Result<Self, serde_json::Error> {
        Self::deserialize(&without_nulls(object.as_value()))
    }

    /// Returns the status that the API has.
    #[must_use]
    pub fn stored_status(&self) -> &PodStatus {
        PodStatus::of(&self.status)
    }

    /// Returns whether any container has a `RestartAllContainers` rule.
    pub(crate) fn can_restart_all(&self) -> bool {
        self.all_containers().flat_map(|(_, container)| &container.restart_policy_rules).any(RestartRule::restarts_all)
    }

    /// Returns whether a ResourceClaim provides this extended resource to the pod, instead of a device plugin.
    #[must_use]
    pub fn has_claim_for(&self, resource: &str) -> bool {
        let mappings = self.stored_status().extended_resource_claim_status().request_mappings();
        resource.contains('/') && mappings.iter().any(|mapping| mapping.resource_name() == resource)
    }

    /// Returns the init and main containers, which are those that can have resources.
    pub(crate) fn regular_containers(&self) -> impl Iterator<Item = &Container> {
        self.spec.init_containers.iter().chain(&self.spec.containers)
    }

    /// Returns the init, main and ephemeral containers, in that order.
    pub fn all_containers(&self) -> impl Iterator<Item = (Kind, &Container)> {
        let spec = &self.spec;
        let init = spec.init_containers.iter().map(|container| (Kind::Init, container));
        let main = spec.containers.iter().map(|container| (Kind::Main, container));
        let ephemeral = spec.ephemeral_containers.iter().map(|container| (Kind::Ephemeral, container));

        init.chain(main).chain(ephemeral)
    }

    /// Returns the container with the given name.
    #[must_use]
    pub fn container(&self, name: &str) -> Option<(Kind, &Container)> {
        self.all_containers().find(|(_, container)| container.name == name)
    }
}

fn has_null(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().any(has_null),
        Value::Array(items) => items.iter().any(has_null),
        other => other.is_null(),
    }
}

/// Removes null fields. The API treats null as absent, but serde would report a type error.
/// Objects without any stay shared.
pub(crate) fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) if has_null(value) => {
            let present = fields.iter().filter(|(_, value)| !value.is_null());
            Value::Object(present.map(|(key, value)| (key.clone(), without_nulls(value))).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(without_nulls).collect()),
        other => other.clone(),
    }
}

/// The list of the pod spec that a container is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `initContainers`, including sidecars.
    Init,
    /// `containers`.
    Main,
    /// `ephemeralContainers`.
    Ephemeral,
}

impl Kind {
    /// Returns the name of the spec field.
    #[must_use]
    pub const fn field(self) -> &'static str {
        match self {
            Self::Init => "initContainers",
            Self::Main => "containers",
            Self::Ephemeral => "ephemeralContainers",
        }
    }
}
