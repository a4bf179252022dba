//! Sends requests to the example app, from a pod and from outside the cluster.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{Sandbox, eventually, pod_on};
use serde_json::{Value, json};

use crate::api::Api;
use crate::images;
use crate::nodes::NODES;

/// Requests per batch, enough to reach all three pods with high probability.
const CALLS: usize = 20;

/// The NodePort of examples/hello.
pub(crate) const NODE_PORT: u16 = 30080;

/// Timeout per request.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Time allowed for all requests to succeed after a node dies or returns.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);

/// The results of a batch of requests.
#[derive(Debug)]
struct Batch {
    failed: usize,
    /// The pods that responded.
    pods: BTreeSet<String>,
}

/// Returns the client pod's CGI script, which sends a batch of requests to the host in its query string.
pub(crate) fn script() -> String {
    let call = format!(r#"timeout {} wget -q -O - "http://$QUERY_STRING/""#, CALL_TIMEOUT.as_secs());
    format!("#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'\nfor i in $(seq {CALLS}); do {call}; done\n")
}

/// Starts the client pod, and waits until it is ready.
pub(crate) fn start_caller(api: &Api, node: &str) -> Result<String> {
    let container = json!({
        "image": images::BUSYBOX,
        "command": ["httpd", "-f", "-h", "/www"],
        "readinessProbe": { "tcpSocket": { "port": 80 }, "periodSeconds": 1 },
    });
    let mut pod = pod_on(node, "caller", container);
    pod["metadata"]["name"] = json!("caller");

    api.create("/api/v1/namespaces/hello/pods", &pod.to_string())?;
    api.wait_for_pods("caller", 1)?;
    Ok(String::new())
}

/// Calls the Service by cluster IP and by name from the client pod, and by NodePort from this machine.
pub(crate) fn every_way(sandbox: &Sandbox, api: &Api) -> Result<String> {
    let service: Value = serde_json::from_str(&api.get("/api/v1/namespaces/hello/services/hello")?)?;
    let address = service["spec"]["clusterIP"].as_str().context("the Service has no cluster IP")?;

    let mut pods = BTreeSet::new();
    for host in [address, "hello", "hello.hello.svc.cluster.local"] {
        let batch = from_pod(api, host)?;
        ensure!(batch.failed == 0, "{} of {CALLS} calls to {host} failed", batch.failed);
        pods.extend(batch.pods);
    }

    for node in NODES {
        let response = from_outside(Api::of(sandbox, node)?.address()).with_context(|| format!("{node}'s NodePort"))?;
        ensure!(response.contains("hello from"), "port {NODE_PORT} of {node} responded with {response:?}");
    }

    Ok(format!("{} pods responded, and the NodePort works on every node", pods.len()))
}

/// Repeats batches until one fully succeeds and reaches at least `pods` pods.
pub(crate) fn settle(api: &Api, since: Instant, pods: usize) -> Result<String> {
    let mut failed = 0;

    eventually("all requests succeed", SETTLE_LIMIT, || {
        let seconds = since.elapsed().as_secs_f32();
        let batch = from_pod(api, "hello")?;
        failed += batch.failed;
        ensure!(batch.failed == 0 && batch.pods.len() >= pods, "{batch:?}");

        if failed == 0 {
            return Ok(format!("no request failed; {} pods respond", batch.pods.len()));
        }

        Ok(format!("{failed} requests failed, none after {seconds:.1} s; {} pods respond", batch.pods.len()))
    })
}

fn from_pod(api: &Api, host: &str) -> Result<Batch> {
    let output = api.get(&format!("/api/v1/namespaces/hello/pods/caller:80/proxy/cgi-bin/call?{host}"))?;
    let pods = output.lines().filter_map(|line| line.strip_prefix("hello from ")?.split(' ').next());
    let pods: Vec<String> = pods.map(Into::into).collect();

    Ok(Batch { failed: CALLS.saturating_sub(pods.len()), pods: pods.into_iter().collect() })
}

fn from_outside(node: IpAddr) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::new(node, NODE_PORT), CALL_TIMEOUT)?;
    stream.set_read_timeout(Some(CALL_TIMEOUT))?;
    stream.write_all(format!("GET / HTTP/1.1\r\nhost: {node}\r\n\r\n").as_bytes())?;

    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
