//! The server side of `mesh kubeconfig`, `mesh ui` and `mesh rotate`. These need the cluster's secrets,
//! so a voter serves them.

use std::time::Duration;

use actors::Node;
use actors::api::names;
use anyhow::{Result, anyhow, ensure};
use api_json::{Value, json};
use membership_core::Member;
use node_base::secrets::{CERTIFICATE_VALIDITY, KubeconfigCluster, KubeconfigUser};
use pki::{revocation, rotation};

use super::addresses::AddressView;
use super::caller::Caller;
use super::secrets::voter_secrets;
use super::{issuance, ping};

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

/// Issues a kubeconfig for this identity. Its addresses work from `forwarder`, or else from this node.
pub(crate) async fn kubeconfig(
    node: &Node,
    forwarder: Option<&Member>,
    server: Option<String>,
    holder: KubeconfigUser,
) -> Result<Value> {
    let secrets = voter_secrets(node).await?;
    let view = node.store.view().await.map_err(|error| anyhow!(error))?;

    let (server, others) = match (server, names::stable_url(&view)) {
        (Some(server), _) => (server, Vec::new()),
        (None, None) => (api_url(node, forwarder), others(node, forwarder)),
        (None, Some(stable)) => {
            let name = forwarder.map_or(&node.local.name, |member| &member.name);
            let mut nodes = vec![(name.clone(), api_url(node, forwarder))];
            nodes.extend(others(node, forwarder));
            (stable, nodes)
        }
    };

    let name = names::cluster_name(&view).ok_or_else(|| anyhow!("this node has not loaded the cluster's state"))?;
    let cluster = KubeconfigCluster { name, server, nodes: others };

    let now = revocation::valid_from(&view, &holder.user, clock::system());
    Ok(json!(secrets.kubeconfig(&cluster, &holder, now)?))
}

/// Returns the names and API URLs of other members, the most useful first.
fn others(node: &Node, forwarder: Option<&Member>) -> Vec<(String, String)> {
    let own = forwarder.map_or(node.local.id(), |member| member.id);
    let members = ping::members(node);
    let servers = AddressView::of(own, &members).map(|view| view.api_servers()).unwrap_or_default();
    let server = |(name, address): (&str, _)| (name.to_owned(), format!("https://{address}"));
    servers.into_iter().take(OTHER_SERVERS_MAX).map(server).collect()
}

/// Returns the API URL of `forwarder`, or else of this node.
pub(super) fn api_url(node: &Node, forwarder: Option<&Member>) -> String {
    let addresses = forwarder.map_or_else(|| node.local.config.api_addresses(), |member| member.api_addresses.clone());
    let address = addresses.first().map(ToString::to_string).unwrap_or_default();
    format!("https://{address}")
}

/// Returns the names and addresses for which the API's certificate is valid.
pub(super) async fn certificate_names(node: &Node) -> Result<Value> {
    let view = node.store.newest_view().await.map_err(|error| anyhow!(error))?;
    Ok(api_json::to_value(names::certificate_names(&view, &node.local.config))?)
}

/// Returns the dashboard URL. The token is in the fragment, which browsers do not send to the server.
pub(super) async fn dashboard(node: &Node, caller: &Caller, server: Option<String>, ttl_seconds: i64) -> Result<Value> {
    let token = issuance::session(node, caller, ttl_seconds).await?.expose();
    let view = node.store.view().await.map_err(|error| anyhow!(error))?;

    let server = match server {
        Some(server) => server,
        None => names::stable_url(&view).unwrap_or_else(|| api_url(node, caller.forwarder.as_ref())),
    };
    Ok(json!(format!("{}/ui/#token={token}", server.trim_end_matches('/'))))
}

/// Replaces the CAs and keys at once. The response is an empty list, which the CLI of release 0.4.0 expects.
pub(super) async fn rotate_now(node: &Node, caller: &Caller) -> Result<Value> {
    ensure!(
        caller.credential.is_none(),
        "nothing was changed, because this kubeconfig would stop working too: run the command as root on a node"
    );

    voter_secrets(node).await?;
    rotation::replace_now(&node.rotation()).await?;
    Ok(json!([]))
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
