//! Pod security admission decisions for pods, workload templates and namespace label changes.

use api::field::Errors;
use api::kinds::read::{items, text};
use api_json::Value;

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

/// The kinds with a pod template: the group, the plural and the template's location.
const TEMPLATES: &[(&str, &str, &str)] = &[
    ("", "replicationcontrollers", "/spec/template"),
    ("", "podtemplates", "/template"),
    ("apps", "replicasets", "/spec/template"),
    ("apps", "deployments", "/spec/template"),
    ("apps", "statefulsets", "/spec/template"),
    ("apps", "daemonsets", "/spec/template"),
    ("batch", "jobs", "/spec/template"),
    ("batch", "cronjobs", "/spec/jobTemplate/spec/template"),
];

/// Returns an object's pod template, if its kind has one.
#[must_use]
pub fn template<'a>(group: &str, plural: &str, object: &'a Value) -> Option<&'a Value> {
    let (.., pointer) = TEMPLATES.iter().find(|(of, name, _)| (*of, *name) == (group, plural))?;
    object.pointer(pointer)
}

/// Evaluates a pod (with `enforce` set) or a workload's template, which is never denied.
#[must_use]
pub fn evaluate_pod(policy: &Policy, pod: &Value, enforce: bool) -> Verdict {
    let violations = |of: LevelVersion| checks::detail(&checks::evaluate(of, pod));
    let enforced = if enforce { violations(policy.enforce) } else { None };
    let audited = match enforce && policy.audit == policy.enforce {
        true => enforced.clone(),
        false => violations(policy.audit),
    };
    let warned = match policy.warn == policy.audit {
        true => audited.clone(),
        false => violations(policy.warn),
    };
    let would = |of: LevelVersion, why: Option<String>| Some(format!("would violate PodSecurity \"{of}\": {}", why?));
    Verdict {
        audit: would(policy.audit, audited),
        // A denial already contains the reason.
        warning: would(policy.warn, warned).filter(|_| enforced.is_none()),
        denied: enforced.map(|why| format!("violates PodSecurity \"{}\": {why}", policy.enforce)),
    }
}

/// Returns whether a pod update needs evaluation, because it adds a container or changes an image.
#[must_use]
pub fn is_significant_update(new: &Value, old: &Value) -> bool {
    let changed = |list: &str| {
        let (new, old) = (items(new, list), items(old, list));
        new.len() != old.len() || new.iter().zip(old).any(|(new, old)| text(new, "/image") != text(old, "/image"))
    };
    let added = |one: &Value| {
        let known = items(old, "/spec/ephemeralContainers").iter().find(|old| text(old, "/name") == text(one, "/name"));
        known.is_none_or(|known| text(known, "/image") != text(one, "/image"))
    };
    changed("/spec/containers")
        || changed("/spec/initContainers")
        || items(new, "/spec/ephemeralContainers").iter().any(added)
}

/// Evaluates a namespace's labels. `old` holds the previous labels on update.
pub fn namespace<'a>(
    settings: &Settings,
    name: &str,
    new: impl Fn(&str) -> Option<&'a str>,
    old: Option<impl Fn(&str) -> Option<&'a str>>,
) -> NamespaceVerdict {
    let (defaults, mut errors) = (settings.policy(), Errors::new());
    let policy = labels::policy(&new, defaults, &mut errors);
    let exempt = settings.exemptions.namespaces.iter().any(|one| one == name);
    let warning = || exempt.then(|| ignored(name, &policy, &defaults, &new)).flatten();
    let Some(old) = old else {
        let warning = if errors.is_empty() { warning() } else { None };
        return NamespaceVerdict { errors, warning, stricter: None };
    };
    let mut old_errors = Errors::new();
    let before = labels::policy(old, defaults, &mut old_errors);
    if !errors.is_empty() && errors != old_errors {
        return NamespaceVerdict { errors, ..NamespaceVerdict::default() };
    }
    let (now, before) = (policy.enforce, before.enforce);
    let relaxed = now.version == before.version && now.level <= before.level;
    if now.level == Level::Privileged || relaxed {
        return NamespaceVerdict::default();
    }
    match exempt {
        true => NamespaceVerdict { warning: warning(), ..NamespaceVerdict::default() },
        false => NamespaceVerdict { stricter: Some(now), ..NamespaceVerdict::default() },
    }
}

/// Returns the warning that an exempt namespace's labels are ignored.
fn ignored<'a>(
    name: &str,
    policy: &Policy,
    defaults: &Policy,
    label: impl Fn(&str) -> Option<&'a str>,
) -> Option<String> {
    let modes = |policy: &Policy| [("enforce", policy.enforce), ("audit", policy.audit), ("warn", policy.warn)];
    let restricts = |of: &LevelVersion| of.level != Level::Privileged;
    let mut both = modes(policy).into_iter().zip(modes(defaults));
    if both.all(|((_, now), (_, usual))| now == usual || !restricts(&now) && !restricts(&usual))
        || policy.is_privileged()
    {
        return None;
    }
    let has_label =
        |mode: &str| ["", "-version"].iter().any(|end| label(&format!("{}{mode}{end}", labels::PREFIX)).is_some());
    let labeled = modes(policy).into_iter().filter(|(mode, of)| restricts(of) && has_label(mode));
    let labeled: Vec<String> = labeled.map(|(mode, of)| format!("{mode}={of}")).collect();
    let labeled = labeled.join(", ");
    Some(format!("namespace {name:?} is exempt from Pod Security, and the policy ({labeled}) will be ignored"))
}
