//! Tests `mesh chaos run` on a cluster that has its own pool.

use std::time::Duration;

use cluster::{Program, Sandbox, mesh};
use serde_json::Value;

/// The run imports an unoptimized binary into each node.
const RUN_LIMIT: Duration = Duration::from_secs(600);

#[test]
fn run_reports_what_it_checked_and_cleans_up() {
    let sandbox = Sandbox::start_as(mesh(), "chaos", "--nodes 2").unwrap();
    let kubectl = sandbox.newest("node-1");
    let pool = "create -n kube-system configmap mesh-load-balancer --from-literal pools.team=192.0.2.1";
    kubectl.prints(pool, "", &["created"]).unwrap();

    let arguments = format!("chaos run --faults short-drop,broken-pair -o json --name {}", sandbox.name);
    let output = Program::new(mesh(), &arguments).limit(RUN_LIMIT).run().unwrap().prints(&[]).unwrap();
    let report: Value = serde_json::from_str(&output).unwrap();

    assert!(report["passed"] == true && report["survived"] == true, "{output}");
    let skipped = ["volume failover: it needs three nodes", "broken-pair: it needs a third node that can relay"];
    assert_eq!(report["notChecked"], serde_json::json!(skipped));
    for field in ["at", "lasted", "durationSeconds", "othersIll", "looks", "wellLooks", "wellAfter"] {
        assert!(report["faults"][0][field].is_number(), "{field}: {output}");
    }

    let promises = report["promises"].as_array().unwrap();
    for (name, result) in [
        ("drop-keeps-connections", "kept"),
        ("api-writes", "kept"),
        ("healthy-nodes-stay", "kept"),
        ("pair-relayed", "notChecked"),
    ] {
        assert!(promises.iter().any(|one| one["name"] == name && one["result"] == result), "{name}: {output}");
    }

    kubectl.prints("get namespaces,storageclasses,ingressclasses,persistentvolumes", "", &["!mesh-chaos"]).unwrap();
    kubectl.prints("describe -n kube-system configmap mesh-load-balancer", "", &["192.0.2.1", "!mesh-chaos"]).unwrap();
    kubectl.prints("get -n kube-system configmaps -o yaml", "", &["!mesh.dev/chaos", "!address:"]).unwrap();
    for command in ["image list", "volume list"] {
        sandbox.on("node-1", command).run().unwrap().prints(&["!chaos-agent", "!pvc-"]).unwrap();
    }
}
