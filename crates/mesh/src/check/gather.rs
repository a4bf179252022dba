//! Collects diagnostics on a running node by probing the quorum, every member, DNS, containerd and the disk.

use std::time::{Duration, Instant};

use actors::Node;
use admin_protocol::ping::PingResult;
use anyhow::Result;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use health::dns_probe;
use membership_core::{Member, Role};
use node_base::handles::unix_now;
use node_base::secrets::Secrets;
use store::{Freshness, Storage};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{api_address, exposure, published, sync};
use crate::admin::{api_probe, ping, status};
use crate::telemetry::chain;
use health_checks::diagnostics::{ConsistencyCheck, Diagnostics};
use health_checks::firewall::Firewall;

/// Timeout for each probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long probing all members' API addresses may take.
const API_PROBES_TIMEOUT: Duration = Duration::from_secs(15);

/// How long measuring the disk may take. A hung disk must not hide the other results.
const SYNCS_TIMEOUT: Duration = Duration::from_secs(15);

/// How many members are pinged concurrently.
const PING_CONCURRENCY: usize = 32;

/// Runs all probes concurrently and returns when the slowest has finished.
pub(crate) async fn gather(node: &Node) -> Result<Diagnostics> {
    if let Some(checks) = node.host_checks() {
        // After a timeout, the status has the previous result, which the Node also reports.
        let _ = timeout(PROBE_TIMEOUT, checks.refresh()).await;
    }

    let status = status::of(node, None).await?;
    let is_voter = status.members.iter().any(|member| member.id == status.id && member.role == Role::Voter);
    let members = ping::members(node);

    let pending = futures::stream::iter(pings(node, &members));
    let peers = pending.buffer_unordered(PING_CONCURRENCY).collect::<Vec<_>>();
    let api = api_probe::probe_members(node, false, API_PROBES_TIMEOUT);
    let api_address = api_address::gather(node, &members);
    let (api, api_address, quorum_read, mut peers, dns, containerd, syncs) =
        tokio::join!(api, api_address, quorum_read(node, is_voter), peers, dns(node), containerd(node), syncs(node));
    peers.sort_by(|left, right| left.name.cmp(&right.name));

    let machine = crate::check::machine::read(&node.local.config.data_dir);
    let certificates = certificates(node).await;
    let published = published::list(node).await;
    let exposure = published.as_ref().map(|published| exposure::gather(node, published)).unwrap_or_default();
    let firewall =
        firewall(node).await.map(|firewall| super::firewall::with_published(firewall, &published.unwrap_or_default()));
    let now = unix_now();
    let audit = consistency_check(node).await;
    let stored = Some(node.store.raft.usage());

    Ok(Diagnostics {
        applications: Vec::new(),
        status,
        quorum_read,
        api: Some(api),
        api_address,
        peers,
        certificates,
        now,
        dns,
        containerd,
        syncs,
        stored,
        firewall,
        exposure,
        machine,
        audit,
        problems: Some(health::problems(&node.scanner).await.to_vec()),
    })
}

/// Detects the host firewall on a blocking thread.
pub(crate) async fn firewall(node: &Node) -> Option<Firewall> {
    let cluster = node.members.feed.borrow().as_ref().and_then(|feed| feed.cluster.clone());
    let (pods, services) = cluster.map(|cluster| (cluster.pod_ranges, cluster.service_ranges)).unwrap_or_default();
    let config = node.local.config.clone();
    let firewall =
        spawn_blocking(move || crate::check::firewall::detect(&config, &pods, &services)).await.ok().flatten()?;

    let (ports, has_dedicated) =
        if node.local.config.pods { actors::proxy::routes::ingress_ports(&node.routes) } else { Default::default() };
    let dedicated_port = has_dedicated.then_some(net_pod::services::GATEWAY_PORT);
    Some(firewall.with_ingress(ports, dedicated_port).with_relay(relay_ports(node)))
}

/// Returns the TCP ports on which this node relays, or none if no member needs it as a relay.
fn relay_ports(node: &Node) -> Vec<u16> {
    let members = ping::members(node);
    let config = &node.local.config;
    let is_relay = members.iter().any(|member| member.id == node.local.id() && member.is_relay());
    if !is_relay || !members.iter().any(Member::is_closed) {
        return Vec::new();
    }

    std::iter::once(config.listen.port()).chain(config.pods.then_some(config.pods_listen.port())).collect()
}

/// Returns a ping for each other member. They are boxed because a borrowing closure would make the enclosing future
/// `!Send`.
fn pings<'a>(node: &'a Node, members: &'a [Member]) -> Vec<BoxFuture<'a, PingResult>> {
    let others = members.iter().filter(|member| member.id != node.local.id());
    others.map(|member| ping::ping_member(node, member, PROBE_TIMEOUT).boxed()).collect()
}

/// Times a linearizable read, in milliseconds. Returns `None` on a non-voter.
async fn quorum_read(node: &Node, is_voter: bool) -> Option<Result<u64, String>> {
    if !is_voter {
        return None;
    }

    let sent = Instant::now();
    let read = timeout(PROBE_TIMEOUT, node.store.raft.read(Freshness::Linearizable)).await;
    Some(match read {
        Ok(Ok(_)) => Ok(u64::try_from(sent.elapsed().as_millis()).unwrap_or(u64::MAX)),
        Ok(Err(error)) => Err(chain(&error.into())),
        Err(_) => Err(format!("no response within {PROBE_TIMEOUT:?}")),
    })
}

/// Returns the result of the voters' latest comparison of their state, if there is one.
async fn consistency_check(node: &Node) -> Option<ConsistencyCheck> {
    let comparison =
        membership_core::consistency_check::compare(&node.store.view().await.ok()?, &node.store.raft.status().voters)?;

    let peers = node.members.peers.load();
    let name = |id: &membership_core::NodeId| peers.get(*id).map_or(id.to_string(), |peer| peer.name.clone());
    let others = comparison.others.iter().map(name).collect();
    Some(ConsistencyCheck { revision: comparison.revision.0, same: comparison.same.len(), others })
}

/// Returns the name and expiry time of each CA. The list is empty unless this node can read the cluster's secrets.
async fn certificates(node: &Node) -> Vec<(String, i64)> {
    let view = node.store.view().await.ok();
    let mut expiries = Vec::new();
    let mut add = |name: &str, der: &[u8]| {
        expiries.extend(net_cluster::key::certificate_validity(der).map(|validity| (name.into(), validity.end)));
    };

    let key = node.cluster_key.borrow().clone();
    if let Some(Ok(secrets)) = key.zip(view).map(|(key, view)| Secrets::open(&view, &key)) {
        add("the API server CA", secrets.api.certificate());
        add("the front proxy CA", secrets.front_proxy.certificate());
    }
    expiries
}

/// Returns containerd's name and version, or the error. Returns `None` if the node runs no pods.
async fn containerd(node: &Node) -> Option<Result<String, String>> {
    let runtime = node.runtime.clone()?;
    Some(match timeout(PROBE_TIMEOUT, runtime.version()).await {
        Ok(Ok(version)) => Ok(format!("{} {}", version.name, version.version)),
        Ok(Err(error)) => Err(chain(&error.into())),
        Err(_) => Err(format!("no response within {PROBE_TIMEOUT:?}")),
    })
}

async fn syncs(node: &Node) -> Result<Vec<u64>, String> {
    // Writes wait for the disk that holds the Raft log, so measure that one.
    let dir = node.local.config.log_dir.clone().unwrap_or_else(|| node.local.config.data_dir.clone());
    let measured = timeout(SYNCS_TIMEOUT, spawn_blocking(move || sync::measure(&dir))).await;
    measured.map_err(|_| format!("no response within {SYNCS_TIMEOUT:?}"))?.map_err(|error| error.to_string())?
}

/// Times a query to the cluster DNS, in microseconds. Returns `None` if the node runs no pods.
async fn dns(node: &Node) -> Option<Result<u64, String>> {
    Some(match dns_probe::run(&node.local.config, &node.members, PROBE_TIMEOUT).await? {
        Ok(elapsed) => Ok(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)),
        Err(error) => Err(error.to_string()),
    })
}
