//! Table tests of labels, denials and warnings.

use std::collections::BTreeMap;

use api::field::Errors;
use api_json::{Value, json};
use api_views::Pod;

use super::*;

/// Parses text such as `enforce=restricted audit=baseline` into labels.
fn labelled(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (format!("{}{name}", labels::PREFIX), value.to_owned())).collect()
}

fn read<'a>(labels: &'a BTreeMap<String, String>) -> impl Fn(&str) -> Option<&'a str> {
    |name| labels.get(name).map(String::as_str)
}

fn check_policy(text: &str, expect: [&str; 3], wrong: &[&str]) {
    let labels = labelled(text);
    let mut errors = Errors::new();
    let policy = labels::policy(read(&labels), Policy::default(), &mut errors);
    let got = [policy.enforce, policy.audit, policy.warn].map(|of| of.to_string());
    assert_eq!(got, expect, "{text}");
    let errors: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
    assert_eq!(errors, wrong, "{text}");
}

#[test]
fn any_labels_yield_a_policy() {
    let free = "privileged:latest";
    check_policy("", [free; 3], &[]);
    check_policy("enforce=baseline", ["baseline:latest", free, "baseline:latest"], &[]);
    check_policy("enforce=restricted enforce-version=v1.24", ["restricted:v1.24", free, "restricted:v1.24"], &[]);
    check_policy(
        "enforce=restricted warn-version=v1.2 warn=baseline",
        ["restricted:latest", free, "baseline:v1.2"],
        &[],
    );
    check_policy("enforce=restricted warn-version=v1.2", ["restricted:latest", free, "restricted:v1.2"], &[]);
    check_policy("audit=restricted audit-version=latest", [free, "restricted:latest", free], &[]);
    let level = |name: &str| {
        format!(
            "metadata.labels[pod-security.kubernetes.io/{name}]: Invalid value: \"x\": must be one of privileged, baseline, restricted"
        )
    };
    check_policy("enforce=x", ["restricted:latest", free, free], &[&level("enforce")]);
    check_policy("audit=x warn=x", [free; 3], &[&level("audit"), &level("warn")]);
    for text in ["v1.01", "v2.1", "1.20", "v1.", "v1.x", "v1.+1", ""] {
        let why = format!(
            "metadata.labels[pod-security.kubernetes.io/enforce-version]: Invalid value: \"{text}\": must be \"latest\" or \"v1.x\""
        );
        check_policy(&format!("enforce-version={text}"), [free; 3], &[&why]);
    }
}

fn policy(text: &str) -> Policy {
    labels::policy(read(&labelled(text)), Policy::default(), &mut Errors::new())
}

#[test]
fn violation_is_denied_warned_or_audited() {
    let pod = json!({ "spec": { "hostPID": true, "containers": [{ "name": "c" }] } });
    let check = |text: &str, enforce: bool, expect: [Option<&str>; 3]| {
        let verdict = evaluate_pod(&policy(text), Pod::of(&pod), enforce);
        let got = [verdict.denied, verdict.warning, verdict.audit];
        assert_eq!(got.each_ref().map(Option::as_deref), expect, "{text} {enforce}");
    };
    let would = Some(r#"would violate PodSecurity "baseline:latest": host namespaces (hostPID=true)"#);
    let refused = Some(r#"violates PodSecurity "baseline:latest": host namespaces (hostPID=true)"#);
    check("enforce=baseline", true, [refused, None, None]);
    check("enforce=baseline audit=baseline", true, [refused, None, would]);
    check("enforce=baseline", false, [None, would, None]);
    check("warn=baseline", true, [None, would, None]);
    check(
        "audit=baseline audit-version=v1.20",
        true,
        [None, None, Some(r#"would violate PodSecurity "baseline:v1.20": host namespaces (hostPID=true)"#)],
    );
    check("", true, [None; 3]);
}

#[test]
fn only_image_changes_need_evaluation() {
    let pod = |image: &str, ephemeral: &[&str]| {
        let ephemeral: Vec<Value> = ephemeral.iter().map(|name| json!({ "name": name, "image": "e" })).collect();
        json!({ "spec": { "containers": [{ "name": "c", "image": image }], "ephemeralContainers": ephemeral } })
    };
    let check = |new: Value, old: Value, expect: bool| {
        assert_eq!(review::is_significant_update(Pod::of(&new), Pod::of(&old)), expect, "{new} {old}")
    };
    check(pod("a", &[]), pod("a", &[]), false);
    check(pod("a", &[]), pod("b", &[]), true);
    check(pod("a", &["e", "f"]), pod("a", &["e"]), true);
    check(pod("a", &["e"]), pod("a", &["e", "f"]), false);
}

#[test]
fn validates_namespace_labels_and_detects_stricter_level() {
    let exemptions = Exemptions { namespaces: vec!["free".into()], ..Exemptions::default() };
    let settings = Settings { exemptions, ..Settings::default() };
    let check = |name: &str, new: &str, old: Option<&str>, expect: (usize, Option<&str>, &str)| {
        let new = labelled(new);
        let old = old.map(labelled);
        let verdict = namespace(&settings, name, read(&new), old.as_ref().map(read));
        let stricter = verdict.stricter.map(|of| of.to_string()).unwrap_or_default();
        assert_eq!((verdict.errors.0.len(), verdict.warning.as_deref(), &*stricter), expect, "{name} {new:?} {old:?}");
    };
    check("a", "enforce=restricted", None, (0, None, ""));
    check("a", "enforce=x", None, (1, None, ""));
    check("a", "enforce=x", Some("enforce=x"), (0, None, ""));
    check("a", "enforce=x", Some("enforce=y"), (1, None, ""));
    check("a", "enforce=restricted", Some("enforce=baseline"), (0, None, "restricted:latest"));
    check("a", "enforce=baseline", Some("enforce=restricted"), (0, None, ""));
    check("a", "enforce=baseline", Some("enforce=restricted enforce-version=v1.20"), (0, None, "baseline:latest"));
    check("a", "enforce=restricted warn=baseline", Some("enforce=restricted"), (0, None, ""));
    check("a", "", Some("enforce=restricted"), (0, None, ""));
    let ignored =
        r#"namespace "free" is exempt from Pod Security, and the policy (enforce=baseline:latest) will be ignored"#;
    check("free", "enforce=baseline", None, (0, Some(ignored), ""));
    check("free", "enforce=baseline", Some(""), (0, Some(ignored), ""));
    check("free", "enforce=privileged", None, (0, None, ""));
}

#[test]
fn reports_each_existing_violation_once() {
    let pod = |name: &str, spec: Value| json!({ "metadata": { "name": name }, "spec": spec });
    let pid = json!({ "hostPID": true });
    let net = json!({ "hostNetwork": true, "volumes": [{ "name": "v", "hostPath": {} }] });
    let exemptions = Exemptions { runtime_classes: vec!["vm".into()], ..Exemptions::default() };
    let mut existing = ExistingPods::new(policy("enforce=baseline").enforce, &exemptions);
    let pods = [
        ("c", &pid),
        ("b", &pid),
        ("a", &net),
        ("z", &pid),
        ("ok", &json!({})),
        ("vm", &json!({ "hostPID": true, "runtimeClassName": "vm" })),
    ];
    pods.into_iter().for_each(|(name, spec)| existing.check(&pod(name, spec.clone()).into()));
    assert_eq!(
        existing.clone().warnings("n", 6),
        [
            "existing pods in namespace \"n\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "a: host namespaces, hostPath volumes",
            "b (and 2 other pods): host namespaces",
        ]
    );
    let partly = "new PodSecurity enforce level only checked against the first 5 of 8 existing pods";
    assert_eq!(existing.warnings("n", 9)[0], partly);
    assert!(ExistingPods::new(policy("").enforce, &exemptions).warnings("n", 0).is_empty());
}

#[test]
fn settings_use_upstream_format() {
    let text = json!({ "defaults": { "enforce": "baseline", "enforce-version": "v1.30", "warn": "restricted" },
        "exemptions": { "usernames": ["ann"], "runtimeClasses": ["vm"], "namespaces": ["kube-system"] } });
    let settings: Settings = api_json::from_value(text).unwrap();
    assert_eq!(settings.policy().enforce.to_string(), "baseline:v1.30");
    assert_eq!(settings.first_invalid(), None);
    assert!(settings.exemptions.has("kube-system", "") && settings.exemptions.has("a", "ann"));
    let wrong = |list: &[&str]| {
        let namespaces = list.iter().map(ToString::to_string).collect();
        let exemptions = Exemptions { namespaces, ..Exemptions::default() };
        Settings { exemptions, ..Settings::default() }.first_invalid().map(|(value, _)| value)
    };
    assert_eq!(wrong(&["A_"]).as_deref(), Some("\"A_\""));
    assert_eq!(wrong(&["a", "a"]).as_deref(), Some("\"a\""));
    let refused = |text: Value| api_json::from_value::<Settings>(text).unwrap_err().to_string();
    assert!(refused(json!({ "defaults": { "enforce": "strict" } })).contains("privileged"));
    assert!(refused(json!({ "defaults": { "warn-version": "1.2" } })).contains("latest"));
}
