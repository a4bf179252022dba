//! Admission for CertificateSigningRequests: CertificateSubjectRestriction, CertificateApproval and CertificateSigning.

use api::kinds::certificate_signing_request::{APPROVAL, CERTIFICATE_SIGNING_REQUEST, read};
use api_json::{Value, json};
use api_views::CertificateSigningRequest;
use auth::Attributes;

use crate::request::Request;
use crate::state::ServerState;
use crate::status::ApiError;

/// The signer of client certificates that the API server trusts.
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

/// Records the requesting user in the spec, overwriting any values that the client sent.
pub(crate) fn set_requester(request: &Request, object: &mut Value) {
    if !std::ptr::eq(request.target.kind, &CERTIFICATE_SIGNING_REQUEST) {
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
        return Err(ApiError::forbidden(request.target.kind, object.metadata().name(), why));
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
    let domain = signer.split('/').next().unwrap_or_default();
    let is_allowed = |name: &str| {
        let attributes = Attributes::resource(&request.user, verb, "certificates.k8s.io", "signers", "", name);
        shared.authorizers.authorize(&attributes).is_allowed()
    };
    if is_allowed(signer) || is_allowed(&format!("{domain}/*")) {
        return Ok(());
    }

    let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(ApiError::forbidden(request.target.kind, new.metadata().name(), why))
}
