//! Metrics of Deployments, ReplicaSets, StatefulSets, DaemonSets, Jobs, CronJobs and HorizontalPodAutoscalers.

use api::cron::{self, Schedule};
use api::kinds::cron_job::CRON_JOB;
use api::kinds::daemon_set::DAEMON_SET;
use api::kinds::deployment::DEPLOYMENT;
use api::kinds::horizontal_pod_autoscaler::HORIZONTAL_POD_AUTOSCALER;
use api::kinds::job::JOB;
use api::kinds::read::text;
use api::kinds::replica_set::REPLICA_SET;
use api::kinds::stateful_set::STATEFUL_SET;
use api::meta::parse_time;
use api_json::Value;

use crate::read::{Read, Take, amount, conditions, labels, list, number, owners, statuses, truth};
use crate::{Family, KindMetrics};

/// The known reasons of Deployment conditions. Any other is reported as `unknown`.
const DEPLOYMENT_REASONS: &[&str] = &[
    "MinimumReplicasAvailable",
    "MinimumReplicasUnavailable",
    "NewReplicaSetAvailable",
    "NewReplicaSetReason",
    "ReplicaSetUpdated",
    "ReplicaSetCreateError",
    "FoundNewReplicaSet",
    "DeploymentPaused",
    "DeploymentResumed",
    "ProgressDeadlineExceeded",
    "FailedCreate",
];

pub(crate) const DEPLOYMENTS: KindMetrics = KindMetrics {
    kind: &DEPLOYMENT,
    labels: &[("namespace", "/metadata/namespace"), ("deployment", "/metadata/name")],
    families: &[&[
        Family::of("kube_deployment_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_deployment_deletion_timestamp", Read::At("/metadata/deletionTimestamp")),
        Family::of("kube_deployment_labels", Read::By(labels)),
        Family::of("kube_deployment_owner", Read::By(owners)),
        Family::of("kube_deployment_metadata_generation", Read::Count("/metadata/generation")),
        Family::of("kube_deployment_spec_replicas", Read::At("/spec/replicas")),
        Family::of("kube_deployment_spec_paused", Read::Count("/spec/paused")),
        Family::of(
            "kube_deployment_spec_strategy_rollingupdate_max_unavailable",
            Read::By(|object, take| {
                share(object, "/spec/strategy/rollingUpdate/maxUnavailable", f64::floor, take);
            }),
        ),
        Family::of(
            "kube_deployment_spec_strategy_rollingupdate_max_surge",
            Read::By(|object, take| {
                share(object, "/spec/strategy/rollingUpdate/maxSurge", f64::ceil, take);
            }),
        ),
        Family::of("kube_deployment_status_replicas", Read::Count("/status/replicas")),
        Family::of("kube_deployment_status_replicas_ready", Read::Count("/status/readyReplicas")),
        Family::of("kube_deployment_status_replicas_available", Read::Count("/status/availableReplicas")),
        Family::of("kube_deployment_status_replicas_unavailable", Read::Count("/status/unavailableReplicas")),
        Family::of("kube_deployment_status_replicas_updated", Read::Count("/status/updatedReplicas")),
        Family::of("kube_deployment_status_observed_generation", Read::Count("/status/observedGeneration")),
        Family::of(
            "kube_deployment_status_condition",
            Read::By(|object, take| {
                for condition in conditions(object) {
                    let reason = DEPLOYMENT_REASONS.iter().find(|known| **known == text(condition, "/reason"));
                    let labels = [("reason", *reason.unwrap_or(&"unknown")), ("condition", text(condition, "/type"))];
                    statuses(condition, |status, value| take(&[&labels[..], &[("status", status)]].concat(), value));
                }
            }),
        ),
    ]],
};

pub(crate) const REPLICA_SETS: KindMetrics = KindMetrics {
    kind: &REPLICA_SET,
    labels: &[("namespace", "/metadata/namespace"), ("replicaset", "/metadata/name")],
    families: &[&[
        Family::of("kube_replicaset_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_replicaset_labels", Read::By(labels)),
        Family::of("kube_replicaset_owner", Read::By(owners)),
        Family::of("kube_replicaset_metadata_generation", Read::Count("/metadata/generation")),
        Family::of("kube_replicaset_spec_replicas", Read::At("/spec/replicas")),
        Family::of("kube_replicaset_status_replicas", Read::Count("/status/replicas")),
        Family::of("kube_replicaset_status_fully_labeled_replicas", Read::Count("/status/fullyLabeledReplicas")),
        Family::of("kube_replicaset_status_ready_replicas", Read::Count("/status/readyReplicas")),
        Family::of("kube_replicaset_status_observed_generation", Read::Count("/status/observedGeneration")),
    ]],
};

pub(crate) const STATEFUL_SETS: KindMetrics = KindMetrics {
    kind: &STATEFUL_SET,
    labels: &[("namespace", "/metadata/namespace"), ("statefulset", "/metadata/name")],
    families: &[&[
        Family::of("kube_statefulset_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_statefulset_deletion_timestamp", Read::At("/metadata/deletionTimestamp")),
        Family::of("kube_statefulset_labels", Read::By(labels)),
        Family::of("kube_statefulset_metadata_generation", Read::Count("/metadata/generation")),
        Family::of("kube_statefulset_replicas", Read::At("/spec/replicas")),
        Family::of("kube_statefulset_ordinals_start", Read::At("/spec/ordinals/start")),
        Family::of(
            "kube_statefulset_persistentvolumeclaim_retention_policy",
            Read::Info(&[
                ("when_deleted", "/spec/persistentVolumeClaimRetentionPolicy/whenDeleted"),
                ("when_scaled", "/spec/persistentVolumeClaimRetentionPolicy/whenScaled"),
            ]),
        ),
        Family::of("kube_statefulset_status_replicas", Read::Count("/status/replicas")),
        Family::of("kube_statefulset_status_replicas_current", Read::Count("/status/currentReplicas")),
        Family::of("kube_statefulset_status_replicas_ready", Read::Count("/status/readyReplicas")),
        Family::of("kube_statefulset_status_replicas_available", Read::Count("/status/availableReplicas")),
        Family::of("kube_statefulset_status_replicas_updated", Read::Count("/status/updatedReplicas")),
        Family::of("kube_statefulset_status_observed_generation", Read::Count("/status/observedGeneration")),
        Family::of("kube_statefulset_status_current_revision", Read::Info(&[("revision", "/status/currentRevision")])),
        Family::of("kube_statefulset_status_update_revision", Read::Info(&[("revision", "/status/updateRevision")])),
    ]],
};

pub(crate) const DAEMON_SETS: KindMetrics = KindMetrics {
    kind: &DAEMON_SET,
    labels: &[("namespace", "/metadata/namespace"), ("daemonset", "/metadata/name")],
    families: &[&[
        Family::of("kube_daemonset_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_daemonset_deletion_timestamp", Read::At("/metadata/deletionTimestamp")),
        Family::of("kube_daemonset_labels", Read::By(labels)),
        Family::of("kube_daemonset_metadata_generation", Read::Count("/metadata/generation")),
        Family::of("kube_daemonset_status_current_number_scheduled", Read::Count("/status/currentNumberScheduled")),
        Family::of("kube_daemonset_status_desired_number_scheduled", Read::Count("/status/desiredNumberScheduled")),
        Family::of("kube_daemonset_status_number_available", Read::Count("/status/numberAvailable")),
        Family::of("kube_daemonset_status_number_misscheduled", Read::Count("/status/numberMisscheduled")),
        Family::of("kube_daemonset_status_number_ready", Read::Count("/status/numberReady")),
        Family::of("kube_daemonset_status_number_unavailable", Read::Count("/status/numberUnavailable")),
        Family::of("kube_daemonset_status_observed_generation", Read::Count("/status/observedGeneration")),
        Family::of("kube_daemonset_status_updated_number_scheduled", Read::Count("/status/updatedNumberScheduled")),
    ]],
};

pub(crate) const JOBS: KindMetrics = KindMetrics {
    kind: &JOB,
    labels: &[("namespace", "/metadata/namespace"), ("job_name", "/metadata/name")],
    families: &[&[
        Family::of("kube_job_info", Read::Info(&[])),
        Family::of("kube_job_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_job_labels", Read::By(labels)),
        Family::of("kube_job_owner", Read::By(owners)),
        Family::of("kube_job_spec_parallelism", Read::At("/spec/parallelism")),
        Family::of("kube_job_spec_completions", Read::At("/spec/completions")),
        Family::of("kube_job_spec_active_deadline_seconds", Read::At("/spec/activeDeadlineSeconds")),
        Family::of("kube_job_status_active", Read::Count("/status/active")),
        Family::of("kube_job_status_ready", Read::Count("/status/ready")),
        Family::of("kube_job_status_succeeded", Read::Count("/status/succeeded")),
        Family::of("kube_job_status_failed", Read::By(failed)),
        Family::of("kube_job_status_start_time", Read::At("/status/startTime")),
        Family::of("kube_job_status_completion_time", Read::At("/status/completionTime")),
        Family::of("kube_job_complete", Read::Condition("Complete")),
        Family::of("kube_job_failed", Read::Condition("Failed")),
        Family::of(
            "kube_job_status_suspended",
            Read::By(|object, take| {
                let suspended = conditions(object).filter(|condition| text(condition, "/type") == "Suspended");
                suspended.for_each(|condition| take(&[], truth(text(condition, "/status") == "True")));
            }),
        ),
    ]],
};

pub(crate) const CRON_JOBS: KindMetrics = KindMetrics {
    kind: &CRON_JOB,
    labels: &[("namespace", "/metadata/namespace"), ("cronjob", "/metadata/name")],
    families: &[&[
        Family::of(
            "kube_cronjob_info",
            Read::Info(&[
                ("schedule", "/spec/schedule"),
                ("concurrency_policy", "/spec/concurrencyPolicy"),
                ("timezone", "/spec/timeZone"),
            ]),
        ),
        Family::of("kube_cronjob_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_cronjob_labels", Read::By(labels)),
        Family::of("kube_cronjob_spec_suspend", Read::Count("/spec/suspend")),
        Family::of("kube_cronjob_spec_starting_deadline_seconds", Read::At("/spec/startingDeadlineSeconds")),
        Family::of("kube_cronjob_spec_successful_job_history_limit", Read::At("/spec/successfulJobsHistoryLimit")),
        Family::of("kube_cronjob_spec_failed_job_history_limit", Read::At("/spec/failedJobsHistoryLimit")),
        Family::of(
            "kube_cronjob_status_active",
            Read::By(|object, take| take(&[], list(object, "/status/active").count() as f64)),
        ),
        Family::of("kube_cronjob_status_last_schedule_time", Read::At("/status/lastScheduleTime")),
        Family::of("kube_cronjob_status_last_successful_time", Read::At("/status/lastSuccessfulTime")),
        Family::of(
            "kube_cronjob_next_schedule_time",
            Read::By(|object, take| {
                if let Some(second) = next_schedule_time(object) {
                    take(&[], second as f64);
                }
            }),
        ),
    ]],
};

/// Returns the first scheduled time after the last run, in Unix seconds. It is in the past if the CronJob is late.
fn next_schedule_time(cron_job: &Value) -> Option<i64> {
    if cron_job["spec"]["suspend"] == true {
        return None;
    }

    let zone = cron::zone(text(cron_job, "/spec/timeZone"))?;
    let schedule = Schedule::parse(text(cron_job, "/spec/schedule"), &zone).ok()?;

    let last_run = parse_time(text(cron_job, "/status/lastScheduleTime"));
    let since = last_run.or_else(|| parse_time(text(cron_job, "/metadata/creationTimestamp")))?;
    Some(schedule.next(since)?.as_second())
}

pub(crate) const AUTOSCALERS: KindMetrics = KindMetrics {
    kind: &HORIZONTAL_POD_AUTOSCALER,
    labels: &[("namespace", "/metadata/namespace"), ("horizontalpodautoscaler", "/metadata/name")],
    families: &[&[
        Family::of(
            "kube_horizontalpodautoscaler_info",
            Read::Info(&[
                ("scaletargetref_api_version", "/spec/scaleTargetRef/apiVersion"),
                ("scaletargetref_kind", "/spec/scaleTargetRef/kind"),
                ("scaletargetref_name", "/spec/scaleTargetRef/name"),
            ]),
        ),
        Family::of("kube_horizontalpodautoscaler_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_horizontalpodautoscaler_deletion_timestamp", Read::At("/metadata/deletionTimestamp")),
        Family::of("kube_horizontalpodautoscaler_labels", Read::By(labels)),
        Family::of("kube_horizontalpodautoscaler_metadata_generation", Read::Count("/metadata/generation")),
        Family::of("kube_horizontalpodautoscaler_spec_max_replicas", Read::Count("/spec/maxReplicas")),
        Family::of(
            "kube_horizontalpodautoscaler_spec_min_replicas",
            Read::By(|object, take| {
                take(&[], object.pointer("/spec/minReplicas").and_then(number).unwrap_or(1.0));
            }),
        ),
        Family::of(
            "kube_horizontalpodautoscaler_spec_target_metric",
            Read::By(|object, take| {
                list(object, "/spec/metrics").for_each(|metric| target(metric, "target", take));
            }),
        ),
        Family::of(
            "kube_horizontalpodautoscaler_status_target_metric",
            Read::By(|object, take| {
                list(object, "/status/currentMetrics").for_each(|metric| target(metric, "current", take));
            }),
        ),
        Family::of("kube_horizontalpodautoscaler_status_current_replicas", Read::Count("/status/currentReplicas")),
        Family::of("kube_horizontalpodautoscaler_status_desired_replicas", Read::Count("/status/desiredReplicas")),
        Family::of("kube_horizontalpodautoscaler_status_condition", Read::Conditions("condition")),
    ]],
};

/// Emits a pod count that is given as a number or as a percentage of the desired replicas.
fn share(object: &Value, pointer: &str, round: fn(f64) -> f64, take: &mut Take<'_>) {
    let Some(share) = object.pointer(pointer) else { return };
    let Some(replicas) = object.pointer("/spec/replicas").and_then(Value::as_f64) else { return };

    let part =
        || share.as_str()?.strip_suffix('%')?.parse::<f64>().ok().map(|percent| round(percent * replicas / 100.0));
    share.as_f64().or_else(part).into_iter().for_each(|value| take(&[], value));
}

/// Emits a Job's number of failed pods, or the reason once the Job has failed.
fn failed(object: &Value, take: &mut Take<'_>) {
    const REASONS: &[&str] = &["BackoffLimitExceeded", "DeadlineExceeded", "Evicted"];
    let count = object.pointer("/status/failed").and_then(number).unwrap_or_default();
    if count == 0.0 {
        return take(&[], 0.0);
    }

    let mut is_known = false;
    for condition in conditions(object).filter(|condition| text(condition, "/type") == "Failed") {
        let reason = text(condition, "/reason");
        is_known |= REASONS.contains(&reason);
        REASONS.iter().for_each(|known| take(&[("reason", known)], truth(*known == reason)));
    }

    if !is_known {
        take(&[("reason", "")], count);
    }
}

/// Emits an autoscaler's metric. Its source is in the field named after its type.
fn target(metric: &Value, section: &str, take: &mut Take<'_>) {
    let kind = text(metric, "/type");
    let source = kind.get(..1).map(|first| first.to_lowercase() + &kind[1..]).and_then(|name| metric.get(name));
    let Some(source) = source else { return };

    let name = if text(source, "/name").is_empty() { text(source, "/metric/name") } else { text(source, "/name") };
    for (field, value) in [("value", "value"), ("averageValue", "average"), ("averageUtilization", "utilization")] {
        let labels = [("metric_name", name), ("metric_target_type", value), ("container", text(source, "/container"))];
        source[section].get(field).and_then(amount).into_iter().for_each(|value| take(&labels, value));
    }
}
