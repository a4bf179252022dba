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

/// When each volume's next refresh is due.
#[derive(Default)]
pub(super) struct Refreshes(BTreeMap<String, Instant>);

impl Refreshes {
    /// Marks the volumes that are due.
    pub(super) fn mark_due(&mut self, running: &[Running], cluster: &mut Cluster) {
        let now = Instant::now();
        self.0
            .retain(|name, due| *due > now && cluster.records.get(name).is_some_and(|record| record.replica.is_some()));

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
            self.0.insert(part.name().to_owned(), started + period.clamp(PERIOD, PERIOD_MAX));
        }
    }
}
