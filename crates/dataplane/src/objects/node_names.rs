//! Sends the nodes' names and addresses to the data plane's DNS server. They are a `Network` object in a namespace of
//! its own, which older releases ignore.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use membership_core::VoterPreference;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::dataplane::{DataplaneCommand, ObjectKind};
use net_pod::pod::overlay_address;
use node_base::handles::feed::Feed;

/// The addresses of each node, by name.
pub type NodeNames = BTreeMap<String, Vec<IpAddr>>;

/// Returns the name under which the nodes' names are sent.
pub fn object() -> ObjectRef {
    ObjectRef { kind: ObjectKind::Network, namespace: "dns".into(), name: "nodes".into() }
}

pub(crate) fn message(feed: Option<&Feed>) -> DataplaneCommand {
    DataplaneCommand::Object { object: object(), json: feed.and_then(|feed| serde_json::to_vec(&names(feed)).ok()) }
}

/// Returns the first address of each IP family for every member whose name is published.
fn names(feed: &Feed) -> NodeNames {
    let layout = feed.layout();

    let mut names = NodeNames::new();
    for member in feed.members.iter().filter(|member| is_published(&member.name, member.voter)) {
        // As for the InternalIP: pods at other sites cannot reach a hidden member's own address.
        let addresses: Vec<IpAddr> = if layout.hides(member) {
            member.pod_ranges.iter().copied().filter_map(overlay_address).collect()
        } else {
            member.addresses.iter().map(SocketAddr::ip).collect()
        };

        let preferred = [IpAddr::is_ipv4, IpAddr::is_ipv6].map(|family| addresses.iter().copied().find(family));
        names.insert(member.name.clone(), preferred.into_iter().flatten().collect());
    }
    names
}

/// Returns whether DNS serves this member's name. A worker-only member is not trusted, but chooses its own name. It
/// must not take over a domain for all pods.
fn is_published(name: &str, voter: VoterPreference) -> bool {
    name != "localhost" && (voter != VoterPreference::Barred || !name.contains('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_cannot_take_over_a_domain() {
        for (name, voter, expected) in [
            ("pi", VoterPreference::Barred, true),
            ("example.com", VoterPreference::Barred, false),
            ("example.com", VoterPreference::default(), true),
            ("localhost", VoterPreference::default(), false),
        ] {
            assert_eq!(is_published(name, voter), expected, "{name} {voter:?}");
        }
    }
}
