//! `mesh ping NODE`: measures the round-trip time to a member's control and pod endpoints.

use std::time::Duration;

use anyhow::{Result, bail};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use crate::admin::ping::{PingResult, RoundTrip};
use crate::admin::{Request, client};
use crate::chaos::random::interruption;
use crate::cli::ClientArgs;
use crate::text::Output;

/// How long to wait for a reply before counting it as lost.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of probes sent to one endpoint, and the round-trip time of each reply.
#[derive(Debug, Default, Serialize)]
struct Tally {
    sent: u32,
    micros: Vec<u64>,
}

impl Tally {
    fn count(&mut self, round_trip: &RoundTrip) {
        self.sent += 1;
        self.micros.extend(round_trip.as_ref().ok());
    }

    /// Formats a summary in the style of ping(8).
    fn line(&self, endpoint: &str) -> String {
        let received = self.micros.len();
        let lost = f64::from(self.sent) - received as f64;
        let loss = if self.sent == 0 { 0.0 } else { 100.0 * lost / f64::from(self.sent) };
        let head = format!("{endpoint:7}  {} sent, {received} received, {loss:.0} % lost", self.sent);
        let (Some(min), Some(max)) = (self.micros.iter().min(), self.micros.iter().max()) else { return head };
        let mean = self.micros.iter().sum::<u64>() / received as u64;
        format!("{head}, min/avg/max {}/{}/{} ms", millis(*min), millis(mean), millis(*max))
    }
}

fn millis(micros: u64) -> String {
    format!("{:.2}", micros as f64 / 1000.0)
}

/// Pings for `count` rounds or until interrupted. Fails if an endpoint never replied.
pub(crate) async fn run(node: &str, count: Option<u32>, interval: Duration, client_args: &ClientArgs) -> Result<()> {
    let (mut control, mut pods) = (Tally::default(), Tally::default());
    let is_table = client_args.output == Output::Table;
    let rounds = async {
        let (started, mut round) = (Instant::now(), 0);
        while count.is_none_or(|count| round < count) {
            sleep_until(started + interval * round).await;
            round += 1;
            let limit_millis = u64::try_from(REPLY_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
            let request = Request::Ping { node: node.to_owned(), limit_millis };
            let result: PingResult = client::call(&client_args.at.data_dir, &request).await?;
            if round == 1 && is_table {
                println!("{}", head(&result));
            }
            control.count(&result.control);
            result.pods.iter().for_each(|round_trip| pods.count(round_trip));
            if is_table {
                println!("{}", line(round, &result));
            }
        }
        anyhow::Ok(())
    };
    tokio::select! {
        done = rounds => done?,
        () = interruption()? => eprintln!(),
    }
    print_summary(node, &control, &pods, client_args.output)
}

fn head(result: &PingResult) -> String {
    let control = result.control_address.map_or("an unknown address".into(), |address| address.to_string());
    let pods = result
        .pods_address
        .map_or("no pod endpoint".into(), |(address, inner)| format!("pods at {address} (overlay address {inner})"));
    format!("PING {}: control at {control}, {pods}; both direct", result.name)
}

fn line(round: u32, result: &PingResult) -> String {
    let word = |round_trip: &RoundTrip| match round_trip {
        Ok(micros) => format!("{} ms", millis(*micros)),
        Err(why) => why.clone(),
    };
    let pods = result.pods.as_ref().map_or(String::new(), |pods| format!("   pods {}", word(pods)));
    format!("seq={round}   control {}{pods}", word(&result.control))
}

fn print_summary(node: &str, control: &Tally, pods: &Tally, output: Output) -> Result<()> {
    let probed: Vec<_> =
        [("control", control), ("pods", pods)].into_iter().filter(|(_, tally)| tally.sent > 0).collect();
    let lines: Vec<_> = probed.iter().map(|(endpoint, tally)| tally.line(endpoint)).collect();
    let json = json!({ "name": node, "control": control, "pods": Some(pods).filter(|pods| pods.sent > 0) });
    output.print(&json, format_args!("--- {node} ---\n{}", lines.join("\n")))?;
    let unreachable: Vec<_> =
        probed.iter().filter(|(_, tally)| tally.micros.is_empty()).map(|(name, _)| *name).collect();
    if !unreachable.is_empty() {
        bail!(
            "no reply from {node} ({}): check that it is running and that UDP ports 7443 and 7444 are open",
            unreachable.join(", ")
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_counts_losses_and_fails_on_unreachable_endpoint() {
        let mut tally = Tally::default();
        for round_trip in [Ok(300), Err("no answer".into()), Ok(500), Ok(100)] {
            tally.count(&round_trip);
        }
        assert_eq!(tally.line("pods"), "pods     4 sent, 3 received, 25 % lost, min/avg/max 0.10/0.30/0.50 ms");
        let unreachable = Tally { sent: 2, micros: Vec::new() };
        assert_eq!(unreachable.line("control"), "control  2 sent, 0 received, 100 % lost");
        assert!(print_summary("n", &tally, &Tally::default(), Output::Table).is_ok());
        assert!(print_summary("n", &tally, &unreachable, Output::Json).unwrap_err().to_string().contains("(pods)"));
    }
}
