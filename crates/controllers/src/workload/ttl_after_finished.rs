//! Deletes finished Jobs and their pods after `ttlSecondsAfterFinished`.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/ttlafterfinished/>.

use api::kinds::job::JOB;
use api::meta;
use api_views::{Job, JobCondition};
use jiff::{SignedDuration, Timestamp};

use crate::resource_ext::ResourceExt;
use crate::{Action, Controller, Key, Kinds, Plan, Preconditions, Propagation, Target, View, Watch, change};

/// The TTL-after-finished controller.
pub const CONTROLLER: Controller = Controller {
    name: "ttl-after-finished-controller",
    account: "ttl-after-finished-controller",
    watches: &[Watch { kinds: Kinds::One(&JOB), keys: change::itself }],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let Some(job) = view.jobs().get(&key.namespace, &key.name) else { return Plan::default() };
    if job.is_being_deleted() {
        return Plan::default();
    }

    let Some(at) = expiry_time(view, &job) else { return Plan::default() };
    if at > now {
        return Plan { actions: Vec::new(), wake_at: Some(at) };
    }

    // Delete only the observed version, because the TTL can be extended at any time.
    let target = Target::of(&JOB, job.as_value());
    let only = Preconditions::unchanged(job.as_value());
    Plan { actions: vec![Action::Delete { target, only, propagation: Some(Propagation::Foreground) }], wake_at: None }
}

/// Returns when the Job expires, or `None` if it is unfinished or has no TTL.
fn expiry_time(view: &dyn View, job: &Job) -> Option<Timestamp> {
    let seconds = job.spec().ttl_seconds_after_finished_opt()?;
    let finished =
        |condition: &&JobCondition| matches!(condition.type_(), "Complete" | "Failed") && condition.status() == "True";
    let condition = job.status().conditions().iter().find(finished)?;

    let since = meta::parse_time(condition.last_transition_time())?;
    Some(view.rebase(since).saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;
    use crate::world::World;

    fn check(ttl: Value, condition: &str, now: i64, expect: &[&str], wakes: Option<i64>) {
        let finished = json!({ "type": condition, "status": "True", "lastTransitionTime": "1970-01-01T00:01:40Z" });
        let job = json!({ "spec": { "ttlSecondsAfterFinished": ttl }, "status": { "conditions": [finished] } });
        let world = World::default().at(now).with(&JOB, "n", "j", job);
        let key = Key::new("n", "j");
        assert_eq!(world.planned(&CONTROLLER, &key), expect, "{condition} {now}");
        assert_eq!(world.plan(&CONTROLLER, &key).wake_at, wakes.map(|at| Timestamp::from_second(at).unwrap()));
    }

    #[test]
    fn deletes_finished_jobs_after_ttl() {
        let gone: &[&str] = &["delete jobs n/j Foreground"];
        check(json!(10), "Complete", 109, &[], Some(110));
        check(json!(10), "Complete", 110, gone, None);
        check(json!(0), "Failed", 100, gone, None);
        check(json!(10), "FailureTarget", 200, &[], None);
        check(json!(null), "Complete", 200, &[], None);
    }
}
