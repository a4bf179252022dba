//! Admission for CertificateSigningRequests: CertificateSubjectRestriction, CertificateApproval and CertificateSigning.

use api::kinds::certificate_signing_request::{APPROVAL, CERTIFICATE_SIGNING_REQUEST, has_condition, read};
use api::kinds::read::text;
use api::meta;
use api_json::{Value, json};
use auth::Attributes;

use crate::request::Request;
use crate::state::ServerState;
use crate::status::ApiError;

/// The signer of client certificates that the API server trusts.
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

/// Records the requesting user in the spec, overwriting any values that the client sent.
pub(crate) fn set_requester(request: &Request, object: &mut Value) {
    if !std::ptr::eq(request.target.kind, &CERTIFICATE_SIGNING_REQUEST) || !object["spec"].is_object() {
        return;
    }
    let user = &request.user;
    object["spec"]["username"] = user.name.as_str().into();
    object["spec"]["groups"] = json!(user.groups);
    for (field, value) in [("uid", json!(user.uid)), ("extra", json!(user.extra))] {
        match value == "" || value == json!({}) {
            true => _ = object["spec"].as_object_mut().map(|spec| spec.remove(field)),
            false => object["spec"][field] = value,
        }
    }
}

/// Rejects requests for a client certificate in the `system:masters` group.
pub(crate) fn create(request: &Request, object: &Value) -> Result<(), ApiError> {
    let csr = read(object).unwrap_or_default();
    if text(object, "/spec/signerName") == CLIENT_SIGNER && csr.organizations.iter().any(|one| one == "system:masters")
    {
        let why = format!("use of {CLIENT_SIGNER} signer with system:masters group is not allowed");
        return Err(ApiError::forbidden(request.target.kind, meta::name(object), why));
    }
    Ok(())
}

/// Checks that the user has the `approve` or `sign` permission for the signer.
pub(crate) fn update(shared: &ServerState, request: &Request, old: &Value, new: &Value) -> Result<(), ApiError> {
    let signs = text(old, "/status/certificate") != text(new, "/status/certificate")
        || has_condition(new, "Failed") != has_condition(old, "Failed");
    let verb = match request.target.sub.map(|sub| sub.name) {
        Some(APPROVAL) => "approve",
        Some("status") if signs => "sign",
        _ => return Ok(()),
    };
    let signer = text(old, "/spec/signerName");
    let domain = signer.split('/').next().unwrap_or_default();
    let is_allowed = |name: &str| {
        let attributes = Attributes::resource(&request.user, verb, "certificates.k8s.io", "signers", "", name);
        shared.authorizers.authorize(&attributes).is_allowed()
    };
    if is_allowed(signer) || is_allowed(&format!("{domain}/*")) {
        return Ok(());
    }
    let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(ApiError::forbidden(request.target.kind, meta::name(new), why))
}
