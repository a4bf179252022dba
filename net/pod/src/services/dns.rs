//! The rules for the cluster DNS addresses, whose port 53 is redirected to the node's server (ADR 144).

use super::chain::{digit, frontend_key, header};
use super::frontend::Family;
use super::skeleton::{NodeNetwork, TABLE};

/// The port that clients query.
pub const DNS_PORT: u16 = 53;

/// Renders the rules. The rest of the table's static part must come first.
///
/// The addresses are on `lo`, so every rule for "port 53 of any local address" would otherwise match them.
pub(super) fn text(network: &NodeNetwork) -> String {
    let mut lines = vec![format!("chain {TABLE} dns {{ }}")];

    // The first NAT rule that matches wins. Docker, Podman and CNI plugins publish ports at priority -100.
    for hook in ["prerouting", "output"] {
        lines.push(format!("chain {TABLE} dns_{hook} {{ type nat hook {hook} priority -101; }}"));
        lines.push(format!("add rule {TABLE} dns_{hook} jump dns"));
    }

    for address in &network.own_services {
        let family = Family::of(address);
        let to_dns = format!("{} daddr {address}", header(family));
        let lookup = format!("{} vmap @services{}", frontend_key(family, false), digit(family));
        lines.push(format!("add rule {TABLE} dns {to_dns} {lookup}"));

        // NodePorts and host ports do not apply, even while there is no redirect.
        lines.extend(["refused", "services"].map(|chain| format!("insert rule {TABLE} {chain} {to_dns} return")));
    }

    lines.join("\n") + "\n"
}
