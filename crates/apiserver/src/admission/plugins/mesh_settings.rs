//! Checks objects that configure Mesh itself, so that a mistake is reported to its author and never takes effect.

use api::field::Errors;
use api::kinds::secret::SECRET;
use api::meta;
use api_json::Value;
use auth::Attributes;

use super::Context;
use crate::request::decode;
use crate::state::access;
use crate::status::ApiError;

/// Validates a new or changed object.
pub(super) fn check(cx: &Context<'_>, new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    let target = &cx.request.target;
    let mut errors = Errors::new();
    if is_access_settings(cx, new) {
        require_administrator(cx, new)?;
        // An invalid Secret from an older release must not block the removal of its finalizers.
        if old.is_none_or(|old| old.get("data") != new.get("data")) {
            errors = access::validate(new, &cx.shared.config);
        }
    } else if target.sub.is_none()
        && let Some(lint) = cx.shared.linter.get()
    {
        cx.request.warnings.add(lint(cx.view, &target.kind, new, old, &mut errors));
    }

    decode::reject_if_invalid(&target.kind, meta::name(new), &errors)
}

/// Validates a deletion.
pub(super) fn check_delete(cx: &Context<'_>, old: &Value) -> Result<(), ApiError> {
    if is_access_settings(cx, old) { require_administrator(cx, old) } else { Ok(()) }
}

fn is_access_settings(cx: &Context<'_>, object: &Value) -> bool {
    cx.request.target.kind.is(&SECRET)
        && meta::namespace(object) == access::NAMESPACE
        && access::is_settings(meta::name(object))
}

/// Fails with 403 unless the user has every permission. A user who writes these settings can become any user, or turn
/// off the audit log.
fn require_administrator(cx: &Context<'_>, secret: &Value) -> Result<(), ApiError> {
    if cx.shared.authorizers.authorize(&Attributes::resource(&cx.request.user, "*", "*", "*", "", "")).is_allowed() {
        return Ok(());
    }

    let why = "it controls access to the cluster, so only a user with the permissions of cluster-admin can change it";
    Err(ApiError::forbidden(&SECRET, meta::name(secret), why))
}
