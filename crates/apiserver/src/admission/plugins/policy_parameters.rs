//! Requires the author of an admission policy or binding to be able to read its parameters, which the policy's
//! messages and mutations can reveal.

use api::field::{Errors, Path};
use api::kinds::Kind;
use api::kinds::admission_policy::{
    MUTATING_ADMISSION_POLICY, MUTATING_ADMISSION_POLICY_BINDING, VALIDATING_ADMISSION_POLICY,
    VALIDATING_ADMISSION_POLICY_BINDING,
};
use api::meta;
use api_json::Value;
use api_views::{ParamKind, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding};
use auth::Attributes;
use store::Guard;

use super::{Context, Verdict};
use crate::object;
use crate::request::decode;
use crate::status::ApiError;

/// Checks a policy or a binding. `old` is the previous object. The mutating kinds have the same fields for parameters
/// as the validating ones.
///
/// # Errors
/// 422 if the write selects parameters that the user may not read.
pub(super) fn check(cx: &Context<'_>, new: &Value, old: Option<&Value>) -> Verdict {
    let is = |kind: &Kind| cx.request.target.kind.is(kind);

    if is(&VALIDATING_ADMISSION_POLICY) || is(&MUTATING_ADMISSION_POLICY) {
        check_policy(cx, new, old).map(|()| Vec::new())
    } else if is(&VALIDATING_ADMISSION_POLICY_BINDING) {
        check_binding(cx, &VALIDATING_ADMISSION_POLICY, new)
    } else if is(&MUTATING_ADMISSION_POLICY_BINDING) {
        check_binding(cx, &MUTATING_ADMISSION_POLICY, new)
    } else {
        Ok(Vec::new())
    }
}

fn check_policy(cx: &Context<'_>, new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    let Some(kind) = parameter_kind(new) else { return Ok(()) };
    if old.and_then(parameter_kind) == Some(kind) {
        return Ok(());
    }

    let read = Read { verb: "get", namespace: "*", name: "*" };
    require(cx, new, "paramKind", Some(kind), &read)
}

/// Checks every write, because a change of the matched requests also changes who can see the parameters.
fn check_binding(cx: &Context<'_>, policy_kind: &Kind, new: &Value) -> Verdict {
    let spec = ValidatingAdmissionPolicyBinding::of(new).spec();
    let Some(reference) = spec.param_ref_opt() else { return Ok(Vec::new()) };

    let record = cx.view.get(&object::key(policy_kind, "", spec.policy_name()));
    let policy = record.map(|record| object::decode(record));

    let verb = if reference.name().is_empty() { "list" } else { "get" };
    let read = Read { verb, namespace: reference.namespace(), name: reference.name() };
    require(cx, new, "paramRef", policy.as_ref().and_then(parameter_kind), &read)?;

    Ok(record.map(|record| Guard::Unchanged(record.key.clone(), record.modified)).into_iter().collect())
}

fn parameter_kind(policy: &Value) -> Option<&ParamKind> {
    ValidatingAdmissionPolicy::of(policy).spec().param_kind_opt()
}

/// The access that a user needs to the parameters.
struct Read<'a> {
    verb: &'a str,
    namespace: &'a str,
    name: &'a str,
}

/// Checks that the user may read the parameters. An unknown kind could later be any resource, and so counts as all.
fn require(
    cx: &Context<'_>,
    object: &Value,
    field: &str,
    kind: Option<&ParamKind>,
    read: &Read<'_>,
) -> Result<(), ApiError> {
    let catalogs = cx.shared.catalogs.current();
    let (group, resource) = match kind {
        None => ("*", "*"),
        Some(kind) => {
            let (group, version) = kind.api_version().split_once('/').unwrap_or(("", kind.api_version()));
            let served = catalogs.catalog.by_kind(group, version, kind.kind());
            (group, served.map_or("*", |served| served.plural()))
        }
    };

    let attributes = Attributes::resource(&cx.request.user, read.verb, group, resource, read.namespace, read.name);
    if cx.shared.authorizers.authorize(&attributes).is_allowed() {
        return Ok(());
    }

    let mut errors = Errors::new();
    let why = format!("the user must be able to read the parameters: {}", attributes.forbidden());
    errors.forbidden(&Path::new("spec").child(field), why);
    decode::reject_if_invalid(&cx.request.target.kind, meta::name(object), &errors)
}
