//! An in-process API client for this node's controllers, scheduler and kubelet. It uses the request pipeline without
//! HTTP, so authorization, admission and field ownership apply as usual.

mod local;

use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::namespace::NAMESPACE;
use api_json::Value;
use auth::Attributes;
use auth::attributes::RequestInfo;
use http::Method;

use crate::aggregation::namespace_content;
use crate::http::query::{Query, decode};
use crate::request::admission_warnings::AdmissionWarnings;
use crate::request::audit_trail::AuditTrail;
use crate::request::conversions::Conversions;
use crate::request::route::{self, Target, Verb};
use crate::request::warnings::Warnings;
use crate::request::{Body, BodyType, ChangeStream, Items, Object, Payload, Request, User};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::verbs::pipeline;
use crate::{authorizer, object, resource_metrics};

/// Sends requests as one user. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<ServerState>,
    user: Arc<User>,
    agent: String,
    term: Option<u64>,
    decodes_replies: bool,
}

/// The patch format.
pub use crate::request::BodyType as PatchType;

impl Client {
    pub(crate) fn new(shared: Arc<ServerState>) -> Self {
        Self { shared, user: Arc::new(User::anonymous()), agent: "mesh".into(), term: None, decodes_replies: true }
    }

    /// Returns a client that acts as `user`. `agent` is the field manager of its writes.
    #[must_use]
    pub fn as_user(&self, user: User, agent: &str) -> Self {
        Self { user: Arc::new(user), agent: agent.to_owned(), ..self.clone() }
    }

    /// Returns a client whose writes succeed only during this leadership term.
    #[must_use]
    pub fn fenced(&self, term: u64) -> Self {
        Self { term: Some(term), ..self.clone() }
    }

    /// Returns a client whose writes return null instead of the stored object, which saves decoding it.
    #[must_use]
    pub fn without_replies(self) -> Self {
        Self { decodes_replies: false, ..self }
    }

    /// Gets an object.
    ///
    /// # Errors
    /// The API error.
    pub async fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Value, ApiError> {
        self.object(Verb::Get, Target::new(kind, namespace, name), Vec::new(), Body::empty(), BodyType::Json).await
    }

    /// Gets a subresource, such as `scale`.
    ///
    /// # Errors
    /// The API error.
    pub async fn get_subresource(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        subresource: &str,
    ) -> Result<Value, ApiError> {
        let target = with_subresource(Target::new(kind, namespace, name), subresource)?;
        self.object(Verb::Get, target, Vec::new(), Body::empty(), BodyType::Json).await
    }

    /// Gets a path of `metrics.k8s.io` or of an aggregated API.
    ///
    /// # Errors
    /// The API error.
    pub async fn read(&self, path: &str) -> Result<Value, ApiError> {
        let (bare_path, query) = path.split_once('?').unwrap_or((path, ""));
        let query = Query::parse(query);
        let info = RequestInfo::parse("GET", &decode(bare_path, false), &query.pairs().collect::<Vec<_>>());

        let attributes = info.attributes(&self.user);
        authorizer::enforce(&attributes, &authorizer::authorize_internal(&self.shared, &attributes).await)?;

        let segments = route::segments(bare_path);
        match self.shared.aggregation.server_for(&segments) {
            Some(remote) => remote.send_as(&self.shared, &self.user, Method::GET, path).await,
            None if resource_metrics::is_metrics_path(&segments) => {
                resource_metrics::read(&self.shared, &info, &query).await
            }
            None => Err(ApiError::no_such_path()),
        }
    }

    /// Deletes the objects that the extension server of an APIService has in a terminating namespace.
    ///
    /// # Errors
    /// 503 until the server has confirmed that no object remains.
    pub async fn delete_aggregated(&self, api_service: &str, namespace: &str) -> Result<(), ApiError> {
        let (version, group) = api_service.split_once('.').unwrap_or_default();
        let attributes = Attributes::resource(&self.user, "deletecollection", group, "*", namespace, "");
        authorizer::enforce(&attributes, &authorizer::authorize_internal(&self.shared, &attributes).await)?;

        // The extension server cannot check the leader's term. A former leader must not empty a new namespace of the
        // same name.
        match self.get(&NAMESPACE, "", namespace).await {
            Ok(current) if api::meta::is_being_deleted(&current) => {}
            Err(error) if error.code() != 404 => return Err(error),
            _ => return Ok(()),
        }

        let failed = |why: String| ApiError::unavailable(format!("APIService {api_service}: {why}"));
        let server = self.shared.aggregation.server_for(&["apis", group, version].map(str::to_owned));
        let server = server.ok_or_else(|| failed("its server is not registered yet".to_owned()))?;

        let server = &server;
        let send =
            move |method, path: String| async move { server.send_as(&self.shared, &self.user, method, &path).await };
        let deleted = namespace_content::delete(&send, &format!("/apis/{group}/{version}"), namespace).await;
        deleted.map_err(|error| failed(error.to_string()))
    }

    /// Returns whether an extension server serves this group version.
    #[must_use]
    pub fn is_aggregated(&self, group: &str, version: &str) -> bool {
        self.shared.aggregation.server_for(&["apis", group, version].map(str::to_owned)).is_some()
    }

    /// Lists a collection. `parameters` are query parameters such as `labelSelector` and `limit`.
    ///
    /// # Errors
    /// The API error.
    pub async fn list(&self, kind: &Kind, namespace: &str, parameters: &[(&str, &str)]) -> Result<Items, ApiError> {
        match self
            .run(Verb::List, Target::new(kind, namespace, ""), owned(parameters), Body::empty(), BodyType::Json)
            .await?
        {
            Payload::List(items) => Ok(items),
            other => Err(unexpected(&other)),
        }
    }

    /// Watches a collection.
    ///
    /// # Errors
    /// The API error.
    pub async fn watch(
        &self,
        kind: &Kind,
        namespace: &str,
        parameters: &[(&str, &str)],
    ) -> Result<Box<dyn ChangeStream>, ApiError> {
        match self
            .run(Verb::Watch, Target::new(kind, namespace, ""), owned(parameters), Body::empty(), BodyType::Json)
            .await?
        {
            Payload::Watch(feed) => Ok(feed),
            other => Err(unexpected(&other)),
        }
    }

    /// Creates an object.
    ///
    /// # Errors
    /// The API error.
    pub async fn create(&self, kind: &Kind, namespace: &str, object: &Value) -> Result<Value, ApiError> {
        let body = Body::Decoded(object.clone());
        self.object(Verb::Create, Target::new(kind, namespace, ""), Vec::new(), body, BodyType::Json).await
    }

    /// Posts to a subresource, such as `token`.
    ///
    /// # Errors
    /// The API error.
    pub async fn create_subresource(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        subresource: &str,
        body: &Value,
    ) -> Result<Value, ApiError> {
        let target = with_subresource(Target::new(kind, namespace, name), subresource)?;
        self.object(Verb::Create, target, Vec::new(), Body::Decoded(body.clone()), BodyType::Json).await
    }

    /// Replaces an object or a subresource such as `status`.
    ///
    /// # Errors
    /// The API error.
    pub async fn update(&self, kind: &Kind, subresource: &str, object: &Value) -> Result<Value, ApiError> {
        let namespace = api::meta::namespace(object);
        let name = api::meta::name(object);
        let target = with_subresource(Target::new(kind, namespace, name), subresource)?;
        self.object(Verb::Update, target, Vec::new(), Body::Decoded(object.clone()), BodyType::Json).await
    }

    /// Patches an object or a subresource such as `status`.
    ///
    /// # Errors
    /// The API error. A UID in the patch is a precondition, so a mismatch is a conflict, unlike over HTTP.
    pub async fn patch(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        subresource: &str,
        patch: &Value,
        patch_type: PatchType,
    ) -> Result<Value, ApiError> {
        let target = with_subresource(Target::new(kind, namespace, name), subresource)?;
        self.object(Verb::Patch, target, Vec::new(), Body::Decoded(patch.clone()), patch_type).await.map_err(|error| {
            let was_replaced = error
                .status
                .details
                .iter()
                .flat_map(|details| &details.causes)
                .any(|cause| cause.field == "metadata.uid");
            if was_replaced {
                ApiError::conflict(kind, name, "the object was deleted and created again")
            } else {
                error
            }
        })
    }

    /// Applies a manifest server-side, taking over conflicting fields. Returns the warnings.
    ///
    /// # Errors
    /// The API error.
    pub async fn apply(
        &self,
        kind: &Kind,
        namespace: &str,
        object: &Value,
        dry_run: bool,
    ) -> Result<Vec<String>, ApiError> {
        let mut parameters = vec![("force", "true"), ("fieldManager", &*self.agent)];
        if dry_run {
            parameters.push(("dryRun", "All"));
        }
        let query = owned(&parameters);

        let target = Target::new(kind, namespace, api::meta::name(object));
        let body = Body::Encoded(object.to_string().into());
        let request = self.request(Verb::Patch, target, query, body, BodyType::Apply);

        let warnings = request.warnings.clone();
        pipeline::run(&self.shared, request).await.map(|_| warnings.take())
    }

    /// Deletes an object. `options` is a `DeleteOptions` or null.
    ///
    /// # Errors
    /// The API error.
    pub async fn delete(&self, kind: &Kind, namespace: &str, name: &str, options: &Value) -> Result<Value, ApiError> {
        let body = if options.is_null() { Body::empty() } else { Body::Decoded(options.clone()) };
        self.object(Verb::Delete, Target::new(kind, namespace, name), Vec::new(), body, BodyType::Json).await
    }

    async fn object(
        &self,
        verb: Verb,
        target: Target,
        query: Vec<(String, String)>,
        body: Body,
        body_type: BodyType,
    ) -> Result<Value, ApiError> {
        let kind = target.kind.clone();
        match self.run(verb, target, query, body, body_type).await? {
            Payload::Object(_) if verb != Verb::Get && !self.decodes_replies => Ok(Value::Null),
            Payload::Object(Object::Stored(record)) => Ok(object::served(&kind, &record)),
            Payload::Object(Object::Served(value)) => Ok(value),
            other => Err(unexpected(&other)),
        }
    }

    async fn run(
        &self,
        verb: Verb,
        target: Target,
        query: Vec<(String, String)>,
        body: Body,
        body_type: BodyType,
    ) -> Result<Payload, ApiError> {
        pipeline::run(&self.shared, self.request(verb, target, query, body, body_type)).await.map(|reply| reply.payload)
    }

    fn request(
        &self,
        verb: Verb,
        target: Target,
        query: Vec<(String, String)>,
        body: Body,
        body_type: BodyType,
    ) -> Request {
        let conversions = Conversions::of(&target.kind);
        Request {
            user: Arc::clone(&self.user),
            verb,
            target,
            query: Query::from_pairs(query),
            body,
            body_type,
            user_agent: self.agent.clone(),
            term: self.term,
            now: clock::now(),
            warnings: Warnings::default(),
            admission_warnings: AdmissionWarnings::default(),
            lifetime: self.shared.request_lifetime(None),
            conversions,
            audit: AuditTrail::default(),
        }
    }
}

fn owned(parameters: &[(&str, &str)]) -> Vec<(String, String)> {
    parameters.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

fn with_subresource(target: Target, subresource: &str) -> Result<Target, ApiError> {
    if subresource.is_empty() {
        return Ok(target);
    }
    let sub = target.kind.subresource(subresource).ok_or_else(ApiError::no_such_path)?;
    Ok(Target { sub: Some(sub), ..target })
}

fn unexpected(payload: &Payload) -> ApiError {
    ApiError::internal(format!("unexpected response from the request pipeline: {payload:?}"))
}
