//! The built-in admission plugins, under their upstream names. To add one, add a file here and an entry to `PLUGINS`.
//!
//! Some admission steps need more than these hooks offer, so the verbs call them directly:
//!
//! - NamespaceLifecycle checks the namespace of a new object before any other plugin runs.
//! - ServiceAccount waits for the `default` account of a new namespace.
//! - NodeRestriction checks TokenRequests and PodTopologyLabels labels Bindings. Neither object is stored.
//! - NodeRestriction and RBACEscalation also check a request as it was sent, before any field is dropped or reset.
//! - BackupTarget undoes a kubelet's change of its label before an update is validated.
//! - BackupHooks authorizes a decided update or binding of a pod, which can call an authorization webhook.
//! - Exposure marks a validated object according to its author.
//! - ResourceQuota runs after the table and adds its charge to the transaction of the write.
//! - Admission policies and webhooks run last, because they are asynchronous.

pub(crate) mod backup_hooks;
pub(crate) mod backup_target;
pub(crate) mod certificates;
pub(crate) mod default_ingress_class;
mod default_toleration_seconds;
mod dra_admin_access;
mod dra_status;
pub(crate) mod exposure;
mod hardened;
mod k3s_compat;
mod limit_ranger;
mod mesh_settings;
pub mod namespace_lifecycle;
mod node_declared_features;
pub(crate) mod node_restriction;
mod pod;
mod pod_resize;
pub mod pod_security;
pub(crate) mod pod_topology_labels;
mod policy_parameters;
mod priority;
pub(crate) mod rbac_escalation;
pub mod resource_quota;
mod runtime_class;
pub mod service_account;
mod storage;
mod taint_nodes_by_condition;

use api::kinds::Kind;
use api::kinds::certificate_signing_request::{APPROVAL, CERTIFICATE_SIGNING_REQUEST};
use api::kinds::cluster_trust_bundle::CLUSTER_TRUST_BUNDLE;
use api::kinds::endpoint_slice::ENDPOINT_SLICE;
use api::kinds::endpoints::ENDPOINTS;
use api::kinds::ingress::INGRESS;
use api::kinds::namespace::NAMESPACE;
use api::kinds::node::NODE;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api::kinds::pod_certificate_request::POD_CERTIFICATE_REQUEST;
use api::kinds::priority_class::PRIORITY_CLASS;
use api::kinds::resource_claim::RESOURCE_CLAIM;
use api::kinds::secret::SECRET;
use api::kinds::service::SERVICE;
use api::kinds::volume_attributes_class::VOLUME_ATTRIBUTES_CLASS;
use api_json::Value;
use api_views::{
    CertificateSigningRequest, ClusterTrustBundle, Ingress, Node, PersistentVolumeClaim, Pod, PodCertificateRequest,
    PriorityClass, ResourceClaim, Service,
};
use store::{Guard, View};

use self::Hook::{Create, Delete, Mutate, Update};
use self::Scope::{All, Main, Only, Subresource};
use crate::config::Config;
use crate::request::Request;
use crate::state::ServerState;
use crate::status::ApiError;

/// An admission plugin.
pub(super) struct Plugin {
    pub(super) name: &'static str,
    pub(super) hooks: &'static [Hook],
}

/// A function of a plugin, and when it runs.
pub(super) enum Hook {
    /// Changes a new object after defaulting and before validation.
    Mutate(&'static Kind, fn(&Config, &View, &mut Value) -> Verdict),
    /// Validates a new object.
    Create(Scope, fn(&Context<'_>, &Value) -> Verdict),
    /// Validates an update. The arguments are the old and the new object.
    Update(Scope, fn(&Context<'_>, &Value, &Value) -> Verdict),
    /// Validates the deletion of an object.
    Delete(Scope, fn(&Context<'_>, &Value) -> Verdict),
}

/// The requests that a validating hook applies to.
pub(super) enum Scope {
    All,
    /// One kind, including its subresources.
    Only(&'static Kind),
    /// One kind, without its subresources.
    Main(&'static Kind),
    Subresource(&'static Kind, &'static str),
}

impl Scope {
    pub(super) fn contains(&self, request: &Request) -> bool {
        let target = &request.target;
        match *self {
            All => true,
            Only(kind) => kind.is(&target.kind),
            Main(kind) => kind.is(&target.kind) && target.sub.is_none(),
            Subresource(kind, name) => kind.is(&target.kind) && target.sub.is_some_and(|sub| sub.name == name),
        }
    }
}

/// The inputs of a validating hook.
pub(super) struct Context<'a> {
    pub(super) shared: &'a ServerState,
    pub(super) view: &'a View,
    pub(super) request: &'a Request,
}

/// On success, a precondition for each object that the decision depends on. The write is retried if one has changed.
pub(super) type Verdict = Result<Vec<Guard>, ApiError>;

fn unguarded(result: Result<(), ApiError>) -> Verdict {
    result.map(|()| Vec::new())
}

/// All plugins, in the order in which they run. The mutating hooks of all plugins run before any validating hook.
pub(super) static PLUGINS: &[Plugin] = &[
    Plugin {
        name: "NamespaceLifecycle",
        hooks: &[Delete(Only(&NAMESPACE), |_, old| unguarded(namespace_lifecycle::check_delete(old)))],
    },
    // Upstream does this in the storage of the RBAC kinds, so it has no plugin name.
    Plugin {
        name: "RBACEscalation",
        hooks: &[
            Create(All, |cx, new| unguarded(rbac_escalation::escalation(cx.shared, cx.request, new, None))),
            Update(All, |cx, old, new| unguarded(rbac_escalation::escalation(cx.shared, cx.request, new, Some(old)))),
        ],
    },
    // Upstream does this in the storage of policies and bindings.
    Plugin {
        name: "PolicyParameters",
        hooks: &[
            Create(All, |cx, new| policy_parameters::check(cx, new, None)),
            Update(All, |cx, old, new| policy_parameters::check(cx, new, Some(old))),
        ],
    },
    Plugin {
        name: "CertificateSubjectRestriction",
        hooks: &[Create(Only(&CERTIFICATE_SIGNING_REQUEST), |cx, new| {
            unguarded(certificates::create(cx.request, CertificateSigningRequest::of(new)))
        })],
    },
    Plugin {
        name: "CertificateApproval",
        hooks: &[Update(Subresource(&CERTIFICATE_SIGNING_REQUEST, APPROVAL), check_signer)],
    },
    Plugin {
        name: "CertificateSigning",
        hooks: &[Update(Subresource(&CERTIFICATE_SIGNING_REQUEST, "status"), check_signer)],
    },
    Plugin {
        name: "ClusterTrustBundleAttest",
        hooks: &[
            Create(Only(&CLUSTER_TRUST_BUNDLE), |cx, new| {
                unguarded(certificates::attest(cx.shared, cx.request, None, ClusterTrustBundle::of(new)))
            }),
            Update(Only(&CLUSTER_TRUST_BUNDLE), |cx, old, new| {
                let old = ClusterTrustBundle::of(old);
                unguarded(certificates::attest(cx.shared, cx.request, Some(old), ClusterTrustBundle::of(new)))
            }),
        ],
    },
    // Upstream does this in the storage of PodCertificateRequests.
    Plugin {
        name: "PodCertificateSigning",
        hooks: &[Update(Subresource(&POD_CERTIFICATE_REQUEST, "status"), |cx, old, new| {
            let old = PodCertificateRequest::of(old);
            unguarded(certificates::sign_pod_certificate(cx.shared, cx.request, old, PodCertificateRequest::of(new)))
        })],
    },
    // Named after the feature gate. Upstream does this in the storage of ResourceClaims.
    Plugin {
        name: "DRAAdminAccess",
        hooks: &[
            Create(All, |cx, new| unguarded(dra_admin_access::admin_access(cx.view, &cx.request.target.kind, new))),
            Update(Subresource(&RESOURCE_CLAIM, "status"), |cx, old, new| {
                unguarded(dra_admin_access::allocation(cx.view, ResourceClaim::of(old), ResourceClaim::of(new)))
            }),
        ],
    },
    Plugin {
        name: "DRAResourceClaimGranularStatusAuthorization",
        hooks: &[Update(Subresource(&RESOURCE_CLAIM, "status"), |cx, old, new| {
            unguarded(dra_status::authorize(cx, ResourceClaim::of(old), ResourceClaim::of(new)))
        })],
    },
    Plugin {
        name: "NodeRestriction",
        hooks: &[
            Create(All, |cx, new| node_restriction::check(cx, Some(new), None)),
            Create(Only(&POD_CERTIFICATE_REQUEST), |cx, new| {
                unguarded(node_restriction::check_pod_certificate(cx, PodCertificateRequest::of(new)))
            }),
            Update(All, |cx, old, new| node_restriction::check(cx, Some(new), Some(old))),
            Delete(All, |cx, old| node_restriction::check(cx, None, Some(old))),
        ],
    },
    // Upstream has no such plugin.
    Plugin {
        name: "BackupTarget",
        hooks: &[
            Create(Only(&NODE), |cx, new| unguarded(backup_target::check_member_id(cx, new, None))),
            Update(Only(&NODE), |cx, old, new| unguarded(backup_target::check_member_id(cx, new, Some(old)))),
        ],
    },
    // Upstream has no such plugin.
    Plugin {
        name: "K3sCompat",
        hooks: &[Update(Only(&NAMESPACE), |cx, old, new| unguarded(k3s_compat::check(cx, old, new)))],
    },
    Plugin {
        name: "TaintNodesByCondition",
        hooks: &[Mutate(&NODE, |_, _, node| {
            taint_nodes_by_condition::add_not_ready_taint(Node::of_mut(node));
            Ok(Vec::new())
        })],
    },
    Plugin {
        name: "DefaultTolerationSeconds",
        hooks: &[Mutate(&POD, |config, view, pod| {
            default_toleration_seconds::fill(config, view, Pod::of_mut(pod));
            Ok(Vec::new())
        })],
    },
    // Upstream has no such plugin.
    Plugin {
        name: "HardenedProfile",
        hooks: &[
            Mutate(&POD, |_, view, pod| {
                hardened::default_pod(view, Pod::of_mut(pod));
                Ok(Vec::new())
            }),
            Create(Main(&SERVICE), |cx, new| unguarded(hardened::deny_external_ips(cx, Service::of(new), None))),
            Update(Main(&SERVICE), |cx, old, new| {
                unguarded(hardened::deny_external_ips(cx, Service::of(new), Some(Service::of(old))))
            }),
            Create(All, |cx, new| unguarded(hardened::limit_events(cx, new))),
        ],
    },
    Plugin {
        name: "ServiceAccount",
        hooks: &[
            Mutate(&POD, |_, view, pod| service_account::service_account(view, Pod::of_mut(pod))),
            Update(Subresource(&POD, "ephemeralcontainers"), |cx, _, new| {
                unguarded(service_account::check_ephemeral_containers(cx.view, Pod::of(new)))
            }),
        ],
    },
    Plugin {
        name: "Priority",
        hooks: &[
            Mutate(&POD, |_, view, pod| priority::priority(view, Pod::of_mut(pod))),
            Delete(Only(&PRIORITY_CLASS), |_, old| unguarded(priority::check_delete(PriorityClass::of(old)))),
            Create(Only(&PRIORITY_CLASS), |cx, new| {
                unguarded(priority::check_single_default(cx.view, PriorityClass::of(new)))
            }),
            Update(Only(&PRIORITY_CLASS), |cx, _, new| {
                unguarded(priority::check_single_default(cx.view, PriorityClass::of(new)))
            }),
        ],
    },
    Plugin {
        name: "LimitRanger",
        hooks: &[
            Mutate(&POD, |_, view, pod| limit_ranger::limit_ranges(view, Pod::of_mut(pod))),
            Update(Subresource(&POD, "resize"), |cx, _, new| limit_ranger::resize(cx.view, Pod::of(new))),
            Create(Only(&PERSISTENT_VOLUME_CLAIM), |cx, new| {
                storage::check_limit_ranges(cx.view, PersistentVolumeClaim::of(new))
            }),
        ],
    },
    Plugin {
        name: "PodTopologyLabels",
        hooks: &[Mutate(&POD, |_, view, pod| {
            pod_topology_labels::copy_topology_labels(view, Pod::of_mut(pod));
            Ok(Vec::new())
        })],
    },
    Plugin {
        name: "RuntimeClass",
        hooks: &[Mutate(&POD, |_, view, pod| runtime_class::runtime_class(view, Pod::of_mut(pod)))],
    },
    Plugin {
        name: "PodSecurity",
        hooks: &[
            Create(All, |cx, new| unguarded(pod_security::check(cx.shared, cx.view, cx.request, new, None))),
            Update(All, |cx, old, new| unguarded(pod_security::check(cx.shared, cx.view, cx.request, new, Some(old)))),
        ],
    },
    Plugin {
        name: "DefaultIngressClass",
        hooks: &[Mutate(&INGRESS, |_, view, ingress| {
            default_ingress_class::set_default_class(view, Ingress::of_mut(ingress));
            Ok(Vec::new())
        })],
    },
    Plugin {
        name: "StorageObjectInUseProtection",
        hooks: &[
            Mutate(&PERSISTENT_VOLUME_CLAIM, |_, _, claim| storage::protect_claim(claim)),
            Mutate(&PERSISTENT_VOLUME, |_, _, volume| storage::protect_volume(volume)),
            Mutate(&VOLUME_ATTRIBUTES_CLASS, |_, _, class| storage::protect_attributes_class(class)),
        ],
    },
    Plugin {
        name: "DefaultStorageClass",
        hooks: &[Mutate(&PERSISTENT_VOLUME_CLAIM, |_, view, claim| {
            storage::set_default_class(view, PersistentVolumeClaim::of_mut(claim));
            Ok(Vec::new())
        })],
    },
    // `check_claim_update` also checks the new size against LimitRanges.
    Plugin {
        name: "PersistentVolumeClaimResize",
        hooks: &[Update(Main(&PERSISTENT_VOLUME_CLAIM), |cx, old, new| {
            storage::check_claim_update(cx.view, PersistentVolumeClaim::of(old), PersistentVolumeClaim::of(new))
        })],
    },
    // Only a resize can make an existing pod require a feature.
    Plugin {
        name: "NodeDeclaredFeatureValidator",
        hooks: &[Update(Subresource(&POD, "resize"), |cx, old, new| {
            unguarded(node_declared_features::check_update(cx.view, Pod::of(old), Pod::of(new)))
        })],
    },
    Plugin {
        name: "PodResizeValidator",
        hooks: &[Update(Subresource(&POD, "resize"), |cx, old, new| {
            unguarded(pod_resize::check_fit(cx.view, Pod::of(old), Pod::of(new)))
        })],
    },
    // Upstream has no such plugin.
    Plugin {
        name: "Exposure",
        hooks: &[
            Create(Main(&ENDPOINTS), |cx, new| unguarded(exposure::endpoints::check(cx, new, None))),
            Update(Main(&ENDPOINTS), |cx, old, new| unguarded(exposure::endpoints::check(cx, new, Some(old)))),
            Create(Main(&ENDPOINT_SLICE), |cx, new| unguarded(exposure::endpoints::check(cx, new, None))),
            Update(Main(&ENDPOINT_SLICE), |cx, old, new| unguarded(exposure::endpoints::check(cx, new, Some(old)))),
        ],
    },
    // Upstream has no such plugin.
    Plugin {
        name: "MeshSettings",
        hooks: &[
            Create(All, |cx, new| unguarded(mesh_settings::check(cx, new, None))),
            Update(All, |cx, old, new| unguarded(mesh_settings::check(cx, new, Some(old)))),
            Delete(Only(&SECRET), |cx, old| unguarded(mesh_settings::check_delete(cx, old))),
        ],
    },
];

fn check_signer(cx: &Context<'_>, old: &Value, new: &Value) -> Verdict {
    let old = CertificateSigningRequest::of(old);
    let new = CertificateSigningRequest::of(new);
    unguarded(certificates::update(cx.shared, cx.request, old, new))
}
