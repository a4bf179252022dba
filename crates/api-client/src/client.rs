//! A node's API client, with retries.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::Kind;
use api::{meta, names};
use api_common::ApiError;
use api_common::client::PatchType;
use api_common::request::Verb;
use api_json::Value;
use tracing::debug;

use super::backend::{Backend, EventStream};
use super::wire::{ApiIdentity, Call};

/// Attempts per call. With the backoff, they cover a voter failover (about a second).
const MAX_ATTEMPTS: u32 = 5;

/// Delay before the second attempt. It doubles each time, with jitter.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);

/// An API client that acts as this node. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    backend: Arc<dyn Backend>,
    identity: ApiIdentity,
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Api").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl Api {
    /// Creates a client that acts as the node's kubelet.
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        Self { backend, identity: ApiIdentity::Kubelet }
    }

    /// Returns a client that acts as another component of the node.
    #[must_use]
    pub fn as_identity(&self, identity: ApiIdentity) -> Self {
        Self { identity, ..self.clone() }
    }

    /// Gets an object.
    ///
    /// # Errors
    /// The API error, or 503 if no voter responds.
    pub async fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Value, ApiError> {
        self.call(Call::new(Verb::Get, kind, namespace, name)).await
    }

    /// Lists a collection. `parameters` are query parameters.
    ///
    /// # Errors
    /// See [`Api::get`].
    pub async fn list(&self, kind: &Kind, namespace: &str, parameters: &[(&str, &str)]) -> Result<Value, ApiError> {
        self.call(Call { parameters: owned(parameters), ..Call::new(Verb::List, kind, namespace, "") }).await
    }

    /// Starts a single watch. Use [`super::Informer`] to resume when it ends.
    ///
    /// # Errors
    /// See [`Api::get`]. This call is not retried.
    pub async fn watch(
        &self,
        kind: &Kind,
        namespace: &str,
        parameters: &[(&str, &str)],
    ) -> Result<EventStream, ApiError> {
        let call = Call::new(Verb::Watch, kind, namespace, "");
        self.backend.watch(Call { identity: self.identity, parameters: owned(parameters), ..call }).await
    }

    /// Creates an object. A retry after an attempt with an unknown outcome may return 409.
    ///
    /// # Errors
    /// See [`Api::get`].
    pub async fn create(&self, kind: &Kind, namespace: &str, object: &Value) -> Result<Value, ApiError> {
        // A voter that did not respond may have stored the object. With a name of its own, the next would store another.
        let mut body = object.clone();
        if meta::name(object).is_empty() && !meta::generate_name(object).is_empty() {
            meta::set_name(&mut body, names::generate(meta::generate_name(object), rand::random()));
        }

        self.call(Call { body, ..Call::new(Verb::Create, kind, namespace, "") }).await
    }

    /// Posts to a subresource, such as `token`.
    ///
    /// # Errors
    /// See [`Api::get`].
    pub async fn create_subresource(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        part: &str,
        body: &Value,
    ) -> Result<Value, ApiError> {
        self.call(Call {
            subresource: part.to_owned(),
            body: body.clone(),
            ..Call::new(Verb::Create, kind, namespace, name)
        })
        .await
    }

    /// Replaces an object or a subresource such as `status`.
    ///
    /// # Errors
    /// See [`Api::get`].
    pub async fn update(&self, kind: &Kind, part: &str, object: &Value) -> Result<Value, ApiError> {
        let call = Call::new(Verb::Update, kind, meta::namespace(object), meta::name(object));
        self.call(Call { subresource: part.to_owned(), body: object.clone(), ..call }).await
    }

    /// Patches an object or a subresource such as `status`.
    ///
    /// # Errors
    /// See [`Api::get`].
    pub async fn patch(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        part: &str,
        patch: &Value,
        patch_type: PatchType,
    ) -> Result<Value, ApiError> {
        let call = Call::new(Verb::Patch, kind, namespace, name);
        self.call(Call { subresource: part.to_owned(), body: patch.clone(), patch: patch_type, ..call }).await
    }

    /// Deletes an object. `options` is a `DeleteOptions` or null.
    ///
    /// # Errors
    /// See [`Api::get`].
    pub async fn delete(&self, kind: &Kind, namespace: &str, name: &str, options: &Value) -> Result<Value, ApiError> {
        self.call(Call { body: options.clone(), ..Call::new(Verb::Delete, kind, namespace, name) }).await
    }

    /// Makes a call as this client's identity, and retries transient errors up to [`MAX_ATTEMPTS`] attempts in all.
    async fn call(&self, call: Call) -> Result<Value, ApiError> {
        let call = Call { identity: self.identity, ..call };
        let mut backoff = INITIAL_BACKOFF;
        for _ in 1..MAX_ATTEMPTS {
            match self.backend.call(call.clone()).await {
                Err(error) if is_retryable(call.verb, &error) => {
                    debug!(
                        verb = call.verb.as_str(), resource = call.kind.plural(), %error,
                        "API call failed; retrying in {backoff:?}"
                    );
                    tokio::time::sleep(backoff.mul_f64(0.5 + rand::random::<f64>())).await;
                    backoff *= 2;
                }
                result => return result,
            }
        }

        self.backend.call(call).await
    }
}

/// Returns whether a failed call should be retried.
fn is_retryable(verb: Verb, error: &ApiError) -> bool {
    match error.code() {
        429 | 500 | 502 | 503 => true,
        // The outcome is unknown, and a repeated create could report a conflict with its own object.
        504 => verb != Verb::Create,
        _ => false,
    }
}

fn owned(parameters: &[(&str, &str)]) -> Vec<(String, String)> {
    parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use api::kinds::config_map::CONFIG_MAP;
    use api_json::json;
    use futures::future::BoxFuture;
    use parking_lot::Mutex;

    use super::*;

    /// Records the name of each object that it is sent, and loses every response.
    #[derive(Default)]
    struct Unresponsive(Mutex<Vec<String>>);

    impl Backend for Unresponsive {
        fn call(&self, call: Call) -> BoxFuture<'_, Result<Value, ApiError>> {
            self.0.lock().push(meta::name(&call.body).to_owned());
            Box::pin(async { Err(ApiError::unavailable("no voter responded")) })
        }

        fn watch(&self, _: Call) -> BoxFuture<'_, Result<EventStream, ApiError>> {
            Box::pin(async { Err(ApiError::method_not_allowed()) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_attempt_of_a_create_has_the_same_generated_name() {
        let backend = Arc::new(Unresponsive::default());
        let object = json!({ "metadata": { "generateName": "a-" } });
        Api::new(backend.clone()).create(&CONFIG_MAP, "default", &object).await.unwrap_err();

        let names = backend.0.lock();
        assert!(names[0].starts_with("a-"), "{names:?}");
        assert_eq!(*names, vec![names[0].clone(); MAX_ATTEMPTS as usize]);
    }
}
