//! Deletes the objects that an extension server has in one namespace.

use std::time::Duration;

use api::kinds::read::{is_true, items, text};
use api::meta;
use api_json::Value;
use go_compat::url::escape;
use http::Method;
use tokio::time::timeout;

use crate::status::ApiError;

/// The time for one attempt. It is well below a controller's deadline, and the next attempt continues the work.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

/// The objects in one list, which keeps the response small. Later attempts find the others.
const PAGE_SIZE: usize = 100;

/// The query of a deletion. The namespace's other objects are deleted anyway, so nothing waits for dependents.
const BACKGROUND: &str = "propagationPolicy=Background";

/// Why a namespace may still have objects.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeleteError {
    #[error("discovery failed: {0}")]
    Discovery(ApiError),
    #[error("{resource}: {source}")]
    Request { resource: String, source: ApiError },
    #[error("{resource} has at least {count} resource instances")]
    Remaining { resource: String, count: usize },
    #[error("the deletion is still in progress")]
    TimedOut,
}

/// Deletes the namespace's objects of every resource below `root`, such as `/apis/example.com/v1`. `send` makes one
/// request to the server.
///
/// # Errors
/// The first resource that may still have objects. The others are deleted regardless, because a finalizer may be
/// waiting for them.
pub(crate) async fn delete<F: Future<Output = Result<Value, ApiError>>>(
    send: &impl Fn(Method, String) -> F,
    root: &str,
    namespace: &str,
) -> Result<(), DeleteError> {
    let attempt = async {
        let discovery = send(Method::GET, root.to_owned()).await.map_err(DeleteError::Discovery)?;

        let mut result = Ok(());
        for resource in items(&discovery, "/resources") {
            let name = text(resource, "/name").to_owned();
            if !is_true(resource, "/namespaced") || name.contains('/') || !has_verb(resource, "delete") {
                continue;
            }

            let collection = format!("{root}/namespaces/{namespace}/{}", escape(&name));
            result = result.and(match delete_resource(send, resource, &collection).await {
                Ok(0) => Ok(()),
                Ok(count) => Err(DeleteError::Remaining { resource: name, count }),
                Err(source) => Err(DeleteError::Request { resource: name, source }),
            });
        }
        result
    };

    timeout(ATTEMPT_TIMEOUT, attempt).await.unwrap_or(Err(DeleteError::TimedOut))
}

/// Deletes a collection, at once if the server can do that. Returns the number of objects that it still lists.
async fn delete_resource<F: Future<Output = Result<Value, ApiError>>>(
    send: &impl Fn(Method, String) -> F,
    resource: &Value,
    collection: &str,
) -> Result<usize, ApiError> {
    let is_deleted = has_verb(resource, "deletecollection")
        && if_served(send(Method::DELETE, format!("{collection}?{BACKGROUND}")).await)?.is_some();
    if !has_verb(resource, "list") {
        return Ok(0);
    }

    let first_page = format!("{collection}?limit={PAGE_SIZE}");
    if !is_deleted {
        let list = if_served(send(Method::GET, first_page.clone()).await)?.unwrap_or_default();
        for object in items(&list, "/items") {
            let path = format!("{collection}/{}?{BACKGROUND}", escape(meta::name(object)));
            if_served(send(Method::DELETE, path).await)?;
        }
    }

    let list = if_served(send(Method::GET, first_page).await)?.unwrap_or_default();
    Ok(items(&list, "/items").len())
}

fn has_verb(resource: &Value, verb: &str) -> bool {
    items(resource, "/verbs").iter().any(|listed| listed == verb)
}

/// Returns `None` if the object is gone, or if the server lacks a verb that its discovery document lists.
fn if_served(response: Result<Value, ApiError>) -> Result<Option<Value>, ApiError> {
    match response {
        Err(error) if matches!(error.code(), 404 | 405) => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use api_json::json;

    use super::*;

    const ALL: &[&str] = &["list", "delete", "deletecollection"];

    /// How a server with the note `n` responds to deletions.
    #[derive(Clone, Copy, PartialEq)]
    enum Server {
        Deletes,
        RejectsCollections,
        HasFinalizer,
        Fails,
    }

    /// Returns the paths that were deleted, relative to the namespace, and the error.
    async fn run(verbs: &[&str], server: Server) -> (Vec<String>, Option<String>) {
        let discovery = json!({ "resources": [
            { "name": "notes", "namespaced": true, "verbs": verbs },
            { "name": "notes/status", "namespaced": true, "verbs": ALL },
            { "name": "clusternotes", "namespaced": false, "verbs": ALL },
        ] });
        let deleted = RefCell::new(Vec::new());

        let send = |method: Method, path: String| {
            let Some(path) = path.strip_prefix("/root/namespaces/a/") else { return ready(Ok(discovery.clone())) };
            let path = path.split('?').next().unwrap();

            if method == Method::GET {
                let is_gone = !deleted.borrow().is_empty() && server != Server::HasFinalizer;
                let notes = if is_gone { json!([]) } else { json!([{ "metadata": { "name": "n" } }]) };
                return ready(Ok(json!({ "items": notes })));
            }

            ready(match server {
                Server::Fails => Err(ApiError::unavailable("no database")),
                Server::RejectsCollections if path == "notes" => Err(ApiError::method_not_allowed()),
                _ => {
                    deleted.borrow_mut().push(path.to_owned());
                    Ok(Value::Null)
                }
            })
        };

        let error = delete(&send, "/root", "a").await.err().map(|error| error.to_string());
        (deleted.take(), error)
    }

    #[tokio::test]
    async fn deletes_with_the_verbs_that_the_server_has() {
        for (verbs, server, expected, expected_error) in [
            (ALL, Server::Deletes, Some("notes"), None),
            (ALL, Server::RejectsCollections, Some("notes/n"), None),
            (&["list", "delete"][..], Server::Deletes, Some("notes/n"), None),
            (&["get", "list"][..], Server::Deletes, None, None),
            (ALL, Server::HasFinalizer, Some("notes"), Some("notes has at least 1 resource instances")),
            (ALL, Server::Fails, None, Some("notes: no database")),
        ] {
            let (deleted, error) = run(verbs, server).await;
            assert_eq!(deleted, Vec::from_iter(expected), "{verbs:?}");
            assert_eq!(error.as_deref(), expected_error, "{verbs:?}");
        }
    }
}
