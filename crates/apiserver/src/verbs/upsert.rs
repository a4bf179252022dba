//! Updates an object, or creates it if it does not exist. Used by apply, and by PUT for some kinds.

use api::kinds::pod::POD;
use api_json::Value;
use auth::Attributes;
use store::{Freshness, View};

use super::commit::{Decision, Draft, Step};
use super::context::WriteContext;
use super::create;
use super::update::{Edit, Update};
use crate::request::attributes::attributes;
use crate::request::route::Verb;
use crate::request::{Body, Reply};
use crate::status::ApiError;
use crate::{admission, authorizer};

/// Builds a prepared new object with the given UID.
pub(super) trait Build: Fn(&str) -> Result<Value, ApiError> + Send + Sync {}

impl<F: Fn(&str) -> Result<Value, ApiError> + Send + Sync> Build for F {}

/// Updates or creates the request's target.
pub(super) async fn handle(cx: WriteContext<'_>, edit: impl Edit, build: impl Build) -> Result<Reply, ApiError> {
    let WriteContext { shared, request, options } = cx;
    let target = &request.target;
    let update = Update::new(cx, edit);
    let uid = uuid::Uuid::new_v4().to_string();

    // Webhooks cannot be called while deciding, and a newly granted permission may require waiting for the index.
    let create = attributes(&request.user, Some(Verb::Create), target, &request.query);
    let authorized = match (target.sub, &request.body) {
        // A write to a subresource never creates the object.
        (Some(_), _) => Some(Ok(())),
        (None, _) if update.is_possible(&shared.storage.read(Freshness::Any).await?) => None,
        (None, Body::Decoded(_)) => {
            Some(authorizer::enforce(&create, &authorizer::authorize_internal(shared, &create).await))
        }
        (None, Body::Encoded(_)) => Some(authorizer::request(shared, &create).await),
    };
    let has_webhooks = shared.access.authorization.get(shared).await.is_some();

    // The wait comes before the quota lock, which would hold up every other write in the namespace.
    let creates_pod = target.kind.is(&POD) && target.sub.is_none() && matches!(authorized, Some(Ok(())));
    if creates_pod && let Ok(pod) = build(&uid) {
        admission::plugins::service_account::default_account::await_default(shared, &target.kind, &pod).await;
    }

    let _quota_lock =
        admission::plugins::resource_quota::lock_namespace(shared, &target.kind, &target.namespace).await?;
    let upsert = Upsert { cx, update, build, uid, create, authorized, has_webhooks };
    Ok(create::unversioned(&target.kind, options, cx.commit(&target.name, upsert).await?))
}

struct Upsert<'a, E, B> {
    cx: WriteContext<'a>,
    update: Update<'a, E>,
    build: B,
    /// The UID of the object if it is created.
    uid: String,
    /// The permission to create the object.
    create: Attributes<'a>,
    /// The decision on that permission. `None` if the object existed, so that none was needed.
    authorized: Option<Result<(), ApiError>>,
    /// Whether there are authorization webhooks.
    has_webhooks: bool,
}

impl<E, B: Build> Upsert<'_, E, B> {
    /// Returns the prepared object, if it may be created.
    fn new_object(&self) -> Result<Value, ApiError> {
        let WriteContext { shared, request, .. } = self.cx;
        let target = &request.target;

        match &self.authorized {
            Some(result) => result.clone()?,
            // The object was deleted meanwhile. The client's retry is authorized in full.
            None if self.has_webhooks => return Err(ApiError::contended(&target.kind, &target.name)),
            None => authorizer::enforce(&self.create, &shared.authorizers.authorize(&self.create))?,
        }

        // Upstream responds with 403 here, although a POST gets 405.
        if target.kind.custom().is_some() && shared.catalogs.current().is_terminating(&target.kind) {
            let why = "create not allowed while custom resource definition is terminating";
            return Err(ApiError::forbidden(&target.kind, &target.name, why));
        }

        (self.build)(&self.uid)
    }
}

impl<E: Edit, B: Build> Decision for Upsert<'_, E, B> {
    fn draft(&mut self, view: &View) -> Result<Option<Draft>, ApiError> {
        if self.update.is_possible(view) {
            return self.update.draft(view);
        }
        create::draft(self.cx, view, self.new_object()?).map(Some)
    }

    fn decide(&mut self, view: &View, mutated: Option<&Value>) -> Result<Step, ApiError> {
        if self.update.is_possible(view) {
            return self.update.decide(view, mutated);
        }
        create::decide(self.cx, view, self.new_object()?, mutated)
    }
}
