//! PodCertificateRequest: a kubelet requests a certificate for a pod, and a signer issues or denies it.
//!
//! See
//! <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#pod-certificate-requests>.

use api_json::{Value, json};
use api_views::{Condition, PodCertificateRequest, PodCertificateRequestSpec};

use super::columns::{NAME, pairs};
use super::read::carry_over;
use super::{BuiltIn, Column, Hooks, Kind, SelectableField, Storage, Subresource, writable};

pub mod key;
pub(super) mod spec;
mod status;

pub use status::validate_issue_time;

/// PodCertificateRequest of certificates.k8s.io/v1.
pub static POD_CERTIFICATE_REQUEST: Kind = Kind::built_in(&BuiltIn {
    group: "certificates.k8s.io",
    kind: KIND,
    list_kind: "PodCertificateRequestList",
    plural: "podcertificaterequests",
    singular: "podcertificaterequest",
    namespaced: true,
    type_name: TYPE,
    subresources: &[Subresource::status(KIND, TYPE, writable::STATUS)],
    storage: Some(Storage { prefix: "certificates.k8s.io/podcertificaterequests", other: None }),
    fields: &[
        selectable("spec.nodeName", &["/spec/nodeName"]),
        selectable("spec.podName", &["/spec/podName"]),
        selectable("spec.signerName", &["/spec/signerName"]),
    ],
    columns: &[
        NAME,
        Column::text("PodName", "The pod that mounts the certificate.", 0, |request, _| {
            spec_of(request).pod_name().into()
        }),
        Column::text("ServiceAccountName", "The pod's service account.", 0, |request, _| {
            spec_of(request).service_account_name().into()
        }),
        Column::text("NodeName", "The pod's node.", 0, |request, _| spec_of(request).node_name().into()),
        Column::text("SignerName", "The requested signer.", 0, |request, _| spec_of(request).signer_name().into()),
        Column::text("State", "Whether the request is Pending, Issued, Denied or Failed.", 0, |request, _| {
            decision(PodCertificateRequest::of(request)).map_or("Pending", Condition::type_).into()
        }),
        Column::text("UnverifiedUserAnnotations", "The pod author's hints for the signer.", 0, |request, _| {
            pairs(request, "/spec/unverifiedUserAnnotations").into()
        }),
    ],
    hooks: Hooks {
        prepare_create: |request, _| request["status"] = json!({}),
        prepare_update: |new, old| carry_over(new, old, "status"),
        validate: |request, errors| spec::validate(spec_of(request), errors),
        validated_parts: &["/spec"],
        validate_update: |new, old, errors| spec::validate_update(spec_of(new), spec_of(old), errors),
        validate_subresource: Some(|_, new, old, errors| {
            status::validate(PodCertificateRequest::of(new), PodCertificateRequest::of(old), errors);
        }),
        unconditional_update: false,
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

const KIND: &str = "PodCertificateRequest";

const TYPE: &str = "io.k8s.api.certificates.v1.PodCertificateRequest";

/// The condition type of a request that has its certificate.
pub const ISSUED: &str = "Issued";

/// The condition type of a request that the signer has rejected.
pub const DENIED: &str = "Denied";

/// The condition type of a request that the signer could not fulfill.
pub const FAILED: &str = "Failed";

/// All condition types. A request has at most one, which is final.
const DECISIONS: [&str; 3] = [ISSUED, DENIED, FAILED];

/// Returns the signer's decision, or `None` while the request is pending.
#[must_use]
pub fn decision(request: &PodCertificateRequest) -> Option<&Condition> {
    request.status().conditions().iter().find(|condition| DECISIONS.contains(&condition.type_()))
}

const fn selectable(label: &'static str, pointers: &'static [&'static str]) -> SelectableField {
    SelectableField { label, stored: label, pointers, default: "" }
}

fn spec_of(request: &Value) -> &PodCertificateRequestSpec {
    PodCertificateRequest::of(request).spec()
}
