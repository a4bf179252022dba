//! Copies into the records what must outlast pods, claims, classes and the settings' Secret.

use std::collections::BTreeSet;

use crate::backups::snapshots;
use crate::cluster::{Cluster, Pod, STATE, Volume};
use crate::operator;
use crate::ownership::Series;
use crate::record::{LastSeen, Target};

impl Cluster {
    /// Brings the records up to date with the objects. The leader stores those that have changed before it plans.
    pub fn refresh(&mut self) {
        self.keep_settings();

        let series = Series { incarnation: self.ownership.incarnation, key: self.keys.generation };
        let companions: Vec<BTreeSet<String>> = self.records.keys().map(|name| self.companions(name)).collect();

        for ((name, record), companions) in self.records.iter_mut().zip(companions) {
            record.companions = companions;
            snapshots::note_deletions(record, self.pins.get(name).map_or(&[], Vec::as_slice), self.uptime);

            if let Some(volume) = self.volumes.get(name) {
                let had_hook = record.last_seen.has_hook;
                update_last_seen(&mut record.last_seen, volume);

                // The backups so far lack what a new hook prepares, and a mistake in it should show at once.
                if record.last_seen.has_hook && !had_hook {
                    record.targets.iter_mut().for_each(|target| target.attempted_at = 0);
                }
            }

            let path = series.path(&record.repository);
            if path != record.repository {
                // A restored record is older than its repositories.
                record.targets.iter_mut().for_each(Target::request_listing);

                // It may also be older than a move. A new volume's record has no measurement yet.
                let is_restored = Series::of(&record.repository).incarnation != series.incarnation;
                record.is_unconfirmed |= is_restored && record.usage.is_some();
                record.repository = path;
            }

            for target in record.targets.iter_mut().filter(|target| target.path != record.repository) {
                target.is_retired = true;
            }
        }

        self.operator_members = operator::members(self);
        self.note_maintenance();
    }

    /// A Node no longer says that it was shutting down once it is unreachable.
    fn note_maintenance(&mut self) {
        for (name, volume) in &self.volumes {
            if !self.is_up(&volume.node) {
                continue;
            }

            let is_in_maintenance = self.is_in_maintenance(name) && self.failover(name).is_some();
            if let Some(record) = self.records.get_mut(name) {
                record.is_in_maintenance = is_in_maintenance;
            }
        }
    }

    /// Deleting the Secret, for example to create it again with new credentials, must not shorten the retention.
    fn keep_settings(&mut self) {
        let Some(seen) = self.records.get_mut(STATE).map(|record| &mut record.last_seen) else { return };
        let settings = &mut self.settings;

        if self.has_secret && settings.cluster.errors.is_empty() {
            seen.retention = Some(settings.cluster.retention);
            seen.keep_deleted = Some(settings.keep_deleted);
            return;
        }

        let retention = &mut settings.cluster.retention;
        let earlier = seen.retention.unwrap_or(*retention);
        retention.last = retention.last.max(earlier.last);
        retention.daily = retention.daily.max(earlier.daily);
        retention.weekly = retention.weekly.max(earlier.weekly);
        settings.keep_deleted = settings.keep_deleted.max(seen.keep_deleted.unwrap_or(0));
    }

    /// Returns the other volumes that this volume's pods use.
    fn companions(&self, name: &str) -> BTreeSet<String> {
        let Some(volume) = self.volumes.get(name).filter(|volume| !volume.is_ephemeral) else { return BTreeSet::new() };

        // Volumes fail over only together, so a Job that dumps a database into another claim would end its failover.
        let binds = |pod: &Pod, other: &String| {
            let Some(theirs) = self.records.get(other) else { return true };
            let own = &self.records[name];
            let is_bound = own.companions.contains(other) || theirs.companions.contains(name);
            !pod.is_passing || is_bound || (own.replica.is_none() && theirs.replica.is_none())
        };

        let mut companions = BTreeSet::new();
        for pod in &volume.pods {
            companions.extend(pod.volumes.iter().filter(|other| binds(pod, other)).cloned());
        }

        // Two volumes stay together while their application is scaled to zero, or is being inspected with a bare pod.
        let is_idle = |volume: &Volume| volume.pods.iter().all(|pod| !pod.has_controller);
        if is_idle(volume) {
            let earlier = self.records[name].companions.iter();
            companions.extend(earlier.filter(|other| self.volumes.get(*other).is_some_and(is_idle)).cloned());
        }

        companions.remove(name);
        companions
    }
}

fn update_last_seen(seen: &mut LastSeen, volume: &Volume) {
    if let Some(class) = &volume.class {
        seen.class.clone_from(class);
    }
    if volume.claim.is_some() {
        seen.claim.clone_from(&volume.claim);
    }

    // A bare pod without a hook may only be there to inspect the volume.
    let is_application = |pod: &Pod| pod.has_hook || pod.has_controller;
    if volume.pods.iter().any(is_application) {
        seen.has_hook = volume.pods.iter().any(|pod| pod.has_hook);
    }
}
