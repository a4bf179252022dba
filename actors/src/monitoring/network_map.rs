//! The network map at `/mesh/v1/network`: all members, and the paths between their sites.
//!
//! Only a member knows its own paths. The serving voter therefore calls [`PATHS`] on each closed member, and on one open
//! member of each site. A cluster with one site and no closed member costs no calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use membership::reachability::Barrier;
use membership::{Member, NodeId, Role};
use net_cluster::calls::PATHS;
use net_cluster::router::{Path, Via};
use net_cluster::{Channel, Dial, Endpoint, Protocol};
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::handles::{LocalNode, Members, Store};
use crate::membership::{paths, ping};

/// How long a map is reused, so that the number of viewers does not affect the number of calls.
const CACHE_TIME: Duration = Duration::from_secs(3);

/// How long the voter waits for all members' paths.
const GATHER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a member waits for its data plane, and for each ping.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of members that are called, and how many are called at once.
const MEMBERS_MAX: usize = 256;
const CONCURRENCY: usize = 64;

/// Maximum number of other sites that an open member pings.
const PINGS_MAX: usize = 16;

/// Maximum number of paths in a map. The called members get equal shares.
const PATHS_MAX: usize = 4096;

/// Maximum number of paths in one member's response, and its maximum size in bytes.
const REPORT_PATHS_MAX: usize = 512;
const REPORT_BYTES_MAX: usize = 256 << 10;

/// Maximum number of members that a warning names.
const NAMED_MAX: usize = 5;

/// The handles for measuring this node's paths and requesting those of other members.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
}

/// How a path carries its traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathKind {
    /// Over UDP, straight to the member.
    #[default]
    Direct,
    /// Over TCP, straight to the member.
    Tcp,
    /// Through a relay.
    Relay,
    /// The path has stopped working, and there is no other.
    Down,
}

/// A path as users see it. The default is a direct path that has not been measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PathSummary {
    /// The kind of path.
    pub via: PathKind,
    /// The relay's name.
    pub relay: Option<String>,
    /// The round-trip time, in microseconds.
    pub round_trip_micros: Option<u64>,
    /// Why the path is not direct.
    pub reason: Option<String>,
}

impl PathSummary {
    /// Describes the path from `local` to `peer`. `find` looks up the relay.
    pub fn of<'a>(local: &Member, peer: &Member, path: &Path, find: impl Fn(NodeId) -> Option<&'a Member>) -> Self {
        let Some(round_trip) = path.round_trip else { return Self { via: PathKind::Down, ..Self::default() } };

        let (via, relay) = match path.via {
            Via::Direct(_) => (PathKind::Direct, None),
            Via::Tcp(_) => (PathKind::Tcp, None),
            Via::Relay(id) => {
                (PathKind::Relay, Some(find(id).map_or_else(|| id.to_string(), |relay| relay.name.clone())))
            }
        };

        let round_trip_micros = Some(u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX));
        Self { via, relay, round_trip_micros, reason: paths::why_not_direct(local, peer, path) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Traffic {
    Control,
    Pods,
}

/// An element of the response to [`PATHS`]. Sent as JSON, which may gain fields. It holds no text, so a member cannot
/// write into the map.
#[derive(Debug, Serialize, Deserialize)]
struct ReportedPath {
    to: NodeId,
    traffic: Traffic,
    path: Path,
}

#[derive(Debug, Serialize)]
struct NetworkMap<'a> {
    leader: Option<&'a str>,
    members: Vec<MapMember<'a>>,
    paths: Vec<MapPath<'a>>,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct MapMember<'a> {
    name: &'a str,
    site: &'a str,
    role: Role,
    reachable: bool,
    relay: bool,
    barrier: Option<Barrier>,
}

#[derive(Debug, Serialize)]
struct MapPath<'a> {
    from: &'a str,
    to: &'a str,
    traffic: Traffic,
    #[serde(flatten)]
    summary: PathSummary,
}

/// The members, sorted by ID, and those of them that are reachable.
struct MemberList {
    all: Vec<Arc<Member>>,
    live: BTreeSet<NodeId>,
}

impl MemberList {
    fn of(members: &Members) -> Self {
        let all = members.feed.borrow().as_ref().map(|feed| feed.members.clone()).unwrap_or_default();
        let live = members.liveness.live().borrow().clone();
        Self { all, live }
    }

    fn find(&self, id: NodeId) -> Option<&Member> {
        self.all.binary_search_by_key(&id, |member| member.id).ok().map(|index| &*self.all[index])
    }

    fn reachable(&self) -> impl Iterator<Item = &Member> {
        self.all.iter().map(Arc::as_ref).filter(|member| self.live.contains(&member.id))
    }

    /// Returns one reachable open member of each site, or none if there is only one such site.
    fn representatives(&self) -> Vec<&Member> {
        let open = self.reachable().filter(|member| !member.is_closed());
        let by_site: BTreeMap<&str, &Member> = open.map(|member| (member.site(), member)).collect();
        if by_site.len() > 1 { by_site.into_values().collect() } else { Vec::new() }
    }

    /// Returns the members whose paths the map shows, voters first.
    fn sources(&self) -> Vec<NodeId> {
        let mut sources = self.representatives();
        sources.extend(self.reachable().filter(|member| member.is_closed()));
        sources.sort_by_key(|member| member.role != Role::Voter);
        sources.iter().map(|member| member.id).collect()
    }

    /// Builds the map from the responses of the [`Self::sources`] that responded.
    fn map(&self, leader: Option<NodeId>, mut reports: BTreeMap<NodeId, Vec<ReportedPath>>) -> NetworkMap<'_> {
        let share = REPORT_PATHS_MAX.min(PATHS_MAX / reports.len().max(1));
        let mut paths = Vec::new();
        let mut missing = Vec::new();
        let mut truncated = Vec::new();

        for from in self.sources().into_iter().filter_map(|id| self.find(id)) {
            let Some(report) = reports.remove(&from.id) else {
                missing.push(from.name.as_str());
                continue;
            };
            if report.len() > share {
                truncated.push(from.name.as_str());
            }

            for ReportedPath { to, traffic, path } in report.into_iter().take(share) {
                let Some(to) = self.find(to) else { continue };
                let summary = PathSummary::of(from, to, &path, |id| self.find(id));
                paths.push(MapPath { from: &from.name, to: &to.name, traffic, summary });
            }
        }

        let members = self.all.iter().map(|member| MapMember {
            name: &member.name,
            site: member.site(),
            role: member.role,
            reachable: self.live.contains(&member.id),
            relay: member.is_relay(),
            barrier: member.reachability.barrier,
        });
        let warnings = [warning("are missing", &missing), warning("are shown in part", &truncated)];
        NetworkMap {
            leader: leader.and_then(|id| self.find(id)).map(|member| member.name.as_str()),
            members: members.collect(),
            paths,
            warnings: warnings.into_iter().flatten().collect(),
        }
    }
}

fn warning(problem: &str, names: &[&str]) -> Option<String> {
    if names.is_empty() {
        return None;
    }

    let (named, rest) = names.split_at(names.len().min(NAMED_MAX));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    Some(format!("the paths of {}{more} {problem}", named.join(", ")))
}

/// The latest map as JSON, and when it was built.
#[derive(Debug, Default)]
pub(crate) struct MapCache(Mutex<Option<(Instant, Bytes)>>);

impl MapCache {
    /// Returns a recent map. Concurrent callers wait for the same one.
    pub(crate) async fn get(&self, handles: &Handles, store: &Store) -> Bytes {
        let mut cached = self.0.lock().await;
        if let Some((_, json)) = cached.as_ref().filter(|(built, _)| built.elapsed() < CACHE_TIME) {
            return json.clone();
        }

        let members = MemberList::of(&handles.members);
        let reports = gather(handles, members.sources()).await;
        let map = members.map(store.raft.status().leader, reports);
        let json = Bytes::from(serde_json::to_vec(&map).expect("the map has string keys and finite numbers"));

        *cached = Some((Instant::now(), json.clone()));
        json
    }
}

/// Returns the paths of the members that respond in time.
async fn gather(handles: &Handles, sources: Vec<NodeId>) -> BTreeMap<NodeId, Vec<ReportedPath>> {
    let deadline = Instant::now() + GATHER_TIMEOUT;
    let call = |id| async move { (id, request(handles, id).await) }.boxed();
    let calls: Vec<BoxFuture<'_, _>> = sources.into_iter().take(MEMBERS_MAX).map(call).collect();
    let mut responses = stream::iter(calls).buffer_unordered(CONCURRENCY);

    let mut reports = BTreeMap::new();
    while let Ok(Some((id, response))) = timeout_at(deadline, responses.next()).await {
        if let Ok(report) = response {
            reports.insert(id, report);
        }
    }
    reports
}

async fn request(handles: &Handles, member: NodeId) -> Result<Vec<ReportedPath>, Error> {
    if member == handles.members.local_id {
        return Ok(local_paths(handles).await);
    }

    let mut channel = handles.endpoint.open(member, Protocol::Rpc, PATHS).await?;
    channel.finish().await?;
    let response = channel.receive_within(REPORT_BYTES_MAX).await?.ok_or("the member closed the stream")?;
    Ok(serde_json::from_slice(&response)?)
}

/// Handles [`PATHS`].
///
/// # Errors
/// Fails if the channel fails.
pub(crate) async fn serve(handles: &Handles, mut channel: Channel) -> Result<(), Error> {
    channel.send(&serde_json::to_vec(&local_paths(handles).await)?).await?;
    Ok(channel.finish().await?)
}

/// Returns this node's paths, indirect ones first, so that truncation drops the least interesting.
async fn local_paths(handles: &Handles) -> Vec<ReportedPath> {
    let members = MemberList::of(&handles.members);
    let (pods, mut pinged) = tokio::join!(
        timeout(MEASURE_TIMEOUT, paths::pods(&handles.node.config)),
        ping_sites(&handles.endpoint, &members)
    );
    let routed = paths::control(&handles.endpoint);
    pinged.retain(|(id, _)| !routed.contains_key(id));

    let mut report = Vec::new();
    for (to, path) in pinged.into_iter().chain(routed) {
        report.push(ReportedPath { to, traffic: Traffic::Control, path });
    }
    for (to, path) in pods.unwrap_or_default() {
        report.push(ReportedPath { to, traffic: Traffic::Pods, path });
    }
    report.sort_by_key(|ReportedPath { path, .. }| matches!(path.via, Via::Direct(_)) && path.round_trip.is_some());

    // One more than the voter keeps, so that it notices the truncation.
    report.truncate(REPORT_PATHS_MAX + 1);
    report
}

/// Measures the paths from an open member to the other sites. The router has no entries for members that are dialed at
/// their recorded addresses.
async fn ping_sites(endpoint: &Endpoint, members: &MemberList) -> Vec<(NodeId, Path)> {
    let Some(local) = members.find(endpoint.id()).filter(|local| !local.is_closed()) else { return Vec::new() };

    let mut pings = Vec::new();
    for peer in members.representatives().into_iter().filter(|peer| peer.site() != local.site()).take(PINGS_MAX) {
        pings.push(async move {
            let round_trip = Some(ping::ping(endpoint, peer.id, MEASURE_TIMEOUT).await.ok()?.round_trip);
            Some((peer.id, Path { via: Via::Direct(*peer.addresses.first()?), round_trip, punch_failed: false }))
        });
    }
    join_all(pings).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    /// Members named `n1`, `n2` and so on, all reachable.
    fn members(reachabilities: &[Value]) -> MemberList {
        let member = |(reachability, id): (&Value, u64)| {
            let record = json!({
                "id": NodeId(id), "name": format!("n{id}"), "key": "00".repeat(32), "role": "worker", "addresses": [],
                "apiAddresses": [], "reachability": reachability,
            });
            Arc::new(api_json::from_value::<Member>(record).unwrap())
        };
        let all: Vec<_> = reachabilities.iter().zip(1..).map(member).collect();
        MemberList { live: all.iter().map(|member| member.id).collect(), all }
    }

    fn relayed(to: u64) -> ReportedPath {
        let path = Path { via: Via::Relay(NodeId(1)), round_trip: Some(Duration::from_millis(40)), punch_failed: true };
        ReportedPath { to: NodeId(to), traffic: Traffic::Pods, path }
    }

    #[test]
    fn calls_reachable_closed_members_and_one_open_member_per_site() {
        assert_eq!(members(&[json!({}), json!({})]).sources(), []);
        let closed = json!({ "barrier": "nat", "site": "home" });
        let mut members = members(&[json!({}), json!({}), json!({ "site": "far" }), closed.clone(), closed]);
        members.live.remove(&NodeId(5));
        assert_eq!(members.sources(), [2, 3, 4].map(NodeId));
    }

    #[test]
    fn map_names_members_drops_unknown_ones_and_warns_about_missing_reports() {
        let members =
            members(&[json!({}), json!({ "barrier": "nat", "site": "a" }), json!({ "barrier": "strictNat" })]);
        let reports = BTreeMap::from([(NodeId(2), vec![relayed(3), relayed(9)])]);
        let mut map = api_json::to_value(members.map(Some(NodeId(1)), reports)).unwrap();
        assert!(map["paths"][0]["reason"].take().is_string());
        let path = json!({
            "from": "n2", "to": "n3", "traffic": "pods", "via": "relay", "relay": "n1", "roundTripMicros": 40_000,
            "reason": null,
        });
        assert_eq!((&map["leader"], &map["paths"]), (&json!("n1"), &json!([path])));
        let member =
            json!({ "name": "n2", "site": "a", "role": "worker", "reachable": true, "relay": false, "barrier": "nat" });
        assert_eq!(map["members"][1], member);
        assert_eq!(map["warnings"], json!(["the paths of n3 are missing"]));
    }

    #[test]
    fn map_size_is_bounded() {
        let members = members(&vec![json!({ "barrier": "nat" }); 128]);
        let map = members.map(None, (1..=128).map(|id| (NodeId(id), (1..=128).map(relayed).collect())).collect());
        assert_eq!(map.paths.len(), PATHS_MAX);
        assert_eq!(map.warnings, ["the paths of n1, n2, n3, n4, n5 and 123 more are shown in part"]);
    }
}
