//! JSON requests to either cluster. Every request of an import is safe to repeat, so temporary failures are retried.

use std::time::Duration;

use api::meta;
use api_json::Value;
use auth::pod_security::IMPORT_USER;
use auth::user::MASTERS;
use bytes::Bytes;
use go_compat::url::escape;
use http::{Method, Request, StatusCode, header};
use import_core::{ObjectId, Resource};
use kubeconfig_client::{Error as RequestError, Server};
use tokio::time::{Instant, sleep};

use crate::error::{Error, unless};

/// Holds the journal and most temporary pods, because policies and quotas usually exempt it.
pub(crate) const SYSTEM_NAMESPACE: &str = "kube-system";

/// Marks the import's own objects. The value identifies the run that created the object.
pub(crate) const RUN_LABEL: &str = "mesh.dev/import-run";

/// The number of independent requests that are in flight at once.
pub(crate) const CONCURRENT_REQUESTS: usize = 8;

/// Slightly longer than an API server's own timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);

/// Covers a leader election, a restart of the API server, or the start of a webhook.
const RETRY_LIMIT: Duration = Duration::from_secs(60);

/// Bounds on the pause between two attempts or polls. It grows with the wait.
const INTERVAL_MIN: Duration = Duration::from_millis(200);
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// A page of the largest objects fits into a response.
const PAGE_OBJECTS: usize = 100;
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// All objects are held in memory.
const PAGES_MAX: usize = 2000;

#[derive(Clone)]
pub(crate) struct Cluster {
    /// The cluster's name in messages.
    pub(crate) name: &'static str,
    pub(crate) server: Server,
    /// The UID of `kube-system`, which identifies a cluster under any address.
    pub(crate) uid: String,
    retry_limit: Duration,
    /// Additional headers for every request.
    headers: &'static [(&'static str, &'static str)],
}

impl Cluster {
    pub(crate) async fn source(server: Server) -> Result<Self, Error> {
        Self::connect("the source", server).await
    }

    pub(crate) async fn target(server: Server, source: &Self) -> Result<Self, Error> {
        let target = Self::connect("Mesh", server).await?;
        if target.uid == source.uid { Err(Error::SameCluster) } else { Ok(target) }
    }

    async fn connect(name: &'static str, server: Server) -> Result<Self, Error> {
        let server = server.with_timeout(REQUEST_TIMEOUT);
        let mut cluster = Self { name, server, uid: String::new(), retry_limit: RETRY_LIMIT, headers: &[] };

        let namespace = cluster.without_retries().get(&path(&core("Namespace", "", SYSTEM_NAMESPACE))).await?;
        cluster.uid = meta::uid(&namespace).to_owned();
        Ok(cluster)
    }

    pub(crate) fn without_retries(&self) -> Self {
        Self { retry_limit: Duration::ZERO, ..self.clone() }
    }

    /// Returns a client whose pods Mesh admits at any Pod Security level. The audit log still names the real user.
    pub(crate) fn exempt_from_pod_security(&self) -> Self {
        Self { headers: &[("impersonate-user", IMPORT_USER), ("impersonate-group", MASTERS)], ..self.clone() }
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Value, Error> {
        self.send(Method::GET, path, &Value::Null).await
    }

    /// Returns an object if it exists.
    pub(crate) async fn find(&self, resource: &Resource) -> Result<Option<Value>, Error> {
        unless(StatusCode::NOT_FOUND, self.get(&path(resource)).await)
    }

    /// Returns the objects of a collection that match a label selector, which may be empty.
    pub(crate) async fn list(&self, collection: &str, selector: &str) -> Result<Vec<Value>, Error> {
        let first_page = format!("{collection}?limit={PAGE_OBJECTS}&labelSelector={}", escape(selector));
        let mut next_page = first_page.clone();
        let mut objects = Vec::new();

        for _ in 0..PAGES_MAX {
            let page = self.get(&next_page).await?;
            objects.extend_from_slice(items(&page["items"]));

            match meta::text(&page, "continue") {
                "" => return Ok(objects),
                token => next_page = format!("{first_page}&continue={}", escape(token)),
            }
        }

        Err(Error::TooManyObjects(collection.to_owned()))
    }

    /// Creates an object unless it exists.
    pub(crate) async fn create(&self, resource: &Resource, object: &Value) -> Result<(), Error> {
        let Err(error) = self.send(Method::POST, &collection(resource), object).await else { return Ok(()) };

        // The status is not always 409: a quota, or a Service's own node port, can reject the repetition first.
        if error.code().is_some() && self.find(resource).await?.is_some() { Ok(()) } else { Err(error) }
    }

    /// Sends a JSON patch if `patch` is an array, and otherwise a merge patch.
    pub(crate) async fn patch(&self, resource: &Resource, patch: &Value) -> Result<Value, Error> {
        self.send(Method::PATCH, &path(resource), patch).await
    }

    /// Deletes an object if an import created it for its own use. Nothing else is ever deleted in the source.
    pub(crate) async fn delete_own(&self, kind: &str, object: &Value) -> Result<(), Error> {
        if !is_own(object) {
            return Ok(());
        }

        let path = path(&core(kind, meta::namespace(object), meta::name(object)));
        unless(StatusCode::NOT_FOUND, self.send(Method::DELETE, &path, &Value::Null).await).map(drop)
    }

    pub(crate) async fn send(&self, method: Method, path: &str, body: &Value) -> Result<Value, Error> {
        let started = Instant::now();
        loop {
            match self.attempt(&method, path, body).await {
                Ok(response) => return serde_json::from_slice(&response).map_err(Error::Json),
                Err(cause) if is_temporary(&cause) && started.elapsed() < self.retry_limit => pause(started).await,
                Err(cause) => return Err(self.error(&method, path, cause)),
            }
        }
    }

    async fn attempt(&self, method: &Method, path: &str, body: &Value) -> Result<Bytes, RequestError> {
        let content_type = match *method {
            Method::PATCH if body.is_array() => "application/json-patch+json",
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };

        let mut builder = Request::builder();
        for (name, value) in self.headers {
            builder = builder.header(*name, *value);
        }

        let request = builder
            .method(method)
            .uri(path)
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, content_type)
            // It also names the field manager.
            .header(header::USER_AGENT, concat!("mesh-import/", env!("CARGO_PKG_VERSION")))
            .body(if body.is_null() { Bytes::new() } else { body.to_string().into() })
            .map_err(|cause| RequestError::Invalid { subject: path.to_owned(), cause: cause.to_string() })?;

        Ok(self.server.request(request).await?.into_body().read(RESPONSE_BYTES_MAX).await?)
    }

    pub(crate) fn error(&self, method: &Method, path: &str, cause: RequestError) -> Error {
        let path = path.split_once('?').map_or(path, |(path, _query)| path);
        Error::Api { cluster: self.name, request: format!("{method} {path}"), cause: cause.into() }
    }
}

fn is_temporary(error: &RequestError) -> bool {
    match error {
        RequestError::Unreachable { .. } | RequestError::Interrupted(_) => true,
        RequestError::Status { code, .. } => code.is_server_error() || *code == StatusCode::TOO_MANY_REQUESTS,
        _ => false,
    }
}

/// Polls `obstacle`, which describes what is still missing, until it returns `None`.
pub(crate) async fn wait(
    limit: Duration,
    mut obstacle: impl AsyncFnMut() -> Result<Option<String>, Error>,
) -> Result<(), Error> {
    let started = Instant::now();
    while let Some(waiting_for) = obstacle().await? {
        if started.elapsed() >= limit {
            return Err(Error::TimedOut { limit, waiting_for });
        }

        pause(started).await;
    }

    Ok(())
}

pub(crate) async fn pause(started: Instant) {
    sleep((started.elapsed() / 10).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
}

pub(crate) fn is_own(object: &Value) -> bool {
    meta::label(object, RUN_LABEL).is_some()
}

/// Addresses an object of the core group whose plural is regular.
pub(crate) fn core(kind: &str, namespace: &str, name: &str) -> Resource {
    let id = ObjectId { group: String::new(), kind: kind.into(), namespace: namespace.into(), name: name.into() };
    Resource { id, api_version: "v1".into(), plural: format!("{}s", kind.to_lowercase()) }
}

pub(crate) fn api_root(api_version: &str) -> String {
    if api_version.contains('/') { format!("/apis/{api_version}") } else { format!("/api/{api_version}") }
}

pub(crate) fn collection(resource: &Resource) -> String {
    collection_in(&resource.id.namespace, &resource.api_version, &resource.plural)
}

/// Returns the path of a collection. An empty namespace means the whole cluster.
pub(crate) fn collection_in(namespace: &str, api_version: &str, plural: &str) -> String {
    match namespace {
        "" => format!("{}/{plural}", api_root(api_version)),
        _ => format!("{}/namespaces/{}/{plural}", api_root(api_version), escape(namespace)),
    }
}

pub(crate) fn path(resource: &Resource) -> String {
    format!("{}/{}", collection(resource), escape(&resource.id.name))
}

/// Returns the elements of a list that may be absent.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], |items| items)
}

/// Returns a string that may be absent.
pub(crate) fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}
