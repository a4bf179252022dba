//! Tests that the leader recovers from a panic in each actor of both of its processes.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{KubectlCase, Sandbox, eventually, row, step, with};
use serde::Deserialize;
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(60);

/// Runs a server and a caller on every node, which needs the store, the controllers, the scheduler and the kubelets.
const DEPLOY: &[KubectlCase] = &[
    row("create namespace NS", &["created"]),
    with("apply -n NS -f -", include_str!("services/web.yaml"), &["deployment.apps/web created"]),
    row("rollout status -n NS deployment/web --timeout=120s", &["successfully rolled out"]),
    row("rollout status -n NS deployment/caller --timeout=120s", &["successfully rolled out"]),
    // The next namespace needs the node port.
    row("delete -n NS service open", &["deleted"]),
];

#[derive(Deserialize)]
struct Tree {
    actors: Vec<Actor>,
}

#[derive(Debug, Deserialize)]
struct Actor {
    branch: String,
    name: String,
    kind: String,
    runs: u64,
    restarts: u64,
    finished: bool,
}

/// Returns a node's actors, except those that inject the panics.
fn actors(sandbox: &Sandbox, node: &str) -> Result<Vec<Actor>> {
    let output = sandbox.on(node, "status --actors -o json").run()?.prints(&[r#""dataplaneError": null"#])?;

    let mut tree: Tree = serde_json::from_str(&output)?;
    tree.actors.retain(|actor| actor.branch != "chaos");
    Ok(tree.actors)
}

fn request_panic(sandbox: &Sandbox, node: &str, actor: &Actor) -> Result<()> {
    let dir = Path::new("/run/mesh-dev").join(&sandbox.name).join("chaos");
    std::fs::create_dir_all(&dir)?;

    let hooks = json!({ "panic": { "branch": actor.branch, "name": actor.name } });
    Ok(std::fs::write(dir.join(format!("{node}.json")), hooks.to_string())?)
}

fn check_restarted_once(before: &Actor, actors: &[Actor]) -> Result<()> {
    let after = actors.iter().find(|actor| actor.branch == before.branch && actor.name == before.name);
    let after = after.with_context(|| format!("{before:?} is gone"))?;

    ensure!(after.restarts == before.restarts + 1, "expected one more restart: {after:?}");
    if after.kind == "service" {
        ensure!(after.runs > before.runs && !after.finished, "the service is not running: {after:?}");
    }
    Ok(())
}

/// Calls the servers by name from a pod on `node`, which needs its DNS, Services and overlay.
fn reaches_all_servers(sandbox: &Sandbox, node: &str, namespace: &str) -> Result<()> {
    let kubectl = sandbox.newest(node);
    let get = format!("get -n {namespace} pods -l app=caller --field-selector spec.nodeName={node} -o name");
    let caller = kubectl.prints(&get, "", &["pod/caller-"])?;
    let call = format!("exec -n {namespace} {} -- timeout 3 wget -q -O - http://web/", caller.trim());

    let mut servers = BTreeSet::new();
    eventually("all servers respond", LIMIT, || {
        servers.insert(kubectl.prints(&call, "", &["web-"])?);
        ensure!(servers.len() == 3, "responses from {servers:?}");
        Ok(())
    })
}

#[test]
fn node_recovers_from_a_panic_in_each_actor() {
    let sandbox = Sandbox::start("supervision", 3).unwrap();
    let deploy = |node, namespace| DEPLOY.iter().try_for_each(|row| row.run(&sandbox.newest(node), namespace));
    step("an application runs", || deploy("node-1", "before"));

    let leader = sandbox.leader("node-1").unwrap();
    let mut targets = actors(&sandbox, &leader).unwrap();
    targets.retain(|actor| !actor.finished);

    step("the tree has the six parts, and unique names", || {
        for part in ["store", "scheduler", "controllers", "kubelet", "proxy", "dns"] {
            ensure!(targets.iter().any(|actor| actor.branch == part), "no branch {part}");
        }

        let names: BTreeSet<_> = targets.iter().map(|actor| (&actor.branch, &actor.name)).collect();
        ensure!(names.len() == targets.len(), "{targets:#?}");
        sandbox.on(&leader, "status --actors").run()?.prints(&["RESTARTS", "compaction", "dataplane"]).map(drop)
    });
    step("each actor restarts after a panic", || {
        for target in &targets {
            request_panic(&sandbox, &leader, target)?;
            eventually("a restart", LIMIT, || check_restarted_once(target, &actors(&sandbox, &leader)?))?;
        }
        Ok(())
    });
    step("the application still runs, and no container has restarted", || {
        reaches_all_servers(&sandbox, &leader, "before")?;

        let get = "get -n before pods -o jsonpath={.items[*].status.containerStatuses[0].restartCount}";
        sandbox.newest(&leader).prints(get, "", &["0 0 0 0 0 0"]).map(drop)
    });
    step("a new application starts and is reachable", || {
        deploy(&leader, "after")?;
        reaches_all_servers(&sandbox, &leader, "after")
    });
    step("neither process has restarted, and no actor has failed again", || {
        let actors = actors(&sandbox, &leader)?;
        targets.iter().try_for_each(|target| check_restarted_once(target, &actors))
    });
}
