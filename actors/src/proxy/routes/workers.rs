//! Decides which members may serve Ingresses and Gateways, and so receive their TLS keys. See ADR 091.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::kinds::node::NODE;
use apiserver::object;
use membership_core::{Member, VoterPreference, keys};
use net_pod::announce::ServiceAddress;
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use serde::{Deserialize, Serialize};
use store::{Event, Record, Revision, View};

use super::claims::ENFORCED;

/// `true` on a worker's Node lets it serve, and `false` stops it. NodeRestriction keeps a node from setting labels of this domain.
const LABEL: &str = "node-restriction.kubernetes.io/ingress";

/// The workers that may not serve, as sent to every data plane. It is encoded as a route without rules, which older
/// releases ignore.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ExcludedNodes {
    pub(super) excluded_nodes: BTreeSet<String>,
}

impl ExcludedNodes {
    /// Returns its name among the routes.
    pub(crate) fn object() -> ObjectRef {
        ObjectRef { kind: ObjectKind::Route, namespace: String::new(), name: "excluded-nodes".into() }
    }

    /// Keeps these workers from announcing the addresses of Gateways, whose traffic they would drop. `nodes` are all nodes.
    pub(crate) fn restrict(
        &self,
        announced: &mut [ServiceAddress],
        gateways: &BTreeSet<IpAddr>,
        nodes: &BTreeSet<String>,
    ) {
        for service in announced.iter_mut().filter(|service| gateways.contains(&service.address)) {
            let candidates = service.nodes.as_ref().unwrap_or(nodes);
            service.nodes = Some(candidates - &self.excluded_nodes);
        }
    }
}

/// Returns whether a member is sent routes and TLS keys.
pub(super) fn may_serve(view: &View, member: &Member) -> bool {
    // Any other member may become a voter, which holds every Secret.
    if member.voter != VoterPreference::Barred {
        return true;
    }

    let Some(joined) = view.get(&keys::member(member.id)).map(|record| record.created) else { return false };
    let node = view.get(&object::key(&NODE, "", &member.name));
    let label = node.and_then(|node| Some((label(node)?, node.created)));
    worker_may_serve(joined, label, view.get(ENFORCED).map(|record| record.created))
}

/// Decides by the Node's label if it has one. Without it, only a worker that `joined` before ownership was `enforced`
/// may serve. `label` is the value of [`LABEL`], with the revision that created the Node.
fn worker_may_serve(joined: Revision, label: Option<(&str, Revision)>, enforced: Option<Revision>) -> bool {
    match label {
        // An older Node was labelled for the machine that this worker replaced.
        Some((value, registered)) => value == "true" && registered > joined,
        None => enforced.is_none_or(|enforced| joined < enforced),
    }
}

/// Returns whether a Node event changes [`LABEL`].
pub(super) fn is_relabelled(event: &Event) -> bool {
    event.old.as_deref().and_then(label) != event.new.as_deref().and_then(label)
}

fn label(node: &Record) -> Option<&str> {
    node.labels.iter().find(|(name, _)| &**name == LABEL).map(|(_, value)| &**value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excluded_worker_announces_no_gateway_address() {
        let json = r#"{"excludedNodes":["w"]}"#;
        assert_eq!(ingress_core::Source::decode(json.as_bytes()).unwrap(), ingress_core::Source::default());
        let mut announced = [1, 2].map(|last| ServiceAddress::new([192, 0, 2, last].into()));
        let gateways = [announced[0].address].into();
        let nodes = ["a".into(), "w".into()].into();
        serde_json::from_str::<ExcludedNodes>(json).unwrap().restrict(&mut announced, &gateways, &nodes);
        assert_eq!(announced.map(|one| one.nodes), [Some(["a".into()].into()), None]);
    }

    #[test]
    fn new_worker_serves_only_with_label() {
        // The worker joined at revision 10.
        for (label, enforced, expect) in [
            (None, Some(5), false),
            (Some(("true", 11)), Some(5), true),
            (Some(("yes", 11)), Some(5), false),
            (Some(("true", 7)), Some(5), false),
            (None, Some(20), true),
            (None, None, true),
            (Some(("false", 11)), Some(20), false),
        ] {
            let label = label.map(|(value, created)| (value, Revision(created)));
            assert_eq!(worker_may_serve(Revision(10), label, enforced.map(Revision)), expect, "{label:?} {enforced:?}");
        }
    }
}
