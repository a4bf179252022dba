//! `mesh status`: a one-screen summary of the node and the cluster, with suggested fixes for any problems.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_protocol::Request;
use admin_protocol::ping::PathSummary;
use admin_protocol::status::{DataplaneStatus, MemberStatus, Status};
use anyhow::{Result, bail};
use cli_common::legacy_json::{self as fields, with_both_names};
use cli_common::text::{printable, table};
use health_types::groups::ProblemGroup;
use health_types::problem::Problem;
use health_types::verdict::Verdict;
use membership_types::id::Role;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::ping::{millis, path_name};
use super::verdicts;
use crate::args::ClusterArgs;
use crate::local;
use crate::target::Target;
use admin_protocol::status::ApiProbes;
use health_checks::problems::{self, Overview, ProblemOutput};

/// Maximum number of indirect paths that are explained below the table.
const REASONS_MAX: usize = 10;

/// How long the node on this machine may take to return its status, which needs no quorum.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(15);

/// How often `--wait` queries a remote node.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The output of `-o json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusOutput<'a> {
    #[serde(flatten)]
    status: &'a Status,
    api: Option<&'a ApiProbes>,
    problems: Vec<ProblemOutput<'a>>,
    problem_groups: Vec<ProblemGroup<'a>>,
    /// The workloads that are down or degraded. `None` if they are unknown or were not requested.
    applications: Option<&'a [Verdict]>,
}

/// Prints the status. With `wait`, first waits for the node to become ready.
pub(crate) async fn run(wait: Option<u64>, client_args: &ClusterArgs) -> Result<()> {
    let at = &client_args.at;

    // With `--wait`, use the local node unless a flag names a cluster. A node that is still starting cannot be detected
    // yet, and the command must not report the readiness of the kubeconfig's cluster instead.
    let target = match wait {
        Some(_) if !at.api.is_given() && local::registered().is_some() => Target::Local(at.data_dir().to_owned()),
        _ => Target::select(at).await?,
    };

    let mut status = match (wait, &target) {
        (None, Target::Local(_)) => local_status(&target).await?,
        (None, Target::Remote(_)) => target.call(&Request::Status { wait_seconds: None }).await?,
        (Some(seconds), Target::Local(data_dir)) => local::require()?.wait_until_ready(data_dir, seconds).await?,
        (Some(seconds), Target::Remote(_)) => poll_until_ready(&target, Duration::from_secs(seconds)).await?,
    };

    // Health checks run `--wait` every few seconds on every node, so it must not cost a request to each member.
    let only_here = wait.is_some();
    let is_ready = status.why_not_ready.is_none();
    let api = async { if is_ready { target.call(&Request::ProbeApi { only_here }).await.ok() } else { None } };
    let paths = async { if only_here { Ok(()) } else { measure_paths(&target, &mut status).await } };
    let applications = async { if only_here { None } else { failing_applications(&target).await } };
    let (api, measured, applications) = tokio::join!(api, paths, applications);
    if let Err(error) = measured {
        eprintln!("failed to measure the paths: {error:#}");
    }

    // The list comes last, because it includes the failed probes.
    let listed: Result<Vec<Problem>> = target.call(&Request::Problems).await;
    let listed = listed.unwrap_or_else(|_| vec![problems::unknown(&status.name)]);

    // The probes can take seconds. A member that has failed meanwhile must not be shown as reachable above its problem.
    if !only_here && !listed.is_empty() {
        refresh(&target, &mut status).await;
    }

    let applications = applications.as_deref();
    let overview = Overview::new(&listed, applications.unwrap_or_default());
    let output = StatusOutput {
        status: &status,
        api: api.as_ref(),
        problems: ProblemOutput::of_all(&listed),
        problem_groups: overview.groups(),
        applications,
    };
    let text = render(&status, api.as_ref(), &listed, applications, only_here);
    client_args.output.print(&with_both_names(&output, fields::STATUS)?, text)?;

    match (wait, &status.why_not_ready) {
        (Some(seconds), Some(why)) => bail!("not ready after {seconds} s: {why}"),
        _ => Ok(()),
    }
}

/// Returns the workloads that are down or degraded, or `None` if that is unknown.
pub(super) async fn failing_applications(target: &Target) -> Option<Vec<Verdict>> {
    target.call(&Request::Applications).await.unwrap_or_default()
}

async fn local_status(target: &Target) -> Result<Status> {
    let response = timeout(LOCAL_TIMEOUT, target.call(&Request::Status { wait_seconds: None })).await;

    response.unwrap_or_else(|_| {
        bail!(
            "this node has not responded for {} s, and may be hung. Mesh replaces a hung process within a minute; \
             until then, run `mesh status` on another node",
            LOCAL_TIMEOUT.as_secs()
        )
    })
}

/// Returns the first status that is ready, or the last outcome.
async fn poll_until_ready(target: &Target, limit: Duration) -> Result<Status> {
    let started = Instant::now();
    loop {
        let outcome: Result<Status> = target.call(&Request::Status { wait_seconds: None }).await;
        if outcome.as_ref().is_ok_and(|status| status.why_not_ready.is_none()) || started.elapsed() >= limit {
            return outcome;
        }

        sleep(POLL_INTERVAL).await;
    }
}

/// Replaces the paths that the node already knew with measured ones. Does nothing on a plain network.
async fn measure_paths(target: &Target, status: &mut Status) -> Result<()> {
    if status.spans_sites() {
        let mut measured: BTreeMap<String, PathSummary> = target.call(&Request::ProbePaths).await?;
        for member in &mut status.members {
            member.path = measured.remove(&member.name).or(member.path.take());
        }
    }
    Ok(())
}

/// Replaces the status with a current one, if the node still responds. Keeps the measured paths of reachable members.
async fn refresh(target: &Target, status: &mut Status) {
    let Ok(current) = target.call(&Request::Status { wait_seconds: None }).await else { return };
    let earlier = std::mem::replace(status, current);

    let mut paths: BTreeMap<_, _> = earlier.members.into_iter().map(|member| (member.id, member.path)).collect();
    for member in status.members.iter_mut().filter(|member| member.reachable) {
        member.path = paths.remove(&member.id).flatten().or(member.path.take());
    }
}

/// Returns whether nothing is wrong at this moment. The list of problems cannot show that, because a problem enters it
/// only after it has lasted for a while.
fn is_settled(status: &Status, api: Option<&ApiProbes>) -> bool {
    let has_dataplane_error = match &status.dataplane {
        Some(DataplaneStatus::Up(state)) => !state.errors.is_empty(),
        Some(DataplaneStatus::Down(_)) => true,
        None => false,
    };

    api.is_some_and(|probes| probes.failing.is_empty() && probes.unfinished == 0)
        && status.reachable_count() == status.members.len()
        && status.containerd_down.is_none()
        && !status.has_dead_path
        && !has_dataplane_error
}

fn render(
    status: &Status,
    api: Option<&ApiProbes>,
    problems: &[Problem],
    applications: Option<&[Verdict]>,
    only_here: bool,
) -> String {
    let ready = status.why_not_ready.as_ref().map_or("ready".into(), |why| format!("not ready: {why}"));
    let overview = Overview::new(problems, applications.unwrap_or_default());
    let groups = overview.groups();

    let health = match (groups.len(), &status.node_not_ready) {
        (0, Some(why)) => format!("starting or changing, the Node is not Ready: {}", printable(why)),
        (0, None) if !is_settled(status, api) => "starting or changing, no problem has lasted yet".to_owned(),
        (0, None) if only_here => "this node is healthy, other members' API addresses were not probed".to_owned(),
        (0, None) => "healthy".to_owned(),
        _ => format!("{}, see below", problems::count(&groups)),
    };

    let mut summary = vec![
        format!("Node     {} ({}), {ready}", status.name, status.id),
        format!(
            "Cluster  {}, {} of {} members reachable",
            status.cluster_name.as_ref().map_or(status.cluster.clone(), |name| format!("{name} ({})", status.cluster)),
            status.reachable_count(),
            status.members.len()
        ),
        format!("Leader   {}", describe_leader(status)),
        format!(
            "Pods     {}",
            status.dataplane.as_ref().map_or("none on this node (--no-pods)".into(), describe_dataplane)
        ),
        format!("Health   {health}; run `mesh check` for details"),
    ];
    if let Some(backups) = health_checks::backups::describe(status) {
        summary.insert(summary.len() - 1, format!("Backups  {backups}"));
    }
    if !only_here {
        summary.push(format!("Apps     {}", verdicts::summarize(applications)));
    }

    let below = super::check::render_problems(&groups) + &verdicts::render(&overview.other_workloads());
    format!("{}\n\n{}{}{below}", summary.join("\n"), render_members(status), render_reasons(&status.members))
}

fn describe_leader(status: &Status) -> String {
    let is_worker = status.members.iter().any(|member| member.id == status.id && member.role == Role::Worker);
    if is_worker {
        return "not known to a worker".to_owned();
    }

    format!("{}, term {}, entry {}", status.leader.as_deref().unwrap_or("none"), status.term, status.applied)
}

fn render_members(status: &Status) -> String {
    let spans_sites = status.spans_sites();
    let rows = status.members.iter().map(|member| {
        let lag = member.lag.map_or(String::new(), |lag| lag.to_string());
        let reachable = if member.reachable { "yes" } else { "no" };
        let address = member.addresses.first().map(ToString::to_string).unwrap_or_default();
        let pods: Vec<_> = member.pod_ranges.iter().map(ToString::to_string).collect();
        let role = format!("{:?}{}", member.role, if member.leaving { ",leaving" } else { "" }).to_lowercase();

        let mut row =
            vec![member.name.clone(), role, reachable.into(), lag, address, pods.join(","), member.id.to_string()];
        if spans_sites {
            let without_path = if member.reachable && member.id != status.id { "idle" } else { "-" };
            let round_trip = member.path.as_ref().and_then(|path| path.round_trip_micros);
            row.push(printable(&member.site));
            row.push(member.path.as_ref().map_or(without_path.into(), path_name));
            row.push(round_trip.map_or("-".into(), |micros| format!("{} ms", millis(micros))));
        }
        row
    });

    let mut header = vec!["NAME", "ROLE", "REACHABLE", "LAG", "ADDRESS", "PODS", "ID"];
    header.extend(["SITE", "PATH", "RTT"].into_iter().filter(|_| spans_sites));
    table(&header, rows)
}

/// Explains the paths that are not direct. Empty if there are none.
fn render_reasons(members: &[MemberStatus]) -> String {
    let reason =
        |member: &MemberStatus| Some(format!("\n  {}: {}", member.name, member.path.as_ref()?.reason.as_ref()?));
    let reasons: Vec<_> = members.iter().filter_map(reason).collect();

    let (shown, rest) = reasons.split_at(reasons.len().min(REASONS_MAX));
    if shown.is_empty() {
        return String::new();
    }

    let more = if rest.is_empty() { String::new() } else { format!("\n  and {} more; see `-o json`", rest.len()) };
    format!("\n\nNot direct:{}{more}", shown.concat())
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

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    /// Renders the status of `n0`, in a cluster whose members have these sites and paths.
    fn rendered(members: &[(&str, Value)]) -> String {
        let member = |(at, (site, path)): (usize, &(&str, Value))| {
            json!({
                "name": format!("n{at}"), "id": format!("{at:016x}"), "role": "voter", "heard": true, "addresses": [],
                "podRanges": [], "site": site, "path": path,
            })
        };
        let members: Vec<_> = members.iter().enumerate().map(member).collect();
        let status = json!({
            "name": "n0", "id": members[0]["id"], "cluster": "c", "term": 1, "applied": 1, "members": members, "actors": [],
        });
        let text = render(&api_json::from_value(status).unwrap(), None, &[], None, false);
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n").collect()
    }

    #[test]
    fn healthy_requires_a_ready_node() {
        let probes = ApiProbes::default();
        for (reason, expected) in
            [(None, "healthy;"), (Some("why"), "starting or changing, the Node is not Ready: why;")]
        {
            let status = json!({
                "name": "n0", "id": "0000000000000000", "cluster": "c", "term": 1, "applied": 1, "members": [],
                "actors": [], "nodeNotReady": reason,
            });
            let text = render(&api_json::from_value(status).unwrap(), Some(&probes), &[], None, false);
            assert!(text.contains(&format!("Health   {expected}")), "{text}");
        }
    }

    #[test]
    fn shows_sites_and_paths_only_beyond_a_plain_network() {
        let direct = json!({ "via": "direct", "roundTripMicros": 300 });
        let plain = rendered(&[("a", Value::Null), ("a", direct.clone())]);
        assert!(plain.contains("PODS ID\n") && !plain.contains("direct"), "{plain}");
        let relayed = json!({ "via": "relay", "relay": "n1", "roundTripMicros": 41_500, "reason": "a strict NAT" });
        let spread = rendered(&[("a", Value::Null), ("a", direct), ("b", relayed), ("c", Value::Null)]);
        for expected in [
            "ID SITE PATH RTT\n",
            "0 a - -\n",
            "1 a direct 0.30 ms\n",
            "2 b via n1 41.50 ms\n",
            "3 c idle -\n\nNot direct:\nn2: a strict NAT\n",
        ] {
            assert!(spread.contains(expected), "{expected:?} in {spread}");
        }
    }
}
