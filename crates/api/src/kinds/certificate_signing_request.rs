//! CertificateSigningRequest: a client requests a certificate, an approver approves it, and a signer issues it.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/>.

use std::collections::BTreeMap;

use api_json::{Value, json};
use api_views::{CertificateSigningRequest, CertificateSigningRequestCondition, CertificateSigningRequestSpec};

use super::columns::{AGE, NAME, NONE, human_duration};
use super::read::carry_over;
use super::{BuiltIn, Column, Ctx, Hooks, Kind, NameRule, SelectableField, Storage, Subresource, writable};
use crate::meta;

mod request;
pub mod signer;
mod validate;

pub use request::{Request, read};

/// CertificateSigningRequest of certificates.k8s.io/v1.
pub static CERTIFICATE_SIGNING_REQUEST: Kind = Kind::built_in(&BuiltIn {
    group: "certificates.k8s.io",
    kind: KIND,
    list_kind: "CertificateSigningRequestList",
    plural: "certificatesigningrequests",
    singular: "certificatesigningrequest",
    short_names: &["csr"],
    type_name: TYPE,
    name_rule: NameRule::PathSegment,
    subresources: &[
        Subresource { name: APPROVAL, ..Subresource::status(KIND, TYPE, writable::CSR_APPROVAL) },
        Subresource { complete: keep_decision, ..Subresource::status(KIND, TYPE, writable::STATUS_AND_METADATA) },
    ],
    storage: Some(Storage { prefix: "certificates.k8s.io/certificatesigningrequests", other: None }),
    fields: &[SelectableField {
        label: "spec.signerName",
        stored: "spec.signerName",
        pointers: &["/spec/signerName"],
        default: "",
    }],
    columns: &[
        NAME,
        AGE,
        Column::text("SignerName", "The requested signer.", 0, |csr, _| spec_of(csr).signer_name().into()),
        Column::text("Requestor", "The user who created the request.", 0, |csr, _| spec_of(csr).username().into()),
        Column::text("RequestedDuration", "The requested validity period.", 0, |csr, _| {
            let seconds = spec_of(csr).expiration_seconds_opt();
            seconds.map_or_else(|| NONE.into(), |seconds| human_duration(seconds * 1000).into())
        }),
        Column::text("Condition", "The state of the request.", 0, |csr, _| state(csr).into()),
    ],
    hooks: Hooks {
        prepare_create: |csr, _: &Ctx| csr["status"] = json!({}),
        prepare_update: |new, old| ["spec", "status"].iter().for_each(|part| carry_over(new, old, part)),
        stamp,
        validate: validate::whole,
        validate_update: |new, old, errors| validate::part("", new, old, errors),
        validate_subresource: Some(validate::part),
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

const KIND: &str = "CertificateSigningRequest";

const TYPE: &str = "io.k8s.api.certificates.v1.CertificateSigningRequest";

/// The subresource through which a request is approved or denied.
pub const APPROVAL: &str = "approval";

/// The condition types that record an approver's decision or a signer's failure.
pub const DECIDED: [&str; 3] = ["Approved", "Denied", "Failed"];

/// Returns whether the request has a condition of this type.
#[must_use]
pub fn has_condition(csr: &Value, condition: &str) -> bool {
    conditions_of(csr).iter().any(|known| known.type_() == condition)
}

fn spec_of(csr: &Value) -> &CertificateSigningRequestSpec {
    CertificateSigningRequest::of(csr).spec()
}

fn conditions_of(csr: &Value) -> &[CertificateSigningRequestCondition] {
    CertificateSigningRequest::of(csr).status().conditions()
}

fn conditions_by_type(csr: &Value) -> BTreeMap<&str, &CertificateSigningRequestCondition> {
    conditions_of(csr).iter().map(|condition| (condition.type_(), condition)).collect()
}

/// Returns the issued certificate, or an empty string.
fn certificate_of(csr: &Value) -> &str {
    CertificateSigningRequest::of(csr).status().certificate()
}

fn state(csr: &Value) -> String {
    let mut states: Vec<&str> = DECIDED.into_iter().filter(|condition| has_condition(csr, condition)).collect();
    if states.is_empty() {
        states.push("Pending");
    }
    if !certificate_of(csr).is_empty() {
        states.push("Issued");
    }
    states.join(",")
}

/// Undoes changes to the approver's condition. Validation rejects adding or removing one.
fn keep_decision(new: &mut Value, old: &Value) {
    let stored = conditions_by_type(old);
    for condition in new.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        let condition_type = CertificateSigningRequestCondition::of(condition).type_();
        if let Some(decision) = stored.get(condition_type).filter(|_| matches!(condition_type, "Approved" | "Denied")) {
            *condition = decision.to_value();
        }
    }
}

/// Fills in the missing timestamps of conditions.
fn stamp(new: &mut Value, old: &Value, ctx: &Ctx) {
    let conditions = new.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    let stored = conditions_by_type(old);

    for condition in conditions.into_iter().flatten() {
        let before = stored.get(CertificateSigningRequestCondition::of(condition).type_()).copied();
        if condition.get("lastUpdateTime").is_none() {
            condition["lastUpdateTime"] = meta::time(ctx.now).into();
        }
        if condition.get("lastTransitionTime").is_none() {
            let since = before.filter(|known| condition["status"] == known.status());
            let since = since.and_then(|known| known.last_transition_time_opt());
            condition["lastTransitionTime"] = since.map_or_else(|| meta::time(ctx.now), str::to_owned).into();
        }
    }
}

#[cfg(test)]
mod tests;
