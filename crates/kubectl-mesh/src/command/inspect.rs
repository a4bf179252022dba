//! `mesh inspect POD --to TARGET:PORT`: traces a connection through network policies, Services and tunnels. Fails if it
//! would be dropped, or if nothing listens at its end.

use std::time::Duration;

use admin_protocol::Request;
use admin_protocol::trace::ConnectionTrace;
use anyhow::{Result, bail};
use clap::Args;
use cli_common::legacy_json::{self as fields, with_both_names};
use cli_common::text::table;

use crate::args::ClusterArgs;
use crate::target::Target;

/// How long the node may take to read the cluster's pods and policies.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The connection to trace.
#[derive(Debug, Args)]
pub struct InspectArgs {
    /// The source pod. The namespace defaults to `default`
    #[arg(value_name = "NAMESPACE/POD")]
    pub(crate) pod: String,
    /// The namespace of the source pod
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    /// The destination: a Service or its DNS name, a pod or an IP address, with a port. The namespace defaults to the source pod's
    #[arg(long, value_name = "[NAMESPACE/]NAME:PORT|ADDRESS:PORT")]
    pub(crate) to: String,
    /// The protocol of the connection
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp", "sctp"])]
    pub(crate) protocol: String,
    #[command(flatten)]
    pub(crate) client_args: ClusterArgs,
}

/// Traces the connection and prints the result.
pub(crate) async fn run(args: InspectArgs) -> Result<()> {
    let InspectArgs { pod, namespace, to, protocol, client_args: ClusterArgs { output, at } } = args;
    let from = match (pod.split_once('/'), namespace) {
        (None, Some(namespace)) => format!("{namespace}/{pod}"),
        (Some((own, _)), Some(namespace)) if own != namespace => bail!("{pod} is not in the namespace {namespace}"),
        _ => pod,
    };
    let request = Request::Inspect { from, to, protocol };
    let trace: ConnectionTrace = Target::select(&at).await?.call_with_timeout(&request, RESPONSE_TIMEOUT).await?;

    output.print(&with_both_names(&trace, fields::INSPECT)?, render(&trace))?;
    if !trace.reached {
        bail!("{} cannot reach {}", trace.from, trace.to);
    }
    Ok(())
}

fn render(trace: &ConnectionTrace) -> String {
    let rows = trace.paths.iter().flat_map(|path| {
        path.steps.iter().enumerate().map(|(index, step)| {
            let end = if index == 0 { path.destination.clone() } else { String::new() };
            let word = if step.passes { "ok" } else { "DROP" };
            vec![end, word.to_owned(), step.at.clone(), step.why.clone()]
        })
    });
    table(&["TO", "STATE", "AT", "REASON"], rows) + &super::verdicts::render(&trace.applications)
}
