//! The voter's side of `mesh upgrade`: reports each member's release and drains other members, using the voter's own
//! API server.

use std::sync::Arc;
use std::time::Duration;

pub use admin_protocol::members::{Cordon, MemberState};
use api::condition;
use api::kinds::node::NODE;
use api_client::{Api, ClusterBackend};
use api_json::{Value, json};
use api_views::Node;
use apiserver::ApiError;
use apiserver::client::{Client, PatchType};
use auth::User;
use futures::stream::{self, StreamExt, TryStreamExt};
use membership_core::Role;
use membership_core::fitness::Duty;
use net_cluster::{Endpoint, Peer};
use node_base::handles::{LocalApi, Members, Store};

use crate::drain::{self, Options, Pass};
use crate::ping;
use crate::presence::{self, CONCURRENCY};

/// Precedes the Mesh release in a kubelet's version string.
const MARK: &str = "+mesh.";

/// The field manager of an upgrade's cordon. It tells a repeated command which cordons are its own, and unlike an
/// annotation it ends with `kubectl uncordon`. **Stable stored format.**
const FIELD_MANAGER: &str = "mesh-upgrade";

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
    let leader = store.raft.status().leader;

    let peers: Vec<Arc<Peer>> = members.peers.load().iter().cloned().collect();
    let describe = |peer: Arc<Peer>| {
        let client = client.clone();
        async move {
            let state = member_state(&client, members, endpoint, &peer).await?;
            Ok::<_, ApiError>(MemberState { is_leader: leader == Some(peer.id), ..state })
        }
    };
    let mut states: Vec<_> = stream::iter(peers).map(describe).buffer_unordered(CONCURRENCY).try_collect().await?;

    states.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(states)
}

async fn member_state(
    client: &Client,
    members: &Members,
    endpoint: &Endpoint,
    peer: &Peer,
) -> Result<MemberState, ApiError> {
    // A restart relies on the other voters, so each is asked. The failure detector is believed only about a non-voter
    // that it reaches.
    let is_believed = peer.role != Role::Voter && members.liveness.unreachable_for(peer.id).is_none();
    let is_reachable = is_believed || presence::responds_soon(endpoint, peer.id).await;

    // A member that runs no pods has no Node object.
    let node = get_node(client, &peer.name).await?;
    let release = match &node {
        Some(node) => Some(release(node)),
        None if is_reachable => ping::release(endpoint, peer.id, RELEASE_TIMEOUT).await,
        None => None,
    };

    let fitness = members.liveness.fitness.cluster.borrow().reports.get(&peer.id).copied().unwrap_or_default();

    Ok(MemberState {
        name: peer.name.clone(),
        address: peer.addresses.first().map(|address| address.ip().to_string()).unwrap_or_default(),
        role: peer.role,
        is_leader: false,
        is_reachable,
        release,
        ready: node.as_ref().map(|node| condition::holds(node.as_value(), "Ready")),
        cordon: node.as_ref().and_then(|node| cordon_of(node.as_value())),
        is_sick: fitness.recent.prevent(Duty::Raft),
    })
}

/// Runs one drain pass for another member, with that member's identity.
///
/// # Errors
/// See [`UpgradeError`].
pub async fn drain(api: &LocalApi, endpoint: &Endpoint, node: String, options: Options) -> Result<Pass, UpgradeError> {
    let client = client(api)?;

    let api = api.clone();
    let local = move || api.client();
    // Do not fall back to other voters, which would treat the request as coming from this node.
    let backend = ClusterBackend::new(node.clone(), Arc::new(local), Arc::new(endpoint.clone()), Arc::new(Vec::new));
    let as_node = Api::new(Arc::new(backend));

    // A patch that changes nothing takes no ownership. An operator's cordon therefore stays theirs, and the pass does
    // not take over this one.
    drain::check(&as_node, &node, options).await?;
    set_unschedulable(&client, &node, json!(true)).await?;

    Ok(drain::pass(&as_node, &node, options).await?)
}

/// Marks a node as schedulable again.
///
/// # Errors
/// See [`UpgradeError`].
pub async fn uncordon(api: &LocalApi, node: &str) -> Result<Value, UpgradeError> {
    Ok(set_unschedulable(&client(api)?, node, Value::Null).await?)
}

/// Returns the Node, or null if the member runs no pods and has none.
async fn set_unschedulable(client: &Client, node: &str, value: Value) -> Result<Value, ApiError> {
    let patch = json!({ "spec": { "unschedulable": value } });
    match client.patch(&NODE, "", node, "", &patch, PatchType::MergePatch).await {
        Err(error) if error.code() == 404 => Ok(Value::Null),
        outcome => outcome,
    }
}

fn client(api: &LocalApi) -> Result<Client, UpgradeError> {
    let client = api.client().ok_or(UpgradeError::NotServing)?;
    Ok(client.as_user(User::new("mesh:upgrade", &["system:masters"]), FIELD_MANAGER))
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

fn cordon_of(node: &Value) -> Option<Cordon> {
    if node["spec"]["unschedulable"] != true {
        return None;
    }

    let mut managers = node["metadata"]["managedFields"].as_array().into_iter().flatten();
    let is_ours = managers
        .any(|entry| entry["manager"] == FIELD_MANAGER && !entry["fieldsV1"]["f:spec"]["f:unschedulable"].is_null());
    Some(if is_ours { Cordon::Upgrade } else { Cordon::Other })
}
