//! The server side of `mesh ping`: probes a member's control endpoint and pod endpoint.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::Node;
use admin_protocol::ping::{PingPath, PingResult};
use anyhow::{Result, anyhow, bail};
use membership::ping;
use membership_core::{Member, NodeId};
use monitoring::paths;
use net_cluster::router::Path;
use net_pod::pod::overlay_address;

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
        Some(PingPath { summary: paths::summarize(own, member, &path, find), path })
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
            Ok(Ok(round_trip)) => Ok(micros(round_trip)),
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

/// Converts a duration for [`RoundTrip`](admin_protocol::ping::RoundTrip).
pub(super) fn micros(period: Duration) -> u64 {
    u64::try_from(period.as_micros()).unwrap_or(u64::MAX)
}
