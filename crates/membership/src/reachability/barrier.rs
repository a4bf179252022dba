//! Decides whether this node is open, by asking members outside its subnet to dial it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::future::join_all;
use membership_core::Member;
use membership_core::reachability::{Barrier, is_private};
use net_cluster::Endpoint;
use net_cluster::dial_back::{self, Outcome};
use net_cluster::router::{Via, is_on_link};
use node_base::handles::Members;
use node_base::handles::feed::Feed;
use tokio::time::sleep;

use super::Measured;

/// The number of members that are asked.
const CHECKERS: usize = 3;

/// Pause before an open node confirms that it is closed. It outlasts the callee's rate limit.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);

/// Whether and where other members can dial this node.
#[derive(Debug, PartialEq)]
pub(super) struct Verdict {
    /// What blocks other members, or `None` if this node is open.
    pub(super) barrier: Option<Barrier>,
    /// The public addresses that are mapped to this node.
    pub(super) public: Vec<SocketAddr>,
}

impl Verdict {
    fn open(public: Vec<SocketAddr>) -> Self {
        Self { barrier: None, public }
    }

    fn closed(barrier: Barrier) -> Self {
        Self { barrier: Some(barrier), public: Vec::new() }
    }
}

/// One checker's attempt to dial this node.
struct DialBack {
    /// Whether the checker has a public address.
    is_public: bool,
    outcome: Outcome,
}

/// Returns the members to ask. Those with a public address come first, because they see this node as most others do.
pub(super) fn checkers<'a>(members: &Members, endpoint: &Endpoint, feed: &'a Feed, local: &Member) -> Vec<&'a Member> {
    let networks = endpoint.router().local_networks();
    let is_translated = |member: &Member| member.is_closed() || !member.reachability.public.is_empty();
    // Across NATs, a member in a subnet with the same number may still be far away.
    let may_be_far = |member: &Member| {
        is_translated(local)
            || is_translated(member)
            || !member.addresses.iter().any(|address| is_on_link(*address, &networks))
    };

    let others = feed.members.iter().map(AsRef::as_ref).filter(|member: &&Member| member.id != local.id);
    let mut checkers: Vec<&Member> = others.filter(|member| !member.is_closed() && may_be_far(member)).collect();

    // The XOR gives each node another order, which spreads the work.
    let is_down = |member: &Member| members.liveness.unreachable_for(member.id).is_some();
    checkers
        .sort_by_cached_key(|member| (member.public_addresses().is_empty(), is_down(member), member.id.0 ^ local.id.0));
    checkers.truncate(CHECKERS);
    checkers
}

/// Returns the recorded verdict unless the members that respond show another.
pub(super) async fn measure(members: &Members, endpoint: &Endpoint, feed: &Feed, local: &Member) -> Measured<Verdict> {
    let checkers = checkers(members, endpoint, feed, local);
    let mut verdict = measure_once(endpoint, feed, local, &checkers).await;

    // A closed node depends on relays, so one round of failed dials is not enough to record that.
    let is_newly_closed = !local.is_closed() && verdict.as_ref().is_some_and(|verdict| verdict.barrier.is_some());
    if is_newly_closed {
        sleep(CONFIRM_AFTER).await;
        verdict = measure_once(endpoint, feed, local, &checkers).await;
    }

    let recorded = Verdict { barrier: local.reachability.barrier, public: local.reachability.public.clone() };
    Measured { is_complete: verdict.is_some() || checkers.is_empty(), value: verdict.unwrap_or(recorded) }
}

/// Asks each checker to dial this node. Returns `None` if the responses prove nothing.
async fn measure_once(endpoint: &Endpoint, feed: &Feed, local: &Member, checkers: &[&Member]) -> Option<Verdict> {
    let call = async |checker: &&Member| {
        let outcome = dial_back::call(endpoint, checker.id).await?;
        Some(DialBack { is_public: !checker.public_addresses().is_empty(), outcome })
    };
    let responses: Vec<_> = join_all(checkers.iter().map(call)).await.into_iter().flatten().collect();

    let all_responded = responses.len() == checkers.len();
    let verdict = decide(local, &responses, all_responded, &observe(endpoint, feed))?;

    // After a move, the node is reached at a local address that its record does not have yet. Nothing maps that.
    if verdict.public.iter().any(|address| net_cluster::host::is_local(address.ip())) {
        return None;
    }
    Some(verdict)
}

/// What this node's links to relays show.
#[derive(Debug, Default)]
struct Observations {
    /// This node's addresses as relays with a public address see them.
    addresses: BTreeSet<SocketAddr>,
    uses_tcp: bool,
}

fn observe(endpoint: &Endpoint, feed: &Feed) -> Observations {
    let router = endpoint.router();
    let is_public = |id| feed.member(id).is_some_and(|member| !member.public_addresses().is_empty());

    let mut addresses = BTreeSet::new();
    for (relay, address) in router.observations(Instant::now()) {
        if is_public(relay) && !is_private(address.ip()) {
            addresses.insert(address);
        }
    }

    let uses_tcp = router.paths().values().any(|path| matches!(path.via, Via::Tcp(_)) && path.round_trip.is_some());
    Observations { addresses, uses_tcp }
}

/// Derives a verdict from the checkers' attempts to dial this node. Checkers in its own subnet are ignored, and so are
/// those without a public address if any other has one. Returns `None` if the responses prove nothing.
fn decide(local: &Member, responses: &[DialBack], all_responded: bool, observations: &Observations) -> Option<Verdict> {
    let open_as_recorded = || Verdict::open(local.reachability.public.clone());

    let mut outside: Vec<_> = responses.iter().filter(|response| !response.outcome.is_neighbor).collect();
    if outside.is_empty() {
        // Every open member is a neighbor, so there is nothing to be closed to.
        return (all_responded && !responses.is_empty()).then(open_as_recorded);
    }

    let has_public = outside.iter().any(|response| response.is_public);
    if has_public {
        outside.retain(|response| response.is_public);
    }

    let reached: Vec<SocketAddr> = outside.iter().flat_map(|response| &response.outcome.reached).copied().collect();
    if reached.iter().any(|address| local.addresses.contains(address)) {
        // A member on the same private network cannot tell whether the mapped address still works.
        return Some(if has_public { Verdict::open(Vec::new()) } else { open_as_recorded() });
    }
    if let Some(mapped) = reached.first() {
        return Some(Verdict::open(vec![*mapped]));
    }

    // A member that is itself on a private network may be the one that cannot get out, or not hairpin.
    if !has_public && !local.public_addresses().is_empty() {
        return all_responded.then(open_as_recorded);
    }

    let sources: Vec<_> = outside.iter().filter_map(|response| response.outcome.observed).collect();
    Some(Verdict::closed(classify(local, &sources, observations)))
}

/// Returns the barrier of a node that no checker has reached. `sources` are its addresses as the checkers see them.
fn classify(local: &Member, sources: &[SocketAddr], observations: &Observations) -> Barrier {
    if observations.uses_tcp && observations.addresses.is_empty() {
        return Barrier::UdpBlocked;
    }

    let is_untranslated = |source: &SocketAddr| local.addresses.iter().any(|address| address.ip() == source.ip());
    if !sources.is_empty() && sources.iter().all(is_untranslated) {
        return Barrier::Firewall;
    }

    // A strict NAT maps another port for each destination.
    let has_other_port = |address: &SocketAddr| {
        observations.addresses.iter().any(|other| other.ip() == address.ip() && other.port() != address.port())
    };
    if observations.addresses.iter().any(has_other_port) { Barrier::StrictNat } else { Barrier::Nat }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> SocketAddr {
        address.parse().unwrap()
    }

    #[test]
    fn classifies_the_network() {
        const OWN: &str = "192.168.1.2:7443";
        const MAPPED: &str = "203.0.113.1:7443";
        let own: Member = api_json::from_value(api_json::json!({
            "id": "0000000000000001", "name": "n", "key": membership_core::KeyFingerprint([1; 32]),
            "addresses": [OWN], "apiAddresses": [], "role": membership_core::Role::Worker,
        }))
        .unwrap();
        let saw = |observed: &str, reached: &[&str]| Outcome {
            observed: Some(at(observed)),
            is_neighbor: false,
            reached: reached.iter().map(|one| at(one)).collect(),
        };
        let neighbor = Outcome { is_neighbor: true, ..Outcome::default() };
        let ports = |addresses: &[&str]| Observations {
            addresses: addresses.iter().map(|one| at(one)).collect(),
            uses_tcp: false,
        };
        let closed = |barrier| Some(Verdict::closed(barrier));
        let rows = [
            ("routed", vec![(false, saw(OWN, &[OWN]))], true, ports(&[]), Some(Verdict::open(vec![]))),
            (
                "forwarded",
                vec![(true, saw(MAPPED, &[MAPPED]))],
                true,
                ports(&[]),
                Some(Verdict::open(vec![at(MAPPED)])),
            ),
            (
                "home",
                vec![(true, saw(MAPPED, &[])), (false, saw(OWN, &[OWN]))],
                true,
                ports(&[MAPPED]),
                closed(Barrier::Nat),
            ),
            (
                "strict",
                vec![(true, saw(MAPPED, &[]))],
                true,
                ports(&[MAPPED, "203.0.113.1:9"]),
                closed(Barrier::StrictNat),
            ),
            ("firewall", vec![(false, saw(OWN, &[]))], true, ports(&[]), closed(Barrier::Firewall)),
            (
                "no UDP",
                vec![(true, saw(MAPPED, &[]))],
                true,
                Observations { uses_tcp: true, ..ports(&[]) },
                closed(Barrier::UdpBlocked),
            ),
            ("one LAN", vec![(true, neighbor.clone())], true, ports(&[]), Some(Verdict::open(vec![]))),
            ("the outside member is down", vec![(true, neighbor)], false, ports(&[]), None),
        ];
        for (what, outcomes, all_responded, seen, expected) in rows {
            let responses: Vec<_> =
                outcomes.into_iter().map(|(is_public, outcome)| DialBack { is_public, outcome }).collect();
            assert_eq!(decide(&own, &responses, all_responded, &seen), expected, "{what}");
        }
    }
}
