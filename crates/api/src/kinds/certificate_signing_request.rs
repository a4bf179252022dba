//! CertificateSigningRequest: a client requests a certificate, an approver approves it, and a signer issues it.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/>.

use api_json::{Value, json};

use super::columns::{AGE, NAME, NONE, human_duration};
use super::read::{carry_over, indexed, items, text};
use super::{Column, Ctx, Hooks, Kind, NameRule, SelectableField, Storage, Subresource, writable};
use crate::meta;

mod request;
pub mod signer;
mod validate;

pub use request::{Request, read};

/// CertificateSigningRequest of certificates.k8s.io/v1.
pub static CERTIFICATE_SIGNING_REQUEST: Kind = Kind {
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
        Column::text("SignerName", "The requested signer.", 0, |csr, _| text(csr, "/spec/signerName").into()),
        Column::text("Requestor", "The user who created the request.", 0, |csr, _| text(csr, "/spec/username").into()),
        Column::text("RequestedDuration", "The requested validity period.", 0, |csr, _| {
            let seconds = csr.pointer("/spec/expirationSeconds").and_then(Value::as_i64);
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
    ..Kind::STORED
};

const KIND: &str = "CertificateSigningRequest";

const TYPE: &str = "io.k8s.api.certificates.v1.CertificateSigningRequest";

/// The subresource through which a request is approved or denied.
pub const APPROVAL: &str = "approval";

/// The condition types that record an approver's decision or a signer's failure.
pub const DECIDED: [&str; 3] = ["Approved", "Denied", "Failed"];

/// Returns whether the request has a condition of this type.
#[must_use]
pub fn has_condition(csr: &Value, condition: &str) -> bool {
    items(csr, "/status/conditions").iter().any(|known| text(known, "/type") == condition)
}

fn state(csr: &Value) -> String {
    let mut states: Vec<&str> = DECIDED.into_iter().filter(|condition| has_condition(csr, condition)).collect();
    if states.is_empty() {
        states.push("Pending");
    }
    if !text(csr, "/status/certificate").is_empty() {
        states.push("Issued");
    }
    states.join(",")
}

/// Undoes changes to the approver's condition. Validation rejects adding or removing one.
fn keep_decision(new: &mut Value, old: &Value) {
    let stored = indexed(items(old, "/status/conditions"), "/type");
    for condition in new.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        let condition_type = text(condition, "/type");
        if let Some(decision) = stored.get(condition_type).filter(|_| matches!(condition_type, "Approved" | "Denied")) {
            *condition = (*decision).clone();
        }
    }
}

/// Fills in the missing timestamps of conditions.
fn stamp(new: &mut Value, old: &Value, ctx: &Ctx) {
    let conditions = new.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    let stored = indexed(items(old, "/status/conditions"), "/type");

    for condition in conditions.into_iter().flatten() {
        let before = stored.get(text(condition, "/type")).copied();
        if condition.get("lastUpdateTime").is_none() {
            condition["lastUpdateTime"] = meta::time(ctx.now).into();
        }
        if condition.get("lastTransitionTime").is_none() {
            let since = before.filter(|known| known["status"] == condition["status"]);
            let since = since.and_then(|known| known.get("lastTransitionTime")).cloned();
            condition["lastTransitionTime"] = since.unwrap_or_else(|| meta::time(ctx.now).into());
        }
    }
}

#[cfg(test)]
mod tests;
