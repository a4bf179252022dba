//! Starts the checker of `mesh chaos run` on the soak test's cluster.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use chaos_checker::{Checker, Cluster, Lan, Machine, Problem, Settings};
use cluster::{Api, Sandbox, mesh};
use serde_json::{Value, json};

use crate::outside::{UPSTREAM, ZONE};

/// A paused node never responds to `mesh status`.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// The image holds an unoptimized binary.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);

struct Nodes(Arc<Sandbox>);

pub(crate) fn start(sandbox: &Arc<Sandbox>, api: &mut Api, has_sites: bool, timeline: &Path) -> Result<Checker> {
    forward_zone(api)?;

    let lan = Lan { namespace: "/proc/self/ns/net".into(), nodes: sandbox.names() };
    let checker = Checker::start(Settings {
        cluster: Arc::new(Nodes(sandbox.clone())),
        nodes: sandbox.names(),
        api_address: sandbox.access("node-1")?.server.ip(),
        binary: mesh().into(),
        has_sites,
        lan: (!has_sites).then_some(lan),
        upstream_name: Some((format!("www.{ZONE}"), UPSTREAM)),
        // Evicted pods could not return until five minutes after the disk has space again.
        priority_class: Some("system-node-critical"),
        timeline: Some(timeline.into()),
        interrupted: Arc::default(),
    })?;

    // With sites, this process is on no node's LAN, so it can check neither a pool address nor the API address.
    let expected = if has_sites { 2 } else { 0 };
    ensure!(checker.not_checked().len() == expected, "not checked: {:?}", checker.not_checked());
    ensure!(checker.old_problems().is_empty(), "problems before any fault: {:?}", checker.old_problems());
    Ok(checker)
}

fn forward_zone(api: &mut Api) -> Result<()> {
    let path = "/api/v1/namespaces/kube-system/configmaps";
    let stub_zone = json!({
        "metadata": { "name": "coredns-custom" },
        "data": { "outside.server": format!("{ZONE} {{\n forward . {UPSTREAM}\n}}\n") },
    });

    let response = api.request("POST", path, "application/json", &stub_zone.to_string())?;
    ensure!(response.code == 201, "POST {path}: {}", response.json());
    Ok(())
}

impl Cluster for Nodes {
    fn machine(&self, node: &str) -> io::Result<Machine> {
        let namespace = Path::new("/run/netns").join(self.0.namespace(node));
        Ok(Machine { namespace, data_dir: self.0.node_dir(node).join("data") })
    }

    fn problems(&self, node: &str) -> Option<Vec<Problem>> {
        let output = self.0.on(node, "status -o json").limit(STATUS_TIMEOUT).run().ok()?;
        let mut status: Value = serde_json::from_str(&output.stdout).ok()?;
        serde_json::from_value(status["problems"].take()).ok()
    }

    fn import_image(&self, node: &str, archive: &Path) -> io::Result<()> {
        let output = self.0.on(node, "image import").arg(archive).limit(IMPORT_TIMEOUT).run();
        output.and_then(|output| output.prints(&[])).map(drop).map_err(io::Error::other)
    }
}
