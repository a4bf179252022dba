//! Enforces the allowed dependencies between crates. [`OURS`] lists the layers.

mod table;

use std::collections::BTreeSet;

use self::table::OURS;
use super::sources::Source;
use super::{PURE, Rule};
use crate::workspace::{Dependency, Workspace};

/// The rules about dependencies.
pub(super) const RULES: &[Rule] = &[
    Rule {
        name: "layers",
        reason: "a crate may depend only on the workspace crates that OURS lists for it, so that the core can be \
         simulated",
        remedy: "move the code to the right layer, or justify a change to the list in an ADR",
        is_error: true,
        find: own_dependencies,
    },
    Rule {
        name: "portable client",
        reason: "kubectl-mesh must build quickly and on every operating system, so it may not reach a part of the node",
        remedy: "move the types that the command needs into admin-protocol or a crate below it",
        is_error: true,
        find: node_in_client,
    },
    Rule {
        name: "one owner",
        reason: "only one crate may depend on each framework, so that it can be replaced there",
        remedy: "go through that crate's interface",
        is_error: true,
        find: owners,
    },
    Rule {
        name: "pure crates",
        reason: "pure crates use no runtime, clock, randomness or I/O; these are passed in as arguments",
        remedy: "take the value as an argument and let an adapter provide it",
        is_error: true,
        find: impure,
    },
    Rule {
        name: "features",
        reason: "features are unified across the workspace, and these would change serialized data or the build",
        remedy: "find what enables it with `cargo tree -e features -i <crate>` and disable it there",
        is_error: true,
        find: features,
    },
    Rule {
        name: "one crypto provider",
        reason: "rustls uses ring only; a second provider costs minutes to build and makes the default ambiguous",
        remedy: "find what pulls it in with `cargo tree -i <crate>` and select that crate's ring feature",
        is_error: true,
        find: banned,
    },
];

/// The crates that every crate may depend on.
const FOUNDATIONS: &[&str] = &["api-json", "go-compat"];

/// The workspace crates that `kubectl-mesh` may depend on, even transitively.
const PORTABLE: &[&str] = &[
    "admin-protocol",
    "api-json",
    "api-version",
    "api-yaml",
    "cli-common",
    "clock",
    "container-types",
    "go-compat",
    "health-checks",
    "health-types",
    "http-client",
    "image-format",
    "join-token",
    "kubeconfig-client",
    "membership-types",
    "tls-compat",
    "volume-types",
];

/// External crates that only these workspace crates may depend on, even in tests.
const OWNERS: &[(&str, &[&str])] = &[
    ("actix", &["supervisor"]),
    ("actix-rt", &["supervisor"]),
    ("quinn", &["net-cluster", "net-pod"]),
    ("quinn-proto", &["net-pod"]),
    ("chitchat", &["net-cluster"]),
    ("openraft", &["consensus"]),
    ("k8s-openapi", &["kube-rs"]),
    ("kube", &["kube-rs"]),
    ("containerd-client", &["container-runtime"]),
    ("hickory-proto", &["dns", "compare"]),
    ("rustls-native-certs", &["http-client"]),
    ("webpki-roots", &["http-client"]),
    ("hyper-rustls", &["http-client"]),
    ("reqwest", &["http-client"]),
    ("ureq", &["http-client"]),
];

/// Crates that a pure crate must not depend on directly.
const IMPURE: &[&str] =
    &["tokio", "tokio-util", "tokio-stream", "rand", "uuid", "nix", "hyper", "hyper-util", "socket2", "reqwest"];

/// Crates that a pure crate or the write-ahead log must not depend on, even transitively.
const IMPURE_TRANSITIVELY: &[&str] = &["tokio", "hyper", "quinn", "openraft", "actix"];

/// Features that must be off.
const FEATURES: &[(&str, &str)] = &[("serde_json", "preserve_order"), ("serde_json", "arbitrary_precision")];

/// Crates that must not be in the graph.
const BANNED: &[&str] = &["aws-lc-rs", "aws-lc-sys", "openssl-sys", "native-tls"];

fn own_dependencies(workspace: &Workspace, _: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for member in &workspace.members {
        let name = name(workspace, member);
        let Some((_, allowed)) = OURS.iter().find(|(known, _)| *known == name) else {
            found.push(format!("{name} has no entry in OURS"));
            continue;
        };
        let used =
            direct(workspace, member, Kinds::Build).filter(|id| workspace.members.iter().any(|member| member == id));
        let used = used.map(|id| self::name(workspace, id)).filter(|used| *used != name);
        let refused =
            used.filter(|used| !FOUNDATIONS.contains(used) && !allowed.contains(used) && !allowed.contains(&"*"));
        found.extend(refused.map(|used| format!("{name} uses {used}")));
    }
    found
}

fn node_in_client(workspace: &Workspace, _: &[Source]) -> Vec<String> {
    let Some(client) = workspace.members.iter().find(|member| name(workspace, member) == "kubectl-mesh") else {
        return Vec::new();
    };

    let is_ours = |used: &&str| OURS.iter().any(|(ours, _)| ours == used);
    let rejected = transitive(workspace, client).into_iter().filter(is_ours).filter(|used| !PORTABLE.contains(used));
    rejected.map(|used| format!("kubectl-mesh brings in {used}")).collect()
}

fn owners(workspace: &Workspace, _: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for member in &workspace.members {
        let member_name = name(workspace, member);
        let used: BTreeSet<&str> = direct(workspace, member, Kinds::All).map(|id| name(workspace, id)).collect();
        let others = OWNERS.iter().filter(|(foreign, owners)| used.contains(foreign) && !owners.contains(&member_name));
        found
            .extend(others.map(|(foreign, owners)| format!("{member_name} names {foreign}, which is {}'s", owners[0])));
    }
    found
}

fn impure(workspace: &Workspace, _: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for member in &workspace.members {
        let member_name = name(workspace, member);
        let pure = PURE.contains(&member_name);
        if !pure && member_name != "wal" {
            continue;
        }
        let named: BTreeSet<&str> = direct(workspace, member, Kinds::Build).map(|id| name(workspace, id)).collect();
        let named = IMPURE.iter().filter(|foreign| pure && named.contains(*foreign));
        found.extend(named.map(|foreign| format!("{member_name} names {foreign}")));
        let all = transitive(workspace, member);
        let brought = IMPURE_TRANSITIVELY.iter().filter(|foreign| all.contains(*foreign));
        found.extend(brought.map(|foreign| format!("{member_name} brings in {foreign}")));
    }
    found
}

fn features(workspace: &Workspace, _: &[Source]) -> Vec<String> {
    let on = |package: &str, feature: &str| {
        let nodes = workspace.nodes.values().filter(|node| name(workspace, &node.id) == package);
        nodes.flat_map(|node| &node.features).any(|one| one == feature)
    };
    let found = FEATURES.iter().filter(|(package, feature)| on(package, feature));
    found.map(|(package, feature)| format!("{package} has {feature}")).collect()
}

fn banned(workspace: &Workspace, _: &[Source]) -> Vec<String> {
    let names: BTreeSet<&str> = workspace.nodes.keys().map(|id| name(workspace, id)).collect();
    BANNED.iter().filter(|banned| names.contains(*banned)).map(|banned| format!("{banned} is in the graph")).collect()
}

/// Which dependency kinds to include.
#[derive(Clone, Copy, PartialEq)]
enum Kinds {
    /// Normal dependencies.
    Build,
    /// All dependencies, including those of tests.
    All,
}

fn is_only_wasm(cfg: &str) -> bool {
    cfg.starts_with("cfg(all(") && cfg.contains("wasm") && !cfg.contains("not(")
}

fn direct<'a>(workspace: &'a Workspace, id: &str, kinds: Kinds) -> impl Iterator<Item = &'a str> {
    let counts = move |one: &&Dependency| {
        // Mesh is never built for WebAssembly, where getrandom depends on tokio.
        let mut native = one.dep_kinds.iter().filter(|kind| !kind.target.as_ref().is_some_and(|cfg| is_only_wasm(cfg)));
        native.any(|kind| kinds == Kinds::All || kind.kind.is_none())
    };
    let node = workspace.nodes.get(id);
    node.into_iter().flat_map(|node| &node.deps).filter(counts).map(|one| one.pkg.as_str())
}

/// Returns the names of a crate's transitive normal dependencies.
fn transitive<'a>(workspace: &'a Workspace, id: &'a str) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    let mut pending = vec![id];
    while let Some(next) = pending.pop() {
        pending.extend(direct(workspace, next, Kinds::Build).filter(|id| !seen.contains(id)));
        seen.extend(direct(workspace, next, Kinds::Build));
    }
    seen.into_iter().map(|id| name(workspace, id)).collect()
}

fn name<'a>(workspace: &'a Workspace, id: &str) -> &'a str {
    workspace.packages.get(id).map_or("", |package| package.name.as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Builds a workspace from its members and `(from, to, kind)` edges. Every name that occurs becomes a package.
    fn workspace(members: &[&str], edges: &[(&str, &str, Option<&str>)], features: Value) -> Workspace {
        let names: BTreeSet<&str> =
            members.iter().copied().chain(edges.iter().flat_map(|(from, to, _)| [*from, *to])).collect();
        let package = |name: &&str| json!({ "id": name, "name": name, "manifest_path": "Cargo.toml" });
        let node = |name: &&str| {
            let deps = edges.iter().filter(|(from, ..)| from == name);
            let deps = deps.map(|(_, to, kind)| json!({ "name": to, "pkg": to, "dep_kinds": [{ "kind": kind }] }));
            json!({ "id": name, "deps": deps.collect::<Vec<_>>(), "features": features.get(*name).unwrap_or(&json!([])) })
        };
        Workspace::from_metadata(
            &json!({
                "packages": names.iter().map(package).collect::<Vec<_>>(),
                "workspace_members": members,
                "workspace_root": "/",
                "resolve": { "nodes": names.iter().map(node).collect::<Vec<_>>() },
            })
            .to_string()
            .into_bytes(),
        )
        .expect("metadata")
    }

    fn check(edges: &[(&str, &str, Option<&str>)], expect: &[&str]) {
        let members: Vec<&str> = OURS.iter().map(|(name, _)| *name).collect();
        let workspace = workspace(&members, edges, json!({ "serde_json": ["std"] }));
        let found: Vec<String> = RULES.iter().flat_map(|rule| (rule.find)(&workspace, &[])).collect();
        assert_eq!(found, expect, "{edges:?}");
    }

    #[test]
    fn rejects_layering_violations() {
        check(
            &[("apiserver", "store", None), ("mesh", "apiserver", None), ("store", "membership-core", Some("dev"))],
            &[],
        );
        check(&[("store", "api", None)], &["store uses api"]);
        check(&[("apiserver", "net-cluster", None)], &["apiserver uses net-cluster"]);
    }

    #[test]
    fn client_reaches_no_part_of_the_node() {
        let edges = [("kubectl-mesh", "cli-common", None), ("cli-common", "store", None)];
        check(&edges, &["cli-common uses store", "kubectl-mesh brings in store"]);
    }

    #[test]
    fn frameworks_have_one_owner_also_in_tests() {
        check(&[("supervisor", "actix", None), ("net-cluster", "quinn", None)], &[]);
        check(&[("mesh", "actix", Some("dev"))], &["mesh names actix, which is supervisor's"]);
    }

    #[test]
    fn pure_crates_stay_pure() {
        check(&[("store", "rand", None)], &["store names rand"]);
        check(&[("store", "rand", Some("dev"))], &[]);
        check(&[("wal", "helper", None), ("helper", "tokio", None)], &["wal brings in tokio"]);
        check(&[("net-cluster", "tokio", None), ("net-cluster", "aws-lc-rs", None)], &["aws-lc-rs is in the graph"]);
    }

    #[test]
    fn canonical_json_stays_sorted() {
        let workspace =
            workspace(&["api"], &[("api", "serde_json", None)], json!({ "serde_json": ["preserve_order"] }));
        assert_eq!(features(&workspace, &[]), ["serde_json has preserve_order"]);
    }

    #[test]
    fn new_crate_must_be_listed() {
        assert_eq!(own_dependencies(&workspace(&["novel"], &[], json!({})), &[]), ["novel has no entry in OURS"]);
    }
}
