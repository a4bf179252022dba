//! The admission steps of the hardened profile. Each does nothing while the profile is off.

use api::kinds::read::{items, text};
use api::kinds::service::SERVICE;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api::meta;
use api_json::{Value, json};
use store::View;

use super::Context;
use crate::object;
use crate::state::access::hardening::is_on;
use crate::status::ApiError;

/// Gives a pod the default seccomp profile, and no token for the default ServiceAccount unless one of them asks for it.
pub(super) fn default_pod(view: &View, pod: &mut Value) {
    // A mirror pod only describes a static pod, so changing it would misreport what runs.
    if !is_on(view) || meta::annotation(pod, api::kinds::pod::MIRROR).is_some() {
        return;
    }
    if pod["spec"]["securityContext"]["seccompProfile"].is_null() {
        pod["spec"]["securityContext"]["seccompProfile"] = json!({ "type": "RuntimeDefault" });
    }
    let account =
        view.get(&object::key(&SERVICE_ACCOUNT, meta::namespace(pod), "default")).map(|record| object::decode(record));
    let is_unset = |object: &Value| object["automountServiceAccountToken"].is_null();
    if matches!(text(pod, "/spec/serviceAccountName"), "" | "default")
        && is_unset(&pod["spec"])
        && account.as_ref().is_none_or(is_unset)
    {
        pod["spec"]["automountServiceAccountToken"] = false.into();
    }
}

/// Upstream's DenyServiceExternalIPs: existing addresses may stay.
pub(super) fn deny_external_ips(cx: &Context<'_>, new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    let existing = old.map_or(&[][..], |old| items(old, "/spec/externalIPs"));
    if items(new, "/spec/externalIPs").iter().all(|address| existing.contains(address)) || !is_on(cx.view) {
        return Ok(());
    }
    Err(ApiError::forbidden(&SERVICE, meta::name(new), "Use of external IPs is denied by admission control"))
}

/// Upstream's EventRateLimit, with a limit for each namespace.
pub(super) fn limit_events(cx: &Context<'_>, new: &Value) -> Result<(), ApiError> {
    let kind = cx.request.target.kind;
    let is_limited = kind.plural == "events" && matches!(kind.group, "" | "events.k8s.io") && is_on(cx.view);
    match is_limited && !cx.shared.access.event_rate.admit(meta::namespace(new), cx.request.now.as_second()) {
        true => Err(ApiError::too_many_requests()),
        false => Ok(()),
    }
}
