//! What a join request's [`Arrival`], the connection that it came over, reveals about NATs. The member's own checks
//! refine that later.

use membership_core::reachability::{Barrier, is_private};
use membership_core::{Member, NodeId, features, keys, member};
use net_cluster::admit::Arrival;
use net_cluster::wire::JoinRequest;
use store::{Command, Guard, Revision, View};

/// Returns what keeps members from dialing the joining node, if its request shows anything.
pub(super) fn barrier(request: &JoinRequest, arrival: &Arrival) -> Option<Barrier> {
    let observed = arrival.from.ip();

    // On one machine, a forwarder or an overloaded member can have the same effects.
    if observed.is_loopback() {
        return None;
    }
    if arrival.over_tcp {
        return Some(Barrier::UdpBlocked);
    }

    // The operator may have advertised the address that the NAT maps.
    let is_advertised =
        request.addresses.iter().any(|address| address.ip() == observed || address.ip().is_unspecified());
    let is_translated = arrival.details.source.is_some_and(|source| source != observed) && !is_advertised;
    is_translated.then_some(Barrier::Nat)
}

/// Adds to the command that admits `joiner`: its feature level, the public address of the member `entry` that it
/// dialed, and the feature level that those need. `entry` is `None` while some member does not support relays.
pub(super) fn record(view: &View, command: &mut Command, joiner: &Member, arrival: &Arrival, entry: Option<NodeId>) {
    let details = &arrival.details;
    command.ops.push(features::report(joiner.id, details.features));
    if details.features < features::NEWEST {
        // A concurrent write could activate a level that the node lacks.
        command.guards.push(features::unchanged(view));
    }

    // Only a node that could become a voter is trusted to name an address that all members will dial.
    let is_trusted = joiner.voter.may_vote() && !is_private(details.dialed.ip()) && details.dialed.port() != 0;
    let entry_to_update = if is_trusted { entry.and_then(|id| without_public_address(view, id)) } else { None };
    if joiner.is_closed() || entry_to_update.is_some() {
        features::require(view, features::RELAYS, command);
    }

    if let Some((modified, mut member)) = entry_to_update {
        member.reachability.public = vec![details.dialed];
        command.guards.push(Guard::Unchanged(keys::member(member.id), modified));
        command.ops.push(member::put(keys::member(member.id), &member));
    }
}

/// Returns a member and its record's revision, if it accepts connections but has no public address yet.
fn without_public_address(view: &View, id: NodeId) -> Option<(Revision, Member)> {
    let record = view.get(&keys::member(id))?;
    let member: Member = member::decode(record)?;

    if member.is_closed() || !member.public_addresses().is_empty() {
        return None;
    }
    Some((record.modified, member))
}

#[cfg(test)]
mod tests {
    use net_cluster::wire::JoinDetails;
    use net_cluster::{KeyFingerprint, Token};

    use super::*;

    #[test]
    fn detects_translation_and_blocked_udp() {
        let token = Token::create(&KeyFingerprint([1; 32]), &mut rand::rng());
        // The advertised address, the node's source address, the address that the member sees, and whether TCP was used.
        let rows = [
            ("10.0.0.2", "10.0.0.2", "10.0.0.2", false, None),
            ("10.8.0.2", "10.0.0.2", "10.0.0.2", false, None),
            ("10.0.0.2", "10.0.0.2", "203.0.113.2", false, Some(Barrier::Nat)),
            ("203.0.113.2", "10.0.0.2", "203.0.113.2", false, None),
            ("10.0.0.2", "10.0.0.2", "10.0.0.2", true, Some(Barrier::UdpBlocked)),
        ];
        for (advertised, source, seen, over_tcp, expected) in rows {
            let at = |ip: &str| std::net::SocketAddr::new(ip.parse().unwrap(), 7443);
            let details = JoinDetails {
                features: features::NEWEST,
                dialed: at("203.0.113.1"),
                source: Some(at(source).ip()),
                networks: Vec::new(),
            };
            let arrival = Arrival { key: KeyFingerprint([2; 32]), from: at(seen), over_tcp, details };
            assert_eq!(
                barrier(&JoinRequest::new(&token, "n", vec![at(advertised)]), &arrival),
                expected,
                "{advertised} {seen}"
            );
        }
    }
}
