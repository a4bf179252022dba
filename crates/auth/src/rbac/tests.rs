//! Tests of RBAC decisions, aggregation and escalation.

use api_json::{Value, json};

use super::*;
use crate::{RequestInfo, User};

fn role(kind: &str, namespace: &str, name: &str, rules: Value) -> Value {
    json!({ "kind": kind, "metadata": { "name": name, "namespace": namespace }, "rules": rules })
}

fn binding(kind: &str, namespace: &str, name: &str, role: (&str, &str), subject: Value) -> Value {
    json!({ "kind": kind, "metadata": { "name": name, "namespace": namespace },
        "roleRef": { "apiGroup": GROUP, "kind": role.0, "name": role.1 }, "subjects": [subject] })
}

fn index(objects: &[Value]) -> RbacIndex {
    let mut index = RbacIndex::new();
    for object in objects {
        assert!(index.put(object));
    }
    index
}

fn reader() -> RbacIndex {
    let rules = json!([
        { "verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "pods/log"] },
        { "verbs": ["*"], "apiGroups": ["apps"], "resources": ["*/scale"] },
        { "verbs": ["update"], "apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["mine"] },
        { "verbs": ["get"], "nonResourceURLs": ["/metrics", "/debug/*"] },
    ]);
    let account = json!({ "kind": "ServiceAccount", "name": "sa", "namespace": "x" });
    index(&[
        role("ClusterRole", "", "reader", rules),
        binding("ClusterRoleBinding", "", "all", ("ClusterRole", "reader"), json!({ "kind": "User", "name": "ann" })),
        binding("RoleBinding", "a", "some", ("ClusterRole", "reader"), json!({ "kind": "Group", "name": "devs" })),
        binding("RoleBinding", "a", "sa", ("ClusterRole", "reader"), account),
        binding("RoleBinding", "b", "lost", ("Role", "gone"), json!({ "kind": "Group", "name": "devs" })),
    ])
}

fn check(user: &User, method: &str, path: &str, expect: Result<&str, &str>) {
    let info = RequestInfo::parse(method, path, &[]);
    let result = reader().authorize(&info.attributes(user));
    let got = if result.is_allowed() { Ok(&*result.reason) } else { Err(&*result.reason) };
    assert_eq!(got, expect, "{} {method} {path}", user.name);
}

#[test]
fn decides_by_users_bindings() {
    let ann = User::new("ann", &[]);
    let dev = User::new("bob", &["devs"]);
    let sa = User::service_account("x", "sa", "");
    let all = r#"RBAC: allowed by ClusterRoleBinding "all" of ClusterRole "reader" to User "ann""#;
    check(&ann, "GET", "/api/v1/pods", Ok(all));
    check(&ann, "GET", "/api/v1/namespaces/a/pods/p/log", Ok(all));
    check(&ann, "GET", "/api/v1/namespaces/a/pods/p/status", Err(""));
    check(&ann, "PUT", "/apis/apps/v1/namespaces/a/deployments/d/scale", Ok(all));
    check(&ann, "PUT", "/apis/apps/v1/namespaces/a/deployments/d", Err(""));
    check(&ann, "PUT", "/api/v1/namespaces/a/configmaps/mine", Ok(all));
    check(&ann, "PUT", "/api/v1/namespaces/a/configmaps/other", Err(""));
    check(&ann, "GET", "/debug/pprof/heap", Ok(all));
    check(&ann, "GET", "/metrics/x", Err(""));
    let some = r#"RBAC: allowed by RoleBinding "some/a" of ClusterRole "reader" to Group "devs""#;
    check(&dev, "GET", "/api/v1/namespaces/a/pods", Ok(some));
    check(&dev, "GET", "/api/v1/pods", Err(""));
    let gone = r#"RBAC: role.rbac.authorization.k8s.io "gone" not found"#;
    check(&dev, "GET", "/api/v1/namespaces/b/pods", Err(gone));
    let bound = r#"RBAC: allowed by RoleBinding "sa/a" of ClusterRole "reader" to ServiceAccount "sa/x""#;
    check(&sa, "GET", "/api/v1/namespaces/a/pods", Ok(bound));
}

#[test]
fn removed_binding_grants_nothing() {
    let mut index = reader();
    index.remove("ClusterRoleBinding", "", "all");
    let user = User::new("ann", &[]);
    let info = RequestInfo::parse("GET", "/api/v1/pods", &[]);
    assert!(!index.authorize(&info.attributes(&user)).is_allowed());
}

#[test]
fn aggregation_is_transitive() {
    let part = |name: &str, label: &str, resource: &str| {
        let mut part =
            role("ClusterRole", "", name, json!([{ "verbs": ["get"], "apiGroups": [""], "resources": [resource] }]));
        part["metadata"]["labels"] = json!({ label: "true" });
        part
    };
    let whole = |name: &str, label: &str| {
        let mut whole = role("ClusterRole", "", name, Value::Null);
        whole["aggregationRule"] = json!({ "clusterRoleSelectors": [{ "matchLabels": { label: "true" } }] });
        whole
    };
    let mut edit = whole("edit", "to-edit");
    edit["metadata"]["labels"] = json!({ "to-admin": "true" });
    let user = json!({ "kind": "User", "name": "ann" });
    let mut index = index(&[
        whole("admin", "to-admin"),
        edit,
        part("x", "to-edit", "pods"),
        binding("ClusterRoleBinding", "", "b", ("ClusterRole", "admin"), user),
    ]);
    let ann = User::new("ann", &[]);
    let info = RequestInfo::parse("GET", "/api/v1/namespaces/a/pods/p", &[]);
    assert!(index.authorize(&info.attributes(&ann)).is_allowed());
    index.remove("ClusterRole", "", "x");
    assert!(!index.authorize(&info.attributes(&ann)).is_allowed());
}

#[test]
fn prevents_privilege_escalation() {
    let index = reader();
    let ann = User::new("ann", &["g"]);
    let write = |rules: Value| check_role(&index, &index, &ann, "", &role("Role", "a", "r", rules), None);
    assert_eq!(write(json!([{ "verbs": ["get"], "apiGroups": [""], "resources": ["pods"] }])), Ok(()));
    let refused = write(json!([{ "verbs": ["get", "delete", "watch"], "apiGroups": [""], "resources": ["pods"] }]));
    let message = "user \"ann\" (groups=[\"g\"]) is attempting to grant RBAC permissions not currently held:\n\
        {APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"delete\" \"watch\"]}";
    assert_eq!(refused, Err(EscalationError::Forbidden(message.to_owned())));
    let bind = |kind: &str, name: &str| {
        let object = binding("RoleBinding", "a", "b", (kind, name), json!({ "kind": "User", "name": "eve" }));
        check_binding(&index, &index, &ann, &object, None)
    };
    assert_eq!(bind("ClusterRole", "reader"), Ok(()));
    let error = bind("Role", "nope").unwrap_err();
    assert_eq!(error.to_string(), r#"role.rbac.authorization.k8s.io "nope" not found"#);
}

#[test]
fn aggregation_cannot_grant_more_than_the_user_holds() {
    let rules = |resource: &str| json!([{ "verbs": ["get"], "apiGroups": [""], "resources": [resource] }]);
    let held = role("ClusterRole", "", "r", rules("pods"));
    let not_held = role("ClusterRole", "", "r", rules("secrets"));
    let mut aggregated = held.clone();
    aggregated["aggregationRule"] = json!({ "clusterRoleSelectors": [{ "matchLabels": { "to-r": "true" } }] });
    let mut emptied = aggregated.clone();
    emptied["rules"] = json!([]);

    let with_metadata = |role: &Value, field: &str, value: Value| {
        let mut role = role.clone();
        role["metadata"][field] = value;
        role
    };
    let labeled = |role: &Value| with_metadata(role, "labels", json!({ "to-view": "true" }));
    let annotated = |role: &Value| with_metadata(role, "annotations", json!({ "a": "b" }));
    let finalized = |role: &Value| with_metadata(role, "finalizers", json!(["orphan"]));

    let mut index = reader();
    let escalate = json!([{ "verbs": ["escalate"], "apiGroups": [GROUP], "resources": ["clusterroles"] }]);
    let subject = json!({ "kind": "User", "name": "eve" });
    index.put(&role("ClusterRole", "", "escalator", escalate));
    index.put(&binding("ClusterRoleBinding", "", "escalator", ("ClusterRole", "escalator"), subject));

    let cases = [
        ("add a rule", &held, aggregated.clone(), false),
        ("remove a rule", &aggregated, held.clone(), false),
        ("edit an aggregated role", &aggregated, emptied, false),
        ("label an aggregated role", &aggregated, labeled(&aggregated), false),
        ("label permissions that are not held", &not_held, labeled(&not_held), false),
        ("label permissions that are held", &held, labeled(&held), true),
        ("annotate permissions that are not held", &not_held, annotated(&not_held), false),
        ("finalize an aggregated role", &aggregated, finalized(&aggregated), true),
        ("finalize permissions that are not held", &not_held, finalized(&not_held), true),
    ];
    for (case, old, new, is_allowed) in cases {
        let may_write = |user: &str| check_role(&index, &index, &User::new(user, &[]), "r", &new, Some(old)).is_ok();
        assert_eq!(may_write("ann"), is_allowed, "{case}");
        assert!(may_write("eve"), "{case}");
    }
}

#[test]
fn decision_visits_only_users_bindings() {
    let mut index = reader();
    for number in 0..1000 {
        let subject = json!({ "kind": "User", "name": format!("user-{number}") });
        let name = format!("binding-{number}");
        index.put(&binding("ClusterRoleBinding", "", &name, ("ClusterRole", "reader"), subject));
    }
    let user = User::new("user-500", &["devs"]);
    let mut seen = Vec::new();
    index.visit(&user, "a", &mut |grant| {
        seen.push(grant.to_string());
        true
    });
    assert_eq!(
        seen,
        [
            r#"ClusterRoleBinding "binding-500" of ClusterRole "reader" to User "user-500""#,
            r#"RoleBinding "some/a" of ClusterRole "reader" to Group "devs""#,
        ]
    );
}

#[test]
fn review_may_include_subresource_in_resource() {
    let ann = User::new("ann", &[]);
    let may = |group, resource| {
        reader().authorize(&crate::Attributes::resource(&ann, "get", group, resource, "a", "")).is_allowed()
    };
    assert!(may("", "pods/log"));
    assert!(!may("", "pods/exec") && !may("apps", "deployments/scale"));
}

#[test]
fn role_expansion_is_limited() {
    let names: Vec<String> = (0..1_000).map(|index| format!("n{index}")).collect();
    let rule = json!({ "verbs": names, "apiGroups": names, "resources": names, "resourceNames": names });
    let index = reader();
    let large = role("Role", "a", "large", json!([rule]));
    let error = escalation::check_role(&index, &index, &User::new("ann", &[]), "", &large, None).unwrap_err();
    assert!(error.to_string().starts_with("the role grants 1000000000000 combinations"), "{error}");
}
