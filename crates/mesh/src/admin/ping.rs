//! The server side of `mesh ping`: probes a member's control endpoint and pod endpoint.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use actors::Node;
use actors::membership::{paths, ping};
use actors::monitoring::network_map::PathSummary;
use anyhow::{Result, anyhow, bail};
use membership_core::{Member, NodeId};
use net_cluster::router::Path;
use net_pod::pod::overlay_address;
use serde::{Deserialize, Serialize};

/// The result of pinging one member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PingResult {
    /// The member's name.
    pub(crate) name: String,
    /// The member's control endpoint.
    pub(crate) control_address: Option<SocketAddr>,
    /// The member's pod endpoint and overlay address. `None` if either node runs no pods.
    pub(crate) pods_address: Option<(SocketAddr, IpAddr)>,
    /// The result of a request to the control endpoint.
    pub(crate) control: RoundTrip,
    /// The result of an ICMP echo through the pod tunnel. `None` if either node runs no pods.
    pub(crate) pods: Option<RoundTrip>,
    /// How far the member's clock is ahead of this node's, in milliseconds.
    pub(crate) ahead_millis: Option<i64>,
    /// The index of the last log entry that the member applied.
    #[serde(default)]
    pub(crate) applied: Option<u64>,
    /// The member's site, if it differs from this node's.
    #[serde(default)]
    pub(crate) other_site: Option<String>,
    /// The path of control traffic. `None` if the member is dialed at its recorded address.
    #[serde(default)]
    pub(crate) control_path: Option<PingPath>,
    /// The path of pod traffic. `None` if the member is dialed at its recorded address.
    #[serde(default)]
    pub(crate) pods_path: Option<PingPath>,
}

/// The path that a ping took.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PingPath {
    /// The router's entry.
    pub(crate) path: Path,
    /// Its description.
    pub(crate) summary: PathSummary,
}

/// The round-trip time in microseconds, or an error message.
pub(crate) type RoundTrip = std::result::Result<u64, String>;

/// Pings the member with this name or ID.
pub(crate) async fn ping(node: &Node, name: &str, limit: Duration) -> Result<PingResult> {
    let members = members(node);
    let Some(member) = members.iter().find(|member| member.name == name || member.id.to_string() == name) else {
        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        bail!("member {name:?} not found; the members are {}", names.join(", "));
    };
    let result = ping_member(node, member, limit).await;
    let find = |id| members.iter().find(|member| member.id == id);
    let Some(own) = find(node.local.id()) else { return Ok(result) };
    // The pings have created the entries, if the member needs any.
    let describe = |mut entries: BTreeMap<NodeId, Path>| {
        let path = entries.remove(&member.id)?;
        Some(PingPath { summary: PathSummary::of(own, member, &path, find), path })
    };
    let pods = tokio::time::timeout(limit, paths::pods(&node.local.config)).await.unwrap_or_default();
    Ok(PingResult {
        other_site: (member.site() != own.site()).then(|| member.site().to_owned()),
        control_path: describe(paths::control(&node.endpoint)),
        pods_path: describe(pods),
        ..result
    })
}

/// Returns all members in this node's membership feed.
pub(crate) fn members(node: &Node) -> Vec<Member> {
    node.members
        .feed
        .borrow()
        .as_ref()
        .map(|feed| feed.members.iter().map(|member| Member::clone(member)).collect())
        .unwrap_or_default()
}

/// Probes both endpoints of a member concurrently.
pub(crate) async fn ping_member(node: &Node, member: &Member, limit: Duration) -> PingResult {
    let inner = member.pod_ranges.iter().find_map(|range| overlay_address(*range));
    let pods_address = member.pod_addresses.first().copied().zip(inner).filter(|_| node.local.config.pods);
    let through_tunnel = async {
        let (_, inner) = pods_address?;
        let echoed = tokio::task::spawn_blocking(move || net_cluster::icmp::echo(inner, limit));
        Some(match echoed.await {
            Ok(Ok(took)) => Ok(micros(took)),
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::TimedOut => Err("no response".into()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(error) => Err(error.to_string()),
        })
    };
    let (reply, pods) = tokio::join!(ping::ping(&node.endpoint, member.id, limit), through_tunnel);
    let reply = reply.map_err(|error| crate::telemetry::chain(&anyhow!(error)));
    PingResult {
        name: member.name.clone(),
        control_address: member.addresses.first().copied(),
        pods_address,
        ahead_millis: reply.as_ref().ok().map(|reply| reply.ahead_millis),
        applied: reply.as_ref().ok().and_then(|reply| reply.applied),
        control: reply.map(|reply| micros(reply.round_trip)),
        pods,
        other_site: None,
        control_path: None,
        pods_path: None,
    }
}

/// Converts a duration for [`RoundTrip`].
pub(super) fn micros(period: Duration) -> u64 {
    u64::try_from(period.as_micros()).unwrap_or(u64::MAX)
}
