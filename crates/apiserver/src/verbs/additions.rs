//! Keeps [`api::additions`] out of the store until every member understands them.

use api::kinds::Kind;
use api::{additions, meta};
use api_json::Value;
use membership_core::features::{self, API_ADDITIONS};
use membership_core::member;
use store::View;

use super::commit::Write;
use crate::status::ApiError;

/// The most members that an error names.
const MAX_NAMED: usize = 5;

/// The key that records which addition activated the level. Members save the level only after a change under `mesh/`,
/// and an earlier release checks only that copy before it starts.
const FIRST_USE: &str = "mesh/api-additions";

/// Checks a write of `object`, which replaces `old`. If it is the first to depend on an addition, it also activates the
/// feature level, so that no member can return to a release that would ignore the object's settings.
///
/// # Errors
/// 403 if a member does not understand the object. Dropping a field instead would start pods without their credentials.
pub(super) fn admit(
    view: &View,
    kind: &Kind,
    object: &Value,
    old: Option<&Value>,
    write: &mut Write,
) -> Result<(), ApiError> {
    let Some(usage) = additions::first_use(kind.stored(), object, old) else { return Ok(()) };
    if features::level(view) >= API_ADDITIONS {
        return Ok(());
    }

    let lacking = features::lacking(view, API_ADDITIONS);
    if !lacking.is_empty() {
        let named = lacking[..lacking.len().min(MAX_NAMED)].join(", ");
        let others = if lacking.len() > MAX_NAMED { " and others" } else { "" };
        let why = format!(
            "{} cannot be used until every node runs mesh {}: upgrade or remove {named}{others}",
            usage.name,
            env!("CARGO_PKG_VERSION")
        );
        return Err(ApiError::forbidden(kind, meta::name(object), &why));
    }

    if usage.prevents_rollback {
        let (guard, op) = features::activate(view, API_ADDITIONS);
        write.guards.push(guard);
        write.ops.extend([op, member::put(FIRST_USE.into(), &usage.name)]);
    }
    Ok(())
}
