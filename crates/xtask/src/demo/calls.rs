//! Sends requests to the example app, from a pod and from outside the cluster.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::CALLER;
use super::sandbox::Sandbox;

/// Requests per batch, enough to reach all three pods with high probability.
pub(super) const CALLS: usize = 20;

/// The NodePort of examples/hello.
pub(super) const NODE_PORT: u16 = 30080;

/// Timeout per request.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Time allowed for all requests to succeed after a node dies.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);

/// The results of a batch of requests.
#[derive(Debug)]
pub(super) struct Calls {
    /// The number of failed requests.
    pub(super) failed: usize,
    /// The pods that responded.
    pub(super) pods: BTreeSet<String>,
}

/// Sends a batch of requests to `host` from the client pod.
pub(super) fn from_pod(sandbox: &Sandbox, host: &str) -> Result<Calls> {
    let script = format!(
        "for i in $(seq {CALLS}); do timeout {} wget -q -O - http://{host}/ || echo failed; done",
        CALL_TIMEOUT.as_secs()
    );
    let output = sandbox.kubectl(&["-n", "hello", "exec", CALLER, "--", "sh", "-c", &script])?;
    let pods = output.lines().filter_map(|line| line.strip_prefix("hello from ")?.split(' ').next());
    let pods: Vec<String> = pods.map(Into::into).collect();
    Ok(Calls { failed: CALLS.saturating_sub(pods.len()), pods: pods.into_iter().collect() })
}

/// Sends a request to a node's NodePort from this machine.
pub(super) fn from_outside(node: &str) -> Result<String> {
    let address = SocketAddr::new(node.parse()?, NODE_PORT);
    let mut stream = TcpStream::connect_timeout(&address, CALL_TIMEOUT).with_context(|| address.to_string())?;
    stream.set_read_timeout(Some(CALL_TIMEOUT))?;
    stream.write_all(format!("GET / HTTP/1.1\r\nhost: {node}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response).with_context(|| address.to_string())?;
    Ok(response)
}

/// Repeats batches until one fully succeeds and reaches at least `pods` pods.
pub(super) fn settle(sandbox: &Sandbox, since: Instant, pods: usize) -> Result<String> {
    let mut failed = 0;
    loop {
        let began = since.elapsed();
        let calls = from_pod(sandbox, "hello")?;
        if calls.failed == 0 && calls.pods.len() >= pods {
            let seconds = began.as_secs_f32();
            return Ok(format!(
                "{failed} requests failed, none after {seconds:.1} s; {} pods respond",
                calls.pods.len()
            ));
        }
        failed += calls.failed;
        ensure!(since.elapsed() < SETTLE_LIMIT, "requests still fail after {SETTLE_LIMIT:?}: {calls:?}");
    }
}
