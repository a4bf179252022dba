//! Counts the IP traffic of a node's network interface.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result};
use cluster::Sandbox;
use serde_json::Value;

use super::SECONDS_PER_DAY;
use crate::output_of;
use crate::row::Measurement;
use crate::sandbox::node_name;
use crate::traffic::inside;

const RULES: &str = "table inet bench_meter {
    counter total {}
    chain received { type filter hook prerouting priority -400; iifname eth0 counter name total; }
    chain sent { type filter hook postrouting priority 400; oifname eth0 counter name total; }
}";

const DAYS_PER_MONTH: f64 = 30.0;

/// A counter for both directions, which includes IP headers.
pub(super) struct TrafficMeter {
    namespace: PathBuf,
    started: Instant,
}

impl TrafficMeter {
    pub(super) fn start(sandbox: &Sandbox, node: usize) -> Result<Self> {
        let namespace = sandbox.namespace_path(&node_name(node));
        output_of(inside(&namespace).args(["nft", RULES]))?;

        Ok(Self { namespace, started: Instant::now() })
    }

    /// Returns the traffic since the start, in GB a month.
    pub(super) fn finish(self) -> Result<Measurement> {
        let listing =
            output_of(inside(&self.namespace).args(["nft", "--json", "list counter inet bench_meter total"]))?;
        let seconds = self.started.elapsed().as_secs_f64();

        // The first entry describes nft itself.
        let listing: Value = serde_json::from_str(&listing)?;
        let counter = &listing["nftables"][1]["counter"];
        let bytes = counter["bytes"].as_f64().context("nft reports no bytes")? / seconds;
        let packets = counter["packets"].as_f64().context("nft reports no packets")? / seconds;

        Ok(Measurement {
            value: bytes * SECONDS_PER_DAY * DAYS_PER_MONTH / 1e9,
            note: format!("{packets:.1} packets and {bytes:.0} bytes a second"),
            ..Measurement::default()
        })
    }
}
