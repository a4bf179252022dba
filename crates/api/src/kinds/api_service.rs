//! APIService: declares whether a group version is served locally or by an extension API server behind a Service.
//!
//! See <https://kubernetes.io/docs/concepts/extend-kubernetes/api-extension/apiserver-aggregation/>.

use api_json::{Value, json};

use super::columns::{AGE, NAME};
use super::port::check_number;
use super::read::{carry_over, is_true, items, text};
use super::workload::{STATUS, count};
use super::{BuiltIn, Column, Ctx, Hooks, Kind, NameRule, Storage, Subresource, writable};
use crate::field::{Errors, Path};
use crate::{condition, meta, names};

/// APIService of apiregistration.k8s.io/v1.
pub static API_SERVICE: Kind = Kind::built_in(&BuiltIn {
    group: "apiregistration.k8s.io",
    kind: "APIService",
    list_kind: "APIServiceList",
    plural: "apiservices",
    singular: "apiservice",
    categories: &["api-extensions"],
    type_name: "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIService",
    name_rule: NameRule::PathSegment,
    subresources: &[Subresource::status(
        "APIService",
        "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIService",
        writable::API_SERVICE_STATUS,
    )],
    storage: Some(Storage { prefix: "apiregistration.k8s.io/apiservices", other: None }),
    columns: &[
        NAME,
        Column::text("Service", "The Service that serves this API, or Local.", 0, |api_service, _| {
            match text(api_service, "/spec/service/name") {
                "" => "Local".into(),
                name => format!("{}/{name}", text(api_service, "/spec/service/namespace")).into(),
            }
        }),
        Column::text("Available", "Whether the API is available.", 0, |api_service, _| available(api_service).into()),
        AGE,
    ],
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update: |new, old| carry_over(new, old, "status"),
        validate,
        validate_ratcheted: validate_status,
        unconditional_update: false,
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

/// The condition type that reports availability.
pub const AVAILABLE: &str = "Available";

/// The label on APIServices that the server manages for its own API groups.
pub const AUTOMANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";

const SPEC: Path<'static> = Path::new("spec");

/// Returns whether an extension API server serves this API.
#[must_use]
pub fn is_remote(api_service: &Value) -> bool {
    api_service.pointer("/spec/service").is_some_and(Value::is_object)
}

/// Returns the name of the APIService for a group and version.
#[must_use]
pub fn name_of(group: &str, version: &str) -> String {
    format!("{version}.{group}")
}

fn available(api_service: &Value) -> String {
    match condition::of(api_service, AVAILABLE) {
        None => "Unknown".to_owned(),
        Some(known) if text(known, "/status") == "True" => "True".to_owned(),
        Some(known) => format!("{} ({})", text(known, "/status"), text(known, "/reason")),
    }
}

fn default(api_service: &mut Value) {
    if let Some(service) = api_service.pointer_mut("/spec/service").and_then(Value::as_object_mut) {
        service.entry("port").or_insert_with(|| 443.into());
    }
}

fn prepare_create(api_service: &mut Value, ctx: &Ctx) {
    api_service["status"] = json!({});
    if !is_remote(api_service) {
        let local = json!({
            "type": AVAILABLE, "status": "True", "reason": "Local", "message": "Local APIServices are always available",
        });
        condition::set_in(api_service, local, ctx.now);
    }
}

fn validate(api_service: &Value, errors: &mut Errors) {
    let group = text(api_service, "/spec/group");
    let version = text(api_service, "/spec/version");
    let expected = name_of(group, version);
    if meta::name(api_service) != expected {
        let why = format!("must be `spec.version+\".\"+spec.group`: {expected:?}");
        errors.invalid(&Path::new("metadata").child("name"), meta::name(api_service), why);
    }

    if group.is_empty() && version != "v1" {
        errors.required(&SPEC.child("group"), "only v1 may have an empty group and it better be legacy kube");
    }
    if !group.is_empty() {
        for why in names::dns1123_subdomain(group) {
            errors.invalid(&SPEC.child("group"), group, why);
        }
    }
    for why in names::dns1035_label(version) {
        errors.invalid(&SPEC.child("version"), version, why);
    }

    for (field, maximum) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1_000)] {
        let number = count(api_service, &format!("/spec/{field}"));
        if !(1..=maximum).contains(&number) {
            errors.invalid(&SPEC.child(field), number, format!("must be positive and less than {maximum}"));
        }
    }

    let bundle = text(api_service, "/spec/caBundle");
    let skip_verify = is_true(api_service, "/spec/insecureSkipTLSVerify");
    match api_service.pointer("/spec/service").filter(|service| service.is_object()) {
        Some(service) => remote(service, !bundle.is_empty() && skip_verify, errors),
        None => {
            if !bundle.is_empty() {
                let bytes = format!("{} bytes", super::read::base64_length(&bundle.into()));
                errors.invalid(&SPEC.child("caBundle"), bytes, "local APIServices may not have a caBundle");
            }
            if skip_verify {
                let why = "local APIServices may not have insecureSkipTLSVerify";
                errors.invalid(&SPEC.child("insecureSkipTLSVerify"), true, why);
            }
        }
    }
}

fn validate_status(api_service: &Value, errors: &mut Errors) {
    const STATUSES: &[&str] = &["True", "False", "Unknown"];
    for (index, condition) in items(api_service, "/status/conditions").iter().enumerate() {
        let status = text(condition, "/status");
        if !STATUSES.contains(&status) {
            errors.not_supported(&STATUS.child("conditions").index(index).child("status"), status, STATUSES);
        }
    }
}

/// Validates `spec.service` of an APIService that is served by another server.
fn remote(service: &Value, skips_verify_despite_bundle: bool, errors: &mut Errors) {
    let path = SPEC.child("service");
    for field in ["namespace", "name"] {
        if service.get(field).and_then(Value::as_str).is_none_or(str::is_empty) {
            errors.required(&path.child(field), "");
        }
    }

    check_number(count(service, "/port"), &path.child("port"), errors);
    if skips_verify_despite_bundle {
        errors.invalid(&SPEC.child("insecureSkipTLSVerify"), true, "may not be true if caBundle is present");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_must_match_version_and_group() {
        let check = |name: &str, spec: Value, expect: &[&str]| {
            let mut api_service = json!({ "metadata": { "name": name }, "spec": spec });
            default(&mut api_service);
            let mut errors = Errors::new();
            validate(&api_service, &mut errors);
            let messages: Vec<String> = errors.0.iter().map(|error| error.field.clone()).collect();
            assert_eq!(messages, expect);
        };

        let spec = |service: Value| {
            json!({ "group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
                    "service": service, "insecureSkipTLSVerify": true })
        };
        let service = json!({ "name": "metrics-server", "namespace": "kube-system" });
        check("v1beta1.metrics.k8s.io", spec(service.clone()), &[]);
        check("metrics", spec(service), &["metadata.name"]);
        check("v1beta1.metrics.k8s.io", spec(Value::Null), &["spec.insecureSkipTLSVerify"]);
    }
}
