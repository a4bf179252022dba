//! Graceful node shutdown: pods terminate in priority groups, each within its grace period.
//!
//! A pod that has a controller fails, so that it is replaced on another node. Nothing would replace a bare or static
//! pod, so it is only suspended: its containers stop gracefully and start again after the reboot. The same holds
//! for all pods of a node that is cut off from the controllers.
//!
//! See <https://kubernetes.io/docs/concepts/cluster-administration/node-shutdown/#graceful-node-shutdown>.

use std::time::Duration;

use api_json::Value;
use api_views::Pod;

use crate::config::{ConfigError, field};
use crate::eviction::{CRITICAL, Eviction, is_static};
use crate::pod_spec::{RestartPolicy, defaults};

/// The `status.reason` of a pod that was terminated by a node shutdown.
pub const REASON: &str = "Terminated";

/// Replaces [`REASON`] in the eviction of a pod that is only suspended.
pub(crate) const SUSPENDED: &str = "Suspended";

const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

/// The default `shutdownGracePeriod`, which leaves regular pods their usual 30 s. Upstream's default is 0, which kills
/// pods with the machine; setting 0 does the same here. The shutdown waits only as long as the pods need.
const DEFAULT_TOTAL: Duration = Duration::from_secs(40);

/// The default `shutdownGracePeriodCriticalPods`, used if neither field is set.
const CRITICAL_PODS: Duration = Duration::from_secs(10);

/// Extra seconds per group to report the last pod's status to the API.
const SPARE: u32 = 1;

/// Shutdown grace periods by pod priority. If empty, pods stop with the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GracePeriods(Vec<Period>);

/// The grace period for pods from this priority up to the next period's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Period {
    priority: i64,
    seconds: u32,
}

/// Pods that terminate together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShutdownGroup {
    /// The maximum time that the next group waits for this one.
    pub within: Duration,
    /// The pods to terminate.
    pub pods: Vec<Eviction>,
}

/// What a node shutdown does to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// The pod fails.
    Terminate,
    /// The containers stop and restart after the reboot.
    Suspend,
    /// The containers stop with the machine. A graceful exit would count as completion.
    Ignore,
}

/// Whether the node can reach the controllers that would replace its pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connectivity {
    /// A quorum responds.
    Connected,
    /// No quorum responds, and none may after the reboot.
    CutOff,
}

/// Decides what a node shutdown does to a pod, depending on whether a controller can replace it elsewhere.
fn effect(pod: &Pod, connectivity: Connectivity) -> Effect {
    // A static pod's controller is its Node.
    let has_controller = !is_static(pod) && pod.metadata().owner_references().iter().any(|owner| owner.controller());
    if has_controller && connectivity == Connectivity::Connected {
        return Effect::Terminate;
    }

    match defaults::restart_policy(pod) {
        RestartPolicy::Always => Effect::Suspend,
        RestartPolicy::Never if !is_static(pod) => Effect::Terminate,
        _ => Effect::Ignore,
    }
}

/// Returns whether an eviction only stops the pod's containers until the node has rebooted.
#[must_use]
pub fn is_suspension(eviction: &Eviction) -> bool {
    eviction.reason == SUSPENDED
}

impl Default for GracePeriods {
    fn default() -> Self {
        Self::of(DEFAULT_TOTAL, CRITICAL_PODS)
    }
}

impl GracePeriods {
    /// Reads `shutdownGracePeriodByPodPriority`, or else `shutdownGracePeriod`, whose last part is
    /// `shutdownGracePeriodCriticalPods`.
    pub(crate) fn read(fields: &Value, errors: &mut Vec<ConfigError>) -> Self {
        const TOTAL: &str = "shutdownGracePeriod";
        const BY_PRIORITY: &str = "shutdownGracePeriodByPodPriority";

        let has_total = !fields[TOTAL].is_null();
        let total = field::duration(fields, TOTAL, errors).unwrap_or(DEFAULT_TOTAL);
        let default_critical = if has_total { Duration::ZERO } else { CRITICAL_PODS };
        let critical = field::duration(fields, "shutdownGracePeriodCriticalPods", errors).unwrap_or(default_critical);

        let periods = match &fields[BY_PRIORITY] {
            Value::Array(entries) if !entries.is_empty() => Self::by_priority(entries, has_total && !total.is_zero()),
            Value::Null | Value::Array(_) if critical > total => Err(ConfigError::CriticalPeriodTooLong),
            Value::Null | Value::Array(_) => Ok(Self::of(total, critical)),
            other => Err(ConfigError::invalid(BY_PRIORITY, other, "a list")),
        };

        periods.unwrap_or_else(|error| {
            errors.push(error);
            Self::default()
        })
    }

    /// Parses the entries of `shutdownGracePeriodByPodPriority`. `has_total` means that `shutdownGracePeriod` is set
    /// too, which is an error.
    fn by_priority(entries: &[Value], has_total: bool) -> Result<Self, ConfigError> {
        let periods: Option<Vec<Period>> = entries.iter().map(Period::read).collect();
        let mut periods = periods.ok_or(ConfigError::IncompleteShutdownPeriod)?;
        if has_total {
            return Err(ConfigError::ConflictingShutdownPeriods);
        }

        periods.sort_unstable();
        Ok(Self(periods))
    }

    /// Splits `total` into a period for regular pods and a final one, `critical`, for critical pods.
    fn of(total: Duration, critical: Duration) -> Self {
        if total.as_secs() == 0 {
            return Self(Vec::new());
        }

        let period =
            |priority, time: Duration| Period { priority, seconds: u32::try_from(time.as_secs()).unwrap_or(u32::MAX) };
        Self(vec![period(0, total - critical), period(CRITICAL, critical)])
    }

    /// Returns how long the shutdown must be delayed, or zero if graceful shutdown is disabled.
    #[must_use]
    pub fn total(&self) -> Duration {
        self.0.iter().map(|period| period.timeout()).sum()
    }

    /// Scales all periods down proportionally to fit in `longest`.
    #[must_use]
    pub fn within(&self, longest: Duration) -> Self {
        if longest >= self.total() {
            return self.clone();
        }

        // The spare seconds are not scaled.
        let spare = self.0.len() as u64 * u64::from(SPARE);
        let configured = self.total().as_secs().saturating_sub(spare);
        let available = longest.as_secs().saturating_sub(spare);

        let scale = |period: &Period| {
            let seconds = u64::from(period.seconds).saturating_mul(available) / configured.max(1);
            Period { seconds: u32::try_from(seconds).unwrap_or(period.seconds), ..*period }
        };
        Self(self.0.iter().map(scale).collect())
    }

    /// Groups pods by period, lowest priority first.
    #[must_use]
    pub fn groups(&self, pods: &[Pod], connectivity: Connectivity) -> Vec<ShutdownGroup> {
        let mut groups: Vec<ShutdownGroup> =
            self.0.iter().map(|period| ShutdownGroup { within: period.timeout(), pods: Vec::new() }).collect();

        for pod in pods {
            let reason = match effect(pod, connectivity) {
                Effect::Terminate => REASON,
                Effect::Suspend => SUSPENDED,
                Effect::Ignore => continue,
            };

            let priority = pod.spec().priority();
            // A pod below the lowest priority joins the lowest group.
            let index = self.0.iter().rposition(|period| period.priority <= priority).unwrap_or_default();
            let Some((group, period)) = groups.get_mut(index).zip(self.0.get(index)) else { continue };

            let pod_grace_seconds = defaults::grace_period_seconds(pod);
            group.pods.push(Eviction {
                uid: pod.metadata().uid().to_owned(),
                reason,
                message: MESSAGE.to_owned(),
                grace_seconds: pod_grace_seconds.min(period.seconds.into()),
            });
        }

        groups.retain(|group| !group.pods.is_empty());
        groups
    }
}

impl Period {
    fn read(entry: &Value) -> Option<Self> {
        let seconds = u32::try_from(entry["shutdownGracePeriodSeconds"].as_u64()?).ok()?;
        Some(Self { priority: entry["priority"].as_i64()?, seconds })
    }

    /// Returns how long later groups wait for this one.
    fn timeout(self) -> Duration {
        Duration::from_secs(self.seconds.saturating_add(SPARE).into())
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn pod(name: &str, priority: i64, grace: i64) -> Pod {
        let spec = json!({ "priority": priority, "terminationGracePeriodSeconds": grace, "containers": [] });
        Pod::from(json!({ "metadata": { "uid": name }, "spec": spec }))
    }

    fn periods(fields: &Value) -> GracePeriods {
        let mut errors = Vec::new();
        let periods = GracePeriods::read(fields, &mut errors);
        assert_eq!(errors, [], "{fields}");
        periods
    }

    /// Checks the groups, formatted as `seconds: name grace, ...`.
    fn check(periods: &GracePeriods, expect: &[&str], total: u64) {
        let pods =
            [pod("low", -5, 5), pod("usual", 0, 60), pod("high", 100_000, 60), pod("critical", CRITICAL + 1000, 60)];
        let describe = |one: &Eviction| format!("{} {}", one.uid, one.grace_seconds);
        let groups = periods.groups(&pods, Connectivity::Connected).into_iter().map(|group| {
            format!("{}: {}", group.within.as_secs(), group.pods.iter().map(describe).collect::<Vec<_>>().join(", "))
        });
        assert_eq!(groups.collect::<Vec<_>>(), expect, "{periods:?}");
        assert_eq!(periods.total(), Duration::from_secs(total), "{periods:?}");
    }

    #[test]
    fn lowest_priority_terminates_first() {
        check(&periods(&json!({})), &["31: low 5, usual 30, high 30", "11: critical 10"], 42);
        // The values that kubeadm writes.
        check(&periods(&json!({ "shutdownGracePeriod": "0s", "shutdownGracePeriodCriticalPods": "0s" })), &[], 0);
        check(
            &periods(&json!({ "shutdownGracePeriod": "20s" })),
            &["21: low 5, usual 20, high 20", "1: critical 0"],
            22,
        );
        let both = periods(&json!({ "shutdownGracePeriod": "30s", "shutdownGracePeriodCriticalPods": "10s" }));
        check(&both, &["21: low 5, usual 20, high 20", "11: critical 10"], 32);
        let rows = [(100_000, 10), (10_000, 180), (0, 60), (2_000_000, 0)];
        let rows: Vec<Value> =
            rows.iter().map(|(at, time)| json!({ "priority": at, "shutdownGracePeriodSeconds": time })).collect();
        let expect = ["61: low 5, usual 60", "11: high 10", "1: critical 0"];
        check(&periods(&json!({ "shutdownGracePeriodByPodPriority": rows })), &expect, 254);
    }

    #[test]
    fn only_pods_that_are_replaced_or_never_restart_fail() {
        let owned = json!({ "ownerReferences": [{ "controller": true }] });
        let mut of_file = owned.clone();
        of_file["annotations"] = json!({ "kubernetes.io/config.source": "file" });
        let cases = [
            (owned, [Effect::Terminate; 3]),
            (json!({ "ownerReferences": [{}] }), [Effect::Suspend, Effect::Ignore, Effect::Terminate]),
            (of_file, [Effect::Suspend, Effect::Ignore, Effect::Ignore]),
        ];
        for (metadata, expect) in cases {
            let pod = |policy| Pod::from(json!({ "metadata": metadata, "spec": { "restartPolicy": policy } }));
            assert_eq!(
                ["Always", "OnFailure", "Never"].map(|policy| effect(&pod(policy), Connectivity::Connected)),
                expect,
                "{metadata}"
            );
        }
    }

    #[test]
    fn periods_shrink_proportionally_to_fit() {
        let usual = GracePeriods::default();
        check(&usual.within(Duration::from_secs(5)), &["3: low 2, usual 2, high 2", "1: critical 0"], 4);
        assert_eq!(usual.within(Duration::from_secs(42)), usual);
        let none = periods(&json!({ "shutdownGracePeriod": "0s" }));
        assert_eq!(none.within(Duration::ZERO), none);
    }

    #[test]
    fn reports_invalid_settings() {
        let check = |fields: Value, expect: &str| {
            let mut errors = Vec::new();
            assert_eq!(GracePeriods::read(&fields, &mut errors), GracePeriods::default(), "{fields}");
            assert!(errors.len() == 1 && errors[0].to_string().contains(expect), "{errors:?}");
        };
        check(
            json!({ "shutdownGracePeriod": "5s", "shutdownGracePeriodCriticalPods": "6s" }),
            "must not be longer than",
        );
        check(json!({ "shutdownGracePeriodByPodPriority": 5 }), "is not a list");
        check(json!({ "shutdownGracePeriodByPodPriority": [{ "priority": 5 }] }), "each entry needs");
        let both = json!({ "shutdownGracePeriod": "5s",
            "shutdownGracePeriodByPodPriority": [{ "priority": 5, "shutdownGracePeriodSeconds": 5 }] });
        check(both, "cannot be combined");
    }

    #[test]
    fn cut_off_node_suspends_pods_that_have_a_controller() {
        let pod = json!({ "metadata": { "ownerReferences": [{ "controller": true }] }, "spec": {} });
        let pods = [Pod::from(pod)];
        let suspends = |connectivity| is_suspension(&GracePeriods::default().groups(&pods, connectivity)[0].pods[0]);

        assert!(suspends(Connectivity::CutOff));
        assert!(!suspends(Connectivity::Connected));
    }
}
