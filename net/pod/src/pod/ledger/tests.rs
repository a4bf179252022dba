//! Tests of leases, and a model in which no reference may ever reach a wrong pod.

use proptest::prelude::*;

use super::*;
use crate::pod::references::{References, Survey};

const PEER: NodeId = NodeId(2);

fn pools() -> [Pool; 2] {
    ["10.42.1.0/29", "fd00::/64"].map(|range| Pool::new(range.parse().unwrap()))
}

fn ips(text: &str) -> Vec<IpAddr> {
    text.split_whitespace().map(|address| address.parse().unwrap()).collect()
}

fn pods(rows: &[(&str, &str)]) -> PodAddresses {
    rows.iter().map(|(uid, addresses)| ((*uid).to_owned(), ips(addresses))).collect()
}

#[test]
fn pod_keeps_its_address_and_gains_an_added_family() {
    let mut ledger = Ledger::default();

    assert_eq!(ledger.lease(&pools()[..1], "a").unwrap(), ips("10.42.1.2"));
    assert_eq!(ledger.lease(&pools(), "b").unwrap(), ips("10.42.1.3 fd00::2"));
    assert_eq!(ledger.lease(&pools(), "a").unwrap(), ips("10.42.1.2 fd00::3"));
}

#[test]
fn released_address_waits_for_a_survey_and_a_fenced_one_comes_last() {
    let pools = pools();
    let mut ledger = Ledger::default();
    for uid in ["a", "b", "c", "d", "e"] {
        ledger.lease(&pools, uid).unwrap();
    }
    assert!(matches!(ledger.lease(&pools, "f"), Err(PodNetworkError::Exhausted { .. })));
    assert!(!ledger.is_running_low(&pools), "a survey cannot free anything");

    ledger.release(&pools, |uid| uid < "c");
    assert!(matches!(ledger.lease(&pools, "f"), Err(PodNetworkError::Quarantined { .. })));
    assert!(ledger.is_running_low(&pools));

    ledger.quarantined.clear();
    ledger.fences.insert(PEER, ips("10.42.1.2").into_iter().collect());
    assert_eq!(ledger.lease(&pools, "f").unwrap(), ips("10.42.1.3 fd00::7"));
    assert_eq!(ledger.lease(&pools, "g").unwrap(), ips("10.42.1.2 fd00::8"));
}

#[test]
fn missing_or_outdated_ledger_is_rebuilt_from_undisputed_addresses() {
    let attached = pods(&[("running", "10.42.1.2")]);
    let reported = pods(&[
        ("stopped", "10.42.1.3 fd00::3"),
        ("displaced", "10.42.1.2"),
        ("twin-1", "10.42.1.4"),
        ("twin-2", "10.42.1.4"),
        ("foreign", "10.42.9.2 10.42.1.1"),
    ]);
    let outdated = Ledger { leases: pods(&[("stopped", "10.42.1.6")]), ..Ledger::default() };

    for stored in [None, Some(outdated)] {
        let ledger = Ledger::recover(stored, &pools(), &attached, &reported, 7);

        assert_eq!(ledger.lease_of("stopped"), ips("10.42.1.3 fd00::3"));
        assert_eq!(ledger.leases.values().flatten().count(), 3);
        assert_eq!(Vec::from_iter(ledger.quarantined.clone()), ips("10.42.1.4 10.42.1.5 10.42.1.6"));
        assert_eq!(Ledger::recover(Some(ledger.clone()), &pools(), &attached, &reported, 8), ledger);
    }
}

#[derive(Clone, Copy, Debug)]
enum Event {
    StartPod,
    EndPod(prop::sample::Index),
    SyncOwnNode,
    SyncPeer,
    Survey { peer_responds: bool },
    PowerCut { loses_file: bool },
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => Just(Event::StartPod),
        3 => any::<prop::sample::Index>().prop_map(Event::EndPod),
        2 => Just(Event::SyncOwnNode),
        1 => Just(Event::SyncPeer),
        3 => any::<bool>().prop_map(|peer_responds| Event::Survey { peer_responds }),
        1 => any::<bool>().prop_map(|loses_file| Event::PowerCut { loses_file }),
    ]
}

/// One node, and a peer whose view of it can be arbitrarily old.
#[derive(Default)]
struct Model {
    ledger: Ledger,
    on_disk: Ledger,
    running: PodAddresses,
    own_view: References,
    peer_view: References,
}

impl Model {
    fn current_view(&self) -> References {
        let mut view = References::new();
        for (uid, addresses) in &self.running {
            view.extend(addresses.iter().map(|address| (*address, BTreeSet::from([uid.clone()]))));
        }
        view
    }

    fn apply(&mut self, event: Event, step: u32) {
        match event {
            Event::StartPod => {
                if let Ok(addresses) = self.ledger.lease(&pools(), &step.to_string()) {
                    self.on_disk = self.ledger.clone();
                    self.running.insert(step.to_string(), addresses);
                }
            }
            Event::EndPod(index) => {
                let ended = self.running.keys().nth(index.index(self.running.len().max(1))).cloned();
                self.running.remove(&ended.unwrap_or_default());
                self.ledger.release(&pools(), |uid| !self.running.contains_key(uid));
            }
            Event::SyncOwnNode => self.own_view = self.current_view(),
            Event::SyncPeer => self.peer_view = self.current_view(),
            Event::Survey { peer_responds } => {
                let mut survey = Survey::new(&self.ledger.quarantined, self.ledger.fences.clone(), &self.own_view);
                survey.record(PEER, peer_responds.then_some(&self.peer_view));
                survey.apply(&mut self.ledger);
            }
            Event::PowerCut { loses_file } => {
                // The fences of running pods cannot be rebuilt, which the manual states as a limit.
                let current = self.current_view();
                let has_fenced_pod =
                    self.on_disk.fences.values().flatten().any(|address| current.contains_key(address));
                let stored = (!loses_file || has_fenced_pod).then(|| self.on_disk.clone());

                self.ledger = Ledger::recover(stored, &pools(), &PodAddresses::new(), &self.running, step);
                self.on_disk = self.ledger.clone();
            }
        }
    }

    fn check(&mut self) {
        for (uid, addresses) in &self.running {
            assert_eq!(self.ledger.lease(&pools(), uid).unwrap(), *addresses, "pod {uid} changed its address");

            for address in addresses {
                let is_right = |view: &References| view.get(address).is_none_or(|pods| pods.contains(uid));
                let is_fenced = self.ledger.fences.get(&PEER).is_some_and(|fenced| fenced.contains(address));

                assert!(is_right(&self.own_view), "the node mistakes {address}");
                assert!(is_right(&self.peer_view) || is_fenced, "the peer mistakes {address}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn no_reference_reaches_a_wrong_pod_and_fences_end(events in prop::collection::vec(event(), 0..100)) {
        let recovery = [Event::SyncOwnNode, Event::SyncPeer, Event::Survey { peer_responds: true }];

        let mut model = Model::default();
        for (event, step) in events.into_iter().chain(recovery).zip(0..) {
            model.apply(event, step);
            model.check();
        }

        prop_assert!(model.ledger.fences.is_empty() && model.ledger.quarantined.is_empty());
    }
}
