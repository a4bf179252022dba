//! Lets a user's manifest replace an object that Mesh created, such as the StorageClass `local`.
//!
//! Upstream has no such objects, so manifests use their names freely. A write that fails only because of Mesh's object
//! is therefore handled as a create, which overwrites the object in one step. A write that succeeds is an ordinary
//! change, and makes the object the user's.

use api::kinds::Kind;
use api::kinds::ingress_class::INGRESS_CLASS;
use api::kinds::runtime_class::RUNTIME_CLASS;
use api::kinds::service::{SERVICE, fields};
use api::kinds::storage_class::STORAGE_CLASS;
use api::managed::{self, Operation};
use api::meta;
use api_json::Value;
use store::Freshness;

use super::apply;
use super::context::WriteContext;
use super::create::{self, Name};
use crate::request::attributes::attributes;
use crate::request::options::WriteOptions;
use crate::request::route::{Target, Verb};
use crate::request::{Body, Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{authorizer, object};

/// The field managers of the bootstrap and of the controllers.
const OWN_MANAGERS: [&str; 2] = ["mesh", "kube-controller-manager"];

/// The annotation in which `kubectl apply` sends the whole manifest with its patch.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The object that a user wants.
pub(super) enum Manifest {
    /// A decoded object.
    Whole(Value),
    /// The configuration of a server-side apply.
    Applied(Value),
}

/// Returns whether Mesh creates objects of this kind in this namespace that can be replaced.
pub(super) fn may_be_own(kind: &Kind, namespace: &str) -> bool {
    let is = |other: &Kind| kind.is(other);
    is(&STORAGE_CLASS) || is(&RUNTIME_CLASS) || is(&INGRESS_CLASS) || (is(&SERVICE) && namespace == "kube-system")
}

/// Returns the manifest from which `kubectl apply` computed a patch, if the target can be one of Mesh's objects.
pub(super) fn last_applied(request: &Request, patch: &Value) -> Option<Manifest> {
    let target = &request.target;
    let text = meta::annotation(patch, LAST_APPLIED).filter(|_| may_be_own(&target.kind, &target.namespace))?;

    let (mut manifest, _) = api::patch::parse(text.as_bytes()).ok()?;
    target.kind.conform(&mut manifest).ok()?;
    if meta::kind(&manifest) != target.kind.kind() || meta::name(&manifest) != target.name {
        return None;
    }

    manifest["metadata"]["annotations"][LAST_APPLIED] = text.into();
    Some(Manifest::Whole(manifest))
}

/// Replaces Mesh's object with the manifest, whose write has failed with `error`.
///
/// # Errors
/// `error`, unless the object is Mesh's, the user may delete and create it, and the manifest is valid by itself. Then
/// any error of a create.
pub(super) async fn replace(cx: WriteContext<'_>, manifest: Manifest, error: ApiError) -> Result<Reply, ApiError> {
    let WriteContext { shared, request, options } = cx;
    let kind = &request.target.kind;
    let (Manifest::Whole(submitted) | Manifest::Applied(submitted)) = &manifest;
    let target = Target::new(kind, request.target.namespace.as_str(), meta::name(submitted));
    if !is_candidate(request, submitted, &error) {
        return Err(error);
    }

    let view = shared.storage.read(Freshness::Linearizable).await?;
    let Some(record) = view.get(&object::key(kind, &target.namespace, &target.name)) else { return Err(error) };
    let stored = object::served(kind, record);
    if !is_own(kind, &stored) || !may_replace(shared, request, &target).await {
        return Err(error);
    }

    // Watchers see a modification, so the UID stays.
    let uid = meta::uid(&stored);
    let prepared = match manifest {
        Manifest::Whole(whole) => create::prepare(request, whole, uid),
        Manifest::Applied(config) => apply::new_object(cx, &config, uid),
    };
    let Ok(new) = prepared else { return Err(error) };

    let options = WriteOptions { replaces: Some(record.modified), ..options.clone() };
    match Box::pin(create::create_named(WriteContext { options: &options, ..cx }, new, Name::Given)).await {
        Ok(reply) => Ok(reply.warn([format!("this replaces Mesh's built-in {} {}", kind.kind(), target.name)])),
        // A partial manifest was meant as a change of Mesh's object.
        Err(invalid) if invalid.code() == 422 => Err(error),
        Err(other) => Err(other),
    }
}

/// Returns whether an object of Mesh's can be the cause of the error.
fn is_candidate(request: &Request, submitted: &Value, error: &ApiError) -> bool {
    let target = &request.target;
    let has_precondition = !meta::uid(submitted).is_empty() || !meta::resource_version(submitted).is_empty();

    matches!(error.code(), 409 | 422)
        && may_be_own(&target.kind, &target.namespace)
        && target.sub.is_none()
        && !has_precondition
        // Mesh's components send decoded bodies, and rely on the conflict.
        && matches!(request.body, Body::Encoded(_))
}

/// Returns whether Mesh created the object, and no user has changed it.
fn is_own(kind: &Kind, stored: &Value) -> bool {
    // A Service with a cluster IP holds allocations, and is in use by Mesh itself.
    if kind.is(&SERVICE) && !fields::is_headless(stored) {
        return false;
    }

    let entries = managed::decode(stored).unwrap_or_default();
    let is_by_mesh =
        |entry: &managed::Entry| entry.operation == Operation::Update && OWN_MANAGERS.contains(&entry.manager.as_str());
    !entries.is_empty() && entries.iter().all(is_by_mesh) && !meta::is_being_deleted(stored)
}

/// Returns whether the user could also delete the object and create another.
async fn may_replace(shared: &ServerState, request: &Request, target: &Target) -> bool {
    for verb in [Verb::Delete, Verb::Create] {
        let attributes = attributes(&request.user, Some(verb), target, &request.query);
        if !authorizer::authorize(shared, &attributes).await.is_allowed() {
            return false;
        }
    }

    true
}
