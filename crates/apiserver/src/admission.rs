//! Runs the built-in admission plugins, which are listed in `plugins`. Objects that a plugin reads become preconditions
//! of the write. Admission policies and webhooks are in `policies` and `webhooks`.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/>.

use api::kinds::Kind;
use api_json::Value;
use store::{Guard, View};
use tracing::trace;

use self::plugins::{Context, Hook, PLUGINS, Verdict};
use crate::Config;
use crate::request::Request;
use crate::state::ServerState;
use crate::status::ApiError;

pub(crate) mod matching;
pub mod plugins;
pub mod policies;
pub mod webhooks;

/// Whether any plugin mutates new objects of this kind.
pub(crate) fn mutates(kind: &Kind) -> bool {
    let mut hooks = PLUGINS.iter().flat_map(|plugin| plugin.hooks);
    hooks.any(|hook| matches!(hook, Hook::Mutate(hook_kind, _) if hook_kind.is(kind)))
}

/// Mutates a new, defaulted object (in its served version) based on other objects. Returns preconditions on the objects
/// it read.
pub(crate) fn mutate(config: &Config, view: &View, kind: &Kind, object: &mut Value) -> Verdict {
    run(|hook| match hook {
        Hook::Mutate(hook_kind, mutate) if hook_kind.is(kind) => mutate(config, view, object),
        _ => Ok(Vec::new()),
    })
}

/// Runs validating admission for a create.
///
/// # Errors
/// 403 if the request is denied.
pub fn create(shared: &ServerState, view: &View, request: &Request, object: &Value) -> Result<Vec<Guard>, ApiError> {
    run(|hook| match hook {
        Hook::Create(scope, validate) if scope.contains(request) => {
            validate(&Context { shared, view, request }, object)
        }
        _ => Ok(Vec::new()),
    })
}

/// Runs validating admission for an update.
///
/// # Errors
/// 403 if the request is denied.
pub fn update(
    shared: &ServerState,
    view: &View,
    request: &Request,
    old: &Value,
    new: &Value,
) -> Result<Vec<Guard>, ApiError> {
    run(|hook| match hook {
        Hook::Update(scope, validate) if scope.contains(request) => {
            validate(&Context { shared, view, request }, old, new)
        }
        _ => Ok(Vec::new()),
    })
}

/// Runs validating admission for a delete.
///
/// # Errors
/// 403 if the request is denied.
pub fn delete(shared: &ServerState, view: &View, request: &Request, old: &Value) -> Result<Vec<Guard>, ApiError> {
    run(|hook| match hook {
        Hook::Delete(scope, validate) if scope.contains(request) => validate(&Context { shared, view, request }, old),
        _ => Ok(Vec::new()),
    })
}

/// Calls `call` for each hook in table order and collects the preconditions. Stops at the first rejection.
fn run(mut call: impl FnMut(&Hook) -> Verdict) -> Verdict {
    let mut guards = Vec::new();
    for plugin in PLUGINS {
        for hook in plugin.hooks {
            guards.extend(call(hook).inspect_err(|_| trace!(plugin = plugin.name, "admission rejected a write"))?);
        }
    }
    Ok(guards)
}
