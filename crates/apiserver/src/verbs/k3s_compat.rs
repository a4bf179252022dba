//! Requests the StorageClass or node label that a manifest for k3s needs, if its author could provide it (ADR 133).

use std::sync::Arc;

use api::kinds::namespace::NAMESPACE;
use api::kinds::node::NODE;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::storage_class::STORAGE_CLASS;
use api_json::json;
use auth::k3s_compat::{self, CLASS, Prerequisite, ROLE_DOMAIN};
use auth::user::MASTERS;
use store::{Freshness, View};

use super::pipeline;
use crate::http::query::Query;
use crate::request::route::{Target, Verb};
use crate::request::{Body, BodyType, Object, Payload, Reply, Request, User, decode};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{authorizer, object};

/// Returns whether a request may introduce a requirement. This is cheap enough for every write.
pub(super) fn is_relevant(request: &Request) -> bool {
    // Mesh's controllers send decoded bodies. They act for every user, so their permissions must not count.
    let Body::Encoded(body) = &request.body else { return false };

    matches!(request.verb, Verb::Create | Verb::Update | Verb::Patch)
        && request.target.sub.is_none()
        // A volume names its class without needing it.
        && !request.target.kind.is(&PERSISTENT_VOLUME)
        && [CLASS, ROLE_DOMAIN].iter().any(|text| memchr::memmem::find(body, text.as_bytes()).is_some())
}

/// Handles a write, and then requests the missing prerequisites that it asks for. Each that cannot be requested becomes
/// a warning.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let target = &request.target;
    let before = shared.storage.read(Freshness::Linearizable).await?;
    let reply = super::handle(shared, request.clone()).await?;
    let Payload::Object(Object::Stored(record)) = &reply.payload else { return Ok(reply) };

    // An administrator who only labels a tenant's pod has not asked for what that pod requires. An applied manifest
    // has only its author's fields.
    let (old, new) = match request.body_type {
        BodyType::Apply => (None, decode::parse(&request).unwrap_or_default()),
        _ => {
            (before.get(&record.key).map(|old| object::served(&target.kind, old)), object::served(&target.kind, record))
        }
    };

    for (prerequisite, annotation) in Prerequisite::ALL {
        let Some(value) = prerequisite.required_by(&new) else { continue };
        let was_required = old.as_ref().is_some_and(|old| prerequisite.required_by(old).is_some());
        if was_required || exists(&before, prerequisite) {
            continue;
        }

        let is_requested = may_provide(shared, &request.user, prerequisite).await
            && (request.query.get("dryRun").is_some() || annotate(shared, &request, annotation, value).await.is_ok());
        if !is_requested {
            request.warnings.add([advice(prerequisite, value)]);
        }
    }

    Ok(reply)
}

/// Returns whether the cluster already has the StorageClass, or a Node with the label.
fn exists(view: &View, prerequisite: Prerequisite) -> bool {
    match prerequisite {
        Prerequisite::StorageClass => view.get(&object::key(&STORAGE_CLASS, "", CLASS)).is_some(),
        Prerequisite::NodeLabel(label) => {
            let nodes = object::prefix(&NODE, "");
            view.range(&nodes, None).any(|node| node.labels.iter().any(|(key, _)| &**key == label))
        }
    }
}

async fn may_provide(shared: &ServerState, user: &User, prerequisite: Prerequisite) -> bool {
    let Some(permission) = prerequisite.permission(user) else { return false };
    authorizer::authorize(shared, &permission).await.is_allowed()
}

/// Stores the request for the controller, which may have to wait for a Node to register.
async fn annotate(shared: &Arc<ServerState>, cause: &Request, key: &str, value: &str) -> Result<Reply, ApiError> {
    cause.audit.annotate(key, || value.to_owned());

    // An apply also creates the Namespace, because a new cluster can get its first manifests before its default objects.
    // Each request has its own manager, so that it does not remove the others.
    let metadata = json!({ "name": k3s_compat::NAMESPACE, "annotations": { key: value } });
    let manifest = json!({ "apiVersion": "v1", "kind": NAMESPACE.kind(), "metadata": metadata });

    let patch = Request {
        user: Arc::new(User::new("system:apiserver", &[MASTERS])),
        verb: Verb::Patch,
        target: Target::new(&NAMESPACE, "", k3s_compat::NAMESPACE),
        query: Query::parse(&format!("force=true&fieldManager={key}")),
        body: Body::Encoded(manifest.to_string().into()),
        body_type: BodyType::Apply,
        user_agent: "mesh".to_owned(),
        term: None,
        now: clock::now(),
        warnings: Default::default(),
        admission_warnings: Default::default(),
        lifetime: shared.request_lifetime(None),
        conversions: Default::default(),
        audit: Default::default(),
    };
    pipeline::run(shared, patch).await
}

fn advice(prerequisite: Prerequisite, value: &str) -> String {
    match prerequisite {
        Prerequisite::StorageClass => format!(
            "StorageClass {CLASS:?} does not exist; leave the class out to use the default one, or have an \
             administrator create it"
        ),
        Prerequisite::NodeLabel(label) => format!(
            "no node has the label {label}; remove the requirement, or have an administrator run `kubectl label node \
             NAME {label}={value}`"
        ),
    }
}
