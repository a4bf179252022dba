//! `mesh inspect POD --to TARGET:PORT`: traces a connection through network policies, Services and tunnels. Fails if it
//! would be dropped.

use std::time::Duration;

use actors::dataplane::inspect::Inspected;
use anyhow::{Result, bail};
use clap::Args;

use crate::admin::{Request, client};
use crate::cli::Ask;
use crate::legacy::json::{self as fields, with_both_names};
use crate::text::table;

/// How long the node may take to read the cluster's pods and policies.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// The connection to trace.
#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// The source pod. The namespace defaults to `default`
    #[arg(value_name = "NAMESPACE/POD")]
    pub(crate) pod: String,
    /// The destination: a Service, a pod or an IP address, with a port. The namespace defaults to the source pod's
    #[arg(long, value_name = "[NAMESPACE/]NAME:PORT|ADDRESS:PORT")]
    pub(crate) to: String,
    /// The protocol of the connection
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp", "sctp"])]
    pub(crate) protocol: String,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

/// Traces the connection on the local node and prints the result.
pub(crate) async fn run(asked: InspectArgs) -> Result<()> {
    let InspectArgs { pod, to, protocol, ask: Ask { output, at } } = asked;
    let request = Request::Inspect { from: pod, to, protocol };
    let found: Inspected = client::ask_for(&at.data_dir, &request, ANSWER_LIMIT).await?;
    output.tell(&with_both_names(&found, fields::INSPECT)?, shown(&found))?;
    if !found.reached {
        bail!("{} cannot reach {}", found.from, found.to);
    }
    Ok(())
}

fn shown(found: &Inspected) -> String {
    let rows = found.ways.iter().flat_map(|way| {
        way.steps.iter().enumerate().map(|(place, step)| {
            let end = if place == 0 { way.end.clone() } else { String::new() };
            let word = if step.passes { "ok" } else { "DROP" };
            vec![end, word.to_owned(), step.at.clone(), step.why.clone()]
        })
    });
    table(&["TO", "STATE", "AT", "REASON"], rows)
}
