//! Collects the output of `mesh status` from Raft, the membership feed and the failure detector.

use std::time::Duration;

use actors::Node;
use admin_protocol::status::ApiProbes;
use admin_protocol::status::{DataplaneStatus, MemberStatus, Status};
use anyhow::{Result, anyhow};
use health::readiness::why_not_ready;
use membership_core::{Member, Role, features, member, sites};
use net_pod::dataplane::{DataplaneCommand, Report};
use supervisor::Observation;
use tokio::time::{Instant, timeout, timeout_at};

use super::api_probe::probe_members;
use super::{paths, ping};
use crate::telemetry::chain;

/// How long containerd may take to respond. Short, because health checks wait for the status.
const CONTAINERD_TIMEOUT: Duration = Duration::from_secs(1);

/// How long `mesh status` spends on probing the members' API addresses. `mesh check` waits longer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long a request waits for [`first_objects`] once the node is ready. A webhook can reject them indefinitely.
const FIRST_OBJECTS_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a waiting request checks readiness if nothing wakes it.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the current status. With `wait_seconds`, first waits up to that long for the node to become ready.
pub(crate) async fn of(node: &Node, wait_seconds: Option<u64>) -> Result<Status> {
    let deadline = Instant::now() + Duration::from_secs(wait_seconds.unwrap_or(0));

    // Subscribe before the first check, so that a change in between is not missed.
    let mut leadership = node.store.raft.leadership();
    let mut api = node.api.subscribe();
    let mut peers = node.members.peers.changes();
    let mut live = node.live();

    loop {
        let status = collect(node).await?;
        if Instant::now() >= deadline {
            return Ok(status);
        }

        if status.why_not_ready.is_none() {
            let _ = timeout_at(deadline.min(Instant::now() + FIRST_OBJECTS_TIMEOUT), first_objects(node)).await;

            // The wait may have brought a leader, or cost one.
            let current = collect(node).await?;
            if current.why_not_ready.is_none() {
                return Ok(current);
            }
        }

        let changed = async {
            tokio::select! {
                _ = leadership.changed() => {}
                _ = api.changed() => {}
                _ = peers.changed() => {}
                _ = live.changed() => {}
            }
        };
        // No channel announces that a voter has regained contact with an unchanged leader, or has refilled its log.
        let _ = timeout_at(deadline.min(Instant::now() + READY_POLL_INTERVAL), changed).await;
    }
}

/// Waits for what a script uses right after a start: a leader, the default namespaces, and the Node's addresses.
async fn first_objects(node: &Node) {
    // A standby is ready as soon as it reaches a voter. A worker never learns of the leader.
    let role = node.members.peers.load().get(node.local.id()).map(|peer| peer.role);
    if role != Some(Role::Worker) {
        let _ = node.store.raft.leadership().wait_for(|leadership| leadership.leader.is_some()).await;
    }

    if node.store.raft.status().leader == Some(node.local.id()) {
        node.bootstrapped_api().await;
    }

    node.wait_for_node_status().await;
}

/// Probes the members' API addresses for `mesh status`.
pub(crate) async fn probe_api(node: &Node, only_here: bool) -> ApiProbes {
    probe_members(node, only_here, PROBE_TIMEOUT).await
}

async fn collect(node: &Node) -> Result<Status> {
    let raft = node.store.raft.status();
    let live = node.live().borrow().clone();
    let membership = node.local.data_dir.membership()?.ok_or_else(|| anyhow!("this node has left its cluster"))?;
    let view = node.store.view().await.map_err(|error| anyhow!(error))?;
    let ranges = |id| member::member(&view, id).map(|member| member.pod_ranges).unwrap_or_default();

    let peers = node.members.peers.load();
    let mut members: Vec<_> = peers.iter().collect();
    members.sort_by(|left, right| left.name.cmp(&right.name));

    let records = ping::members(node);
    let record = |id| records.binary_search_by_key(&id, |member| member.id).ok().map(|index| &records[index]);
    let mut paths = paths::summarize(node.local.id(), &records, &monitoring::paths::control(&node.endpoint));

    let members = members.into_iter().map(|peer| MemberStatus {
        name: peer.name.clone(),
        id: peer.id,
        role: peer.role,
        reachable: live.contains(&peer.id),
        leaving: record(peer.id).is_some_and(|member| member.leaving),
        lag: raft.followers.iter().find(|follower| follower.id == peer.id).map(|follower| follower.lag),
        addresses: peer.addresses.clone(),
        pod_ranges: ranges(peer.id).iter().map(ToString::to_string).collect(),
        site: record(peer.id).map_or(sites::DEFAULT, Member::site).to_owned(),
        reachability: record(peer.id).map(|member| member.reachability.clone()).unwrap_or_default(),
        relay: record(peer.id).is_some_and(Member::is_relay),
        path: paths.remove(&peer.id).filter(|_| live.contains(&peer.id)),
    });

    let observe = |observation: &Observation| api_json::to_value(observation).unwrap_or_default();
    let routes = node.api.borrow().is_some().then(|| node.route_problems.borrow().shortened());

    // A node with a copy of the Raft log sees a new level there before it reaches the feed.
    let feature_level = feature_level_in_feed(node).max(Some(features::level(&view)));

    Ok(Status {
        name: node.local.name.clone(),
        id: node.local.id(),
        why_not_ready: why_not_ready(&node.store, &node.members, &node.api).map(str::to_owned),
        cluster: membership.cluster,
        cluster_name: actors::api::names::cluster_name(&view),
        leader: raft.leader.map(|id| peers.get(id).map_or(id.to_string(), |peer| peer.name.clone())),
        term: raft.term,
        feature_level,
        // An upgrade raises the level only to `AUTOMATIC`, but a feature in use may have raised it further.
        newest_feature_level: feature_level.max(Some(features::AUTOMATIC)),
        applied: raft.last_applied,
        members: members.collect(),
        dataplane: dataplane(node).await,
        has_dead_path: health::has_dead_path(&node.health, &node.paths),
        containerd_down: containerd_down(node).await,
        node_not_ready: node.why_node_not_ready(),
        host: node.host_checks().and_then(|checks| checks.report()),
        backups: volume_manager::requests::summary(&node.inventory).await.unwrap_or_else(|error| {
            Some(volume_manager::requests::Summary { problems: vec![error.to_string()], ..Default::default() })
        }),
        routes,
        actors: node.observe().await.iter().map(observe).collect(),
    })
}

/// Returns the feature level in this node's membership feed.
fn feature_level_in_feed(node: &Node) -> Option<u32> {
    node.members.feed.borrow().as_ref().map(|feed| feed.feature_level).filter(|level| *level > 0)
}

/// Returns why containerd does not respond, or `None` if it does or the node runs no pods.
async fn containerd_down(node: &Node) -> Option<String> {
    let runtime = node.runtime.clone()?;
    match timeout(CONTAINERD_TIMEOUT, runtime.version()).await {
        Ok(response) => response.err().map(|error| chain(&error.into())),
        Err(_) => Some(format!("no response within {CONTAINERD_TIMEOUT:?}")),
    }
}

/// Queries the data plane's status. Returns `None` if the node runs no pods.
async fn dataplane(node: &Node) -> Option<DataplaneStatus> {
    let config = &node.local.config;
    if !config.pods {
        return None;
    }

    let query = async {
        let mut link = net_pod::dataplane::connect(&config.state_dir, dataplane::build()).await?;
        link.request(DataplaneCommand::Observe).await
    };
    Some(match query.await {
        Ok(Report::Status(status)) => DataplaneStatus::Up(status),
        Ok(_) => DataplaneStatus::Down("unexpected response".into()),
        Err(error) => DataplaneStatus::Down(error.to_string()),
    })
}
