//! Measures throughput and CPU cost between pods on different nodes, compared with the nodes' plain veths and a
//! `wireguard-go` tunnel. iperf3 generates the load while `ping` measures latency.
//!
//! The paths are measured in alternation within one run, so that other load on the machine affects them equally.
//! Compare the ratios.

use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{
    lab::Lab,
    row::Measured,
    said,
    sample::{Sample, cpu_microseconds},
    sandbox::Sandbox,
    wireguard::WireGuard,
};
use crate::system::{self, Need};

const NEEDED: &[Need] = &[
    Need { program: "iperf3", package: "iperf3", reason: "measures traffic" },
    Need { program: "ping", package: "iputils-ping", reason: "measures latency" },
];

/// Rounds per path. The median is reported.
const TURNS: usize = 3;

/// Ping interval in seconds. Short enough to sample bursts without adding load.
const PING_PERIOD: &str = "0.01";

/// Polling limits for the iperf3 server, which does not signal when it listens.
const LISTEN_TRIES: usize = 100;
const LISTEN_PERIOD: Duration = Duration::from_millis(50);

/// A network path between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// Pod to pod, through the overlay.
    Pods,
    /// Node to node, through Debian's `wireguard-go`.
    WireGuard,
    /// Node to node, directly.
    Veth,
    /// Pod to pod, with packet loss.
    Lossy,
}

/// The ends of a path, and the forwarding processes whose CPU time counts towards it.
struct Ends {
    namespaces: [PathBuf; 2],
    address: String,
    between: Vec<u32>,
}

/// The result of one round.
struct Turn {
    gigabits: f64,
    cpu: f64,
    between: f64,
    pings: Vec<Duration>,
}

/// Returns a path's result. The first call measures all paths.
pub(crate) fn on(lab: &mut Lab, way: Way) -> Result<Measured> {
    if lab.traffic.is_none() {
        lab.traffic = Some(in_turns(lab)?);
    }
    let measured = lab.traffic.as_ref().context("it was just measured")?;
    Ok(measured[way as usize].clone())
}

fn in_turns(lab: &mut Lab) -> Result<[Measured; 4]> {
    system::install(NEEDED)?;
    let (pods, seconds) = (pods(lab)?, lab.seconds);
    let sandbox = lab.sandbox()?;
    let namespaces = [sandbox.namespace(1), sandbox.namespace(2)];
    let addresses = [sandbox.address(1)?, sandbox.address(2)?];
    let wireguard = WireGuard::start(&namespaces, &addresses)?;
    let through = Ends { namespaces: namespaces.clone(), address: wireguard.address(), between: wireguard.pids() };
    let [_, address] = addresses;
    let ways = [pods, through, Ends { namespaces, address, between: Vec::new() }];
    let mut turns: [Vec<Turn>; 3] = Default::default();
    for _ in 0..TURNS {
        for (way, turns) in ways.iter().zip(&mut turns) {
            turns.push(measure(way, seconds, &[])?);
        }
    }
    let [pods, through, plain] = turns.map(sum_up);
    let lossy = lossy(sandbox, &ways[0], seconds)?;
    Ok([pods, through, plain.clone(), lossy].map(|measured| beside(&plain, measured)))
}

/// Measures pod-to-pod traffic with 1% loss between the nodes, and again with the common default congestion control
/// (cubic).
fn lossy(sandbox: &Sandbox, pods: &Ends, seconds: u32) -> Result<Measured> {
    sandbox.chaos(&["loss", "node-2", "--percent", "1"])?;
    let turn = |_| Ok((measure(pods, seconds, &[])?, measure(pods, seconds, &["-C", "cubic"])?));
    let turns: Result<(Vec<_>, Vec<_>)> = (0..TURNS).map(turn).collect();
    sandbox.chaos(&["heal"])?;
    let (ours, cubic) = turns?;
    Ok(Measured { note: format!("with cubic {:.2}", sum_up(cubic).value), ..sum_up(ours) })
}

fn middle(turns: &[Turn], of: impl Fn(&Turn) -> f64) -> f64 {
    let mut all: Vec<f64> = turns.iter().map(of).collect();
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}

fn sum_up(turns: Vec<Turn>) -> Measured {
    let (value, cpu) = (middle(&turns, |turn| turn.gigabits), middle(&turns, |turn| turn.cpu));
    let note = format!("forwarding {:.2} s/GB", middle(&turns, |turn| turn.between));
    let pings: Vec<Duration> = turns.into_iter().flat_map(|turn| turn.pings).collect();
    let sample = Sample::new(pings.len() as u64, pings, Duration::ZERO, 0);
    Measured { value, cpu, note, latency: Some([sample.p50, sample.p99]) }
}

/// Adds a path's throughput and median loaded round-trip time relative to the plain path.
fn beside(plain: &Measured, measured: Measured) -> Measured {
    let trip = |of: &Measured| of.latency.map_or(f64::NAN, |[middle, _]| middle);
    let (rate, trip) = (measured.value / plain.value, trip(&measured) / trip(plain));
    Measured { note: format!("{rate:.2} of veth, round trip {trip:.1} times; {}", measured.note), ..measured }
}

/// Starts a pod on each node.
fn pods(lab: &mut Lab) -> Result<Ends> {
    let sandbox = lab.sandbox()?;
    let (server, kubeconfig, mesh) = (sandbox.server()?, sandbox.kubeconfig()?, sandbox.pid(1, "mesh")?);
    lab.load_at("place", 2, &server, &kubeconfig, &[mesh])?;
    let sandbox = lab.sandbox()?;
    let namespaces = [sandbox.pod_namespace(1)?, sandbox.pod_namespace(2)?];
    let between = vec![sandbox.pid(1, "dataplane")?, sandbox.pid(2, "dataplane")?];
    let address = address(&namespaces[1])?;
    Ok(Ends { namespaces, address, between })
}

/// Measures one TCP connection. CPU time covers both ends and the forwarding processes.
fn measure(way: &Ends, seconds: u32, options: &[&str]) -> Result<Turn> {
    let Ends { namespaces, address, between } = way;
    let server = Server::start(&namespaces[1])?;
    let before = cpu_microseconds(between)?;
    let seconds_text = seconds.to_string();
    let mut ping = inside(&namespaces[0]);
    let ping = ping.args(["ping", "-i", PING_PERIOD, "-w", &seconds_text, address]).stdout(Stdio::piped()).spawn()?;
    let told = said(inside(&namespaces[0]).args(["iperf3", "-c", address, "-t", &seconds_text, "-J"]).args(options))?;
    let between = (cpu_microseconds(between)? - before) as f64 / 1e6;
    let pings = times(&String::from_utf8_lossy(&ping.wait_with_output()?.stdout));
    drop(server);
    let told: Value = serde_json::from_str(&told)?;
    let end = &told["end"];
    let number = |value: &Value| value.as_f64().with_context(|| format!("incomplete iperf3 output: {end}"));
    let (gigabits, gigabytes) =
        (number(&end["sum_received"]["bits_per_second"])? / 1e9, number(&end["sum_received"]["bytes"])? / 1e9);
    let percent = &end["cpu_utilization_percent"];
    let ours = (number(&percent["host_total"])? + number(&percent["remote_total"])?) / 100.0 * f64::from(seconds);
    Ok(Turn { gigabits, cpu: (ours + between) / gigabytes, between: between / gigabytes, pings })
}

/// Parses the round-trip times from ping's output (`time=0.123 ms`).
fn times(told: &str) -> Vec<Duration> {
    let answers = told.lines().filter_map(|line| line.split_once("time=")?.1.split(' ').next()?.parse().ok());
    answers.map(|milliseconds: f64| Duration::from_secs_f64(milliseconds / 1e3)).collect()
}

/// An iperf3 server that runs until dropped.
struct Server(Child);

impl Server {
    fn start(namespace: &Path) -> Result<Self> {
        let mut command = inside(namespace);
        command.args(["iperf3", "-s"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let server = Self(command.spawn().context("cannot run iperf3")?);
        for _ in 0..LISTEN_TRIES {
            if said(inside(namespace).args(["ss", "-Hltn", "sport = :5201"]))?.contains("5201") {
                return Ok(server);
            }
            sleep(LISTEN_PERIOD);
        }
        anyhow::bail!("iperf3 is not listening")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Builds a command that runs in a network namespace.
pub(super) fn inside(namespace: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", namespace.display()));
    command
}

/// Returns the IPv4 address in a network namespace.
fn address(namespace: &Path) -> Result<String> {
    let told = said(inside(namespace).args(["ip", "-j", "-4", "address", "show", "scope", "global"]))?;
    let links: Value = serde_json::from_str(&told)?;
    let found = links.as_array().into_iter().flatten().find_map(|link| link["addr_info"][0]["local"].as_str());
    ensure!(found.is_some(), "no address in {}: {told}", namespace.display());
    Ok(found.unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ping_times() {
        let told = "PING 10.42.2.2 (10.42.2.2) 56(84) bytes of data.\n64 bytes from 10.42.2.2: icmp_seq=1 ttl=62 time=0.250 ms\n\n\
                    64 bytes from 10.42.2.2: icmp_seq=2 ttl=62 time=12 ms\n";
        assert_eq!(times(told), [Duration::from_micros(250), Duration::from_millis(12)]);
    }
}
