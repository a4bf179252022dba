//! The nodes' leases, and the two promises of a failover: one writer, and a bounded loss.

use std::collections::BTreeMap;
use std::time::Duration;

use volume_core::lease::{self, Lease, Verdict};
use volume_core::{Changes, Operation};

use crate::pods::{App, Content, FAILOVER_DELAY, MAX_LOSS};
use crate::world::{REVISIONS_PER_INCARNATION, World};

/// The lease of one volume on one machine.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaseKey {
    pub(crate) machine: String,
    pub(crate) volume: String,
}

pub(crate) type Leases = BTreeMap<LeaseKey, Lease>;

/// The response to a renewal. A process that was paused reads it arbitrarily late.
pub(crate) struct Renewal {
    key: LeaseKey,
    number: u64,
    sent: Duration,
    response: Response,
}

enum Response {
    Voter(Verdict),
    WitnessGrant,
    WitnessPledge,
}

impl World {
    pub(crate) fn monotonic_time(&self) -> Duration {
        Duration::from_secs(self.real_time.unsigned_abs())
    }

    /// Returns whether a machine's watchdog lets an application run.
    pub(crate) fn may_run(&self, machine: &str, app: &App) -> bool {
        let leases = self.leases.borrow();
        let mut own = leases.iter().filter(|(key, _)| key.machine == machine && app.volumes.contains(&key.volume));
        own.all(|(_, lease)| lease.is_valid(self.monotonic_time()))
    }

    pub(crate) fn renew_leases(&mut self) {
        let leases = self.leases.borrow().clone();
        for (key, lease) in leases {
            let renewal = self.request_renewal(key, &lease);
            self.renewals.extend(renewal);
        }

        for renewal in std::mem::take(&mut self.renewals) {
            if self.frozen.contains(&renewal.key.machine) || self.fault(0.3) {
                self.renewals.push(renewal);
                continue;
            }

            let Renewal { key, number, sent, response } = renewal;
            let leases = self.leases.get_mut();
            let Some(mut lease) = leases.remove(&key) else { continue };

            match response {
                Response::Voter(verdict) => {
                    leases.extend(lease.after_verdict(number, sent, verdict).map(|lease| (key, lease)))
                }
                Response::WitnessPledge => {
                    lease.apply_pledge(number);
                    leases.insert(key, lease);
                    self.note("pledged", "");
                }
                Response::WitnessGrant => {
                    lease.renew_by_witness(number, sent);
                    leases.insert(key, lease);
                    self.note("witnessed", "");
                }
            }
        }
    }

    fn request_renewal(&self, key: LeaseKey, lease: &Lease) -> Option<Renewal> {
        let cluster = &self.state.cluster;
        let number = lease.terms.number;
        let sent = self.monotonic_time();
        let is_up = cluster.is_up(&key.machine);

        if is_up && self.has_quorum {
            let owner = cluster.volumes.get(&key.volume).map(|volume| volume.node.as_str());
            let record = cluster.records.get(&key.volume);
            let verdict = record.map_or(Verdict::Unneeded, |record| lease::verdict(record, owner, &key.machine));
            return Some(Renewal { key, number, sent, response: Response::Voter(verdict) });
        }

        let witness = lease.terms.witness.as_ref().filter(|_| is_up || self.reaching_witness.contains(&key.machine))?;
        self.witnesses(witness, &key.volume, number).then_some(Renewal {
            key,
            number,
            sent,
            response: Response::WitnessGrant,
        })
    }

    fn witnesses(&self, witness: &str, volume: &str, number: u64) -> bool {
        self.disk(witness).volume(volume).unwrap().witnessed_lease().unwrap() == Some(number)
    }

    /// Has the witnesses pledge for the leases that a machine holds or witnesses, as its clean stop does without a quorum.
    pub(crate) fn request_pledges(&mut self, machine: &str) {
        let sent = self.monotonic_time();

        for (key, Lease { terms, .. }) in self.leases.get_mut().clone() {
            let Some(witness) = terms.witness.filter(|witness| key.machine == machine || witness == machine) else {
                continue;
            };

            if self.witnesses(&witness, &key.volume, terms.number) {
                self.pledges.insert(LeaseKey { machine: witness, volume: key.volume.clone() }, terms.number);
                self.renewals.push(Renewal { key, number: terms.number, sent, response: Response::WitnessPledge });
            }
        }
    }

    /// Hands the pledges of reachable witnesses to the voters, in their own time.
    pub(crate) fn record_pledges(&mut self) {
        for (key, number) in self.pledges.clone() {
            if !self.has_quorum || !self.state.cluster.is_up(&key.machine) || self.fault(0.95) {
                continue;
            }

            let cluster = &self.state.cluster;
            let record = cluster.records.get(&key.volume);
            let suspended =
                record.and_then(|record| lease::record_pledge(record, &key.machine, number, cluster.revision));

            self.pledges.remove(&key);
            self.save(Changes {
                records: suspended.map(|record| (key.volume, record)).into_iter().collect(),
                events: Vec::new(),
            });
        }
    }

    /// Ends a machine's leases, as a reboot does. Its containers start again as soon as the watchdog allows.
    pub(crate) fn reboot(&mut self, machine: &str) {
        self.renewals.retain(|renewal| renewal.key.machine != machine);
        for (_, lease) in self.leases.get_mut().iter_mut().filter(|(key, _)| key.machine == machine) {
            *lease = Lease::expired(lease.terms.clone());
        }
        self.blocked.retain(|assignment| assignment.node.as_deref() != Some(machine));
        self.note("reboot", machine);
    }

    /// Suspends a machine's leases, as a clean stop of its control process does.
    pub(crate) fn suspend_leases(&mut self, machine: &str) {
        self.renewals.retain(|renewal| renewal.key.machine != machine);

        let cluster = &self.state.cluster;
        let mut changes = Changes::default();
        for (key, lease) in self.leases.get_mut().iter_mut().filter(|(key, _)| key.machine == machine) {
            let Some(volume) = cluster.volumes.get(&key.volume) else { continue };
            let record = &cluster.records[&key.volume];

            if let Some(record) = lease::suspend(record, Some(&volume.node), machine, cluster.revision) {
                changes.records.insert(key.volume.clone(), record);
                lease.lift();
            }
        }

        self.save(changes);
    }

    /// Notes what may follow from an operation that replaces an application's content.
    pub(crate) fn on_replacement(&mut self, app: &App, operation: &Operation) {
        let order = self.truth.ordered_failovers.get(&operation.number);

        if !operation.is_failover || order.is_some_and(|is_forced| *is_forced) {
            // The operator has vouched for the old machine.
            let containers = self.containers.iter_mut().filter(|container| container.app.name == app.name);
            containers.for_each(|container| container.is_abandoned = true);
        }

        let is_automatic = operation.is_failover && order.is_none() && self.state.cluster.total_loss_at == 0;
        if is_automatic {
            assert!(!self.truth.drained.contains(&app.name), "{} was rolled back after a drain", app.name);
        } else {
            self.truth.writes.remove(&app.name);
        }
    }

    /// Checks that a container that is about to write has the current copy.
    pub(crate) fn check_writer(&self, index: usize) {
        let container = &self.containers[index];
        let is_current = self.state.cluster.volumes[&container.app.volumes[0]].node == container.node;

        // A restored state can be from the middle of a move, and then takes a copy for detached that is in use again.
        let cluster = &self.state.cluster;
        let is_outdated_move = cluster.records[&container.app.volumes[0]].operation.as_ref().is_some_and(|operation| {
            operation.origin.is_none() && operation.number < cluster.ownership.incarnation * REVISIONS_PER_INCARNATION
        });

        assert!(
            is_current || container.is_abandoned || is_outdated_move,
            "{} still writes on {}",
            container.app.name,
            container.node
        );
    }

    /// Checks the writes that an application's content lacks when it starts.
    pub(crate) fn check_loss(&mut self, app: &App, content: &Content) {
        let Some(writes) = self.truth.writes.get_mut(&app.name) else { return };
        let lost: Vec<i64> =
            writes.extract_if(.., |write| !content[0].contains(&write.row)).map(|write| write.time).collect();
        let Some((first, last)) = lost.first().zip(lost.last()) else { return };
        if self.truth.excused.contains(&app.name) {
            return;
        }

        // A node that is cut off writes until its lease ends.
        assert!(last - first <= MAX_LOSS + FAILOVER_DELAY, "{} lost {} s of writes", app.name, last - first);

        let problems = self.state.cluster.problems(&app.volumes[0]).join("; ");
        let is_reported = problems.contains("were lost") || self.truth.accepted.contains(&app.name);
        assert!(is_reported, "{} lost writes silently: {problems}", app.name);
        self.note("bounded loss", last - first);
    }
}
