//! `mesh ping NODE`: measures the round-trip time to a member's control and pod endpoints.

use std::time::Duration;

use anyhow::{Result, bail};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use crate::admin::ping::{Pinged, Sounding};
use crate::admin::{Request, client};
use crate::chaos::storm::interruption;
use crate::cli::Ask;
use crate::text::Output;

/// How long to wait for a reply before counting it as lost.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// The number of probes sent to one endpoint, and the round-trip time of each reply.
#[derive(Debug, Default, Serialize)]
struct Tally {
    sent: u32,
    micros: Vec<u64>,
}

impl Tally {
    fn count(&mut self, sounding: &Sounding) {
        self.sent += 1;
        self.micros.extend(sounding.as_ref().ok());
    }

    /// Formats a summary in the style of ping(8).
    fn line(&self, endpoint: &str) -> String {
        let answered = self.micros.len();
        let lost = f64::from(self.sent) - answered as f64;
        let loss = if self.sent == 0 { 0.0 } else { 100.0 * lost / f64::from(self.sent) };
        let head = format!("{endpoint:7}  {} sent, {answered} received, {loss:.0} % lost", self.sent);
        let (Some(min), Some(max)) = (self.micros.iter().min(), self.micros.iter().max()) else { return head };
        let mean = self.micros.iter().sum::<u64>() / answered as u64;
        format!("{head}, min/avg/max {}/{}/{} ms", millis(*min), millis(mean), millis(*max))
    }
}

fn millis(micros: u64) -> String {
    format!("{:.2}", micros as f64 / 1000.0)
}

/// Pings for `count` rounds or until interrupted. Fails if an endpoint never replied.
pub(crate) async fn run(node: &str, count: Option<u32>, interval: Duration, ask: &Ask) -> Result<()> {
    let (mut control, mut pods) = (Tally::default(), Tally::default());
    let people = ask.output == Output::Table;
    let rounds = async {
        let (started, mut round) = (Instant::now(), 0);
        while count.is_none_or(|count| round < count) {
            sleep_until(started + interval * round).await;
            round += 1;
            let limit_millis = u64::try_from(ANSWER_LIMIT.as_millis()).unwrap_or(u64::MAX);
            let request = Request::Ping { node: node.to_owned(), limit_millis };
            let pinged: Pinged = client::ask(&ask.at.data_dir, &request).await?;
            if round == 1 && people {
                println!("{}", head(&pinged));
            }
            control.count(&pinged.control);
            pinged.pods.iter().for_each(|sounding| pods.count(sounding));
            if people {
                println!("{}", line(round, &pinged));
            }
        }
        anyhow::Ok(())
    };
    tokio::select! {
        done = rounds => done?,
        () = interruption()? => eprintln!(),
    }
    sum_up(node, &control, &pods, ask.output)
}

fn head(pinged: &Pinged) -> String {
    let control = pinged.control_address.map_or("an unknown address".into(), |address| address.to_string());
    let pods = pinged
        .pods_address
        .map_or("no pod endpoint".into(), |(address, inner)| format!("pods at {address} (overlay address {inner})"));
    format!("PING {}: control at {control}, {pods}; both direct", pinged.name)
}

fn line(round: u32, pinged: &Pinged) -> String {
    let word = |sounding: &Sounding| match sounding {
        Ok(micros) => format!("{} ms", millis(*micros)),
        Err(why) => why.clone(),
    };
    let pods = pinged.pods.as_ref().map_or(String::new(), |pods| format!("   pods {}", word(pods)));
    format!("seq={round}   control {}{pods}", word(&pinged.control))
}

fn sum_up(node: &str, control: &Tally, pods: &Tally, output: Output) -> Result<()> {
    let asked: Vec<_> =
        [("control", control), ("pods", pods)].into_iter().filter(|(_, tally)| tally.sent > 0).collect();
    let lines: Vec<_> = asked.iter().map(|(endpoint, tally)| tally.line(endpoint)).collect();
    let told = json!({ "name": node, "control": control, "pods": Some(pods).filter(|pods| pods.sent > 0) });
    output.tell(&told, format_args!("--- {node} ---\n{}", lines.join("\n")))?;
    let silent: Vec<_> = asked.iter().filter(|(_, tally)| tally.micros.is_empty()).map(|(name, _)| *name).collect();
    if !silent.is_empty() {
        bail!("no reply from {node} ({}): check that it is running and that UDP ports 7443 and 7444 are open", silent.join(", "));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_counts_losses_and_fails_on_unreachable_endpoint() {
        let mut tally = Tally::default();
        for sounding in [Ok(300), Err("no answer".into()), Ok(500), Ok(100)] {
            tally.count(&sounding);
        }
        assert_eq!(tally.line("pods"), "pods     4 sent, 3 received, 25 % lost, min/avg/max 0.10/0.30/0.50 ms");
        let silent = Tally { sent: 2, micros: Vec::new() };
        assert_eq!(silent.line("control"), "control  2 sent, 0 received, 100 % lost");
        assert!(sum_up("n", &tally, &Tally::default(), Output::Table).is_ok());
        assert!(sum_up("n", &tally, &silent, Output::Json).unwrap_err().to_string().contains("(pods)"));
    }
}
