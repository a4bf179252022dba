//! `mesh ping NODE`: measures the round-trip time to a member's control and pod endpoints, and shows their paths.

use std::time::Duration;

use admin_protocol::Request;
use admin_protocol::ping::{PathKind, PathSummary};
use admin_protocol::ping::{PingPath, PingResult, RoundTrip};
use anyhow::{Result, bail};
use api_json::json;
use cli_common::signal::interruption;
use cli_common::text::Output;
use membership_types::path::Path;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use crate::args::ClusterArgs;
use crate::target::Target;

/// How long to wait for a reply before counting it as lost.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of probes sent to one endpoint, and the round-trip time of each reply.
#[derive(Debug, Default, Serialize)]
struct Tally {
    sent: u32,
    micros: Vec<u64>,
    /// The path of the latest probe.
    #[serde(skip)]
    path: Option<PingPath>,
}

impl Tally {
    fn count(&mut self, round_trip: &RoundTrip) {
        self.sent += 1;
        self.micros.extend(round_trip.as_ref().ok());
    }

    fn router_path(&self) -> Option<&Path> {
        self.path.as_ref().map(|latest| &latest.path)
    }

    /// Says why the latest path is not direct.
    fn reason(&self, endpoint: &str) -> Option<String> {
        Some(format!("{endpoint:7}  not direct: {}", self.path.as_ref()?.summary.reason.as_ref()?))
    }

    /// Formats a summary in the style of ping(8).
    fn line(&self, endpoint: &str) -> String {
        let received = self.micros.len();
        let lost = f64::from(self.sent) - received as f64;
        let loss = if self.sent == 0 { 0.0 } else { 100.0 * lost / f64::from(self.sent) };
        let header = format!("{endpoint:7}  {} sent, {received} received, {loss:.0} % lost", self.sent);

        let (Some(min), Some(max)) = (self.micros.iter().min(), self.micros.iter().max()) else { return header };
        let mean = self.micros.iter().sum::<u64>() / received as u64;
        format!("{header}, min/avg/max {}/{}/{} ms", millis(*min), millis(mean), millis(*max))
    }
}

/// Formats microseconds as milliseconds, without a unit.
pub(super) fn millis(micros: u64) -> String {
    format!("{:.2}", micros as f64 / 1000.0)
}

/// Names a path: `direct`, `TCP`, `via NAME` or `down`.
pub(super) fn path_name(path: &PathSummary) -> String {
    match path.via {
        PathKind::Direct => "direct".to_owned(),
        PathKind::Tcp => "TCP".to_owned(),
        PathKind::Down => "down".to_owned(),
        PathKind::Relay => format!("via {}", path.relay.as_deref().unwrap_or("a relay")),
    }
}

/// Pings for `count` rounds or until interrupted. Fails if an endpoint never replied.
pub(crate) async fn run(node: &str, count: Option<u32>, interval: Duration, client_args: &ClusterArgs) -> Result<()> {
    let target = Target::select(&client_args.at).await?;

    let mut control = Tally::default();
    let mut pods = Tally::default();
    let is_table = client_args.output == Output::Table;
    let rounds = async {
        let started = Instant::now();
        let mut round = 0;
        while count.is_none_or(|count| round < count) && !cli_common::out::is_broken() {
            // Rounds start at fixed times, so that a slow reply does not shift the later ones.
            sleep_until(started + interval * round).await;
            round += 1;

            let limit_millis = u64::try_from(REPLY_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
            let request = Request::Ping { node: node.to_owned(), limit_millis };
            let result: PingResult = target.call(&request).await?;

            if round == 1 && is_table {
                println!("{}", header(&result));
            }

            control.count(&result.control);
            result.pods.iter().for_each(|round_trip| pods.count(round_trip));
            if is_table {
                println!("{}", line(round, &result));
            }
            control.path = result.control_path;
            pods.path = result.pods_path;
        }
        anyhow::Ok(())
    };

    tokio::select! {
        done = rounds => done?,
        () = interruption()? => eprintln!(),
    }

    print_summary(node, &control, &pods, client_args.output)
}

/// Returns whether either endpoint is reached through the router rather than at its recorded address.
fn is_routed(result: &PingResult) -> bool {
    result.control_path.is_some() || result.pods_path.is_some()
}

fn header(result: &PingResult) -> String {
    let site = result.other_site.as_ref().map_or(String::new(), |site| format!(" at site {site}"));

    // The recorded addresses say nothing about a routed path, and each line names it.
    if is_routed(result) {
        let pods =
            result.pods_address.map_or("no pod endpoint".into(), |(_, inner)| format!("overlay address {inner}"));
        return format!("PING {}{site}: {pods}", result.name);
    }

    let control = result.control_address.map_or("an unknown address".into(), |address| address.to_string());
    let pods = result
        .pods_address
        .map_or("no pod endpoint".into(), |(address, inner)| format!("pods at {address} (overlay address {inner})"));
    format!("PING {}{site}: control at {control}, {pods}; both direct", result.name)
}

fn line(round: u32, result: &PingResult) -> String {
    let describe = |round_trip: &RoundTrip, path: &Option<PingPath>| {
        let time = round_trip.as_ref().map_or_else(String::clone, |micros| format!("{} ms", millis(*micros)));
        match path {
            Some(path) => format!("{time} ({})", path_name(&path.summary)),
            None if is_routed(result) && round_trip.is_ok() => format!("{time} (direct)"),
            None => time,
        }
    };

    let pods =
        result.pods.as_ref().map_or(String::new(), |pods| format!("   pods {}", describe(pods, &result.pods_path)));
    format!("seq={round}   control {}{pods}", describe(&result.control, &result.control_path))
}

fn print_summary(node: &str, control: &Tally, pods: &Tally, output: Output) -> Result<()> {
    let probed: Vec<_> =
        [("control", control), ("pods", pods)].into_iter().filter(|(_, tally)| tally.sent > 0).collect();
    let mut lines: Vec<_> = probed.iter().map(|(endpoint, tally)| tally.line(endpoint)).collect();
    lines.extend(probed.iter().filter_map(|(endpoint, tally)| tally.reason(endpoint)));

    let json = json!({
        "name": node,
        "control": control,
        "pods": Some(pods).filter(|pods| pods.sent > 0),
        "controlPath": control.router_path(),
        "podsPath": pods.router_path(),
    });
    output.print(&json, format_args!("--- {node} ---\n{}", lines.join("\n")))?;

    let unreachable: Vec<_> =
        probed.iter().filter(|(_, tally)| tally.micros.is_empty()).map(|(name, _)| *name).collect();
    if unreachable.is_empty() {
        return Ok(());
    }

    let is_routed = control.path.is_some() || pods.path.is_some();
    let cause = if is_routed { "that `mesh check` finds a relay" } else { "that UDP ports 7443 and 7444 are open" };
    bail!("no reply from {node} ({}): check that it is running and {cause}", unreachable.join(", "))
}

#[cfg(test)]
mod tests {
    use membership_types::path::Via;

    use super::*;

    #[test]
    fn names_paths_only_if_they_are_routed() {
        let plain =
            json!({ "name": "n", "controlAddress": "10.0.0.2:7443", "control": { "Ok": 300 }, "pods": { "Ok": 400 } });
        let mut result: PingResult = api_json::from_value(plain).unwrap();
        assert_eq!(header(&result), "PING n: control at 10.0.0.2:7443, no pod endpoint; both direct");
        assert_eq!(line(1, &result), "seq=1   control 0.30 ms   pods 0.40 ms");

        let path = Path { via: Via::Relay(membership_types::id::NodeId(1)), round_trip: None, punch_failed: true };
        let relay = Some("r".to_owned());
        let reason = Some("why".to_owned());
        let summary = PathSummary { via: PathKind::Relay, relay, reason, round_trip_micros: None };
        result.pods_path = Some(PingPath { path, summary });
        result.other_site = Some("home".to_owned());
        assert_eq!(header(&result), "PING n at site home: no pod endpoint");
        assert_eq!(line(1, &result), "seq=1   control 0.30 ms (direct)   pods 0.40 ms (via r)");

        let tally = Tally { path: result.pods_path, ..Tally::default() };
        assert_eq!(tally.reason("pods").unwrap(), "pods     not direct: why");
    }

    #[test]
    fn summary_counts_losses_and_fails_on_unreachable_endpoint() {
        let mut tally = Tally::default();
        for round_trip in [Ok(300), Err("no answer".into()), Ok(500), Ok(100)] {
            tally.count(&round_trip);
        }
        assert_eq!(tally.line("pods"), "pods     4 sent, 3 received, 25 % lost, min/avg/max 0.10/0.30/0.50 ms");
        let unreachable = Tally { sent: 2, ..Tally::default() };
        assert_eq!(unreachable.line("control"), "control  2 sent, 0 received, 100 % lost");
        assert!(print_summary("n", &tally, &Tally::default(), Output::Table).is_ok());
        assert!(print_summary("n", &tally, &unreachable, Output::Json).unwrap_err().to_string().contains("(pods)"));
    }
}
