//! Table tests of each check.

use api_json::{Value, json};

use super::*;

/// Checks the `restricted` violations, at version `minor`, of a compliant pod with these fields merged in. `container`
/// is merged into container `c`. An empty `expect` means no violation.
fn check(minor: u32, spec: Value, container: Value, expect: &str) {
    check_at(Level::Restricted, minor, hardened(spec, container), expect);
}

fn check_at(level: Level, minor: u32, pod: Value, expect: &str) {
    let found = evaluate(LevelVersion { level, version: Version::Minor(minor) }, Pod::of(&pod));
    assert_eq!(detail(&found).unwrap_or_default(), expect, "{level:?} 1.{minor} {pod}");
}

fn hardened(spec: Value, container: Value) -> Value {
    let mut pod = json!({ "metadata": { "name": "p" }, "spec": {
        "securityContext": { "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } },
        "containers": [{ "name": "c", "securityContext": {
            "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } } }] } });
    merge(&mut pod["spec"]["containers"][0], container);
    merge(&mut pod["spec"], spec);
    pod
}

/// Like RFC 7396, except that null is kept.
fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            from.into_iter().for_each(|(key, value)| merge(into.entry(key).or_insert(Value::Null), value));
        }
        (into, from) => *into = from,
    }
}

fn secured(context: Value) -> Value {
    json!({ "securityContext": context })
}

#[test]
fn checks_are_sorted_by_id() {
    for checks in [&BASELINE[..], &RESTRICTED[..]] {
        assert!(checks.is_sorted_by(|a, b| a.id < b.id), "{:?}", checks.iter().map(|one| one.id).collect::<Vec<_>>());
        assert!(checks.iter().all(|one| one.since.is_sorted_by(|a, b| a.0 < b.0)));
    }
    let known = |check: &&Check| check.overrides.is_empty() || BASELINE.iter().any(|one| one.id == check.overrides);
    assert!(RESTRICTED.iter().all(known));
}

#[test]
fn hardened_pod_is_restricted_and_default_pod_is_baseline() {
    for minor in [0, 8, 19, 22, 25, 34, 35, 99] {
        check(minor, json!({}), json!({}), "");
    }
    let plain = json!({ "spec": { "containers": [{ "name": "a" }], "initContainers": [{ "name": "b" }] } });
    check_at(Level::Baseline, 36, plain.clone(), "");
    check_at(Level::Privileged, 36, hardened(json!({ "hostPID": true }), json!({})), "");
    check_at(
        Level::Restricted,
        36,
        plain.clone(),
        concat!(
            r#"allowPrivilegeEscalation != false (containers "b", "a" must set securityContext.allowPrivilegeEscalation=false), "#,
            r#"unrestricted capabilities (containers "b", "a" must set securityContext.capabilities.drop=["ALL"]), "#,
            r#"runAsNonRoot != true (pod or containers "b", "a" must set securityContext.runAsNonRoot=true), "#,
            r#"seccompProfile (pod or containers "b", "a" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#,
        ),
    );
    check_at(
        Level::Restricted,
        7,
        plain,
        r#"runAsNonRoot != true (pod or containers "b", "a" must set securityContext.runAsNonRoot=true)"#,
    );
}

#[test]
fn forbids_host_access() {
    let none = || json!({});
    check(
        0,
        json!({ "hostNetwork": true, "hostIPC": true, "hostPID": false }),
        none(),
        "host namespaces (hostNetwork=true, hostIPC=true)",
    );
    let volume = |name: &str, source: &str| json!({ "name": name, source: {} });
    let hosts = json!({ "volumes": [volume("a", "hostPath"), volume("b", "emptyDir"), volume("c", "hostPath")] });
    check_at(Level::Baseline, 36, hardened(hosts.clone(), none()), r#"hostPath volumes (volumes "a", "c")"#);
    check(36, hosts, none(), r#"restricted volume types (volumes "a", "c" use restricted volume type "hostPath")"#);
    let others = json!({ "volumes": [volume("a", "nfs"), volume("b", "fc"), { "name": "c" }] });
    check(
        36,
        others,
        none(),
        r#"restricted volume types (volumes "a", "b", "c" use restricted volume types "fc", "nfs", "unknown")"#,
    );
    check(
        36,
        json!({ "volumes": [volume("a", "nfs")] }),
        none(),
        r#"restricted volume types (volume "a" uses restricted volume type "nfs")"#,
    );
    let ports = json!({ "ports": [{ "hostPort": 80 }, { "hostPort": 443 }, { "hostPort": 0 }, {}] });
    check(36, none(), ports, r#"hostPort (container "c" uses hostPorts 443, 80)"#);
    let probes = json!({ "livenessProbe": { "httpGet": { "host": "b" } }, "startupProbe": { "httpGet": { "host": "" } },
        "lifecycle": { "preStop": { "tcpSocket": { "host": "a" } } } });
    check(33, none(), probes.clone(), "");
    check(34, none(), probes, r#"probe or lifecycle host (container "c" uses probe or lifecycle hosts "a", "b")"#);
    check(
        36,
        secured(json!({ "windowsOptions": { "hostProcess": true } })),
        secured(json!({ "windowsOptions": { "hostProcess": true } })),
        r#"hostProcess (pod and container "c" must not set securityContext.windowsOptions.hostProcess=true)"#,
    );
}

#[test]
fn forbids_extra_privileges() {
    let none = || json!({});
    check(
        36,
        none(),
        secured(json!({ "privileged": true })),
        r#"privileged (container "c" must not set securityContext.privileged=true)"#,
    );
    let added = || secured(json!({ "capabilities": { "add": ["SYS_TIME", "CHOWN", "NET_ADMIN"] } }));
    let usual = r#"non-default capabilities (container "c" must not include "NET_ADMIN", "SYS_TIME" in securityContext.capabilities.add)"#;
    check_at(Level::Baseline, 36, hardened(none(), added()), usual);
    check(21, none(), added(), usual);
    check(
        22,
        none(),
        added(),
        r#"unrestricted capabilities (container "c" must not include "CHOWN", "NET_ADMIN", "SYS_TIME" in securityContext.capabilities.add)"#,
    );
    check(36, none(), secured(json!({ "capabilities": { "add": ["NET_BIND_SERVICE"] } })), "");
    let escalates =
        r#"allowPrivilegeEscalation != false (container "c" must set securityContext.allowPrivilegeEscalation=false)"#;
    check(36, none(), secured(json!({ "allowPrivilegeEscalation": null })), escalates);
    check(36, none(), secured(json!({ "allowPrivilegeEscalation": true })), escalates);
    let windows = json!({ "os": { "name": "windows" } });
    check(24, windows.clone(), secured(json!({ "allowPrivilegeEscalation": null })), escalates);
    check(25, windows, secured(json!({ "allowPrivilegeEscalation": null, "capabilities": null })), "");
}

#[test]
fn forbids_root_except_in_user_namespace() {
    let none = || json!({});
    let root = || secured(json!({ "runAsUser": 0 }));
    check(22, root(), none(), "");
    check(36, root(), root(), r#"runAsUser=0 (pod and container "c" must not set runAsUser=0)"#);
    check(
        36,
        none(),
        secured(json!({ "runAsNonRoot": false })),
        r#"runAsNonRoot != true (container "c" must not set securityContext.runAsNonRoot=false)"#,
    );
    check(
        36,
        secured(json!({ "runAsNonRoot": false })),
        secured(json!({ "runAsNonRoot": true })),
        "runAsNonRoot != true (pod must not set securityContext.runAsNonRoot=false)",
    );
    check(36, secured(json!({ "runAsNonRoot": null })), secured(json!({ "runAsNonRoot": true })), "");
    let own = json!({ "hostUsers": false, "securityContext": { "runAsUser": 0, "runAsNonRoot": false } });
    check(
        34,
        own.clone(),
        none(),
        "runAsNonRoot != true (pod must not set securityContext.runAsNonRoot=false), runAsUser=0 (pod must not set runAsUser=0)",
    );
    check(35, own, none(), "");
}

#[test]
fn forbids_disabling_confinement() {
    let none = || json!({});
    let unmasked = || secured(json!({ "procMount": "Unmasked" }));
    let masked = r#"procMount (container "c" must not set securityContext.procMount to "Unmasked")"#;
    let own_users = || json!({ "hostUsers": false });
    check_at(Level::Baseline, 34, hardened(own_users(), unmasked()), masked);
    check_at(Level::Baseline, 35, hardened(own_users(), unmasked()), "");
    check(35, own_users(), unmasked(), masked);

    let off = || secured(json!({ "seccompProfile": { "type": "Unconfined" } }));
    check_at(
        Level::Baseline,
        36,
        hardened(off(), off()),
        r#"seccompProfile (pod and container "c" must not set securityContext.seccompProfile.type to "Unconfined")"#,
    );
    check(
        36,
        secured(json!({ "seccompProfile": null })),
        none(),
        r#"seccompProfile (pod or container "c" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#,
    );
    check(
        36,
        secured(json!({ "seccompProfile": null })),
        secured(json!({ "seccompProfile": { "type": "Localhost" } })),
        "",
    );
    let mut old = hardened(off(), none());
    old["metadata"]["annotations"] = json!({ "seccomp.security.alpha.kubernetes.io/pod": "unconfined",
        "container.seccomp.security.alpha.kubernetes.io/c": "localhost/x", "container.seccomp.security.alpha.kubernetes.io/d": "unconfined" });
    check_at(
        Level::Baseline,
        18,
        old,
        r#"seccompProfile (forbidden annotation seccomp.security.alpha.kubernetes.io/pod="unconfined")"#,
    );

    let mut armor = hardened(secured(json!({ "appArmorProfile": { "type": "Unconfined" } })), none());
    check_at(
        Level::Baseline,
        36,
        armor.clone(),
        r#"forbidden AppArmor profile (pod must not set AppArmor profile type to "Unconfined")"#,
    );
    armor["metadata"]["annotations"] = json!({ "container.apparmor.security.beta.kubernetes.io/c": "unconfined" });
    check_at(
        Level::Baseline,
        36,
        armor,
        r#"forbidden AppArmor profiles (pod and annotation must not set AppArmor profile type to "Unconfined", "container.apparmor.security.beta.kubernetes.io/c="unconfined"")"#,
    );
}

#[test]
fn allows_only_safe_selinux_options_and_sysctls() {
    let none = || json!({});
    let linux = |options: Value| secured(json!({ "seLinuxOptions": options }));
    check(36, linux(json!({ "type": "container_t", "level": "s0" })), none(), "");
    check(
        30,
        linux(json!({ "type": "container_engine_t" })),
        none(),
        r#"seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: type "container_engine_t")"#,
    );
    check(31, linux(json!({ "type": "container_engine_t" })), none(), "");
    check(
        36,
        none(),
        linux(json!({ "type": "a", "user": "b", "role": "c" })),
        r#"seLinuxOptions (container "c" set forbidden securityContext.seLinuxOptions: type "a"; user may not be set; role may not be set)"#,
    );

    let sysctls = || {
        secured(
            json!({ "sysctls": [{ "name": "net.ipv4.tcp_rmem" }, { "name": "kernel.msgmax" }, { "name": "net.ipv4.tcp_syncookies" }] }),
        )
    };
    check(31, sysctls(), none(), "forbidden sysctls (net.ipv4.tcp_rmem, kernel.msgmax)");
    check(32, sysctls(), none(), "forbidden sysctls (kernel.msgmax)");

    for name in ["net.ipv4.tcp_slow_start_after_idle", "net.ipv4.tcp_notsent_lowat"] {
        let sysctls = || secured(json!({ "sysctls": [{ "name": name }] }));
        check(36, sysctls(), none(), &format!("forbidden sysctls ({name})"));
        check(37, sysctls(), none(), "");
    }
}
