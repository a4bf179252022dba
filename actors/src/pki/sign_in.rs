//! A token that signs an administrator in at the dashboard, for `mesh ui`. Main function: [`token`].
//!
//! It is that of a ServiceAccount which is made when somebody first asks, and may do everything; deleting the account ends all
//! of its tokens at once.

use api::kinds::{Kind, rbac::CLUSTER_ROLE_BINDING, service_account::SERVICE_ACCOUNT};
use apiserver::{ApiError, client::Client};
use auth::User;
use serde_json::{Value, json};

use crate::context::Context;

const NAMESPACE: &str = "kube-system";

/// The account and its binding.
const NAME: &str = "mesh-ui";

/// Why there is no token.
#[derive(Debug, thiserror::Error)]
pub enum SignInError {
    /// Only voters serve the API.
    #[error("the API server of this node does not run")]
    NotServing,
    /// It refused.
    #[error("no token for ServiceAccount {NAMESPACE}/{NAME}")]
    Refused(#[from] ApiError),
}

/// A token that is good for so long.
///
/// # Errors
/// [`SignInError`].
pub async fn token(context: &Context, seconds: i64) -> Result<String, SignInError> {
    let client = context.api.borrow().as_ref().map(|serving| serving.server.client());
    let client = client.ok_or(SignInError::NotServing)?.of(User::new("mesh:ui", &["system:masters"]), "mesh");
    let account = json!({ "metadata": { "name": NAME } });
    ensure(&client, &SERVICE_ACCOUNT, NAMESPACE, &account).await?;
    let binding = json!({
        "metadata": { "name": NAME },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin" },
        "subjects": [{ "kind": "ServiceAccount", "name": NAME, "namespace": NAMESPACE }],
    });
    ensure(&client, &CLUSTER_ROLE_BINDING, "", &binding).await?;
    let asked = json!({ "spec": { "expirationSeconds": seconds } });
    let answer = client.create_part(&SERVICE_ACCOUNT, NAMESPACE, NAME, "token", &asked).await?;
    Ok(answer["status"]["token"].as_str().unwrap_or_default().to_owned())
}

/// What is there stays as it is: who took rights from the account meant it.
async fn ensure(client: &Client, kind: &'static Kind, namespace: &str, object: &Value) -> Result<(), ApiError> {
    match client.create(kind, namespace, object).await {
        Err(error) if error.code() != 409 => Err(error),
        _ => Ok(()),
    }
}
