//! `mesh inspect POD --to WHAT:PORT`: which way a connection takes through policies, Services and tunnels; fails where something drops it.

use std::time::Duration;

use actors::dataplane::inspect::Inspected;
use anyhow::{Result, bail};
use clap::Args;

use crate::admin::{Request, client};
use crate::cli::Ask;
use crate::legacy::json::{self as fields, with_both_names};
use crate::text::table;

/// How long the running node may take: it reads the cluster's pods and policies.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// A connection to follow.
#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// The pod that opens it; without a namespace, of `default`
    #[arg(value_name = "NAMESPACE/POD")]
    pub(crate) pod: String,
    /// What it asks: a Service, a pod or an address. A name without a namespace is looked for in the pod's own
    #[arg(long, value_name = "[NAMESPACE/]NAME:PORT|ADDRESS:PORT")]
    pub(crate) to: String,
    /// Over which protocol
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp", "sctp"])]
    pub(crate) protocol: String,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

/// Asks the running node of this machine.
pub(crate) async fn run(asked: InspectArgs) -> Result<()> {
    let InspectArgs { pod, to, protocol, ask: Ask { output, at } } = asked;
    let request = Request::Inspect { from: pod, to, protocol };
    let found: Inspected = client::ask_for(&at.data_dir, &request, ANSWER_LIMIT).await?;
    output.tell(&with_both_names(&found, fields::INSPECT)?, shown(&found))?;
    if !found.reached {
        bail!("{} does not reach {}", found.from, found.to);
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
    table(&["TO", "STATE", "AT", "WHY"], rows)
}
