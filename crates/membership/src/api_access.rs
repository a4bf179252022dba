//! Detects a node that the voters can reach but that cannot use the API (ADR 158).
//!
//! Such a node cannot write its own Ready condition, and its heartbeats say that it is alive. So it reports the failure
//! to the voters directly, and the node lifecycle controller treats it like a node whose control process is down. Probing
//! starts after one of the kubelet's own requests has failed. An idle kubelet makes few, so a node also probes
//! periodically where that is cheap.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::kinds::node::NODE;
use api_client::backend::EventStream;
use api_client::{Api, Backend, Call};
use api_json::Value;
use apiserver::ApiError;
use futures::future::{BoxFuture, join_all};
use net_cluster::rpc::{Handlers, Json, Many, Nothing, Receiver, Sender};
use net_cluster::{Caller, Dial, Endpoint, NodeId, Pace, Role, declare_calls};
use node_base::handles::{LocalNode, Members, Store};
use store::{Freshness, Storage};
use supervisor::Error;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// Pause between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Interval between probes while no request fails, and the largest cluster in which nodes send them.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_PROBE_MEMBERS_MAX: usize = 32;

/// How long a probe, or one report to a voter, may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node must fail while the cluster works before it is marked. Far longer than an election.
const GRACE: Duration = Duration::from_secs(15);

/// A voter drops a report that is not repeated within this time: a pause, a probe and a report, with some slack.
const REPORT_EXPIRY: Duration = Duration::from_secs(15);

/// Largest report, in bytes. It is the id of the member that fails, as JSON.
const REPORT_MAX: usize = 1 << 10;

type Reports = Many<Json<NodeId, REPORT_MAX>>;

declare_calls! {
    /// Repeats a member's ID for as long as that member cannot use the API.
    API_UNREACHABLE = Rpc 0x01a for Members: Reports => Nothing;
}

/// Passes requests to a backend, and wakes [`monitor`] when one fails.
pub struct Monitored<B> {
    /// Holds the [`ApiAccess`](node_base::handles::liveness::ApiAccess) that is notified.
    pub members: Members,
    /// Receives the requests.
    pub backend: B,
}

impl<B> Monitored<B> {
    fn observe<T>(&self, outcome: Result<T, ApiError>) -> Result<T, ApiError> {
        if outcome.as_ref().is_err_and(is_outage) {
            self.members.liveness.api_access.failed.notify_one();
        }
        outcome
    }
}

impl<B: Backend> Backend for Monitored<B> {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Value, ApiError>> {
        Box::pin(async move { self.observe(self.backend.call(call).await) })
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<EventStream, ApiError>> {
        Box::pin(async move { self.observe(self.backend.watch(call).await) })
    }
}

/// Whether the API failed to serve a request, as opposed to rejecting it.
fn is_outage(error: &ApiError) -> bool {
    matches!(error.code(), 500 | 503 | 504)
}

/// The handles of [`monitor`].
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub node: LocalNode,
    pub members: Members,
    pub endpoint: Endpoint,
    pub client: Api,
}

/// An open stream of reports, for each voter. Dropping a channel withdraws the report.
type ReportChannels = BTreeMap<NodeId, Sender<Reports>>;

/// The node's side. After a failed request it probes the API until it works, and reports each failure to every voter.
pub async fn monitor(handles: Handles) {
    loop {
        wait_for_probe(&handles.members, &handles.endpoint).await;
        report_until_api_works(&handles).await;
        sleep(PROBE_INTERVAL).await;
    }
}

/// Probes the API until it works, and reports each failed probe to the voters.
async fn report_until_api_works(handles: &Handles) {
    let began = Instant::now();
    let mut channels = ReportChannels::new();
    let mut has_warned = false;

    while let Err(error) = probe(&handles.node, &handles.client).await {
        if !has_warned && began.elapsed() >= GRACE {
            warn!(%error, "this node cannot use the API");
            has_warned = true;
        }

        channels = report_to_voters(&handles.members, &handles.endpoint, channels).await;
        sleep(PROBE_INTERVAL).await;
    }

    if has_warned {
        info!("this node can use the API again");
    }
}

/// Reports this node to the other voters, and returns the channels that still work.
async fn report_to_voters(members: &Members, endpoint: &Endpoint, mut channels: ReportChannels) -> ReportChannels {
    let mut reports = Vec::new();
    for voter in members.peers.load().voters().filter(|voter| voter.id != members.local_id) {
        reports.push(report(endpoint, members.local_id, voter.id, channels.remove(&voter.id)));
    }

    join_all(reports).await.into_iter().flatten().collect()
}

/// Returns when a request has failed, or when a periodic probe is due. Periodic probes are sent only in a small
/// cluster, and only if the path to every voter is local.
async fn wait_for_probe(members: &Members, endpoint: &Endpoint) {
    loop {
        tokio::select! {
            () = members.liveness.api_access.failed.notified() => return,
            () = clock::tick(IDLE_PROBE_INTERVAL) => {}
        }

        let peers = members.peers.load();
        let is_local = peers.voters().all(|voter| endpoint.pace(voter.id) == Pace::Local);
        if is_local && peers.iter().count() <= IDLE_PROBE_MEMBERS_MAX {
            return;
        }
    }
}

/// A linearizable read on the path that the kubelet uses.
async fn probe(node: &LocalNode, api: &Api) -> Result<(), Error> {
    match timeout(REQUEST_TIMEOUT, api.get(&NODE, "", &node.name)).await? {
        Err(error) if is_outage(&error) => Err(error.to_string().into()),
        _ => Ok(()),
    }
}

/// Sends one report about `member`, and returns the channel for the next one unless it broke.
async fn report(
    endpoint: &Endpoint,
    member: NodeId,
    voter: NodeId,
    channel: Option<Sender<Reports>>,
) -> Option<(NodeId, Sender<Reports>)> {
    let send = async {
        let mut channel = match channel {
            Some(channel) => channel,
            None => API_UNREACHABLE.open(endpoint, voter).await.ok()?.0,
        };
        channel.send(&member).await.ok()?;
        Some((voter, channel))
    };
    timeout(REQUEST_TIMEOUT, send).await.ok().flatten()
}

/// Serves `API_UNREACHABLE`.
pub fn register(store: Store, members: Members, endpoint: Endpoint, handlers: &Handlers) {
    let state = (store, members, endpoint);
    handlers.stream(API_UNREACHABLE, state, |(store, members, endpoint), id, _, reports| async move {
        let caller = members.peers.load().get(id).map_or(Caller::Anonymous, |peer| Caller::Member(id, peer.role));
        serve(&store, &members, &endpoint, caller, reports).await;
        Ok(())
    });
}

/// The voter's side. The member stays marked for as long as its reports keep coming.
async fn serve(store: &Store, members: &Members, endpoint: &Endpoint, caller: Caller, mut reports: Receiver<Reports>) {
    let Some(member) = next_report(&mut reports).await else { return };
    if !may_report(caller, member) {
        return;
    }

    let is_first_hand = matches!(caller, Caller::Member(id, _) if id == member);
    let marked = &members.liveness.api_access.marked;
    let mut outage = Outage::default();
    let mut to_leader = None;

    loop {
        let cluster_works = store.raft.read(Freshness::Linearizable).await.is_ok();
        let since = outage.on_report(cluster_works, Instant::now());
        marked.send_if_modified(|marked| match since {
            Some(since) => marked.insert(member, since) != Some(since),
            None => marked.remove(&member).is_some(),
        });

        // The leader runs the controllers, and it may be the very voter that the member cannot reach.
        to_leader = match store.raft.status().leader {
            Some(leader) if leader != members.local_id && is_first_hand && cluster_works => {
                let open = to_leader.filter(|(to, _)| *to == leader).map(|(_, channel)| channel);
                report(endpoint, member, leader, open).await
            }
            _ => None,
        };

        if next_report(&mut reports).await != Some(member) {
            break;
        }
    }

    marked.send_if_modified(|marked| marked.remove(&member).is_some());
}

/// Returns the member that the next report names, or `None` if the stream ends, fails or stays idle for
/// [`REPORT_EXPIRY`].
async fn next_report(reports: &mut Receiver<Reports>) -> Option<NodeId> {
    timeout(REPORT_EXPIRY, reports.receive()).await.ok()?.ok()?
}

/// A member reports only about itself; a voter also forwards others' reports.
fn may_report(caller: Caller, member: NodeId) -> bool {
    matches!(caller, Caller::Member(id, role) if id == member || role == Role::Voter)
}

/// How long one member has been failing while the cluster worked.
#[derive(Debug, Default)]
struct Outage {
    began: Option<Instant>,
}

impl Outage {
    /// Returns when the member was marked, or `None` if it is not marked. Time without a quorum does not count, because
    /// requests then fail on every node.
    fn on_report(&mut self, cluster_works: bool, now: Instant) -> Option<Instant> {
        if !cluster_works {
            self.began = None;
            return None;
        }

        let marked_at = *self.began.get_or_insert(now) + GRACE;
        (marked_at <= now).then_some(marked_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_cannot_report_another_node() {
        let rows =
            [(1, Role::Worker, true), (2, Role::Worker, false), (2, Role::Standby, false), (2, Role::Voter, true)];
        for (caller, role, expected) in rows {
            assert_eq!(may_report(Caller::Member(NodeId(caller), role), NodeId(1)), expected, "{caller} {role:?}");
        }
    }

    #[test]
    fn marks_node_only_after_grace_period_with_quorum() {
        let mut outage = Outage::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        // Each row: the time of a report, whether the voter could confirm a read, and when the node was marked. Times
        // are in seconds.
        let rows = [
            (0, false, None),
            (60, false, None),
            (62, true, None),
            (76, true, None),
            (78, true, Some(77)),
            (99, true, Some(77)),
            (101, false, None),
            (103, true, None),
        ];
        for (second, cluster_works, expected) in rows {
            assert_eq!(outage.on_report(cluster_works, at(second)), expected.map(at), "at {second} s");
        }
    }
}
