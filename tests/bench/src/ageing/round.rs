//! One round of churn. It ends with the objects that it began with, and uses no name twice, so that anything that a
//! node keeps for a name adds up.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{BUSYBOX, Sandbox, poll_every};
use serde_json::{Map, Value, json};

use crate::client::Client;
use crate::sandbox::SandboxExt;

/// Changes of the schema of the round's CRD.
pub(super) const CRD_CHANGES: u32 = 25;

/// The fields of that schema, about as many as an operator's main kind has.
const CRD_FIELDS: u32 = 300;

/// The Jobs whose pods really run. The client reports the others as finished, as a kubelet would.
const REAL_JOBS: u32 = 20;

/// The Jobs that exist at once.
const BATCH: u32 = 100;

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

const LIMIT: Duration = Duration::from_secs(300);
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// Runs a round in a namespace with this name.
pub(super) fn run(sandbox: &Sandbox, name: &str, jobs: u32) -> Result<()> {
    sandbox.deploy(&include_str!("round.yaml").replace("NAME", name).replace("IMAGE", BUSYBOX))?;
    sandbox.run_mesh("node-1", "token create")?;

    let mut client = Client::new(sandbox)?;
    for first in (0..jobs).step_by(BATCH as usize) {
        run_jobs(&mut client, name, first..jobs.min(first + BATCH))?;
    }
    change_definition(&mut client, name)?;

    sandbox.run_kubectl(&["delete", "namespace", name, "--timeout=300s"]).map(drop)
}

fn run_jobs(client: &mut Client, namespace: &str, numbers: std::ops::Range<u32>) -> Result<()> {
    let jobs = format!("/apis/batch/v1/namespaces/{namespace}/jobs");
    let pods = format!("/api/v1/namespaces/{namespace}/pods");

    for number in numbers {
        let scheduler = if number < REAL_JOBS { "default-scheduler" } else { "none" };
        let container = json!({ "name": "main", "image": BUSYBOX, "command": ["echo", "done"] });
        let pod = json!({ "schedulerName": scheduler, "restartPolicy": "Never", "containers": [container] });
        let spec = json!({ "ttlSecondsAfterFinished": 0, "template": { "spec": pod } });
        client.create(&jobs, &json!({ "metadata": { "name": format!("{namespace}-{number}") }, "spec": spec }))?;
    }

    poll_every(POLL_PERIOD, "the Jobs and their pods are gone", LIMIT, || {
        let of_jobs = client.list(&format!("{pods}?labelSelector=job-name"))?;
        for pod in of_jobs.iter().filter(|pod| pod["spec"]["schedulerName"] == "none") {
            if pod["status"]["phase"] == "Pending" {
                let name = pod["metadata"]["name"].as_str().context("a pod has no name")?;
                client.patch(&format!("{pods}/{name}/status"), &json!({ "status": { "phase": "Succeeded" } }))?;
            }
        }

        ensure!(of_jobs.is_empty() && client.list(&jobs)?.is_empty(), "{} pods are left", of_jobs.len());
        Ok(())
    })
}

/// Creates a CRD, changes it and uses each version, and deletes it.
fn change_definition(client: &mut Client, name: &str) -> Result<()> {
    let group = format!("{name}.example.com");
    let definition = format!("{CRDS}/things.{group}");
    let things = format!("/apis/{group}/v1/namespaces/{name}/things");

    let names = json!({ "plural": "things", "kind": "Thing" });
    let spec = json!({ "group": group, "scope": "Namespaced", "names": names, "versions": versions(name, 0) });
    client.create(CRDS, &json!({ "metadata": { "name": format!("things.{group}") }, "spec": spec }))?;
    poll_every(POLL_PERIOD, "the kind is served", LIMIT, || client.get(&things))?;

    for change in 1..=CRD_CHANGES {
        client.patch(&definition, &json!({ "spec": { "versions": versions(name, change) } }))?;

        let metadata = json!({ "name": format!("thing-{change}") });
        client
            .create(&things, &json!({ "apiVersion": format!("{group}/v1"), "kind": "Thing", "metadata": metadata }))?;
        client.get(&format!("/openapi/v3/apis/{group}/v1"))?;
    }

    client.delete(&definition)
}

fn versions(round: &str, change: u32) -> Value {
    let description = format!("Change {change} of {round}. ").repeat(5);
    let field = |number| (format!("field{number}"), json!({ "type": "string", "description": description }));
    let spec = json!({ "type": "object", "properties": (0..CRD_FIELDS).map(field).collect::<Map<_, _>>() });

    let schema = json!({ "openAPIV3Schema": { "type": "object", "properties": { "spec": spec } } });
    json!([{ "name": "v1", "served": true, "storage": true, "schema": schema }])
}
