//! Admission for the kinds of certificates.k8s.io, mainly the permissions `approve`, `sign` and `attest` on signers.

use api::field::{Errors, Path};
use api::kinds::certificate_signing_request::{APPROVAL, CERTIFICATE_SIGNING_REQUEST, read};
use api::kinds::pod_certificate_request::validate_issue_time;
use api::kinds::signer_name;
use api_json::{Value, json};
use api_views::{CertificateSigningRequest, ClusterTrustBundle, PodCertificateRequest};
use auth::Attributes;

use crate::request::Request;
use crate::request::decode::reject_if_invalid;
use crate::state::ServerState;
use crate::status::ApiError;

/// The signer of client certificates that the API server trusts.
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

/// Records the requesting user in the spec, overwriting any values that the client sent.
pub(crate) fn set_requester(request: &Request, object: &mut Value) {
    if !request.target.kind.is(&CERTIFICATE_SIGNING_REQUEST) {
        return;
    }
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };

    let user = &request.user;
    spec.insert("username", user.name.as_str().into());
    spec.insert("groups", json!(user.groups));

    if user.uid.is_empty() {
        spec.remove("uid");
    } else {
        spec.insert("uid", json!(user.uid));
    }
    if user.extra.is_empty() {
        spec.remove("extra");
    } else {
        spec.insert("extra", json!(user.extra));
    }
}

/// Rejects requests for a client certificate in the `system:masters` group.
pub(crate) fn create(request: &Request, object: &CertificateSigningRequest) -> Result<(), ApiError> {
    let csr = read(object.as_value()).unwrap_or_default();
    if object.spec().signer_name() == CLIENT_SIGNER && csr.organizations.iter().any(|group| group == "system:masters") {
        let why = format!("use of {CLIENT_SIGNER} signer with system:masters group is not allowed");
        return Err(ApiError::forbidden(&request.target.kind, object.metadata().name(), why));
    }
    Ok(())
}

/// Checks that the user has the `approve` or `sign` permission for the signer.
pub(crate) fn update(
    shared: &ServerState,
    request: &Request,
    old: &CertificateSigningRequest,
    new: &CertificateSigningRequest,
) -> Result<(), ApiError> {
    let signs = old.status().certificate() != new.status().certificate()
        || old.status().conditions() != new.status().conditions();
    let verb = match request.target.sub.map(|sub| sub.name) {
        Some(APPROVAL) => "approve",
        Some("status") if signs => "sign",
        _ => return Ok(()),
    };

    let signer = old.spec().signer_name();
    if is_allowed_for_signer(shared, request, verb, signer) {
        return Ok(());
    }

    let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(ApiError::forbidden(&request.target.kind, new.metadata().name(), why))
}

/// Checks that the user who decides a PodCertificateRequest has the `sign` permission, and that the certificate is
/// fresh. Upstream does both as part of validation, so the status code is 422.
pub(super) fn sign_pod_certificate(
    shared: &ServerState,
    request: &Request,
    old: &PodCertificateRequest,
    new: &PodCertificateRequest,
) -> Result<(), ApiError> {
    let mut errors = Errors::new();
    validate_issue_time(new, old, clock::now(), &mut errors);

    let signer = old.spec().signer_name();
    if new.status() != old.status() && !is_allowed_for_signer(shared, request, "sign", signer) {
        let why = format!("User {:?} is not permitted to \"sign\" for signer {signer:?}", request.user.name);
        errors.forbidden(&Path::new("spec").child("signerName"), why);
    }

    reject_if_invalid(&request.target.kind, new.metadata().name(), &errors)
}

/// Checks that the user who writes a signer's ClusterTrustBundle has the `attest` permission.
pub(super) fn attest(
    shared: &ServerState,
    request: &Request,
    old: Option<&ClusterTrustBundle>,
    new: &ClusterTrustBundle,
) -> Result<(), ApiError> {
    let signer = new.spec().signer_name();
    let is_exempt = signer.is_empty() || old.is_some_and(|old| is_garbage_collection(old, new));
    if is_exempt || is_allowed_for_signer(shared, request, "attest", signer) {
        return Ok(());
    }

    let why = format!("user not permitted to attest for signerName {signer:?}");
    Err(ApiError::forbidden(&request.target.kind, new.metadata().name(), why))
}

/// Returns whether an update changes at most the owners and finalizers. Labels count, because pods select by them.
fn is_garbage_collection(old: &ClusterTrustBundle, new: &ClusterTrustBundle) -> bool {
    old.spec() == new.spec()
        && old.metadata().labels() == new.metadata().labels()
        && old.metadata().annotations() == new.metadata().annotations()
        && old.metadata().generate_name() == new.metadata().generate_name()
}

/// Returns whether the user has a permission for a signer, or for all signers of its domain.
fn is_allowed_for_signer(shared: &ServerState, request: &Request, verb: &str, signer: &str) -> bool {
    let is_allowed = |name: &str| {
        let attributes = Attributes::resource(&request.user, verb, "certificates.k8s.io", "signers", "", name);
        shared.authorizers.authorize(&attributes).is_allowed()
    };

    is_allowed(signer) || is_allowed(&format!("{}/*", signer_name::domain(signer)))
}
