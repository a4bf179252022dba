//! `mesh pod-range add|list`.

use admin_protocol::Request;
use anyhow::Result;
use api_json::{Value, json};
use clap::Subcommand;
use cli_common::text::table;
use serde::Deserialize;

use crate::args::ClusterArgs;
use crate::target::Target;

#[derive(Debug, Subcommand)]
pub enum PodRangeCommand {
    /// Add a pod range to the running cluster. It must not overlap anything else in your network, and it cannot be
    /// removed
    Add {
        /// The range in CIDR notation, such as 10.44.0.0/16
        range: ipnet::IpNet,
        /// Prefix length of each node's pod CIDR, from 17 to 30 [default: the cluster's nodePrefix]
        #[arg(long)]
        node_prefix: Option<u8>,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// List the pod ranges and how many nodes use each
    List {
        #[command(flatten)]
        client_args: ClusterArgs,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodRangeUsage {
    range: String,
    node_prefix: u8,
    nodes: u64,
    nodes_max: u64,
}

/// Runs a `mesh pod-range` subcommand.
pub(crate) async fn run(command: PodRangeCommand) -> Result<()> {
    match command {
        PodRangeCommand::Add { range, node_prefix, client_args: ClusterArgs { output, at } } => {
            let () = Target::select(&at).await?.call(&Request::AddPodRange { range, node_prefix }).await?;
            let range = range.trunc();
            let message = format!(
                "{range} added. New nodes use it once the other ranges of its IP family are full. If it is \
                 the first range of its family, every node gets a pod CIDR from it now, and new pods become \
                 dual-stack"
            );
            output.print(&json!({ "range": range, "nodePrefix": node_prefix }), message)
        }
        PodRangeCommand::List { client_args: ClusterArgs { output, at } } => {
            let ranges: Value = Target::select(&at).await?.call(&Request::PodRanges).await?;
            output.print(&ranges, render(&ranges)?)
        }
    }
}

fn render(ranges: &Value) -> Result<String> {
    let rows = Vec::<PodRangeUsage>::deserialize(ranges)?.into_iter();
    let rows =
        rows.map(|row| vec![row.range, format!("/{}", row.node_prefix), format!("{} of {}", row.nodes, row.nodes_max)]);
    Ok(table(&["RANGE", "NODE PREFIX", "NODES"], rows))
}
