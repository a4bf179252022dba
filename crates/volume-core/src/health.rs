//! The problems of a volume, for `mesh status`, the dashboard and metrics.

mod finding;
mod recovery;

pub use self::finding::{Finding, Topic};
use crate::Acceptance;
use crate::backups::schedule;
use crate::cluster::{Cluster, STATE, Volume};
use crate::failover::promotion;
use crate::operation::selection;
use crate::record::{Backup, Block, Loss, Record, Search, Target, Usage};
use crate::rejection::Rejection;
use crate::values::{DAY, MINUTE};

/// A backup is stale after two intervals and this many seconds.
pub(crate) const STALE_SLACK: i64 = 10 * MINUTE;

/// For how many seconds a loss of backups is reported, unless an operator accepts it earlier.
const VANISHED_PERIOD: i64 = 7 * DAY;

const MOUNTED: &str = "something is mounted inside it on the host, and no copy includes that";

impl Cluster {
    /// Returns [`Self::findings`] as sentences.
    #[must_use]
    pub fn problems(&self, name: &str) -> Vec<String> {
        self.findings(name).iter().map(ToString::to_string).collect()
    }

    /// Returns what is wrong with a volume. The text does not depend on the time, so storing it causes no periodic writes.
    #[must_use]
    pub fn findings(&self, name: &str) -> Vec<Finding> {
        let record = &self.records[name];
        let claim = self.command_argument(name);
        let mut findings = Vec::new();
        let mut protection = Vec::new();

        if let Some(volume) = self.volumes.get(name) {
            self.check_data(name, volume, &mut findings);
            protection.extend(self.policy(name).errors);

            if !self.ownership.is_drill {
                findings.extend(lost_writes(self, &claim, &record.losses));
                self.check_group(name, volume, &mut protection);
                self.check_failover(name, volume, &mut findings);
            }
        }

        // No user has requested automatic backups, so their absence is listed instead of raising an alert.
        if !self.policy(name).is_automatic {
            self.check_backups(name, &mut protection);
        }
        findings.extend(protection.into_iter().map(|message| Finding::new(Topic::Protection, message)));

        if let Some(vanished) = &record.vanished
            && self.uptime - vanished.uptime < VANISHED_PERIOD
        {
            let finding = Finding::new(Topic::Protection, vanished.to_string());
            let dismiss = format!("to dismiss this, run {}", command(Acceptance::VanishedBackups, &claim));
            findings.push(if name == STATE { finding } else { finding.with_fix(dismiss) });
        }

        for target in record.targets.iter().filter(|target| self.knows(&target.location)) {
            findings.extend(target.upkeep_failure.clone().map(|failure| Finding::new(Topic::Protection, failure)));
            findings.extend(damaged(name, &claim, target));
        }

        findings
    }

    /// Names a volume in a suggested command. The name of a deleted claim selects nothing, or a newer volume.
    fn command_argument(&self, name: &str) -> String {
        let record = &self.records[name];
        let has_claim = self.volumes.get(name).is_some_and(|volume| volume.claim.is_some());
        if has_claim || record.namespace.is_empty() {
            self.describe(name)
        } else {
            format!("{}/{name}", record.namespace)
        }
    }

    /// Returns why a volume could not be recovered after the loss of its node, with the setting that would cover it.
    #[must_use]
    pub fn unprotected(&self, name: &str) -> Option<String> {
        let volume = self.volumes.get(name).filter(|_| name != STATE && !self.has_failover(name))?;
        let record = &self.records[name];
        let policy = self.policy(name);

        // Its backups fail meanwhile, but it is about to be recovered.
        if record.replica.is_some() && record.outage.is_some() && promotion::check(self, name).is_ok() {
            return None;
        }

        if volume.is_ephemeral {
            return Some("it is an ephemeral volume".to_owned());
        }
        if !policy.has_backups() {
            return Some("backups are off; set local.mesh.dev/backup=peer on the claim".to_owned());
        }

        let mut reasons = Vec::new();
        self.check_backups(name, &mut reasons);

        let is_usable = |target: &Target| {
            target.location.peer() != Some(&volume.node) && target.damage.is_none() && !target.backups.is_empty()
        };
        if reasons.is_empty() && !record.targets.iter().any(is_usable) {
            let obstacle = self.check_backup(name).err().map(|why| why.to_string());
            reasons.push(obstacle.unwrap_or_else(|| "it is waiting for a backup".to_owned()));
        }

        if policy.is_automatic && record.active_targets().any(|target| target.failure.is_some()) {
            reasons.push("local.mesh.dev/backup=peer on the claim lifts the limits of automatic backups".to_owned());
        }

        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    /// Adds the problems with taking and with restoring a volume's backups.
    fn check_backups(&self, name: &str, problems: &mut Vec<String>) {
        if let Some(volume) = self.volumes.get(name)
            && !self.ownership.is_drill
        {
            self.check_schedule(name, volume, problems);
        }
        if self.records[name].last_backup().is_some() {
            self.check_restore(name, problems);
        }
    }

    /// Adds the reasons why a failover would not work.
    fn check_failover(&self, name: &str, volume: &Volume, findings: &mut Vec<Finding>) {
        let record = &self.records[name];
        if !volume.is_initialized || record.operation.is_some() || self.is_lost(name) {
            return;
        }

        if self.policy(name).failover_after.is_some()
            && let Err(why) = promotion::check(self, name)
        {
            let finding = Finding::new(Topic::Protection, format!("it has no failover: {why}"));
            findings.push(Finding { fix: recovery::failover_step(self, &why), ..finding });
        }
        if let Some(replica) = &record.replica
            && let Some(failure) = &replica.failure
        {
            let message = format!("refreshing its replica on node {} failed: {failure}", replica.node);
            findings.push(Finding::new(Topic::Protection, message));
        }
        if let Some(failure) = record.fence.as_ref().and_then(|fence| fence.failure.as_ref()) {
            findings.push(Finding::new(Topic::Protection, format!("setting up its lease failed: {failure}")));
        }
    }

    /// Adds the problems of the volume's own directory, such as being unreachable, missing or too large.
    fn check_data(&self, name: &str, volume: &Volume, findings: &mut Vec<Finding>) {
        let record = &self.records[name];
        let claim = self.describe(name);

        if record.operation.is_none() {
            findings.extend(self.unavailable(name, volume));
        }

        findings.extend(record.block.as_ref().map(|block| blocked(&claim, block)));
        findings.extend(record.last_full.as_ref().map(|full| nearly_empty(self, name, record, full)));
        findings.extend(record.usage.filter(Usage::is_over).as_ref().map(over_size));
    }

    /// Returns why a volume's pods cannot use its data, if they cannot.
    fn unavailable(&self, name: &str, volume: &Volume) -> Option<Finding> {
        let record = &self.records[name];
        let node = &volume.node;

        let is_gone = volume.lost_for.is_some() || record.is_unusable();
        if let Some(copy) = self.newer_copy(name).filter(|_| is_gone) {
            let other = &copy.node;
            let (change, path) = match &copy.deleted_path {
                Some(path) => ("been deleted on", path.clone()),
                None => ("moved to", format!("volumes/{}", record.handle)),
            };

            let message = format!("the cluster's state has it on node {node}, but it has since {change} node {other}");
            let adopt = format!("run `mesh volume adopt {other}:{path}`, which loses no writes");
            return Some(Finding::new(Topic::Data, message).with_fix(adopt));
        }

        if volume.lost_for.is_some() || (record.outage.is_some() && !self.is_up(node)) {
            let repair = self.node(node).map(|_| format!("start {node}, which loses no writes"));
            return Some(recovery::finding(self, name, format!("node {node} is unreachable"), repair));
        }

        if let Some(fault) = &record.disk_fault {
            let repair = format!("look for I/O errors in `dmesg` on {node}, and repair the disk");
            return Some(recovery::finding(self, name, format!("its disk on node {node} {fault}"), Some(repair)));
        }

        if record.usage.is_some_and(|usage| usage.is_mismatched) {
            let message = format!("its directory on node {node} is an outdated copy or another volume's");
            let accept = command(Acceptance::Directory, &self.describe(name));
            let repair = format!("put the right directory back; to use this one, run {accept}");
            return Some(recovery::finding(self, name, message, Some(repair)));
        }

        let message = if volume.is_initialized && record.is_missing() {
            format!("its directory is missing on node {node}")
        } else if record.outage.is_some() && self.is_lost(name) {
            format!("node {node} has lost another volume of its pod")
        } else {
            return None;
        };
        Some(recovery::finding(self, name, message, Some(format!("mount the disk on {node}, which loses no writes"))))
    }

    /// Adds the reasons why the requested backups are missing, failing or stale.
    fn check_schedule(&self, name: &str, volume: &Volume, problems: &mut Vec<String>) {
        let record = &self.records[name];
        let policy = self.policy(name);

        if policy.s3 && self.s3().is_none() {
            problems.push(Rejection::NoBucket.to_string());
        }

        if record.is_replaced && policy.has_backups() {
            problems.push("its content was replaced, and has not been backed up since".to_owned());
        }

        if policy.has_backups() && policy.path.is_empty() && record.usage.is_some_and(|usage| usage.has_mount) {
            problems.push(MOUNTED.to_owned());
        }

        let is_elsewhere = |target: &Target| target.location.peer().is_some_and(|peer| peer != volume.node);
        let has_no_peer = || self.nodes.len() == 1 || self.check_locations(name) == Err(Rejection::NoPeer);
        if policy.is_automatic && record.active_targets().next().is_none() {
            let others = if self.nodes.len() > 1 { "peer or s3" } else { "s3" };
            problems.push(format!(
                "{}; add one, or set local.mesh.dev/backup to {others} on the claim",
                Rejection::NoPeerInSite
            ));
        } else if policy.peers > 0 && name != STATE && !record.active_targets().any(is_elsewhere) && has_no_peer() {
            problems.push(Rejection::NoPeer.to_string());
        }

        for target in record.active_targets() {
            let location = &target.location;
            let newest = target.backups.last().map(|backup| backup.time);
            let is_stale = self.now > newest.unwrap_or(target.since) + 2 * policy.interval + STALE_SLACK;

            if let Some(failure) = &target.failure {
                problems.push(format!("the last backup to {location} failed: {failure}"));
            } else if is_stale && volume.is_initialized && policy.has_backups() {
                let time = newest.and_then(|time| jiff::Timestamp::from_second(time).ok());
                let since = time.map(|time| format!(" since {time}")).unwrap_or_default();
                let reason = self.check_backup(name).err().map(|why| format!(": {why}")).unwrap_or_default();
                problems.push(format!("there has been no backup to {location}{since}{reason}"));
            }

            if let Some(failure) = &target.verify_failure
                && target.damage.is_none()
            {
                problems.push(format!("verifying the backups on {location} failed: {failure}"));
            }
        }
    }

    /// Adds the mismatches between a volume and the other volumes of its pods, in node or in backup settings.
    fn check_group(&self, name: &str, volume: &Volume, problems: &mut Vec<String>) {
        let record = &self.records[name];
        let policy = self.policy(name);

        for companion in &record.companions {
            let subject = self.describe(companion);
            let node = &self.volumes[companion].node;
            let is_settled = record.operation.is_none() && self.records[companion].operation.is_none();
            if is_settled && *node != volume.node {
                problems.push(format!("its pod also needs {subject}, which is on node {node}"));
            }

            let other = self.policy(companion);
            if policy.s3 && other.has_backups() && !other.s3 {
                problems.push(format!("its pod also needs {subject}, which is not backed up to S3"));
            }

            // A dump is complete by itself.
            if policy.has_backups() && policy.path.is_empty() && !other.is_explicit && !other.has_backups() {
                problems.push(format!(
                    "its pod also uses {subject}, which is not backed up; set local.mesh.dev/backup on that claim, \
                     to none if it is not needed"
                ));
            }
        }
    }

    /// Checks that a restore would find a backup now, and could decrypt it after the loss of a machine.
    fn check_restore(&self, name: &str, problems: &mut Vec<String>) {
        let volume = self.volumes.get(name);
        if self.ownership.is_drill || (volume.is_some() && !self.policy(name).has_backups()) {
            return;
        }

        let mut names = volume.map(|volume| schedule::companions(self, name, volume)).unwrap_or_default();
        names.push(name.to_owned());
        let searches: Vec<Search> = names.into_iter().map(|volume| Search { volume, ..Search::default() }).collect();

        match selection::select(self, &searches) {
            Err(why) => problems.push(format!("no backup can be restored now: {why}")),
            // Volumes are captured separately while they are on different nodes, and by release 0.2.0.
            Ok(selected) => {
                let instant = &selected[name].backup.instant;
                let mut others = selected.iter().filter(|(other, _)| *other != name);

                if let Some((other, _)) =
                    others.find(|(_, candidate)| instant.is_none() || candidate.backup.instant != *instant)
                {
                    problems.push(format!(
                        "it was not backed up at the same instant as {}, which its pod also uses; run `mesh volume \
                         backup {}`",
                        self.describe(other),
                        self.describe(name)
                    ));
                }
            }
        }

        // The key is no greater risk than the backups if they are all on the only machine.
        let outlives_machine =
            self.nodes.len() > 1 || self.records[name].backups().any(|(target, _)| target.location.is_s3());
        if volume.is_some() && outlives_machine && !self.keys.is_redundant {
            problems.push(
                "only one machine has the recovery key of its backups; save the output of `mesh backup key`".into(),
            );
        }
    }
}

/// Returns the command that accepts an irregularity, in backticks.
fn command(acceptance: Acceptance, claim: &str) -> String {
    format!("`mesh volume {} {claim}`", acceptance.command())
}

fn lost_writes(cluster: &Cluster, claim: &str, losses: &[Loss]) -> Option<Finding> {
    let latest = losses.last()?;
    let message = losses.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");

    let dismiss = format!("to dismiss this, run {}", command(Acceptance::LostWrites, claim));
    let fix = match latest.path {
        Some(_) if cluster.node(&latest.node).is_none() => {
            format!("{} was removed, so copy what you need from its disk before you erase it; {dismiss}", latest.node)
        }
        Some(_) => format!("once {} is back, find the old copy with `mesh volume list`; {dismiss}", latest.node),
        None => dismiss,
    };
    Some(Finding::new(Topic::LostWrites, message).with_fix(fix))
}

/// Describes the damage to a repository, if it has any.
fn damaged(name: &str, claim: &str, target: &Target) -> Option<Finding> {
    let location = &target.location;
    if let Some(damage) = &target.damage {
        let outlook = if target.is_retired { "" } else { ", until the next backup repairs them" };
        return Some(Finding::new(
            Topic::Protection,
            format!("the backups on {location} are damaged{outlook}: {damage}"),
        ));
    }

    let newest = target.backups.iter().rfind(|backup| target.incomplete.contains(&backup.id))?;
    let count = target.incomplete.len();
    let message = format!("damage has left {count} of the backups on {location} incomplete, up to {:.8}", newest.id);

    let mut fix = "read their other files with restic".to_owned();
    if name != STATE {
        fix += &format!("; to delete them, run {}", command(Acceptance::IncompleteBackups, claim));
    }
    Some(Finding::new(Topic::Protection, message).with_fix(fix))
}

pub(crate) fn blocked(claim: &str, block: &Block) -> Finding {
    let start = command(Acceptance::StartPods, claim);

    match block {
        Block::Dump(directory) => {
            Finding::new(Topic::Data, format!("the volume holds only a dump, in {directory}, so its pods wait"))
                .with_fix(format!("run {start}, and then load the dump"))
        }
        Block::Interrupted => {
            Finding::new(Topic::Data, "a restore may have replaced only some of its pod's volumes, so the pod waits")
                .with_fix(format!(
                    "run `mesh volume restore {claim} --force`; to keep the volumes as they are, run {start}"
                ))
        }
    }
}

/// `full` is the last backup from before the volume shrank.
pub(crate) fn nearly_empty(cluster: &Cluster, name: &str, record: &Record, full: &Backup) -> Finding {
    let claim = cluster.describe(name);
    let confirm = format!("if this is intended, run {}", command(Acceptance::NearlyEmpty, &claim));

    // That backup may have gone with its node. Every other repository retains its own last one from before.
    let available = record.backups().filter(|(target, _)| cluster.knows(&target.location)).map(|(_, backup)| backup);
    let earlier = available.filter(|backup| backup.order() <= full.order() && backup.bytes >= full.bytes.div_ceil(2));
    let Some(backup) = earlier.max_by_key(|backup| backup.order()) else {
        let message = format!("the volume has become nearly empty, and its last full backup {:.8} is gone", full.id);
        return Finding::new(Topic::Data, message).with_fix(confirm);
    };

    let id = format!("{:.8}", backup.id);
    let finding = Finding::new(Topic::Data, format!("the volume has become nearly empty, so backup {id} is kept"));
    if let Some(owner) = cluster.serving_operator(name) {
        return finding.with_fix(format!("check the members of {owner} with its operator; {confirm}"));
    }

    finding
        .with_fix(format!("to get the data back, run `mesh volume restore {claim} --backup {id} --force`; {confirm}"))
}

pub(crate) fn over_size(usage: &Usage) -> Finding {
    const MIB: u64 = 1 << 20;

    let used = usage.bytes.div_ceil(MIB);
    let capacity = usage.capacity.div_ceil(MIB);
    let message = format!("the volume uses {used} MiB, but its size is {capacity} MiB, which is not enforced");
    Finding::new(Topic::Data, message).with_fix("delete files or expand the claim")
}
