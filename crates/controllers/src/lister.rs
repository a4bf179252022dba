//! Reads the objects of one kind as typed views, like client-go's listers.

use std::marker::PhantomData;

use api::kinds::{self, Kind};
use api::selector::Labels;
use api_json::Value;
use api_views::OwnerReference;

use crate::{Change, Object, View};

/// The view of a kind that is stored.
pub(crate) trait Stored: From<Object> + 'static {
    fn stored_kind() -> &'static Kind;
}

macro_rules! listers {
    ($($view:ident: $kind:path $(, $method:ident)?;)+) => {$(
        impl Stored for api_views::$view {
            fn stored_kind() -> &'static Kind {
                &$kind
            }
        }

        $(impl dyn View + '_ {
            pub(crate) fn $method(&self) -> Lister<'_, api_views::$view> {
                Lister(self, PhantomData)
            }
        })?
    )+};
}

listers! {
    ClusterTrustBundle: kinds::cluster_trust_bundle::CLUSTER_TRUST_BUNDLE, cluster_trust_bundles;
    ConfigMap: kinds::config_map::CONFIG_MAP, config_maps;
    CronJob: kinds::cron_job::CRON_JOB, cron_jobs;
    CSIDriver: kinds::csi_driver::CSI_DRIVER, csi_drivers;
    CustomResourceDefinition: kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION, custom_resource_definitions;
    Deployment: kinds::deployment::DEPLOYMENT, deployments;
    DeviceTaintRule: kinds::device_taint_rule::DEVICE_TAINT_RULE, device_taint_rules;
    Endpoints: kinds::endpoints::ENDPOINTS, endpoints;
    EndpointSlice: kinds::endpoint_slice::ENDPOINT_SLICE, endpoint_slices;
    Ingress: kinds::ingress::INGRESS, ingresses;
    IngressClass: kinds::ingress_class::INGRESS_CLASS, ingress_classes;
    Job: kinds::job::JOB, jobs;
    Lease: kinds::lease::LEASE, leases;
    Namespace: kinds::namespace::NAMESPACE, namespaces;
    Node: kinds::node::NODE, nodes;
    PersistentVolume: kinds::persistent_volume::PERSISTENT_VOLUME, persistent_volumes;
    PersistentVolumeClaim: kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM, persistent_volume_claims;
    Pod: kinds::pod::POD, pods;
    PodCertificateRequest: kinds::pod_certificate_request::POD_CERTIFICATE_REQUEST, pod_certificate_requests;
    PodDisruptionBudget: kinds::pod_disruption_budget::POD_DISRUPTION_BUDGET, pod_disruption_budgets;
    ResourceClaim: kinds::resource_claim::RESOURCE_CLAIM, resource_claims;
    ResourceQuota: kinds::resource_quota::RESOURCE_QUOTA, resource_quotas;
    ResourceSlice: kinds::resource_slice::RESOURCE_SLICE, resource_slices;
    Secret: kinds::secret::SECRET, secrets;
    Service: kinds::service::SERVICE, services;
    ServiceAccount: kinds::service_account::SERVICE_ACCOUNT, service_accounts;
    StorageClass: kinds::storage_class::STORAGE_CLASS, storage_classes;
    VolumeAttachment: kinds::volume_attachment::VOLUME_ATTACHMENT, volume_attachments;
    ControllerRevision: kinds::controller_revision::CONTROLLER_REVISION;
    DaemonSet: kinds::daemon_set::DAEMON_SET;
    ReplicaSet: kinds::replica_set::REPLICA_SET;
    StatefulSet: kinds::stateful_set::STATEFUL_SET;
}

/// The methods of [`View`], for one kind.
pub(crate) struct Lister<'a, T>(&'a dyn View, PhantomData<T>);

impl<'a, T: Stored> Lister<'a, T> {
    pub(crate) fn get(self, namespace: &str, name: &str) -> Option<T> {
        self.0.get(T::stored_kind(), namespace, name).map(T::from)
    }

    pub(crate) fn list(self, namespace: &'a str) -> impl Iterator<Item = T> + 'a {
        self.0.list(T::stored_kind(), namespace).map(T::from)
    }

    pub(crate) fn labelled(self, namespace: &str, labels: &[(&str, &str)]) -> Vec<T> {
        typed(self.0.labelled(T::stored_kind(), namespace, labels))
    }

    pub(crate) fn matching(self, namespace: &str, selector: &Labels) -> Vec<T> {
        typed(self.0.matching(T::stored_kind(), namespace, selector))
    }

    pub(crate) fn selected(self, field: &'static str, value: &'static str) -> impl ExactSizeIterator<Item = T> {
        self.0.selected(T::stored_kind(), field, value).map(T::from)
    }

    pub(crate) fn by_index(self, index: &'a str, value: &'a str) -> impl Iterator<Item = T> + 'a {
        self.0.by_index(T::stored_kind(), index, value).map(T::from)
    }
}

/// The methods of [`Change`], for one kind.
impl dyn Change + '_ {
    pub(crate) fn before_as<T: Stored>(&self) -> Option<T> {
        debug_assert_eq!(self.kind().kind(), T::stored_kind().kind());
        self.before().map(T::from)
    }

    pub(crate) fn after_as<T: Stored>(&self) -> Option<T> {
        debug_assert_eq!(self.kind().kind(), T::stored_kind().kind());
        self.after().map(T::from)
    }

    pub(crate) fn list<T: Stored>(&self) -> Vec<T> {
        typed(self.list_in_namespace(T::stored_kind()))
    }

    pub(crate) fn get<T: Stored>(&self, name: &str) -> Option<T> {
        self.get_in_namespace(T::stored_kind(), name).map(T::from)
    }

    pub(crate) fn selected_by<T: Stored>(&self) -> Vec<T> {
        typed(self.selecting(T::stored_kind()))
    }

    pub(crate) fn indexed<T: Stored>(&self, index: &str, value: &str) -> Vec<T> {
        typed(self.by_index(T::stored_kind(), index, value))
    }
}

fn typed<T: Stored>(objects: Vec<Object>) -> Vec<T> {
    objects.into_iter().map(T::from).collect()
}

/// Returns the reference to an object's controller.
pub(crate) fn controller_of(object: &Value) -> Option<&OwnerReference> {
    api::meta::controller_of(object).map(OwnerReference::of)
}

/// Returns the references to all of an object's owners.
pub(crate) fn owners_of(object: &Value) -> &[OwnerReference] {
    OwnerReference::of_slice(api::meta::owner_references(object))
}
