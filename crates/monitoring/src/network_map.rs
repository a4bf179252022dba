//! The network map at `/mesh/v1/network`: all members, the paths between them, and the addresses that they announce.
//!
//! Only a member knows its own paths and addresses, so the serving voter calls each reachable one. That happens only
//! while a client requests the map. A working direct path between two open members of one site is not listed.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

pub use admin_protocol::ping::{PathKind, PathSummary};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use membership_core::reachability::Barrier;
use membership_core::{Member, NodeId, Role};
use net_cluster::Endpoint;
use node_base::handles::{LocalNode, Members, Store};
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

pub use self::report::register;
use self::report::{ADDRESSES_MAX, MemberReport, REPORT_PATHS_MAX, Traffic};
use crate::paths;

/// How long a map is reused, so that the number of viewers does not affect the number of calls.
const CACHE_TIME: Duration = Duration::from_secs(3);

/// How long the voter waits for all members' paths.
const GATHER_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of members that are called, and how many are called at once.
const MEMBERS_MAX: usize = 256;
const CONCURRENCY: usize = 64;

/// Maximum number of paths in a map. The members that have any get equal shares.
const PATHS_MAX: usize = 4096;

/// Maximum number of members that a warning names.
const NAMED_MAX: usize = 5;

/// The handles for measuring this node's paths and requesting those of other members.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub node: LocalNode,
    pub members: Members,
    pub endpoint: Endpoint,
}

type Reports = BTreeMap<NodeId, MemberReport>;

#[derive(Debug, Serialize)]
struct NetworkMap<'a> {
    leader: Option<&'a str>,
    members: Vec<MapMember<'a>>,
    paths: Vec<MapPath<'a>>,
    addresses: Vec<MapAddress<'a>>,
    warnings: Vec<String>,
}

/// A load balancer address, and a node that announces it.
#[derive(Debug, Serialize)]
struct MapAddress<'a> {
    address: IpAddr,
    node: &'a str,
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

    /// Returns the members whose direct paths the map lists too: the closed ones and the representatives.
    fn measured(&self) -> BTreeSet<NodeId> {
        let closed = self.reachable().filter(|member| member.is_closed());
        closed.chain(self.representatives()).map(|member| member.id).collect()
    }

    /// Returns the members to call. The most informative come first, because only [`MEMBERS_MAX`] are called.
    fn sources(&self) -> Vec<NodeId> {
        let measured = self.measured();
        let mut sources: Vec<_> = self.reachable().collect();

        sources.sort_by_key(|member| (member.role != Role::Voter, !measured.contains(&member.id)));
        sources.iter().map(|member| member.id).collect()
    }

    /// Returns a member's paths, broken ones first, or `None` if it sent no report.
    fn paths_from<'a>(&'a self, from: &'a Member, is_measured: bool, reports: &Reports) -> Option<Vec<MapPath<'a>>> {
        let report = reports.get(&from.id)?;

        // A member that runs no pods never responds to a data plane, and that is no fault.
        let runs_pods = |id: &NodeId| reports.get(id).is_some_and(|peer| peer.dataplane.is_some());
        let unreachable = report.dataplane.iter().flat_map(|view| &view.unreachable);
        let broken: BTreeSet<NodeId> = unreachable.copied().filter(runs_pods).collect();

        let mut paths = Vec::new();
        for to in broken.iter().filter_map(|id| self.find(*id)) {
            let summary = PathSummary { via: PathKind::Down, ..PathSummary::default() };
            paths.push(MapPath { from: &from.name, to: &to.name, traffic: Traffic::Pods, summary });
        }

        for reported in report.paths.iter().filter(|reported| is_measured || !reported.is_direct()) {
            let Some(to) = self.find(reported.to) else { continue };
            if reported.traffic == Traffic::Pods && broken.contains(&to.id) {
                continue;
            }

            let summary = paths::summarize(from, to, &reported.path, |id| self.find(id));
            paths.push(MapPath { from: &from.name, to: &to.name, traffic: reported.traffic, summary });
        }
        Some(paths)
    }

    fn addresses(&self, reports: &Reports) -> Vec<MapAddress<'_>> {
        let mut addresses = Vec::new();
        for member in self.reachable() {
            let Some(view) = reports.get(&member.id).and_then(|report| report.dataplane.as_ref()) else { continue };

            let announced = view.announced.iter().take(ADDRESSES_MAX);
            addresses.extend(announced.map(|address| MapAddress { address: *address, node: &member.name }));
        }
        addresses
    }

    /// Builds the map from the responses of the [`Self::sources`] that responded.
    fn map(&self, leader: Option<NodeId>, reports: &Reports) -> NetworkMap<'_> {
        let measured = self.measured();
        let mut by_member = Vec::new();
        let mut missing = Vec::new();
        for from in self.reachable() {
            match self.paths_from(from, measured.contains(&from.id), reports) {
                None => missing.push(from.name.as_str()),
                Some(paths) if paths.is_empty() => {}
                Some(paths) => by_member.push((from.name.as_str(), paths)),
            }
        }

        let share = REPORT_PATHS_MAX.min(PATHS_MAX / by_member.len().max(1));
        let mut paths = Vec::new();
        let mut truncated = Vec::new();
        for (name, member_paths) in by_member {
            if member_paths.len() > share {
                truncated.push(name);
            }
            paths.extend(member_paths.into_iter().take(share));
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
            addresses: self.addresses(reports),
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

#[derive(Debug)]
struct CachedMap {
    built: Instant,
    /// The members that were reachable. A change is shown at once.
    live: BTreeSet<NodeId>,
    json: Bytes,
}

/// The latest map.
#[derive(Debug, Default)]
pub(crate) struct MapCache(Mutex<Option<CachedMap>>);

impl MapCache {
    /// Returns a recent map as JSON. Concurrent callers wait for the same one.
    pub(crate) async fn get(&self, handles: &Handles, store: &Store) -> Bytes {
        let mut cached = self.0.lock().await;
        let before = MemberList::of(&handles.members);
        if let Some(map) = cached.as_ref().filter(|map| map.built.elapsed() < CACHE_TIME && map.live == before.live) {
            return map.json.clone();
        }

        let reports = gather(handles, before.sources()).await;

        // A member may have died while it was called.
        let members = MemberList::of(&handles.members);
        let map = members.map(store.raft.status().leader, &reports);
        let json = Bytes::from(serde_json::to_vec(&map).expect("the map has string keys and finite numbers"));

        *cached = Some(CachedMap { built: Instant::now(), live: before.live, json: json.clone() });
        json
    }
}

/// Returns the reports of the members that respond in time.
async fn gather(handles: &Handles, sources: Vec<NodeId>) -> Reports {
    let deadline = Instant::now() + GATHER_TIMEOUT;
    let call = |id| async move { (id, request_while_reachable(handles, id).await) }.boxed();
    let calls: Vec<BoxFuture<'_, _>> = sources.into_iter().take(MEMBERS_MAX).map(call).collect();
    let mut responses = stream::iter(calls).buffer_unordered(CONCURRENCY);

    let mut reports = BTreeMap::new();
    while let Ok(Some((id, response))) = timeout_at(deadline, responses.next()).await {
        if let Some(report) = response {
            reports.insert(id, report);
        }
    }
    reports
}

/// Requests a member's report. Returns `None` if the call fails or the member becomes unreachable, so that the call
/// does not delay the map that shows its failure.
async fn request_while_reachable(handles: &Handles, member: NodeId) -> Option<MemberReport> {
    let mut live = handles.members.liveness.live();

    tokio::select! {
        report = report::request(handles, member) => report.ok(),
        () = live.wait_for(|live| !live.contains(&member)).map(drop) => None,
    }
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};
    use net_cluster::router::{Path, Via};

    use super::report::ReportedPath;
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

    fn relayed_to(peers: impl IntoIterator<Item = u64>) -> MemberReport {
        MemberReport { paths: peers.into_iter().map(relayed).collect(), dataplane: None }
    }

    #[test]
    fn calls_closed_members_and_one_open_member_per_site_first() {
        let closed = json!({ "barrier": "nat", "site": "home" });
        let mut members = members(&[json!({}), json!({}), json!({ "site": "far" }), closed.clone(), closed]);
        members.live.remove(&NodeId(5));
        assert_eq!(members.sources(), [2, 3, 4, 1].map(NodeId));
    }

    #[test]
    fn map_names_members_drops_unknown_ones_and_warns_about_missing_reports() {
        let members =
            members(&[json!({}), json!({ "barrier": "nat", "site": "a" }), json!({ "barrier": "strictNat" })]);
        let reports = BTreeMap::from([(NodeId(1), MemberReport::default()), (NodeId(2), relayed_to([3, 9]))]);
        let mut map = api_json::to_value(members.map(Some(NodeId(1)), &reports)).unwrap();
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
    fn lan_shows_relayed_and_broken_paths_and_the_addresses_of_reachable_members() {
        let mut members = members(&vec![json!({}); 4]);
        members.live.remove(&NodeId(4));

        let report = |unreachable: &[NodeId], address: &str| {
            let stored = json!({ "paths": [], "dataplane": { "unreachable": unreachable, "announced": [address] } });
            api_json::from_value::<MemberReport>(stored).unwrap()
        };
        // The third member has no data plane.
        let reports = BTreeMap::from([
            (NodeId(1), report(&[NodeId(2), NodeId(3)], "192.0.2.1")),
            (NodeId(2), report(&[], "192.0.2.2")),
            (NodeId(3), relayed_to([2])),
            (NodeId(4), report(&[], "192.0.2.4")),
        ]);
        let map = members.map(None, &reports);

        let paths: Vec<_> = map.paths.iter().map(|path| (path.from, path.to, path.summary.via)).collect();
        assert_eq!(paths, [("n1", "n2", PathKind::Down), ("n3", "n2", PathKind::Relay)]);

        let addresses = json!([{ "address": "192.0.2.1", "node": "n1" }, { "address": "192.0.2.2", "node": "n2" }]);
        assert_eq!(api_json::to_value(&map.addresses).unwrap(), addresses);
    }

    #[test]
    fn map_size_is_bounded() {
        let members = members(&vec![json!({ "barrier": "nat" }); 128]);
        let map = members.map(None, &(1..=128).map(|id| (NodeId(id), relayed_to(1..=128))).collect());
        assert_eq!(map.paths.len(), PATHS_MAX);
        assert_eq!(map.warnings, ["the paths of n1, n2, n3, n4, n5 and 123 more are shown in part"]);
    }
}
