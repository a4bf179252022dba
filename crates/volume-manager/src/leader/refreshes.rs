//! Decides when replicas are refreshed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use volume_core::{Assignment, Cluster, Lane, Report};

use super::tasks::Running;

/// The time from the start of one refresh to the start of the next.
const PERIOD: Duration = Duration::from_secs(10);

/// The longest period, which is half of the default `max-loss`.
const PERIOD_MAX: Duration = Duration::from_secs(300);

/// A long pause stretches the period, so that pods are paused for at most this fraction of the time.
const PAUSE_DIVISOR: u32 = 20;

/// A volume's last refresh.
struct Refresh {
    next_due: Instant,
    /// The number of the lease that it made the replica's node witness.
    witnessed_lease: Option<u64>,
}

/// The volumes whose next refresh is not due yet.
#[derive(Default)]
pub(super) struct Refreshes(BTreeMap<String, Refresh>);

impl Refreshes {
    /// Marks the volumes that are due.
    pub(super) fn mark_due(&mut self, running: &[Running], cluster: &mut Cluster) {
        let now = Instant::now();
        self.0.retain(|name, last| {
            let Some(record) = cluster.records.get(name).filter(|record| record.replica.is_some()) else {
                return false;
            };

            // Until a refresh has brought new terms to the witness, the pods would not outlast a loss of quorum.
            last.next_due > now && last.witnessed_lease == record.witnessed_lease()
        });

        for (name, volume) in &mut cluster.volumes {
            let refreshes = running.iter().filter(|task| task.assignment.task.lane() == Lane::Replica);
            let is_running = refreshes.flat_map(|task| &task.assignment.parts).any(|part| part.name() == name);
            volume.is_refresh_due = !is_running && !self.0.contains_key(name);
        }
    }

    pub(super) fn on_end(&mut self, assignment: &Assignment, started: Instant, report: &Report) {
        // A refresh that fails may have paused the pods for most of its time, and does not report that.
        let period = match report.error {
            Some(_) => started.elapsed() * 2,
            None => Duration::from_millis(report.pause_millis).saturating_mul(PAUSE_DIVISOR),
        };

        for part in &assignment.parts {
            let next_due = started + period.clamp(PERIOD, PERIOD_MAX);
            self.0.insert(
                part.name().to_owned(),
                Refresh { next_due, witnessed_lease: part.subject.volume.witnessed_lease },
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use volume_core::lease::Terms;
    use volume_core::{Fence, Part, Record, Replica, Subject, Task, Volume, VolumeRef};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refresh_is_due_after_its_period_or_for_new_terms() {
        for (elapsed, number, is_due) in [(9, 5, false), (10, 5, true), (0, 6, true)] {
            let volume = VolumeRef { name: "v".into(), witnessed_lease: Some(5), ..VolumeRef::default() };
            let part = Part { subject: Subject { volume, ..Subject::default() }, repository: None, backup_requests: 0 };
            let task = Task::Replicate { to: "b".into(), last_of: None };
            let mut refreshes = Refreshes::default();
            refreshes.on_end(
                &Assignment { node: None, task, parts: vec![part], grounds: None },
                Instant::now(),
                &Report::default(),
            );

            let record = Record {
                replica: Some(Replica { node: "b".into(), ..Replica::default() }),
                fence: Some(Fence {
                    terms: Terms { number, seconds: 30, witness: Some("b".into()) },
                    ..Fence::default()
                }),
                ..Record::default()
            };
            let volumes = [("v".into(), Volume::default())].into();
            let mut cluster = Cluster { records: [("v".into(), record)].into(), volumes, ..Cluster::default() };

            tokio::time::advance(Duration::from_secs(elapsed)).await;
            refreshes.mark_due(&[], &mut cluster);
            assert_eq!(cluster.volumes["v"].is_refresh_due, is_due, "after {elapsed} s under the terms {number}");
        }
    }
}
