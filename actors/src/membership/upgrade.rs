//! The voter's side of `mesh upgrade`: reports each member's release and drains other members, using the voter's own
//! API server.

use std::sync::Arc;

use api::condition;
use api::kinds::node::NODE;
use api_client::{Api, ClusterBackend};
use api_json::{Value, json};
use apiserver::ApiError;
use apiserver::client::{Client, PatchType};
use auth::User;
use membership::Role;
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::membership::drain::{self, Options, Pass};

/// Precedes the Mesh release in a kubelet's version string.
const MARK: &str = "+mesh.";

/// An error in an upgrade request.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    /// Only voters serve the API.
    #[error("this node's API server is not running: run this on a voter, see `mesh status`")]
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
    /// Its Mesh release, or `None` if it has no Node object.
    pub release: Option<String>,
    /// Whether its Node is Ready, or `None` if it has no Node object.
    pub ready: Option<bool>,
}

/// Returns all members, sorted by name.
///
/// # Errors
/// See [`UpgradeError`].
pub async fn members(context: &Context) -> Result<Vec<MemberState>, UpgradeError> {
    let client = client(context)?;
    let reachable = context.liveness.live().borrow().clone();
    let leader = context.raft.status().leader;
    let mut members = Vec::new();
    for peer in context.peers.load().iter() {
        // A member that runs no pods has no Node object.
        let node = found(client.get(&NODE, "", &peer.name).await)?;
        members.push(MemberState {
            name: peer.name.clone(),
            address: peer.addresses.first().map(|address| address.ip().to_string()).unwrap_or_default(),
            role: peer.role,
            is_leader: leader == Some(peer.id),
            is_reachable: peer.id == context.id() || reachable.contains(&peer.id),
            release: node.as_ref().map(release),
            ready: node.as_ref().map(|node| condition::holds(node, "Ready")),
        });
    }
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(members)
}

/// Runs one drain pass for another member, with that member's identity.
///
/// # Errors
/// See [`UpgradeError`].
pub async fn drain(context: &Arc<Context>, node: String, options: Options) -> Result<Pass, UpgradeError> {
    client(context)?;
    let serving = context.clone();
    let local = move || serving.api.borrow().as_ref().map(|serving| serving.server.client());
    // Do not fall back to other voters, which would treat the request as coming from this node.
    let members =
        ClusterBackend::new(node.clone(), Arc::new(local), Arc::new(context.endpoint.clone()), Arc::new(Vec::new));
    Ok(drain::pass(&Api::new(Arc::new(members)), &node, options).await?)
}

/// Marks a node as schedulable again.
///
/// # Errors
/// See [`UpgradeError`].
pub async fn uncordon(context: &Context, node: &str) -> Result<Value, UpgradeError> {
    let patch = json!({ "spec": { "unschedulable": null } });
    Ok(client(context)?.patch(&NODE, "", node, "", &patch, PatchType::MergePatch).await?)
}

fn client(context: &Context) -> Result<Client, UpgradeError> {
    let client = context.api.borrow().as_ref().map(|serving| serving.server.client());
    let client = client.ok_or(UpgradeError::NotServing)?;
    Ok(client.as_user(User::new("mesh:upgrade", &["system:masters"]), "mesh"))
}

fn found(result: Result<Value, ApiError>) -> Result<Option<Value>, ApiError> {
    match result {
        Ok(object) => Ok(Some(object)),
        Err(error) if error.code() == 404 => Ok(None),
        Err(error) => Err(error),
    }
}

fn release(node: &Value) -> String {
    let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str().unwrap_or_default();
    version.split_once(MARK).map_or(version, |(_, release)| release).to_owned()
}
