//! The server side of `mesh kubeconfig`, `mesh ui`, `mesh revoke` and `mesh rotate`. These need the cluster's secrets,
//! so they work only on voters.

use std::time::Duration;

use actors::Node;
use actors::pki::secrets::{CERTIFICATE_VALIDITY, KubeconfigUser};
use actors::pki::{dashboard_token, revocation, rotation};
use anyhow::{Result, anyhow, ensure};
use api_json::{Value, json};

use super::addresses::AddressView;
use super::ping;
use super::secrets::voter_secrets;

/// How many other nodes a kubeconfig lists. With this node, that equals the maximum number of voters.
const OTHER_SERVERS_MAX: usize = 4;

/// Returns the identity for a kubeconfig. Without `user`, that is the administrator with the administrator's groups.
pub(super) fn holder(user: Option<String>, groups: Vec<String>, ttl_seconds: Option<i64>) -> Result<KubeconfigUser> {
    let administrator = KubeconfigUser::administrator();
    let validity = match ttl_seconds {
        Some(seconds) => Duration::from_secs(seconds.try_into()?),
        None => CERTIFICATE_VALIDITY,
    };
    ensure!(validity <= CERTIFICATE_VALIDITY, "--ttl must be at most 365d");
    Ok(match user {
        Some(user) => KubeconfigUser { user, groups, validity },
        None => KubeconfigUser { validity, ..administrator },
    })
}

/// Issues a kubeconfig for this identity.
pub(crate) async fn kubeconfig(node: &Node, server: Option<String>, holder: KubeconfigUser) -> Result<Value> {
    let secrets = voter_secrets(node).await?;
    let (server, others) = match server {
        Some(server) => (server, Vec::new()),
        None => (local_api_url(node), others(node)),
    };
    let view = node.store.view().await.map_err(|error| anyhow!(error))?;
    let now = revocation::valid_from(&view, &holder.user, clock::system());
    Ok(json!(secrets.kubeconfig(&server, &others, &holder, now)?))
}

/// Returns the names and API URLs of other members, the most useful first.
fn others(node: &Node) -> Vec<(String, String)> {
    let members = ping::members(node);
    let servers = AddressView::of(node.local.id(), &members).map(|view| view.api_servers()).unwrap_or_default();
    let server = |(name, address): (&str, _)| (name.to_owned(), format!("https://{address}"));
    servers.into_iter().take(OTHER_SERVERS_MAX).map(server).collect()
}

/// Returns this node's API URL.
fn local_api_url(node: &Node) -> String {
    let address = node.local.config.api_addresses().first().map(ToString::to_string).unwrap_or_default();
    format!("https://{address}")
}

/// Returns the dashboard URL. The token is in the fragment, which browsers do not send to the server.
pub(super) async fn dashboard(node: &Node, server: Option<String>, ttl_seconds: i64) -> Result<Value> {
    voter_secrets(node).await?;
    let token = dashboard_token::token(&node.api, ttl_seconds).await?;
    let server = server.unwrap_or_else(|| local_api_url(node));
    Ok(json!(format!("{}/ui/#token={token}", server.trim_end_matches('/'))))
}

/// Revokes all client certificates of a user.
pub(super) async fn revoke_user(node: &Node, user: &str) -> Result<Value> {
    voter_secrets(node).await?;
    revocation::user(&node.store, user).await.map_err(|error| anyhow!(error))?;
    Ok(Value::Null)
}

/// Revokes one certificate and returns its user name.
pub(super) async fn revoke_certificate(node: &Node, der: &[u8]) -> Result<Value> {
    voter_secrets(node).await?;
    Ok(json!(revocation::certificate(&node.store, der).await.map_err(|error| anyhow!(error))?))
}

/// Starts a rotation by adding new CAs next to the old ones.
pub(super) async fn begin(node: &Node) -> Result<Value> {
    voter_secrets(node).await?;
    rotation::begin(&node.rotation()).await?;
    Ok(Value::Null)
}

/// Returns what still depends on the old CAs.
pub(super) async fn rotation_blockers(node: &Node) -> Result<Value> {
    voter_secrets(node).await?;
    Ok(json!(rotation::blockers(&node.rotation()).await.map_err(|error| anyhow!(error))?))
}

/// Finishes a rotation by removing the old CAs.
pub(super) async fn finish(node: &Node, force: bool) -> Result<Value> {
    voter_secrets(node).await?;
    rotation::finish(&node.rotation(), force).await?;
    Ok(Value::Null)
}
