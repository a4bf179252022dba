//! Heartbeats from non-voters to voters, whose responses list the unreachable members.
//!
//! Each non-voter sends every voter one heartbeat datagram per second, and less often a frame that gets a response.
//! Gossip cost is quadratic in the number of participants, so all members gossip in a small cluster and only voters in
//! a large one. The failure detector decides what a late heartbeat means.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use membership::features;
use net_cluster::calls::HEARTBEAT;
use net_cluster::gossip::LastContact;
use net_cluster::{Channel, Dial, NodeId, Protocol};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::context::Context;

/// In a cluster with more members than this, only voters gossip.
const GOSSIP_MAX: usize = 32;

/// Interval between heartbeats. Shorter than the time for which a voter considers one fresh.
const PERIOD: Duration = Duration::from_secs(1);

/// Interval between requests for the unreachable members, which rarely change. A voter of an older release ignores the
/// datagrams and probes the node in between.
const POLL_INTERVAL: Duration = Duration::from_secs(4);

/// Response timeout, after which the channel is reopened.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a voter's report stays valid after its last response.
const REPORT_TTL: Duration = Duration::from_secs(7);

/// Maximum heartbeat size in bytes. A later release may add a payload.
const HEARTBEAT_BYTES_MAX: usize = 1 << 10;

/// The response to a heartbeat. Sent as JSON, which may gain fields. An empty frame means no change.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct HeartbeatResponse {
    /// Unreachable members.
    #[serde(rename = "silent")]
    unreachable: BTreeSet<NodeId>,
}

/// Each voter's latest report of unreachable members.
#[derive(Debug, Default)]
pub(crate) struct VoterReports(Mutex<BTreeMap<NodeId, (Instant, BTreeSet<NodeId>)>>);

impl VoterReports {
    /// Returns the unreachable members according to the first voter with a fresh report. It uses the same voter while
    /// that one responds, because voters may briefly disagree.
    pub(crate) fn unreachable(&self, now: Instant) -> Option<BTreeSet<NodeId>> {
        let reports = self.0.lock();
        let report = reports.values().find(|(at, _)| now.saturating_duration_since(*at) < REPORT_TTL);
        report.map(|(_, unreachable)| unreachable.clone())
    }

    /// Drops the report of an unresponsive voter, so that another voter's report applies.
    fn forget(&self, voter: NodeId) {
        self.0.lock().remove(&voter);
    }

    fn record(&self, voter: NodeId, response: Option<HeartbeatResponse>, now: Instant) {
        let mut reports = self.0.lock();
        let (at, unreachable) = reports.entry(voter).or_insert_with(|| (now, BTreeSet::new()));
        *at = now;
        if let Some(response) = response {
            *unreachable = response.unreachable;
        }
    }
}

/// Tracks whether heartbeats replace gossip for non-voters. This is assumed until the node has a membership feed.
/// Members may briefly disagree, which is harmless because voters accept both.
pub(crate) fn enabled(context: &Context) -> watch::Receiver<bool> {
    let mut feed = context.feed.subscribe();
    let now = |feed: &mut watch::Receiver<Option<Arc<crate::context::feed::Feed>>>| {
        let feed = feed.borrow_and_update();
        feed.as_ref().is_none_or(|feed| feed.feature_level >= features::HEARTBEATS && feed.members.len() > GOSSIP_MAX)
    };
    let (sender, enabled) = watch::channel(now(&mut feed));
    tokio::spawn(async move {
        while !sender.is_closed() && feed.changed().await.is_ok() {
            let now = now(&mut feed);
            sender.send_if_modified(|before| std::mem::replace(before, now) != now);
        }
    });
    enabled
}

/// Sends heartbeats to every voter while this node is not a voter.
pub(crate) async fn send(context: Arc<Context>, reports: Arc<VoterReports>) {
    let (mut peers, mut enabled) = (context.peers.changes(), enabled(&context));
    let mut beating: BTreeMap<NodeId, JoinSet<()>> = BTreeMap::new();
    loop {
        let voters = if *enabled.borrow_and_update() { receivers(&context) } else { BTreeSet::new() };
        beating.retain(|voter, _| voters.contains(voter));
        reports.0.lock().retain(|voter, _| voters.contains(voter));
        for voter in voters {
            beating.entry(voter).or_insert_with(|| {
                let mut task = JoinSet::new();
                task.spawn(beat(context.clone(), voter, reports.clone()));
                task
            });
        }
        let changed = tokio::select! {
            changed = peers.changed() => changed,
            changed = enabled.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Returns the voters, or an empty set if this node is one.
fn receivers(context: &Context) -> BTreeSet<NodeId> {
    let peers = context.peers.load();
    let voters: BTreeSet<_> = peers.voters().map(|peer| peer.id).collect();
    if voters.contains(&context.id()) { BTreeSet::new() } else { voters }
}

async fn beat(context: Arc<Context>, voter: NodeId, reports: Arc<VoterReports>) {
    // Send the datagrams independently, so that a slow voter still learns that this node is alive.
    tokio::join!(send_datagrams(&context, voter), poll(&context, voter, &reports));
}

/// Sends heartbeat datagrams. They need an existing connection, which `poll` establishes.
async fn send_datagrams(context: &Context, voter: NodeId) {
    loop {
        context.endpoint.send_heartbeat(voter, Protocol::Rpc, 0);
        clock::tick(PERIOD).await;
    }
}

async fn poll(context: &Context, voter: NodeId, reports: &VoterReports) {
    loop {
        if let Err(error) = poll_channel(context, voter, reports).await {
            debug!(%voter, %error, "restarting heartbeats");
            reports.forget(voter);
        }
        sleep(PERIOD).await;
    }
}

async fn poll_channel(context: &Context, voter: NodeId, reports: &VoterReports) -> Result<(), Error> {
    let mut channel = context.endpoint.open(voter, Protocol::Rpc, HEARTBEAT).await?;
    loop {
        channel.send(&[]).await?;
        let response = timeout(RESPONSE_TIMEOUT, channel.receive()).await??.ok_or("the voter closed the stream")?;
        let response = if response.is_empty() { None } else { Some(serde_json::from_slice(&response)?) };
        reports.record(voter, response, Instant::now());
        clock::tick(POLL_INTERVAL).await;
    }
}

/// Handles [`net_cluster::calls::HEARTBEAT`]. The list of unreachable members is recomputed only after a change, because there
/// may be a thousand clients.
pub(crate) async fn serve(
    context: &Context,
    last_seen: &LastContact,
    from: NodeId,
    mut channel: Channel,
) -> Result<(), Error> {
    let (mut live, mut members) = (context.liveness.live(), context.peers.changes());
    let mut changed = true;
    while channel.receive_within(HEARTBEAT_BYTES_MAX).await?.is_some() {
        last_seen.record(from);
        changed |= live.has_changed()? | members.has_changed()?;
        members.mark_unchanged();
        let response = if std::mem::take(&mut changed) {
            let live = live.borrow_and_update().clone();
            let unreachable = context.peers.load().ids().filter(|id| !live.contains(id)).collect();
            serde_json::to_vec(&HeartbeatResponse { unreachable })?
        } else {
            Vec::new()
        };
        channel.send(&response).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_report_of_first_responsive_voter() {
        let (reports, start) = (VoterReports::default(), Instant::now());
        let check = |after: u64, expect: &[u64]| {
            let unreachable = reports.unreachable(start + Duration::from_secs(after));
            let live = (1..=4)
                .filter(|id| unreachable.as_ref().is_some_and(|unreachable| !unreachable.contains(&NodeId(*id))));
            assert_eq!(live.collect::<Vec<_>>(), expect, "after {after} s");
        };
        check(0, &[]);
        let respond = |voter, unreachable: &[u64], after| {
            let unreachable = unreachable.iter().copied().map(NodeId).collect();
            reports.record(NodeId(voter), Some(HeartbeatResponse { unreachable }), start + Duration::from_secs(after));
        };
        respond(2, &[], 0);
        check(0, &[1, 2, 3, 4]);
        respond(1, &[4], 0);
        check(0, &[1, 2, 3]);
        reports.record(NodeId(2), None, start + Duration::from_secs(5));
        check(8, &[1, 2, 3, 4]);
        reports.record(NodeId(1), None, start + Duration::from_secs(9));
        check(9, &[1, 2, 3]);
        reports.forget(NodeId(1));
        check(9, &[1, 2, 3, 4]);
        check(13, &[]);
    }

    #[test]
    fn parses_stored_response_and_ignores_new_fields() {
        let response = HeartbeatResponse { unreachable: BTreeSet::from([NodeId(7)]) };
        let stored = serde_json::to_string(&response).unwrap();
        assert_eq!(stored, r#"{"silent":["0000000000000007"]}"#);
        let later = stored.replace('}', r#","more":1}"#);
        assert_eq!(serde_json::from_str::<HeartbeatResponse>(&later).unwrap(), response);
    }
}
