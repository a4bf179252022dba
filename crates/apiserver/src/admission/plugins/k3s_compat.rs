//! Protects the annotations that tell the k3s-compat controller to label Nodes or create a StorageClass (ADR 133).

use api::kinds::namespace::NAMESPACE;
use api::meta;
use api_json::Value;
use auth::k3s_compat::{self, Prerequisite};

use super::Context;
use crate::status::ApiError;

/// Fails with 403 if the user adds or changes a request without the permission to carry it out.
pub(super) fn check(cx: &Context<'_>, old: &Value, new: &Value) -> Result<(), ApiError> {
    if meta::name(new) != k3s_compat::NAMESPACE {
        return Ok(());
    }

    for (prerequisite, annotation) in Prerequisite::ALL {
        let value = meta::annotation(new, annotation);
        if value.is_none() || value == meta::annotation(old, annotation) {
            continue;
        }

        let permission = prerequisite.permission(&cx.request.user);
        if !permission.is_some_and(|permission| cx.shared.authorizers.authorize(&permission).is_allowed()) {
            let reason =
                format!("the annotation {annotation} needs the permission to make the change that it requests");
            return Err(ApiError::forbidden(&NAMESPACE, meta::name(new), reason));
        }
    }

    Ok(())
}
