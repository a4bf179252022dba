//! Table tests of impersonation.

use api_json::json;

use super::*;
use crate::rbac::RbacIndex;
use crate::user::{MASTERS, NODES};

/// `old` has legacy impersonation permissions. `on` may list pods under constrained impersonation.
fn index() -> RbacIndex {
    let mut index = RbacIndex::new();
    let mut grant = |user: &str, rules: api_json::Value| {
        index.put(&json!({ "kind": "ClusterRole", "metadata": { "name": user }, "rules": rules }));
        index.put(&json!({ "kind": "ClusterRoleBinding", "metadata": { "name": user },
            "roleRef": { "kind": "ClusterRole", "name": user }, "subjects": [{ "kind": "User", "name": user }] }));
    };
    let rule = |verbs: &[&str], group: &str, resources: &[&str], names: &[&str]| json!({ "verbs": verbs, "apiGroups": [group], "resources": resources, "resourceNames": names });
    grant(
        "old",
        json!([
            rule(&["impersonate"], "", &["users", "groups", "serviceaccounts"], &[]),
            rule(&["impersonate"], "authentication.k8s.io", &["uids", "userextras/scopes"], &[]),
        ]),
    );
    grant(
        "on",
        json!([
            rule(&["impersonate-on:user-info:list", "impersonate-on:arbitrary-node:list"], "", &["pods"], &[]),
            rule(&["impersonate:user-info"], "authentication.k8s.io", &["users"], &["bob"]),
            rule(&["impersonate:user-info"], "authentication.k8s.io", &["groups"], &["devs", MASTERS]),
            rule(&["impersonate:arbitrary-node"], "authentication.k8s.io", &["nodes"], &["n1"]),
        ]),
    );
    grant(
        "system:serviceaccount:a:agent",
        json!([
            rule(&["impersonate-on:associated-node:list"], "", &["pods"], &[]),
            rule(&["impersonate:associated-node"], "authentication.k8s.io", &["nodes"], &[]),
        ]),
    );
    index
}

/// `line` is `<verb> <resource> as <user> +<group>...`. Expects the user and its groups, or the error.
fn check(by: &User, line: &str, expect: Result<&str, &str>) {
    let tokens: Vec<&str> = line.split(' ').collect();
    let [verb, resource, "as", name, groups @ ..] = tokens.as_slice() else { panic!("{line}") };
    let groups = groups.iter().map(|group| ("impersonate-group", &group.as_bytes()[1..]));
    let headers = groups.chain([("impersonate-user", name.as_bytes())]);
    let impersonation = Impersonation::from_headers(headers).unwrap().unwrap();
    let request = Attributes::resource(by, verb, "", resource, "", "");
    let got = impersonation.decide(&request, &index()).map(|user| format!("{} {}", user.name, user.groups.join(" ")));
    let got = got.map_err(|error| error.to_string());
    assert_eq!(got.as_deref().map_err(|error| error.as_str()), expect, "{} {line}", by.name);
}

#[test]
fn legacy_impersonation_covers_every_request() {
    let old = User::new("old", &[]);
    check(&old, "list pods as bob", Ok("bob system:authenticated"));
    check(&old, "list pods as bob +devs +system:masters", Ok("bob devs system:masters system:authenticated"));
    check(&old, "list pods as bob +system:unauthenticated", Ok("bob system:unauthenticated"));
    check(&old, "list pods as system:anonymous +devs", Ok("system:anonymous devs system:unauthenticated"));
    let account = "system:serviceaccount:a:b";
    let groups = "system:serviceaccounts system:serviceaccounts:a system:authenticated";
    check(&old, &format!("list pods as {account}"), Ok(&format!("{account} {groups}")));
    check(&old, "list pods as system:node:n1", Ok("system:node:n1 system:authenticated"));
}

#[test]
fn constrained_impersonation_limits_request_and_user() {
    let on = User::new("on", &[]);
    let lacks = |verb: &str, resource: &str, group: &str| {
        format!(r#"User "on" cannot {verb} resource "{resource}" in API group "{group}" at the cluster scope"#)
    };
    check(&on, "list pods as bob +devs", Ok("bob devs system:authenticated"));
    check(&on, "get pods as bob", Err(&lacks("impersonate-on:user-info:get", "pods", "")));
    check(&on, "list pods as ann", Err(&lacks("impersonate:user-info", "users", "authentication.k8s.io")));
    let masters = lacks("impersonate:user-info", "groups", "authentication.k8s.io");
    let masters = format!("{masters}: impersonating the system:masters group is not allowed");
    check(&on, "list pods as bob +system:masters", Err(&masters));
    check(&on, "list pods as system:node:n1", Ok(&format!("system:node:n1 {NODES} system:authenticated")));
    check(
        &on,
        "list pods as system:node:n2",
        Err(&lacks("impersonate:arbitrary-node", "nodes", "authentication.k8s.io")),
    );
}

#[test]
fn agent_impersonates_only_its_own_node() {
    let mut agent = User::service_account("a", "agent", "u");
    agent.extra.insert("authentication.kubernetes.io/node-name".to_owned(), vec!["n1".to_owned()]);
    check(&agent, "list pods as system:node:n1", Ok(&format!("system:node:n1 {NODES} system:authenticated")));
    let why = r#"User "system:serviceaccount:a:agent" cannot impersonate-on:arbitrary-node:list resource "pods" in API group "" at the cluster scope"#;
    check(&agent, "list pods as system:node:n2", Err(why));
}

#[test]
fn rejects_invalid_headers_and_drops_none() {
    let check = |headers: &[(&str, &[u8])], expect: Result<Option<&str>, &str>| {
        let read = Impersonation::from_headers(headers.iter().copied());
        let read = read
            .map(|impersonation| impersonation.map(|impersonation| impersonation.0.name))
            .map_err(|error| error.to_string());
        let got = read.as_ref().map(Option::as_deref).map_err(String::as_str);
        assert_eq!(got, expect, "{headers:?}");
    };
    check(&[("accept", b"\xff")], Ok(None));
    check(&[("impersonate-user", "jürgen".as_bytes())], Ok(Some("jürgen")));
    check(&[("impersonate-user", b"ann"), ("impersonate-user", b"root")], Ok(Some("ann")));
    check(&[("impersonate-user", b"\xff")], Err(r#"the value of header "impersonate-user" is not valid UTF-8"#));
    check(
        &[("impersonate-group", b"g")],
        Err(
            r#"requested &user.DefaultInfo{Name:"", UID:"", Groups:[]string{"g"}, Extra:map[string][]string(nil)} without impersonating a user name"#,
        ),
    );
    check(
        &[("impersonate-uid", b"1"), ("impersonate-extra-a%2fb", b"v")],
        Err(
            r#"requested &user.DefaultInfo{Name:"", UID:"1", Groups:[]string(nil), Extra:map[string][]string{"a/b":[]string{"v"}}} without impersonating a user name"#,
        ),
    );
    let many = vec![("impersonate-group", &b"g"[..]); VALUES_MAX + 1];
    check(&many, Err("513 values to impersonate, at most 512 are allowed"));
}

#[test]
fn keeps_badly_encoded_key_unchanged() {
    for (key, expect) in [("a%2fb", "a/b"), ("a%2", "a%2"), ("%41%zz", "%41%zz"), ("%ff", "%ff"), ("a", "a")] {
        assert_eq!(unescape(key), expect);
    }
}
