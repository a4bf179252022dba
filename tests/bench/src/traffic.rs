//! Measures throughput and CPU cost between pods on different nodes, compared with the nodes' plain veths and a
//! `wireguard-go` tunnel. iperf3 generates the load while `ping` measures latency.
//!
//! The paths are measured in alternation within one run, so that other load on the machine affects them equally.
//! Compare the ratios.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bench::{Sample, cpu_microseconds};
use cluster::{Sandbox, eventually};
use serde_json::Value;
use testkit::host::packages::{self, RequiredTool};

use crate::lab::Lab;
use crate::output_of;
use crate::row::Measurement;
use crate::sandbox::SandboxExt;
use crate::wireguard::WireGuard;

pub(crate) const NEEDED: &[RequiredTool] = &[
    RequiredTool { program: "iperf3", package: "iperf3", reason: "measures traffic" },
    RequiredTool { program: "ping", package: "iputils-ping", reason: "measures latency" },
];

/// Rounds per path. The median is reported.
pub(crate) const ROUNDS: usize = 3;

/// Ping interval in seconds. Short enough to sample bursts without adding load.
const PING_PERIOD: &str = "0.01";

/// How long the iperf3 server may take to listen.
const LISTEN_LIMIT: Duration = Duration::from_secs(10);

/// A network path between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NetworkPath {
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
pub(crate) struct PathEnds {
    pub(crate) namespaces: [PathBuf; 2],
    pub(crate) address: String,
    pub(crate) between: Vec<u32>,
}

/// The result of one round.
pub(crate) struct Round {
    gigabits: f64,
    cpu: f64,
    between: f64,
    pings: Vec<Duration>,
}

/// Returns a path's result. The first call measures all paths.
pub(crate) fn on(lab: &mut Lab, path: NetworkPath) -> Result<Measurement> {
    if lab.traffic.is_none() {
        lab.traffic = Some(in_turns(lab)?);
    }
    let measured = lab.traffic.as_ref().context("traffic was not measured")?;
    Ok(measured[path as usize].clone())
}

fn in_turns(lab: &mut Lab) -> Result<[Measurement; 4]> {
    packages::install(NEEDED)?;
    let pods = pods(lab)?;
    let seconds = lab.seconds;
    let sandbox = lab.sandbox()?;
    let namespaces = [sandbox.namespace_path("node-1"), sandbox.namespace_path("node-2")];
    let addresses = [sandbox.address("node-1")?, sandbox.address("node-2")?];
    let wireguard = WireGuard::start(&namespaces, &addresses)?;
    let through = PathEnds { namespaces: namespaces.clone(), address: wireguard.address(), between: wireguard.pids() };
    let [_, address] = addresses;
    let paths = [pods, through, PathEnds { namespaces, address, between: Vec::new() }];
    let mut turns: [Vec<Round>; 3] = Default::default();
    for _ in 0..ROUNDS {
        for (path, turns) in paths.iter().zip(&mut turns) {
            turns.push(measure(path, seconds, &[])?);
        }
    }
    let [mut pods, through, plain] = turns.map(aggregate);
    pods.note += &format!("; idle round trip {:.2} ms", idle_round_trip(&paths[0], 200)?);
    let lossy = lossy(sandbox, &paths[0], seconds)?;
    Ok([pods, through, plain.clone(), lossy].map(|measured| relative_to(&plain, measured)))
}

/// Returns the median round-trip time without load, in milliseconds.
pub(crate) fn idle_round_trip(path: &PathEnds, count: u32) -> Result<f64> {
    let count = count.to_string();
    let pings =
        times(&output_of(inside(&path.namespaces[0]).args(["ping", "-i", PING_PERIOD, "-c", &count, &path.address]))?);
    Ok(Sample::new(pings.len() as u64, pings, Duration::ZERO, 0).p50)
}

/// Measures pod-to-pod traffic with 1% loss between the nodes, and again with the common default congestion control
/// (cubic).
fn lossy(sandbox: &Sandbox, pods: &PathEnds, seconds: u32) -> Result<Measurement> {
    sandbox.chaos("loss node-2 --percent 1")?;
    let turn = |_| Ok((measure(pods, seconds, &[])?, measure(pods, seconds, &["-C", "cubic"])?));
    let turns: Result<(Vec<_>, Vec<_>)> = (0..ROUNDS).map(turn).collect();
    sandbox.chaos("heal")?;
    let (ours, cubic) = turns?;
    Ok(Measurement { note: format!("with cubic {:.2}", aggregate(cubic).value), ..aggregate(ours) })
}

pub(crate) fn median<T>(turns: &[T], of: impl Fn(&T) -> f64) -> f64 {
    let mut all: Vec<f64> = turns.iter().map(of).collect();
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}

pub(crate) fn aggregate(turns: Vec<Round>) -> Measurement {
    let value = median(&turns, |turn| turn.gigabits);
    let cpu = median(&turns, |turn| turn.cpu);
    let note = format!("forwarding {:.2} s/GB", median(&turns, |turn| turn.between));
    let pings: Vec<Duration> = turns.into_iter().flat_map(|turn| turn.pings).collect();
    let sample = Sample::new(pings.len() as u64, pings, Duration::ZERO, 0);
    Measurement { value, cpu, note, latency: Some([sample.p50, sample.p99]) }
}

/// Adds a path's throughput and median loaded round-trip time relative to the plain path.
fn relative_to(plain: &Measurement, measured: Measurement) -> Measurement {
    let trip = |of: &Measurement| of.latency.map_or(f64::NAN, |[median, _]| median);
    let rate = measured.value / plain.value;
    let trip = trip(&measured) / trip(plain);
    Measurement { note: format!("{rate:.2} of veth, round trip {trip:.1} times; {}", measured.note), ..measured }
}

/// Starts a pod on each node.
fn pods(lab: &mut Lab) -> Result<PathEnds> {
    let sandbox = lab.sandbox()?;
    let kubeconfig = sandbox.dev("kubeconfig node-1")?;
    let mesh = sandbox.pid("node-1", "mesh")?;
    lab.load_at("place", 2, &kubeconfig, &[mesh])?;

    let sandbox = lab.sandbox()?;
    let namespaces = [sandbox.pod_namespace("node-1")?, sandbox.pod_namespace("node-2")?];
    let between = vec![sandbox.pid("node-1", "dataplane")?, sandbox.pid("node-2", "dataplane")?];
    let address = address(&namespaces[1])?;
    Ok(PathEnds { namespaces, address, between })
}

/// Measures one TCP connection. CPU time covers both ends and the forwarding processes.
pub(crate) fn measure(path: &PathEnds, seconds: u32, options: &[&str]) -> Result<Round> {
    let PathEnds { namespaces, address, between } = path;
    let server = Server::start(&namespaces[1])?;
    let before = cpu_microseconds(between)?;
    let seconds_text = seconds.to_string();
    let mut ping = inside(&namespaces[0]);
    let ping = ping.args(["ping", "-i", PING_PERIOD, "-w", &seconds_text, address]).stdout(Stdio::piped()).spawn()?;
    let output =
        output_of(inside(&namespaces[0]).args(["iperf3", "-c", address, "-t", &seconds_text, "-J"]).args(options))?;
    let between = (cpu_microseconds(between)? - before) as f64 / 1e6;
    let pings = times(&String::from_utf8_lossy(&ping.wait_with_output()?.stdout));
    drop(server);
    let output: Value = serde_json::from_str(&output)?;
    let end = &output["end"];
    let number = |value: &Value| value.as_f64().with_context(|| format!("incomplete iperf3 output: {end}"));
    let gigabits = number(&end["sum_received"]["bits_per_second"])? / 1e9;
    let gigabytes = number(&end["sum_received"]["bytes"])? / 1e9;
    let percent = &end["cpu_utilization_percent"];
    let ours = (number(&percent["host_total"])? + number(&percent["remote_total"])?) / 100.0 * f64::from(seconds);
    Ok(Round { gigabits, cpu: (ours + between) / gigabytes, between: between / gigabytes, pings })
}

/// Parses the round-trip times from ping's output (`time=0.123 ms`).
fn times(output: &str) -> Vec<Duration> {
    let replies = output.lines().filter_map(|line| line.split_once("time=")?.1.split(' ').next()?.parse().ok());
    replies.map(|milliseconds: f64| Duration::from_secs_f64(milliseconds / 1e3)).collect()
}

/// An iperf3 server that runs until dropped.
pub(crate) struct Server(Child);

impl Server {
    pub(crate) fn start(namespace: &Path) -> Result<Self> {
        let mut command = inside(namespace);
        command.args(["iperf3", "-s"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let server = Self(command.spawn().context("cannot run iperf3")?);

        eventually("iperf3 starts", LISTEN_LIMIT, || {
            let listeners = output_of(inside(namespace).args(["ss", "-Hltn", "sport = :5201"]))?;
            ensure!(listeners.contains("5201"), "iperf3 is not listening");
            Ok(())
        })?;
        Ok(server)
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
pub(crate) fn inside(namespace: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", namespace.display()));
    command
}

/// Returns the IPv4 address in a network namespace.
pub(crate) fn address(namespace: &Path) -> Result<String> {
    let output = output_of(inside(namespace).args(["ip", "-j", "-4", "address", "show", "scope", "global"]))?;
    let links: Value = serde_json::from_str(&output)?;
    let found = links.as_array().into_iter().flatten().find_map(|link| link["addr_info"][0]["local"].as_str());
    ensure!(found.is_some(), "no address in {}: {output}", namespace.display());
    Ok(found.unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ping_times() {
        let output = "PING 10.42.2.2 (10.42.2.2) 56(84) bytes of data.\n64 bytes from 10.42.2.2: icmp_seq=1 ttl=62 time=0.250 ms\n\n\
                    64 bytes from 10.42.2.2: icmp_seq=2 ttl=62 time=12 ms\n";
        assert_eq!(times(output), [Duration::from_micros(250), Duration::from_millis(12)]);
    }
}
