//! Pod security admission decisions for pods, workload templates and namespace label changes.

use api::field::Errors;
use api_json::Value;
use api_views::{
    Container, CronJob, DaemonSet, Deployment, EphemeralContainer, Job, Pod, PodTemplate, ReplicaSet,
    ReplicationController, StatefulSet,
};

use super::{Level, LevelVersion, Policy, Settings, checks, labels};

/// The result for a pod or workload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The reason for a denial. It follows `<resource> "<name>" is forbidden: `.
    pub denied: Option<String>,
    /// The warning for the client.
    pub warning: Option<String>,
    /// The message for the audit record.
    pub audit: Option<String>,
}

/// The result for a namespace.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NamespaceVerdict {
    /// Label errors. If there are any, the write is rejected.
    pub errors: Errors,
    /// The warning for the client.
    pub warning: Option<String>,
    /// The new enforce level, if it is stricter. The client is warned about existing pods that violate it.
    pub stricter: Option<LevelVersion>,
}

/// Returns an object's pod template, if its kind has one. A template has the metadata and the spec of a pod.
#[must_use]
pub fn template<'a>(group: &str, plural: &str, object: &'a Value) -> Option<&'a Pod> {
    let template = match (group, plural) {
        ("", "replicationcontrollers") => ReplicationController::of(object).spec().template_opt(),
        ("", "podtemplates") => PodTemplate::of(object).template_opt(),
        ("apps", "replicasets") => ReplicaSet::of(object).spec().template_opt(),
        ("apps", "deployments") => Deployment::of(object).spec().template_opt(),
        ("apps", "statefulsets") => StatefulSet::of(object).spec().template_opt(),
        ("apps", "daemonsets") => DaemonSet::of(object).spec().template_opt(),
        ("batch", "jobs") => Job::of(object).spec().template_opt(),
        ("batch", "cronjobs") => CronJob::of(object).spec().job_template().spec().template_opt(),
        _ => None,
    };
    template.map(|template| Pod::of(template.as_value()))
}

/// Evaluates a pod (with `enforce` set) or a workload's template, which is never denied.
#[must_use]
pub fn evaluate_pod(policy: &Policy, pod: &Pod, enforce: bool) -> Verdict {
    let violations = |standard: LevelVersion| checks::detail(&checks::evaluate(standard, pod));
    let enforced = if enforce { violations(policy.enforce) } else { None };

    // The modes often have the same level, which is then evaluated only once.
    let audited = if enforce && policy.audit == policy.enforce { enforced.clone() } else { violations(policy.audit) };
    let warned = if policy.warn == policy.audit { audited.clone() } else { violations(policy.warn) };

    let would_violate =
        |standard: LevelVersion, why: String| format!("would violate PodSecurity \"{standard}\": {why}");
    Verdict {
        audit: audited.map(|why| would_violate(policy.audit, why)),
        // A denial already contains the reason.
        warning: if enforced.is_some() { None } else { warned.map(|why| would_violate(policy.warn, why)) },
        denied: enforced.map(|why| format!("violates PodSecurity \"{}\": {why}", policy.enforce)),
    }
}

/// Returns whether a pod update needs evaluation, because it adds a container or changes an image.
#[must_use]
pub fn is_significant_update(new: &Pod, old: &Pod) -> bool {
    let images_differ =
        |new: &[Container], old: &[Container]| new.iter().map(Container::image).ne(old.iter().map(Container::image));
    let is_added_or_changed = |container: &EphemeralContainer| {
        let previous = old.spec().ephemeral_containers().iter().find(|old| old.name() == container.name());
        previous.is_none_or(|previous| previous.image() != container.image())
    };

    images_differ(new.spec().containers(), old.spec().containers())
        || images_differ(new.spec().init_containers(), old.spec().init_containers())
        || new.spec().ephemeral_containers().iter().any(is_added_or_changed)
}

/// Evaluates a namespace's labels. `old` holds the previous labels on update.
pub fn namespace<'a>(
    settings: &Settings,
    name: &str,
    new: impl Fn(&str) -> Option<&'a str>,
    old: Option<impl Fn(&str) -> Option<&'a str>>,
) -> NamespaceVerdict {
    let defaults = settings.policy();
    let mut errors = Errors::new();
    let policy = labels::policy(&new, defaults, &mut errors);
    let is_exempt = settings.exemptions.namespaces.iter().any(|exempt| exempt == name);
    let warning = || exemption_warning(name, &policy, &defaults, &new);

    let Some(old) = old else {
        let warning = if is_exempt && errors.is_empty() { warning() } else { None };
        return NamespaceVerdict { errors, warning, stricter: None };
    };

    // Labels that were already invalid do not block other updates.
    let mut old_errors = Errors::new();
    let old_policy = labels::policy(old, defaults, &mut old_errors);
    if !errors.is_empty() && errors != old_errors {
        return NamespaceVerdict { errors, ..NamespaceVerdict::default() };
    }

    let enforce = policy.enforce;
    let is_relaxed = enforce.version == old_policy.enforce.version && enforce.level <= old_policy.enforce.level;
    if enforce.level == Level::Privileged || is_relaxed {
        return NamespaceVerdict::default();
    }
    if is_exempt {
        return NamespaceVerdict { warning: warning(), ..NamespaceVerdict::default() };
    }
    NamespaceVerdict { stricter: Some(enforce), ..NamespaceVerdict::default() }
}

/// Returns the warning that an exempt namespace's labels are ignored, or `None` if they set nothing worth a warning:
/// the policy is privileged or equivalent to the default.
fn exemption_warning<'a>(
    name: &str,
    policy: &Policy,
    defaults: &Policy,
    label: impl Fn(&str) -> Option<&'a str>,
) -> Option<String> {
    let restricts = |standard: LevelVersion| standard.level != Level::Privileged;
    let is_equivalent = |left, right| left == right || (!restricts(left) && !restricts(right));
    let is_default = is_equivalent(policy.enforce, defaults.enforce)
        && is_equivalent(policy.audit, defaults.audit)
        && is_equivalent(policy.warn, defaults.warn);
    if is_default || policy.is_privileged() {
        return None;
    }

    let mut labeled = Vec::new();
    for (mode, standard) in [("enforce", policy.enforce), ("audit", policy.audit), ("warn", policy.warn)] {
        let key = format!("{}{mode}", labels::PREFIX);
        let has_label = label(&key).is_some() || label(&format!("{key}-version")).is_some();
        if has_label && restricts(standard) {
            labeled.push(format!("{mode}={standard}"));
        }
    }

    let labeled = labeled.join(", ");
    Some(format!("namespace {name:?} is exempt from Pod Security, and the policy ({labeled}) will be ignored"))
}
