//! Tracks pods that have been assigned a node and wait for the volumes or devices of their claims.
//!
//! Such a pod is already counted on its node, so that no other pod takes its resources. The claims' change handlers
//! check whether it can be bound.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use scheduler::Choice;

use super::devices::wait_key;
use super::pending::QueuedPod;

/// How long a pod holds its node while its volumes are provisioned, as upstream.
const BIND_TIMEOUT: Duration = Duration::from_secs(600);

/// A pod that waits for its claims.
#[derive(Clone, Debug)]
pub(super) struct Reservation {
    pub(super) waiting: QueuedPod,
    /// The assigned node.
    pub(super) node: String,
    /// The binding or provisioning decision for each claim.
    pub(super) choices: Vec<Choice>,
    /// Its ResourceClaims, as `namespace/name`.
    pub(super) devices: Vec<String>,
    /// The deadline.
    until: Duration,
}

impl Reservation {
    /// Returns the keys of all claims that the pod waits for.
    fn claims(&self) -> impl Iterator<Item = String> {
        let storage = self.choices.iter().map(|choice| choice.claim().to_owned());
        storage.chain(self.devices.iter().map(|claim| wait_key(claim)))
    }
}

/// The reservations, indexed by pod, claim and deadline.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    pods: HashMap<String, Reservation>,
    /// The pods that wait for each claim.
    by_claim: HashMap<String, BTreeSet<String>>,
    timed: BTreeSet<(Duration, String)>,
}

impl Reservations {
    /// Adds a pod that has a node and waits for its claims.
    pub(super) fn add(
        &mut self,
        key: &str,
        waiting: QueuedPod,
        node: String,
        choices: Vec<Choice>,
        devices: Vec<String>,
        now: Duration,
    ) {
        let until = now + BIND_TIMEOUT;
        let reservation = Reservation { waiting, node, choices, devices, until };

        for claim in reservation.claims() {
            self.by_claim.entry(claim).or_default().insert(key.to_owned());
        }
        self.timed.insert((until, key.to_owned()));
        self.pods.insert(key.to_owned(), reservation);
    }

    /// Returns a pod's reservation.
    pub(super) fn get(&self, key: &str) -> Option<&Reservation> {
        self.pods.get(key)
    }

    /// Removes a pod's reservation.
    pub(super) fn remove(&mut self, key: &str) -> Option<Reservation> {
        let removed = self.pods.remove(key)?;
        self.timed.remove(&(removed.until, key.to_owned()));

        for claim in removed.claims() {
            let Some(pods) = self.by_claim.get_mut(&claim) else { continue };
            pods.remove(key);
            if pods.is_empty() {
                self.by_claim.remove(&claim);
            }
        }
        Some(removed)
    }

    /// Returns the pods that wait for a claim.
    pub(super) fn waiting_for(&self, claim: &str) -> Vec<String> {
        self.by_claim.get(claim).into_iter().flatten().cloned().collect()
    }

    /// Returns the pods whose deadline has passed.
    pub(super) fn overdue(&self, now: Duration) -> Vec<String> {
        self.timed.iter().take_while(|(until, _)| *until <= now).map(|(_, key)| key.clone()).collect()
    }

    /// Returns the next deadline.
    pub(super) fn next_due(&self) -> Option<Duration> {
        self.timed.first().map(|(until, _)| *until)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_json::Value;
    use scheduler::Pod;

    use super::*;

    #[test]
    fn finds_pod_by_claim_until_removed_or_overdue() {
        let mut reserved = Reservations::default();
        let waiting = QueuedPod { pod: Arc::new(Pod::default()), object: Value::Null.into() };
        let choices = ["n/c", "n/d"].map(|claim| Choice::Provision { claim: claim.into() });
        reserved.add("n/p", waiting, "a".into(), choices.into(), vec!["n/c".into()], Duration::from_secs(1));
        assert_eq!([reserved.waiting_for("n/d"), reserved.waiting_for(&wait_key("n/c"))], [["n/p"], ["n/p"]]);
        assert!(reserved.waiting_for(&wait_key("n/d")).is_empty());
        assert_eq!(reserved.next_due(), Some(Duration::from_secs(601)));
        assert!(reserved.overdue(Duration::from_secs(600)).is_empty());
        assert_eq!(reserved.overdue(Duration::from_secs(601)), ["n/p"]);
        assert_eq!(reserved.remove("n/p").map(|one| one.node), Some("a".to_owned()));
        assert!(reserved.waiting_for("n/c").is_empty() && reserved.next_due().is_none());
    }
}
