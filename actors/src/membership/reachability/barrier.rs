//! Decides whether this node is open, by asking members outside its subnet to dial it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::future::join_all;
use membership::Member;
use membership::reachability::{Barrier, is_private};
use net_cluster::dial_back::{self, Outcome};
use net_cluster::router::{Via, is_on_link};
use tokio::time::sleep;

use super::Measured;
use crate::context::Context;
use crate::context::feed::Feed;

/// The number of members that are asked.
const CHECKERS: usize = 3;

/// Pause before an open node confirms that it is closed. It outlasts the callee's rate limit.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);

/// What blocks other members, and the public addresses that are mapped to this node.
type Verdict = (Option<Barrier>, Vec<SocketAddr>);

/// Returns the members to ask. Those with a public address come first, because they see this node as most others do.
pub(super) fn checkers<'a>(context: &Context, feed: &'a Feed, own: &Member) -> Vec<&'a Member> {
    let networks = context.endpoint.router().local_networks();
    let is_translated = |member: &Member| member.is_closed() || !member.reachability.public.is_empty();
    // Across NATs, a member in a subnet with the same number may still be far away.
    let may_be_far = |member: &Member| {
        is_translated(own)
            || is_translated(member)
            || !member.addresses.iter().any(|address| is_on_link(*address, &networks))
    };
    let others = feed.members.iter().map(AsRef::as_ref).filter(|member: &&Member| member.id != own.id);
    let mut checkers: Vec<&Member> = others.filter(|member| !member.is_closed() && may_be_far(member)).collect();
    let is_down = |member: &Member| context.liveness.unreachable_for(member.id).is_some();
    checkers
        .sort_by_cached_key(|member| (member.public_addresses().is_empty(), is_down(member), member.id.0 ^ own.id.0));
    checkers.truncate(CHECKERS);
    checkers
}

/// Returns the recorded verdict unless the members that respond show another.
pub(super) async fn measure(context: &Context, feed: &Feed, own: &Member) -> Measured<Verdict> {
    let checkers = checkers(context, feed, own);
    let recorded = (own.reachability.barrier, own.reachability.public.clone());
    let ask = async || {
        let call = async |member: &&Member| {
            Some((!member.public_addresses().is_empty(), dial_back::call(&context.endpoint, member.id).await?))
        };
        let outcomes: Vec<_> = join_all(checkers.iter().map(call)).await.into_iter().flatten().collect();
        let verdict = decide(own, &outcomes, outcomes.len() == checkers.len(), &observe(context, feed));
        // After a move, the node is reached at a local address that its record does not have yet. Nothing maps that.
        verdict.filter(|(_, mapped)| !mapped.iter().any(|address| net_cluster::host::is_local(address.ip())))
    };
    let mut verdict = ask().await;
    if !own.is_closed() && verdict.as_ref().is_some_and(|(barrier, _)| barrier.is_some()) {
        sleep(CONFIRM_AFTER).await;
        verdict = ask().await;
    }
    Measured { is_complete: verdict.is_some() || checkers.is_empty(), value: verdict.unwrap_or(recorded) }
}

/// What this node's links to relays show.
#[derive(Debug, Default)]
struct Observations {
    /// This node's addresses as relays with a public address see them.
    addresses: BTreeSet<SocketAddr>,
    uses_tcp: bool,
}

fn observe(context: &Context, feed: &Feed) -> Observations {
    let router = context.endpoint.router();
    let is_public = |id| feed.member(id).is_some_and(|member| !member.public_addresses().is_empty());
    let observed =
        router.observations(Instant::now()).into_iter().filter(|(id, at)| is_public(*id) && !is_private(at.ip()));
    let uses_tcp = router.paths().values().any(|path| matches!(path.via, Via::Tcp(_)) && path.round_trip.is_some());
    Observations { addresses: observed.map(|(_, address)| address).collect(), uses_tcp }
}

/// Decides from the responses, each with whether its sender has a public address. Returns `None` if they prove nothing.
fn decide(own: &Member, outcomes: &[(bool, Outcome)], all_responded: bool, seen: &Observations) -> Option<Verdict> {
    let outside = outcomes.iter().filter(|(_, outcome)| !outcome.is_neighbor);
    let has_public = outside.clone().any(|(is_public, _)| *is_public);
    let counted: Vec<&Outcome> =
        outside.filter(|(is_public, _)| *is_public == has_public).map(|(_, outcome)| outcome).collect();
    if counted.is_empty() {
        // Every open member is a neighbor, so there is nothing to be closed to.
        return (all_responded && !outcomes.is_empty()).then(|| (None, own.reachability.public.clone()));
    }
    let reached: Vec<SocketAddr> = counted.iter().flat_map(|outcome| &outcome.reached).copied().collect();
    if reached.iter().any(|address| own.addresses.contains(address)) {
        // A member on the same private network cannot tell whether the mapped address still works.
        return Some((None, own.reachability.public.iter().copied().filter(|_| !has_public).collect()));
    }
    if let Some(mapped) = reached.first() {
        return Some((None, vec![*mapped]));
    }
    // A member that is itself on a private network may be the one that cannot get out, or not hairpin.
    if !has_public && !own.public_addresses().is_empty() {
        return all_responded.then(|| (None, own.reachability.public.clone()));
    }
    let mut sources = counted.iter().filter_map(|outcome| outcome.observed).peekable();
    let is_untranslated =
        sources.peek().is_some() && sources.all(|at| own.addresses.iter().any(|own| own.ip() == at.ip()));
    let varies =
        |at: &SocketAddr| seen.addresses.iter().any(|other| other.ip() == at.ip() && other.port() != at.port());
    let barrier = match () {
        () if seen.uses_tcp && seen.addresses.is_empty() => Barrier::UdpBlocked,
        () if is_untranslated => Barrier::Firewall,
        () if seen.addresses.iter().any(varies) => Barrier::StrictNat,
        () => Barrier::Nat,
    };
    Some((Some(barrier), Vec::new()))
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
            "id": "0000000000000001", "name": "n", "key": membership::KeyFingerprint([1; 32]),
            "addresses": [OWN], "apiAddresses": [], "role": membership::Role::Worker,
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
        let closed = |barrier| Some((Some(barrier), Vec::new()));
        let rows = [
            ("routed", vec![(false, saw(OWN, &[OWN]))], true, ports(&[]), Some((None, vec![]))),
            ("forwarded", vec![(true, saw(MAPPED, &[MAPPED]))], true, ports(&[]), Some((None, vec![at(MAPPED)]))),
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
            ("one LAN", vec![(true, neighbor.clone())], true, ports(&[]), Some((None, vec![]))),
            ("the outside member is down", vec![(true, neighbor)], false, ports(&[]), None),
        ];
        for (what, outcomes, all_responded, seen, expected) in rows {
            assert_eq!(decide(&own, &outcomes, all_responded, &seen), expected, "{what}");
        }
    }
}
