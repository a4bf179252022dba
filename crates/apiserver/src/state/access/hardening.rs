//! The hardened profile, which is on while the Secret `kube-system/mesh-hardening` exists. It changes the defaults that
//! the CIS Kubernetes Benchmark objects to.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use auth::pod_security::{Level, Settings as PodSecurity};
use parking_lot::Mutex;
use store::View;

use super::files::SecretFiles;
use super::{Audit, NAMESPACE, Settings};
use crate::config::Config;

const KEY: &str = "core/secrets/kube-system/mesh-hardening";

/// The paths that anonymous clients may still read.
pub(crate) const ANONYMOUS_PATHS: [&str; 3] = ["/livez", "/readyz", "/healthz"];

/// Maximum new Events per namespace and second, on each voter.
const EVENTS_PER_SECOND: u32 = 100;

/// The audit policy, unless the cluster has its own. It leaves out the heartbeats and Events, which are most requests.
const AUDIT_POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: None, nonResourceURLs: [/livez*, /readyz*, /healthz*]}
- {level: None, verbs: [get, create, update, patch], resources: [{group: coordination.k8s.io}, {resources: [events]}, {group: events.k8s.io}]}
- {level: Metadata}
";

pub(super) static AUDIT: LazyLock<Arc<Audit>> = LazyLock::new(|| {
    let policy = auth::audit::Policy::parse(AUDIT_POLICY.as_bytes()).expect("the built-in policy is valid");
    Arc::new(Audit { policy, webhook: None })
});

/// The Secret's content. It is only validated.
pub(super) struct Hardening;

impl Settings for Hardening {
    const NAME: &'static str = "mesh-hardening";

    fn read(files: &SecretFiles<'_>, _: &Config) -> Self {
        if files.text("profile").as_deref() != Some("cis") {
            files.error("profile", "must be \"cis\"; delete the Secret to turn the profile off");
        }
        Self
    }
}

/// Returns whether the profile is on.
pub(crate) fn is_on(view: &View) -> bool {
    view.get(KEY).is_some()
}

/// Returns the Pod Security settings with `restricted` as the default. Namespace labels still override it.
pub(crate) fn pod_security(configured: &PodSecurity) -> PodSecurity {
    let mut settings = configured.clone();
    let defaults = &mut settings.defaults;
    defaults.enforce = Level::Restricted;
    defaults.warn = Level::Restricted;
    defaults.audit = Level::Restricted;
    settings.exemptions.namespaces.push(NAMESPACE.to_owned());
    settings
}

/// Counts the Events that each namespace created in the current second.
#[derive(Debug, Default)]
pub(crate) struct EventRate(Mutex<(i64, HashMap<String, u32>)>);

impl EventRate {
    /// Counts an Event, and returns whether it is within the limit.
    pub(crate) fn admit(&self, namespace: &str, second: i64) -> bool {
        let mut window = self.0.lock();
        if window.0 != second {
            *window = (second, HashMap::new());
        }

        let count = window.1.entry(namespace.to_owned()).or_default();
        *count = count.saturating_add(1);
        *count <= EVENTS_PER_SECOND
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_each_namespace_for_one_second() {
        let rate = EventRate::default();
        assert_eq!((0..150).filter(|_| rate.admit("noisy", 1)).count(), 100);
        assert!(rate.admit("quiet", 1) && rate.admit("noisy", 2));
    }
}
