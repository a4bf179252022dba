//! The built-in kinds that have a schema in k8s-openapi, and those schemas.
//!
//! Unstable versions are omitted. `openapi::enrich` adds the Kubernetes extensions.

use api_json::{Map, Value};
use k8s_openapi::Resource;
use k8s_openapi::api::admissionregistration::v1 as admission;
use k8s_openapi::api::apps::v1 as apps;
use k8s_openapi::api::authentication::v1 as authentication;
use k8s_openapi::api::authorization::v1 as authorization;
use k8s_openapi::api::autoscaling::{v1 as autoscaling, v2 as autoscaling2};
use k8s_openapi::api::batch::v1 as batch;
use k8s_openapi::api::certificates::v1 as certificates;
use k8s_openapi::api::coordination::v1 as coordination;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1 as discovery;
use k8s_openapi::api::events::v1 as events;
use k8s_openapi::api::flowcontrol::v1 as flowcontrol;
use k8s_openapi::api::networking::v1 as networking;
use k8s_openapi::api::node::v1 as node;
use k8s_openapi::api::policy::v1 as policy;
use k8s_openapi::api::rbac::v1 as rbac;
use k8s_openapi::api::resource::v1 as resource;
use k8s_openapi::api::scheduling::v1 as scheduling;
use k8s_openapi::api::storage::v1 as storage;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1 as apiextensions;
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1 as apiregistration;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};

/// A kind that has a schema.
#[derive(Debug)]
pub struct SchemaEntry {
    /// Its group; empty for the core group.
    pub group: &'static str,
    /// Its version.
    pub version: &'static str,
    /// Its kind.
    pub kind: &'static str,
    add: fn(&mut SchemaGenerator),
}

const fn row<T: Resource + JsonSchema>() -> SchemaEntry {
    SchemaEntry { group: T::GROUP, version: T::VERSION, kind: T::KIND, add: add::<T> }
}

fn add<T: JsonSchema>(generator: &mut SchemaGenerator) {
    generator.subschema_for::<T>();
}

/// All built-in kinds of stable versions. A served kind that is missing here has no schema, and clients treat it as
/// free-form.
pub const ROWS: &[SchemaEntry] = &[
    row::<core::Binding>(),
    row::<core::ComponentStatus>(),
    row::<core::ConfigMap>(),
    row::<core::Endpoints>(),
    row::<core::Event>(),
    row::<core::LimitRange>(),
    row::<core::Namespace>(),
    row::<core::Node>(),
    row::<core::PersistentVolume>(),
    row::<core::PersistentVolumeClaim>(),
    row::<core::Pod>(),
    row::<core::PodTemplate>(),
    row::<core::ReplicationController>(),
    row::<core::ResourceQuota>(),
    row::<core::Secret>(),
    row::<core::Service>(),
    row::<core::ServiceAccount>(),
    row::<admission::MutatingAdmissionPolicy>(),
    row::<admission::MutatingAdmissionPolicyBinding>(),
    row::<admission::MutatingWebhookConfiguration>(),
    row::<admission::ValidatingAdmissionPolicy>(),
    row::<admission::ValidatingAdmissionPolicyBinding>(),
    row::<admission::ValidatingWebhookConfiguration>(),
    row::<apiextensions::CustomResourceDefinition>(),
    row::<apiregistration::APIService>(),
    row::<apps::ControllerRevision>(),
    row::<apps::DaemonSet>(),
    row::<apps::Deployment>(),
    row::<apps::ReplicaSet>(),
    row::<apps::StatefulSet>(),
    row::<authentication::SelfSubjectReview>(),
    row::<authentication::TokenRequest>(),
    row::<authentication::TokenReview>(),
    row::<authorization::LocalSubjectAccessReview>(),
    row::<authorization::SelfSubjectAccessReview>(),
    row::<authorization::SelfSubjectRulesReview>(),
    row::<authorization::SubjectAccessReview>(),
    row::<autoscaling::HorizontalPodAutoscaler>(),
    row::<autoscaling::Scale>(),
    row::<autoscaling2::HorizontalPodAutoscaler>(),
    row::<batch::CronJob>(),
    row::<batch::Job>(),
    row::<certificates::CertificateSigningRequest>(),
    row::<coordination::Lease>(),
    row::<discovery::EndpointSlice>(),
    row::<events::Event>(),
    row::<flowcontrol::FlowSchema>(),
    row::<flowcontrol::PriorityLevelConfiguration>(),
    row::<networking::IPAddress>(),
    row::<networking::Ingress>(),
    row::<networking::IngressClass>(),
    row::<networking::NetworkPolicy>(),
    row::<networking::ServiceCIDR>(),
    row::<node::RuntimeClass>(),
    row::<policy::Eviction>(),
    row::<policy::PodDisruptionBudget>(),
    row::<rbac::ClusterRole>(),
    row::<rbac::ClusterRoleBinding>(),
    row::<rbac::Role>(),
    row::<rbac::RoleBinding>(),
    row::<resource::DeviceClass>(),
    row::<resource::ResourceClaim>(),
    row::<resource::ResourceClaimTemplate>(),
    row::<resource::ResourceSlice>(),
    row::<scheduling::PriorityClass>(),
    row::<storage::CSIDriver>(),
    row::<storage::CSINode>(),
    row::<storage::CSIStorageCapacity>(),
    row::<storage::StorageClass>(),
    row::<storage::VolumeAttachment>(),
    row::<storage::VolumeAttributesClass>(),
];

/// Looks up a kind.
pub(crate) fn find(group: &str, version: &str, kind: &str) -> Option<&'static SchemaEntry> {
    let version = api::type_info::described_by(group, version);
    ROWS.iter().find(|row| row.kind == kind && row.group == group && row.version == version)
}

/// Returns the schemas of these kinds by type name, with all types that they reference and those that every document
/// needs (`Status`, `DeleteOptions`, `ListMeta`, `ObjectMeta`). References start with `ref_prefix`.
pub(crate) fn definitions<'a>(kinds: impl Iterator<Item = &'a SchemaEntry>, ref_prefix: &str) -> Map {
    let settings = SchemaSettings::draft07().with(|settings| {
        settings.definitions_path = ref_prefix.trim_start_matches('#').trim_end_matches('/').to_owned().into();
        settings.transforms.clear();
    });
    let mut generator = settings.into_generator();
    for add in [
        add::<meta::Status>,
        add::<meta::DeleteOptions>,
        add::<meta::ListMeta>,
        add::<meta::ObjectMeta>,
        add::<meta::Patch>,
    ] {
        add(&mut generator);
    }
    kinds.for_each(|row| (row.add)(&mut generator));
    generator.take_definitions(false).into_iter().map(|(name, schema)| (name, Value::from(schema))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_with_a_schema_is_in_the_type_table() {
        for row in ROWS {
            assert!(api::type_info::of_kind(row.group, row.version, row.kind).is_some(), "{row:?}");
        }
    }

    #[test]
    fn every_served_kind_has_a_schema() {
        for kind in api::kinds::KINDS {
            let found = find(kind.group, kind.version, kind.kind);
            assert!(found.is_some(), "{}/{} {} has no entry in ROWS", kind.group, kind.version, kind.kind);
        }
    }
}
