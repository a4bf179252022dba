//! Powers off a machine and checks that its endpoints are removed on every node, its pods are rescheduled, and its
//! return disrupts nothing. Before that, checks that clock skew has no effect.

mod clock;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Callers, Kubectl, Load, Sandbox, eventually, row, step, uptime};
use serde_json::Value;

const WEB: &str = include_str!("heal_node/web.yaml");

/// The machine that is powered off. It joined last, so the others have known it for the shortest time.
const DEAD: &str = "node-3";

/// How many seconds calls may fail after a machine dies. The target is 5; the rest is slack for a busy machine.
const WITHDRAWN_SECONDS: f64 = 15.0;

/// How long its pods may take to run elsewhere. The target is 15 s.
const REPLACED: Duration = Duration::from_secs(60);

/// How long the machine may take to become Ready again.
const BACK: Duration = Duration::from_secs(90);

#[test]
fn power_loss_removes_endpoints_and_reschedules_pods() {
    let sandbox = Sandbox::start("heal-node", 3).unwrap();
    let kubectl = sandbox.newest("node-1");
    let others: Vec<String> = sandbox.names().into_iter().filter(|name| name != DEAD).collect();

    let mut callers = None;
    step("servers run on every node, and every other node calls them", || {
        kubectl.prints(&format!("label node {DEAD} radio=attached"), "", &[])?;
        kubectl.prints("apply -f -", WEB, &["deployment.apps/web created"])?;
        row("rollout status deployment/web --timeout=120s", &["successfully rolled out"]).run(&kubectl, "")?;
        let url =
            format!("http://{}/", kubectl.prints("get service web -o jsonpath={.spec.clusterIP}", "", &["10.43."])?);
        callers = Some(Callers::start(&kubectl, &others, &url)?);
        Ok(())
    });
    let workload = sandbox.start_workload(Load::default()).unwrap();
    let before = pods(&kubectl).unwrap_or_default();
    step("ten minutes of clock skew is reported and has no other effect", || clock::off(&sandbox, &kubectl, &workload));
    let mut died = 0.0;
    step("a machine loses power: calls succeed again within seconds, on every node", || {
        died = uptime()?;
        sandbox.dev(&format!("kill {DEAD}"))?;
        withdrawn(&kubectl, callers.as_ref().context("the callers did not start")?, &others, died)
    });
    step("its servers are rescheduled", || {
        eventually("three servers on live nodes", REPLACED, || {
            let ready = pods(&kubectl)?.into_iter().filter(|pod| pod.is_server() && pod.ready && pod.node != DEAD);
            let count = ready.count();
            ensure!(count >= 3, "{count} are running");
            Ok(())
        })?;
        println!("    {:.1} s after the machine died", uptime()? - died);
        Ok(())
    });
    step("a pod that fits nowhere else waits for the machine", || {
        kubectl.becomes("get events --field-selector reason=EvictionPostponed", &["pod/radio-"], REPLACED)?;
        kubectl.prints("get pods -l app=radio -o wide", "", &[DEAD, "!Terminating", "!Pending"])
    });
    step("every survivor has the story", || {
        let story = ["is the leader", "node-3 is unreachable", "was evicted from node-3", "replaces default/web-"];
        others.iter().try_for_each(|node| {
            sandbox.newest(node).becomes("get --raw /mesh/v1/timeline", &story, REPLACED).map(drop)
        })
    });
    step("the machine returns: rescheduled pods keep running, and the cluster is healthy", || {
        sandbox.dev(&format!("start {DEAD}"))?;
        kubectl.becomes("get nodes", &[DEAD, "!NotReady"], BACK)?;
        eventually("its old pods are removed", BACK, || {
            let servers = pods(&kubectl)?.into_iter().filter(Pod::is_server).count();
            ensure!(servers == 3, "{servers} servers");
            Ok(())
        })?;
        undisturbed(&before, &pods(&kubectl)?)
    });
    step("no write is lost or applied twice, reads are linearizable, watches complete", || {
        println!("    {}", workload.finish()?);
        Ok(())
    });
}

/// Checks when the endpoints were removed, as shown by the last failed call.
fn withdrawn(kubectl: &Kubectl, callers: &Callers, nodes: &[String], died: f64) -> Result<()> {
    for (node, last) in callers.recovered(kubectl, nodes, died, REPLACED)? {
        println!("    {node}: the last failed call began {last:.2} s after the machine died");
        ensure!(last < WITHDRAWN_SECONDS, "calls from {node} failed for {last:.1} s");
    }
    Ok(())
}

/// The pod fields that this test uses.
#[derive(Clone, Debug)]
struct Pod {
    name: String,
    uid: String,
    node: String,
    ready: bool,
    restarts: u64,
}

impl Pod {
    fn is_server(&self) -> bool {
        self.name.starts_with("web-")
    }
}

fn pods(kubectl: &Kubectl) -> Result<Vec<Pod>> {
    let list: Value = serde_json::from_str(&kubectl.prints("get pods -o json", "", &[])?)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let pod = |item: &Value| Pod {
        name: text(&item["metadata"]["name"]),
        uid: text(&item["metadata"]["uid"]),
        node: text(&item["spec"]["nodeName"]),
        ready: item["status"]["containerStatuses"][0]["ready"] == true,
        restarts: item["status"]["containerStatuses"][0]["restartCount"].as_u64().unwrap_or(0),
    };
    Ok(list["items"].as_array().context("no list of pods")?.iter().map(pod).collect())
}

/// Checks that the pods on the other machines still exist and were not restarted.
fn undisturbed(before: &[Pod], after: &[Pod]) -> Result<()> {
    for pod in before.iter().filter(|pod| pod.node != DEAD) {
        let now = after.iter().find(|now| now.uid == pod.uid).with_context(|| format!("{} was deleted", pod.name))?;
        ensure!(now.restarts == pod.restarts, "{} was restarted {} times", now.name, now.restarts);
    }

    // The pod that waited for its machine has started again with it.
    let restarted: Vec<_> = after.iter().filter(|pod| pod.restarts > 0 && !pod.name.starts_with("radio-")).collect();
    ensure!(restarted.is_empty(), "{restarted:?}");
    Ok(())
}
