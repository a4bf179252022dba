//! What `mesh upgrade` asks of a voter: what runs where, and that another member is emptied. Main type: [`MemberState`]. The API is that
//! which the voter serves itself.

use std::sync::Arc;

use api::condition;
use api::kinds::node::NODE;
use apiserver::ApiError;
use apiserver::client::{Client, PatchType};
use auth::User;
use membership::Role;
use node_api::{Api, Members};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::context::Context;
use crate::membership::drain::{self, Options, Pass};

/// Before the release in what a kubelet says of its version.
const MARK: &str = "+mesh.";

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    /// Only voters serve the API.
    #[error("the API server of this node does not run: run this on a voter, see `mesh status`")]
    NotServing,
    /// It refused.
    #[error("the API refused")]
    Refused(#[from] ApiError),
    /// Pods stay.
    #[error(transparent)]
    Drain(#[from] drain::DrainError),
}

/// One member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberState {
    /// Its name.
    pub name: String,
    /// Where others reach it.
    pub address: String,
    /// Its part in the quorum.
    pub role: Role,
    /// Whether it leads.
    pub leads: bool,
    /// Whether gossip hears of it.
    pub heard: bool,
    /// What it runs; absent where it is no node that runs pods.
    pub release: Option<String>,
    /// Whether it is ready for pods; absent as above.
    pub ready: Option<bool>,
}

/// All members, by name.
///
/// # Errors
/// [`UpgradeError`].
pub async fn members(context: &Context) -> Result<Vec<MemberState>, UpgradeError> {
    let client = client(context)?;
    let heard = context.liveness.live().borrow().clone();
    let leader = context.raft.status().leader;
    let mut members = Vec::new();
    for peer in context.peers.load().iter() {
        // Who runs no pods has none.
        let node = found(client.get(&NODE, "", &peer.name).await)?;
        members.push(MemberState {
            name: peer.name.clone(),
            address: peer.addresses.first().map(|address| address.ip().to_string()).unwrap_or_default(),
            role: peer.role,
            leads: leader == Some(peer.id),
            heard: peer.id == context.id() || heard.contains(&peer.id),
            release: node.as_ref().map(release),
            ready: node.as_ref().map(|node| condition::holds(node, "Ready")),
        });
    }
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(members)
}

/// One pass of emptying another member, as that member would do it itself.
///
/// # Errors
/// [`UpgradeError`].
pub async fn drain(context: &Arc<Context>, node: String, options: Options) -> Result<Pass, UpgradeError> {
    client(context)?;
    let serving = context.clone();
    let local = move || serving.api.borrow().as_ref().map(|serving| serving.server.client());
    // Nobody else is asked: he would answer as this node.
    let members = Members::new(node.clone(), Arc::new(local), Arc::new(context.endpoint.clone()), Arc::new(Vec::new));
    Ok(drain::pass(&Api::new(Arc::new(members)), &node, options).await?)
}

/// Pods may come to a node again.
///
/// # Errors
/// [`UpgradeError`].
pub async fn uncordon(context: &Context, node: &str) -> Result<Value, UpgradeError> {
    let patch = json!({ "spec": { "unschedulable": null } });
    Ok(client(context)?.patch(&NODE, "", node, "", &patch, PatchType::MergePatch).await?)
}

fn client(context: &Context) -> Result<Client, UpgradeError> {
    let client = context.api.borrow().as_ref().map(|serving| serving.server.client());
    let client = client.ok_or(UpgradeError::NotServing)?;
    Ok(client.of(User::new("mesh:upgrade", &["system:masters"]), "mesh"))
}

fn found(answer: Result<Value, ApiError>) -> Result<Option<Value>, ApiError> {
    match answer {
        Ok(object) => Ok(Some(object)),
        Err(error) if error.code() == 404 => Ok(None),
        Err(error) => Err(error),
    }
}

fn release(node: &Value) -> String {
    let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str().unwrap_or_default();
    version.split_once(MARK).map_or(version, |(_, release)| release).to_owned()
}
