//! The built-in API groups and kinds, in discovery order.

use super::{
    Kind, access_review, admission_policy, api_service, certificate_signing_request, cluster_trust_bundle,
    component_status, config_map, controller_revision, cron_job, csi_driver, csi_node, csi_storage_capacity,
    custom_resource_definition, daemon_set, deployment, device_class, device_taint_rule, endpoint_slice, endpoints,
    event, flow_control, horizontal_pod_autoscaler, ingress, ingress_class, ip_address, job, lease, limit_range,
    namespace, network_policy, node, persistent_volume, persistent_volume_claim, pod, pod_certificate_request,
    pod_disruption_budget, pod_template, priority_class, rbac, replica_set, replication_controller, resource_claim,
    resource_quota, resource_slice, runtime_class, secret, self_subject_review, service, service_account, service_cidr,
    stateful_set, storage_class, storage_version_migration, token, volume_attachment, volume_attributes_class,
    webhook_configuration,
};

/// An API group and its served versions.
#[derive(Debug)]
pub struct Group {
    /// The group name; empty for the core group.
    pub name: &'static str,
    /// The versions in order of preference.
    pub versions: &'static [&'static str],
    /// The `groupPriorityMinimum` of its APIServices.
    pub priority: i64,
}

/// The built-in groups, in discovery order.
pub const GROUPS: &[Group] = &[
    Group { name: "", versions: &["v1"], priority: 18_000 },
    Group { name: "apiregistration.k8s.io", versions: &["v1"], priority: 18_000 },
    Group { name: "apps", versions: &["v1"], priority: 17_800 },
    Group { name: "events.k8s.io", versions: &["v1"], priority: 17_750 },
    Group { name: "authentication.k8s.io", versions: &["v1"], priority: 17_700 },
    Group { name: "authorization.k8s.io", versions: &["v1"], priority: 17_600 },
    Group { name: "autoscaling", versions: &["v2", "v1", "v2beta2"], priority: 17_500 },
    Group { name: "batch", versions: &["v1"], priority: 17_400 },
    Group { name: "certificates.k8s.io", versions: &["v1"], priority: 17_300 },
    Group { name: "networking.k8s.io", versions: &["v1"], priority: 17_200 },
    Group { name: "policy", versions: &["v1"], priority: 17_100 },
    Group { name: "rbac.authorization.k8s.io", versions: &["v1"], priority: 17_000 },
    Group { name: "storage.k8s.io", versions: &["v1"], priority: 16_800 },
    Group { name: "admissionregistration.k8s.io", versions: &["v1"], priority: 16_700 },
    Group { name: "apiextensions.k8s.io", versions: &["v1"], priority: 16_700 },
    Group { name: "scheduling.k8s.io", versions: &["v1"], priority: 16_600 },
    Group { name: "coordination.k8s.io", versions: &["v1"], priority: 16_500 },
    Group { name: "node.k8s.io", versions: &["v1"], priority: 16_300 },
    Group { name: "discovery.k8s.io", versions: &["v1"], priority: 16_200 },
    Group { name: "resource.k8s.io", versions: &["v1"], priority: 16_200 },
    Group { name: "flowcontrol.apiserver.k8s.io", versions: &["v1"], priority: 16_100 },
    Group { name: "storagemigration.k8s.io", versions: &["v1"], priority: 15_800 },
];

/// The built-in kinds, in discovery order.
pub const KINDS: &[&Kind] = &[
    &component_status::COMPONENT_STATUS,
    &config_map::CONFIG_MAP,
    &endpoints::ENDPOINTS,
    &event::CORE_EVENT,
    &limit_range::LIMIT_RANGE,
    &namespace::NAMESPACE,
    &node::NODE,
    &persistent_volume_claim::PERSISTENT_VOLUME_CLAIM,
    &persistent_volume::PERSISTENT_VOLUME,
    &pod::binding::BINDING,
    &pod::POD,
    &pod_template::POD_TEMPLATE,
    &replication_controller::REPLICATION_CONTROLLER,
    &resource_quota::RESOURCE_QUOTA,
    &secret::SECRET,
    &service::SERVICE,
    &service_account::SERVICE_ACCOUNT,
    &controller_revision::CONTROLLER_REVISION,
    &daemon_set::DAEMON_SET,
    &deployment::DEPLOYMENT,
    &replica_set::REPLICA_SET,
    &stateful_set::STATEFUL_SET,
    &event::EVENT,
    &self_subject_review::SELF_SUBJECT_REVIEW,
    &token::TOKEN_REVIEW,
    &access_review::LOCAL_SUBJECT_ACCESS_REVIEW,
    &access_review::SELF_SUBJECT_ACCESS_REVIEW,
    &access_review::SELF_SUBJECT_RULES_REVIEW,
    &access_review::SUBJECT_ACCESS_REVIEW,
    &horizontal_pod_autoscaler::HORIZONTAL_POD_AUTOSCALER,
    &horizontal_pod_autoscaler::HORIZONTAL_POD_AUTOSCALER_V1,
    &horizontal_pod_autoscaler::HORIZONTAL_POD_AUTOSCALER_V2BETA2,
    &cron_job::CRON_JOB,
    &job::JOB,
    &certificate_signing_request::CERTIFICATE_SIGNING_REQUEST,
    &cluster_trust_bundle::CLUSTER_TRUST_BUNDLE,
    &pod_certificate_request::POD_CERTIFICATE_REQUEST,
    &rbac::CLUSTER_ROLE_BINDING,
    &rbac::CLUSTER_ROLE,
    &rbac::ROLE_BINDING,
    &rbac::ROLE,
    &ingress::INGRESS,
    &ingress_class::INGRESS_CLASS,
    &ip_address::IP_ADDRESS,
    &network_policy::NETWORK_POLICY,
    &service_cidr::SERVICE_CIDR,
    &pod_disruption_budget::POD_DISRUPTION_BUDGET,
    &csi_driver::CSI_DRIVER,
    &csi_node::CSI_NODE,
    &csi_storage_capacity::CSI_STORAGE_CAPACITY,
    &storage_class::STORAGE_CLASS,
    &volume_attachment::VOLUME_ATTACHMENT,
    &volume_attributes_class::VOLUME_ATTRIBUTES_CLASS,
    &priority_class::PRIORITY_CLASS,
    &lease::LEASE,
    &endpoint_slice::ENDPOINT_SLICE,
    &custom_resource_definition::CUSTOM_RESOURCE_DEFINITION,
    &admission_policy::MUTATING_ADMISSION_POLICY,
    &admission_policy::MUTATING_ADMISSION_POLICY_BINDING,
    &webhook_configuration::MUTATING,
    &admission_policy::VALIDATING_ADMISSION_POLICY,
    &admission_policy::VALIDATING_ADMISSION_POLICY_BINDING,
    &webhook_configuration::VALIDATING,
    &api_service::API_SERVICE,
    &flow_control::FLOW_SCHEMA,
    &flow_control::PRIORITY_LEVEL_CONFIGURATION,
    &runtime_class::RUNTIME_CLASS,
    &device_class::DEVICE_CLASS,
    &device_taint_rule::DEVICE_TAINT_RULE,
    &resource_claim::RESOURCE_CLAIM,
    &resource_claim::RESOURCE_CLAIM_TEMPLATE,
    &resource_slice::RESOURCE_SLICE,
    &storage_version_migration::STORAGE_VERSION_MIGRATION,
];

/// Returns the kind served at `/apis/<group>/<version>/<plural>` (core group: `/api/<version>/<plural>`).
#[must_use]
pub fn by_resource(group: &str, version: &str, plural: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|entry| entry.plural() == plural && entry.group() == group && entry.version() == version).copied()
}

/// Looks up a kind by an object's `apiVersion` and `kind`.
#[must_use]
pub fn by_kind(group: &str, version: &str, kind: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|entry| entry.kind() == kind && entry.group() == group && entry.version() == version).copied()
}

/// Looks up a group by name.
#[must_use]
pub fn group(name: &str) -> Option<&'static Group> {
    GROUPS.iter().find(|group| group.name == name)
}
