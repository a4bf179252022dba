//! An app that keeps a note on a volume with failover.

use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use cluster::{Sandbox, eventually, request, wait_for_replica};
use serde_json::Value;

use crate::api::Api;
use crate::calls::CALL_TIMEOUT;
use crate::nodes::NODES;

const MANIFEST: &str = include_str!("notes.yaml");

/// The manifest's NodePort.
const NODE_PORT: u16 = 30081;

/// The app, as a CGI script. It saves the body of a POST, and responds with its node and the note.
pub(crate) const SCRIPT: &str = r#"#!/bin/sh
test "$REQUEST_METHOD" = POST && head -c "$CONTENT_LENGTH" > /data/note
printf 'Content-Type: text/plain\r\n\r\n%s has the note "%s"\n' "$NODE" "$(cat /data/note)"
"#;

const NOTE: &str = "buy more tea";

/// How long the app may be unavailable on a busy machine.
const OUTAGE_LIMIT: Duration = Duration::from_secs(90);

/// Starts the app on the node that will be powered off.
pub(crate) fn deploy(api: &Api, node: &str) -> Result<String> {
    api.create_all(&MANIFEST.replace("FIRST_NODE", node))?;

    let nodes = api.wait_for_pods("notes", 1)?;
    ensure!(nodes == [node], "the app runs on {nodes:?}");
    Ok(String::new())
}

/// Saves the note, and waits until the replica has it.
pub(crate) fn save(sandbox: &Sandbox, api: &Api) -> Result<String> {
    let response = call(api, "POST", NOTE)?;

    let holder = wait_for_replica(SystemTime::now(), || {
        let volumes = sandbox.on(NODES[0], "volume list -o json").run()?.prints(&[])?;
        serde_json::from_str::<Vec<Value>>(&volumes)?.pop().context("there is no volume")
    })?;

    Ok(format!("{response}, and {holder} has the replica"))
}

/// Waits until the app responds again.
pub(crate) fn read(api: &Api, killed: Instant) -> Result<String> {
    let response = call(api, "GET", "")?;
    Ok(format!("{response}, {:.1} s after the power-off", killed.elapsed().as_secs_f32()))
}

/// Repeats a request until the app responds. The response must have the note.
fn call(api: &Api, method: &str, body: &str) -> Result<String> {
    let address = SocketAddr::new(api.address(), NODE_PORT);
    let send = || request(address, method, "/cgi-bin/note", body.as_bytes(), CALL_TIMEOUT);
    let reply = eventually("the app responds", OUTAGE_LIMIT, send)?;

    let line = reply.text.lines().find(|line| line.contains(NOTE));
    Ok(line.with_context(|| format!("the note is missing from {:?}", reply.text))?.to_owned())
}
