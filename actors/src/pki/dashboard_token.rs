//! Issues the dashboard sign-in token for `mesh ui`.
//!
//! The token belongs to a cluster-admin ServiceAccount that is created on first use. Deleting the account revokes all
//! of its tokens at once.

use api::kinds::Kind;
use api::kinds::rbac::CLUSTER_ROLE_BINDING;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api_json::{Value, json};
use api_views::TokenRequest;
use apiserver::ApiError;
use apiserver::client::Client;
use auth::User;

use crate::handles::LocalApi;

const NAMESPACE: &str = "kube-system";

/// Name of the ServiceAccount and its ClusterRoleBinding.
const NAME: &str = "mesh-ui";

/// An error while issuing a token.
#[derive(Debug, thiserror::Error)]
pub enum SignInError {
    /// Only voters serve the API.
    #[error("this node's API server is not running")]
    NotServing,
    /// The API server rejected a request.
    #[error("failed to get a token for ServiceAccount {NAMESPACE}/{NAME}")]
    Refused(#[from] ApiError),
}

/// Returns a token that is valid for `seconds`.
///
/// # Errors
/// See [`SignInError`].
pub async fn token(api: &LocalApi, seconds: i64) -> Result<String, SignInError> {
    let client = api.client().ok_or(SignInError::NotServing)?;
    let client = client.as_user(User::new("mesh:ui", &["system:masters"]), "mesh");

    let account = json!({ "metadata": { "name": NAME } });
    ensure(&client, &SERVICE_ACCOUNT, NAMESPACE, &account).await?;

    let binding = json!({
        "metadata": { "name": NAME },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin" },
        "subjects": [{ "kind": "ServiceAccount", "name": NAME, "namespace": NAMESPACE }],
    });
    ensure(&client, &CLUSTER_ROLE_BINDING, "", &binding).await?;

    let request = json!({ "spec": { "expirationSeconds": seconds } });
    let response = client.create_subresource(&SERVICE_ACCOUNT, NAMESPACE, NAME, "token", &request).await?;
    Ok(TokenRequest::of(&response).status().token().to_owned())
}

/// Creates the object unless it exists. An existing one is left unchanged, because an administrator may have reduced
/// its permissions on purpose.
async fn ensure(client: &Client, kind: &'static Kind, namespace: &str, object: &Value) -> Result<(), ApiError> {
    match client.create(kind, namespace, object).await {
        Err(error) if error.code() != 409 => Err(error),
        _ => Ok(()),
    }
}
