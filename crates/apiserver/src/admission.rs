//! Admission: rules that need more than the object itself. What was looked at becomes a guard of the write.
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/>
//! (NamespaceLifecycle, NodeRestriction, TaintNodesByCondition, DefaultIngressClass, DefaultStorageClass, StorageObjectInUseProtection,
//! PersistentVolumeClaimResize, PodSecurity; LimitRanger, ResourceQuota; the escalation check of RBAC objects).

use api::kinds::Kind;
use serde_json::Value;
use store::{Guard, View};
use tracing::trace;

use self::plugins::{Context, Hook, PLUGINS, Verdict};
use crate::{Config, request::Request, state::ServerState, status::ApiError};

pub(crate) mod matching;
pub mod plugins;
pub mod policies;
pub mod webhooks;

/// Whether any plugin mutates new objects of this kind.
pub(crate) fn mutates(kind: &Kind) -> bool {
    let mut hooks = PLUGINS.iter().flat_map(|plugin| plugin.hooks);
    hooks.any(|hook| matches!(hook, Hook::Mutate(of, _) if std::ptr::eq(*of, kind)))
}

/// Completes a new object, served form and defaulted, from what other objects say; what was read becomes guards.
pub(crate) fn mutate(config: &Config, view: &View, kind: &Kind, object: &mut Value) -> Verdict {
    run(|hook| match hook {
        Hook::Mutate(of, mutate) if std::ptr::eq(*of, kind) => mutate(config, view, object),
        _ => Ok(Vec::new()),
    })
}

/// May this be created?
///
/// # Errors
/// 403 where not.
pub fn create(shared: &ServerState, view: &View, request: &Request, object: &Value) -> Result<Vec<Guard>, ApiError> {
    run(|hook| match hook {
        Hook::Create(scope, validate) if scope.contains(request) => {
            validate(&Context { shared, view, request }, object)
        }
        _ => Ok(Vec::new()),
    })
}

/// May this be changed so?
///
/// # Errors
/// 403 where not.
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

/// May this be deleted?
///
/// # Errors
/// 403 where not.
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
