//! Checks for clusters that span NATs and firewalls: this node's kind of NAT, and the cluster's relays.

use admin_protocol::status::{MemberStatus, Status};
use membership_types::reachability::Barrier;

use super::diagnostics::Diagnostics;
use super::{Check, CheckResult, fail, ok, warn};

/// The checks, in output order.
pub(super) const CHECKS: &[Check<Diagnostics>] = &[
    Check { name: "nat", evaluate: |diagnostics| nat(&diagnostics.status) },
    Check { name: "relays", evaluate: |diagnostics| relays(&diagnostics.status) },
];

/// How to get a relay.
const ADD_RELAY_FIX: &str =
    "add a member with a public address, or forward UDP and TCP ports 7443 and 7444 to a member";

/// Describes what lies between this node and the other members. Returns `None` on a plain network.
fn nat(status: &Status) -> Option<CheckResult> {
    let own = &status.members.iter().find(|member| member.id == status.id)?.reachability;
    let Some(barrier) = own.barrier else {
        return match own.public.first() {
            Some(public) => ok(format!("behind a NAT that maps {public} to this node, so other members can dial it")),
            None if status.members.iter().any(MemberStatus::is_closed) => ok("none; other members can dial this node"),
            None => None,
        };
    };

    let relays = status.members.iter().filter(|member| member.relay).count();
    match barrier {
        Barrier::Nat if relays < 2 => ok("behind a NAT; detecting whether it is strict needs two relays"),
        Barrier::Nat | Barrier::Firewall => ok(format!("behind {barrier}; direct paths need hole punching")),
        Barrier::StrictNat => warn(
            format!("behind {barrier}, which defeats hole punching; traffic with members behind other NATs is relayed"),
            "for direct paths, forward UDP ports 7443 and 7444 to this node, or enable IPv6 at both sites",
        ),
        Barrier::UdpBlocked => warn(
            format!("behind {barrier}; traffic with other sites uses TCP to a relay, which is slower"),
            "allow outgoing UDP from this node",
        ),
    }
}

/// Checks that the members behind a NAT or firewall have two reachable relays. Returns `None` if there are no such
/// members.
fn relays(status: &Status) -> Option<CheckResult> {
    let closed = status.members.iter().filter(|member| member.is_closed()).count();
    if closed == 0 {
        return None;
    }

    let names = |is_reachable: bool| -> Vec<&str> {
        let relays = status.members.iter().filter(|member| member.relay && member.reachable == is_reachable);
        relays.map(|member| member.name.as_str()).collect()
    };
    let up = names(true);
    let down = names(false);

    let fix = match down.first() {
        Some(relay) => format!("start mesh on {relay}, and open its UDP and TCP ports 7443 and 7444"),
        None => match status.members.iter().find(|member| !member.is_closed() && !member.relay) {
            Some(member) => format!("set relay.enabled to true on {}", member.name),
            None => ADD_RELAY_FIX.to_owned(),
        },
    };

    let needing = format!("{closed} of {} members are behind a NAT or firewall", status.members.len());
    match up.as_slice() {
        [] if closed == status.members.len() => fail("no member can be dialed from outside its own network", fix),
        [] => fail(format!("{needing}, and no relay is reachable"), fix),
        [relay] => warn(format!("{needing}, and {relay} is their only relay"), fix),
        _ => ok(format!("{needing}; {} relays are reachable", up.len())),
    }
}
