//! The admission steps of the hardened profile. Each does nothing while the profile is off.

use api::kinds::service::SERVICE;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api::meta;
use api_json::{Value, json};
use api_views::{Pod, Service, ServiceAccount};
use store::View;

use super::Context;
use crate::object;
use crate::state::access::hardening::is_on;
use crate::status::ApiError;

/// Gives a pod the default seccomp profile, and no token for the default ServiceAccount unless one of them asks for it.
pub(super) fn default_pod(view: &View, pod: &mut Pod) {
    // A mirror pod only describes a static pod, so changing it would misreport what runs.
    if !is_on(view) || meta::annotation(pod.as_value(), api::kinds::pod::MIRROR).is_some() {
        return;
    }

    if pod.spec().security_context().seccomp_profile().is_null() {
        pod.spec_mut().security_context_mut().set_seccomp_profile(json!({ "type": "RuntimeDefault" }));
    }

    let record = view.get(&object::key(&SERVICE_ACCOUNT, pod.metadata().namespace(), "default"));
    let account = record.map(|record| ServiceAccount::from(object::decode(record)));
    if matches!(pod.spec().service_account_name(), "" | "default")
        && pod.spec().automount_service_account_token_opt().is_none()
        && account.is_none_or(|account| account.automount_service_account_token_opt().is_none())
    {
        pod.spec_mut().set_automount_service_account_token(false);
    }
}

/// Upstream's DenyServiceExternalIPs: existing addresses may stay.
pub(super) fn deny_external_ips(cx: &Context<'_>, new: &Service, old: Option<&Service>) -> Result<(), ApiError> {
    let existing = old.map(|old| old.spec().external_ips()).unwrap_or_default();
    if new.spec().external_ips().iter().all(|address| existing.contains(address)) || !is_on(cx.view) {
        return Ok(());
    }
    Err(ApiError::forbidden(&SERVICE, new.metadata().name(), "Use of external IPs is denied by admission control"))
}

/// Upstream's EventRateLimit, with a limit for each namespace.
pub(super) fn limit_events(cx: &Context<'_>, new: &Value) -> Result<(), ApiError> {
    let kind = &cx.request.target.kind;
    let is_limited = kind.plural() == "events" && matches!(kind.group(), "" | "events.k8s.io") && is_on(cx.view);
    if is_limited && !cx.shared.access.event_rate.admit(meta::namespace(new), cx.request.now.as_second()) {
        return Err(ApiError::too_many_requests());
    }
    Ok(())
}
