//! Tests of pod and pod template warnings.

use api_json::json;

use super::*;

fn check(name: &str, spec: Value, expect: &[&str]) {
    let messages = pod(&json!({ "metadata": { "name": name }, "spec": spec }));
    assert_eq!(messages, expect);
}

#[test]
fn warns_about_likely_mistakes() {
    let with = |fields: Value| json!({ "containers": [fields] });
    check("p", with(json!({ "env": [{ "name": "A" }, { "name": "B" }] })), &[]);
    check(
        "a.b",
        json!({}),
        &[
            "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS label is recommended: [must not contain dots]",
        ],
    );
    check(
        "p",
        with(json!({ "env": [{ "name": "A" }, { "name": "A" }] })),
        &[r#"spec.containers[0].env[1]: hides previous definition of "A", which may be dropped when using apply"#],
    );
    check(
        "p",
        with(json!({ "ports": [{ "containerPort": 1 }, { "containerPort": 1, "protocol": "TCP" }] })),
        &["spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]"],
    );
    check(
        "p",
        with(json!({ "resources": { "limits": { "memory": "100m", "cpu": "100m" } } })),
        &[
            r#"spec.containers[0].resources.limits[memory]: fractional byte value "100m" is invalid, must be an integer"#,
        ],
    );

    let claim = json!({ "spec": { "resources": { "requests": { "storage": "1500m" } } } });
    check(
        "p",
        json!({ "volumes": [{ "rbd": {} }, { "ephemeral": { "volumeClaimTemplate": claim } }] }),
        &[
            "spec.volumes[0].rbd: deprecated in v1.28, non-functional in v1.31+",
            r#"spec.volumes[1].ephemeral.volumeClaimTemplate.spec.resources.requests[storage]: fractional byte value "1500m" is invalid, must be an integer"#,
        ],
    );
    check(
        "p",
        json!({ "nodeSelector": { "beta.kubernetes.io/os": "linux" }, "terminationGracePeriodSeconds": -1 }),
        &[
            r#"spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" instead"#,
            "spec.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be treated as 1",
        ],
    );
}

fn messages(template_of: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    let path = Path::new("template");
    template(template_of, &path, &mut messages);
    messages
}

#[test]
fn env_var_may_extend_earlier_definition() {
    let env = |second: Value| json!({ "spec": { "containers": [{ "env": [{ "name": "A", "value": "1" }, second] }] } });
    let hidden = r#"template.spec.containers[0].env[1]: hides previous definition of "A", which may be dropped when using apply"#;
    assert_eq!(messages(&env(json!({ "name": "A", "value": "$(A).b" }))), [""; 0]);
    for second in [
        json!({ "name": "A", "value": "2" }),
        json!({ "name": "A", "value": "$(A)" }),
        json!({ "name": "A", "valueFrom": {} }),
    ] {
        assert_eq!(messages(&env(second)), [hidden]);
    }
}

#[test]
fn compares_ports_across_containers() {
    let spec = json!({ "initContainers": [{ "ports": [{ "containerPort": 1, "name": "a", "hostPort": 5 }] }],
        "containers": [{ "ports": [
            { "containerPort": 1, "name": "a", "protocol": "TCP" }, { "containerPort": 1, "protocol": "UDP" },
            { "containerPort": 1, "hostPort": 5, "hostIP": "10.0.0.1" }, { "containerPort": 2, "hostIP": "10.0.0.1" }] }] });
    let first = "template.spec.initContainers[0].ports[0]";
    let ports = "template.spec.containers[0].ports";
    assert_eq!(
        messages(&json!({ "spec": spec })),
        [
            format!("{ports}[0]: overlapping port definition with {first}"),
            format!("{ports}[2]: dangerously ambiguous port definition with {first}"),
            format!("{ports}[2]: overlapping port definition with {ports}[0]"),
            format!(
                "{ports}[3]: hostIP set without hostPort: {{Name: HostPort:0 ContainerPort:2 Protocol:TCP HostIP:10.0.0.1}}"
            ),
            format!(
                "{ports}[0]: duplicate port name \"a\" with {first}, services and probes that select ports by name will use {first}"
            ),
        ]
    );
}

#[test]
fn warns_about_overlapping_volume_paths() {
    let files = |paths: &[&str]| paths.iter().map(|path| json!({ "key": "k", "path": path })).collect::<Vec<_>>();
    let volumes = json!([
        { "name": "a", "configMap": { "name": "m", "items": files(&["x", "xy", "x/y"]) } },
        { "name": "b", "projected": { "sources": [{}, { "secret": { "name": "s", "items": files(&["t"]) } },
            { "serviceAccountToken": { "path": "t" } }] } },
    ]);
    assert_eq!(
        messages(&json!({ "spec": { "volumes": volumes } })),
        [
            r#"volume "a" (ConfigMap "m"): overlapping paths: "x/y" with "x""#,
            r#"volume "b" (Projected) has no sources provided"#,
            r#"volume "b" (Projected): overlapping paths: "t" (ServiceAccountToken) with "t" (Secret "s")"#,
        ]
    );
}

#[test]
fn warns_about_deprecated_labels_and_invalid_selectors() {
    let preferred =
        json!([{ "preference": { "matchExpressions": [{ "key": "beta.kubernetes.io/os", "values": ["-"] }] } }]);
    let spec = json!({
        "affinity": { "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": preferred },
            "podAntiAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": [{ "podAffinityTerm": {} }] } },
        "topologySpreadConstraints": [{ "topologyKey": "failure-domain.beta.kubernetes.io/zone", "labelSelector": {} }],
        "hostAliases": [{ "ip": "FD00::1" }, { "ip": "FD00::1" }],
    });

    let messages = messages(&json!({ "spec": spec }));
    let value = "template.spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].preference.matchExpressions[0]";
    let zone = "failure-domain.beta.kubernetes.io/zone";
    assert_eq!(
        messages[0],
        format!("{value}.key: beta.kubernetes.io/os is deprecated since v1.14; use \"kubernetes.io/os\" instead")
    );
    assert!(messages[1].starts_with(&format!("{value}.values[0]: - is invalid, ")), "{messages:?}");
    assert_eq!(messages[2..], [
        format!("template.spec.topologySpreadConstraints[0].topologyKey: {zone} is deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead"),
        "template.spec.hostAliases[1].ip: duplicate ip \"FD00::1\"".to_owned(),
        "template.spec.affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.labelSelector: a null labelSelector results in matching no pod".to_owned(),
        "template.spec.hostAliases[0].ip: IPv6 address \"FD00::1\" should be in RFC 5952 canonical format (\"fd00::1\")".to_owned(),
        "template.spec.hostAliases[1].ip: IPv6 address \"FD00::1\" should be in RFC 5952 canonical format (\"fd00::1\")".to_owned(),
    ]);
}

#[test]
fn warns_about_annotations_replaced_by_fields() {
    let annotations = json!({ "security.alpha.kubernetes.io/sysctls": "", "container.apparmor.security.beta.kubernetes.io/c": "unconfined",
        "container.seccomp.security.alpha.kubernetes.io/c": "" });
    let pod = |spec: Value| json!({ "metadata": { "annotations": annotations }, "spec": spec });
    let sysctls = r#"annotations[security.alpha.kubernetes.io/sysctls]: non-functional in v1.11+; use the "sysctls" field instead"#;
    let seccomp = r#"annotations[container.seccomp.security.alpha.kubernetes.io/c]: non-functional in v1.27+; use the "seccompProfile" field instead"#;
    let apparmor = r#"template.metadata.annotations[container.apparmor.security.beta.kubernetes.io/c]: deprecated since v1.30; use the "appArmorProfile" field instead"#;

    let containers = json!([{ "name": "c" }]);
    let expect = [format!("template.metadata.{sysctls}"), format!("template.metadata.{seccomp}"), apparmor.to_owned()];
    assert_eq!(messages(&pod(json!({ "containers": containers }))), expect);

    let same = json!({ "containers": containers, "securityContext": { "appArmorProfile": { "type": "Unconfined" } } });
    assert_eq!(messages(&pod(same)), expect[..2]);
    assert_eq!(
        super::pod(&pod(json!({ "containers": containers }))),
        [format!("metadata.{sysctls}"), format!("metadata.{seccomp}")]
    );
}
