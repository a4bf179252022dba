//! The voter's side of `mesh upgrade`: reports each member's release and drains other members, using the voter's own
//! API server.

use std::sync::Arc;
use std::time::Duration;

use api::condition;
use api::kinds::node::NODE;
use api_client::{Api, ClusterBackend};
use api_json::{Value, json};
use api_views::Node;
use apiserver::ApiError;
use apiserver::client::{Client, PatchType};
use auth::User;
use membership_core::Role;
use net_cluster::Endpoint;
use node_base::handles::{LocalApi, Members, Store};
use serde::{Deserialize, Serialize};

use crate::drain::{self, Options, Pass};
use crate::ping;

/// Precedes the Mesh release in a kubelet's version string.
const MARK: &str = "+mesh.";

/// How long a member without a Node object may take to report its release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// An error in an upgrade request.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    /// Only voters serve the API.
    #[error("the API server is starting or stopping: try again in a moment")]
    NotServing,
    /// The API server rejected a request.
    #[error("the API request failed")]
    Refused(#[from] ApiError),
    /// Draining the node failed.
    #[error(transparent)]
    Drain(#[from] drain::DrainError),
}

/// The upgrade status of one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberState {
    /// The member's name.
    pub name: String,
    /// Its IP address.
    pub address: String,
    /// Its role.
    pub role: Role,
    /// Whether it is the leader.
    #[serde(rename = "leads")]
    pub is_leader: bool,
    /// Whether it is reachable.
    #[serde(rename = "heard")]
    pub is_reachable: bool,
    /// Its Mesh release, or `None` if it has no Node object and does not report one.
    pub release: Option<String>,
    /// Whether its Node is Ready, or `None` if it has no Node object.
    pub ready: Option<bool>,
}

/// Returns all members, sorted by name.
///
/// # Errors
/// See [`UpgradeError`].
pub async fn members(
    api: &LocalApi,
    store: &Store,
    members: &Members,
    endpoint: &Endpoint,
) -> Result<Vec<MemberState>, UpgradeError> {
    let client = client(api)?;
    let reachable = members.liveness.live().borrow().clone();
    let leader = store.raft.status().leader;

    let mut states = Vec::new();
    for peer in members.peers.load().iter() {
        let is_reachable = peer.id == members.local_id || reachable.contains(&peer.id);

        // A member that runs no pods has no Node object.
        let node = get_node(&client, &peer.name).await?;
        let release = match &node {
            Some(node) => Some(release(node)),
            None if is_reachable => ping::release(endpoint, peer.id, RELEASE_TIMEOUT).await,
            None => None,
        };

        states.push(MemberState {
            name: peer.name.clone(),
            address: peer.addresses.first().map(|address| address.ip().to_string()).unwrap_or_default(),
            role: peer.role,
            is_leader: leader == Some(peer.id),
            is_reachable,
            release,
            ready: node.as_ref().map(|node| condition::holds(node.as_value(), "Ready")),
        });
    }

    states.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(states)
}

/// Runs one drain pass for another member, with that member's identity.
///
/// # Errors
/// See [`UpgradeError`].
pub async fn drain(api: &LocalApi, endpoint: &Endpoint, node: String, options: Options) -> Result<Pass, UpgradeError> {
    if api.borrow().is_none() {
        return Err(UpgradeError::NotServing);
    }

    let api = api.clone();
    let local = move || api.client();
    // Do not fall back to other voters, which would treat the request as coming from this node.
    let backend = ClusterBackend::new(node.clone(), Arc::new(local), Arc::new(endpoint.clone()), Arc::new(Vec::new));
    Ok(drain::pass(&Api::new(Arc::new(backend)), &node, options).await?)
}

/// Marks a node as schedulable again.
///
/// # Errors
/// See [`UpgradeError`].
pub async fn uncordon(api: &LocalApi, node: &str) -> Result<Value, UpgradeError> {
    let patch = json!({ "spec": { "unschedulable": null } });
    Ok(client(api)?.patch(&NODE, "", node, "", &patch, PatchType::MergePatch).await?)
}

fn client(api: &LocalApi) -> Result<Client, UpgradeError> {
    let client = api.client().ok_or(UpgradeError::NotServing)?;
    Ok(client.as_user(User::new("mesh:upgrade", &["system:masters"]), "mesh"))
}

async fn get_node(client: &Client, name: &str) -> Result<Option<Node>, ApiError> {
    match client.get(&NODE, "", name).await {
        Ok(node) => Ok(Some(node.into())),
        Err(error) if error.code() == 404 => Ok(None),
        Err(error) => Err(error),
    }
}

fn release(node: &Node) -> String {
    let version = node.status().node_info().kubelet_version();
    version.split_once(MARK).map_or(version, |(_, release)| release).to_owned()
}
