//! `mesh status`: a one-screen summary of the node and the cluster, with suggested fixes for any problems.

use std::time::Duration;

use anyhow::{Result, bail};
use serde::Serialize;

use crate::admin::api_probe::ApiProbes;
use crate::admin::status::{DataplaneStatus, Status};
use crate::admin::{Request, client};
use crate::check::Finding;
use crate::check::machine::Machine;
use crate::check::summary::{HealthInput, problems};
use crate::cli::ClientArgs;
use crate::legacy::json::{self as fields, with_both_names};
use crate::text::table;

/// The output of `-o json`.
#[derive(Serialize)]
struct StatusOutput<'a> {
    #[serde(flatten)]
    status: &'a Status,
    api: Option<&'a ApiProbes>,
    problems: &'a [Finding],
}

/// Prints the status. With `wait`, first waits for the node to become ready.
pub(crate) async fn run(wait: Option<u64>, client_args: &ClientArgs) -> Result<()> {
    let at = &client_args.at;
    let request = Request::Status { wait_seconds: wait };
    let status: Status = match wait {
        Some(seconds) => {
            if !client::running(&at.data_dir).await? {
                eprintln!("mesh is not running at {}; waiting up to {seconds} s for it", at.data_dir.display());
            }
            client::call_when_running(&at.data_dir, &request, Duration::from_secs(seconds)).await?
        }
        None => client::call(&at.data_dir, &request).await?,
    };
    // Health checks run `--wait` every few seconds on every node, so it must not cost a request to each member.
    let only_here = wait.is_some();
    let api = match status.why_not_ready {
        // The `api` check reports a missing result.
        None => client::call(&at.data_dir, &Request::ProbeApi { only_here }).await.ok(),
        Some(_) => None,
    };
    let input = HealthInput { status, api, machine: Machine::read(&at.data_dir) };
    let (problems, status) = (problems(&input), &input.status);
    client_args.output.print(
        &with_both_names(&StatusOutput { status, api: input.api.as_ref(), problems: &problems }, fields::STATUS)?,
        render(status, &problems, only_here),
    )?;
    match (wait, &status.why_not_ready) {
        (Some(seconds), Some(why)) => bail!("not ready after {seconds} s: {why}"),
        _ => Ok(()),
    }
}

fn render(status: &Status, problems: &[Finding], only_here: bool) -> String {
    let ready = status.why_not_ready.as_ref().map_or("ready".into(), |why| format!("not ready: {why}"));
    let health = match problems.len() {
        0 if only_here => "this node is healthy, other members' API addresses were not probed".to_owned(),
        0 => "healthy".to_owned(),
        1 => "1 problem, see below".to_owned(),
        many => format!("{many} problems, see below"),
    };
    let head = [
        format!("Node     {} ({}), {ready}", status.name, status.id),
        format!(
            "Cluster  {}, {} of {} members reachable",
            status.cluster,
            status.reachable_count(),
            status.members.len()
        ),
        format!(
            "Leader   {}, term {}, entry {}",
            status.leader.as_deref().unwrap_or("none"),
            status.term,
            status.applied
        ),
        format!(
            "Pods     {}",
            status.dataplane.as_ref().map_or("none on this node (--no-pods)".into(), describe_dataplane)
        ),
        format!("Health   {health}; run `mesh check` for details"),
    ];
    let rows = status.members.iter().map(|member| {
        let lag = member.lag.map_or(String::new(), |lag| lag.to_string());
        let reachable = if member.reachable { "yes" } else { "no" };
        let address = member.addresses.first().map(ToString::to_string).unwrap_or_default();
        let pods: Vec<_> = member.pod_ranges.iter().map(ToString::to_string).collect();
        let role = format!("{:?}", member.role).to_lowercase();
        vec![member.name.clone(), role, reachable.into(), lag, address, pods.join(","), member.id.to_string()]
    });
    let members = table(&["NAME", "ROLE", "REACHABLE", "LAG", "ADDRESS", "PODS", "ID"], rows);
    let below = if problems.is_empty() { String::new() } else { format!("\n\n{}", super::check::render(problems)) };
    format!("{}\n\n{members}{below}", head.join("\n"))
}

fn describe_dataplane(dataplane: &DataplaneStatus) -> String {
    let state = match dataplane {
        DataplaneStatus::Up(state) => state,
        DataplaneStatus::Down(why) => return format!("data plane down: {why}"),
    };
    let stale = if state.fed { "" } else { ", not receiving updates" };
    let errors = state.errors.iter().map(|error| format!("; {error}")).collect::<String>();
    format!(
        "data plane up{stale}, {} of {} peers reachable, {} Services{errors}",
        state.peers_reached, state.peers, state.services
    )
}
