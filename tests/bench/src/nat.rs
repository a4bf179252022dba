//! Measures a cluster whose nodes are behind NATs, using `mesh dev up --sites`. Each benchmark has its own cluster.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use cluster::{Sandbox, eventually};
use serde_json::Value;
use testkit::host::packages;

use crate::lab::Lab;
use crate::node::QUORUM_LIMIT;
use crate::output_of;
use crate::row::Measurement;
use crate::sandbox::{self, SandboxExt, node_name};
use crate::times::repeat;
use crate::traffic::{self, PathEnds, Server, inside};

/// The kinds of networks whose pairs must all work.
const KINDS: [&str; 7] = ["public", "forwarded", "home", "nofirewall", "strict", "double", "blocked"];

/// Three relays, which are also the voters, and two pairs of nodes: [`PUNCHED`] and [`RELAYED`].
const TWO_PAIRS: &str = "public:3,home,home,strict,strict";
const PUNCHED: [usize; 2] = [4, 5];
const RELAYED: [usize; 2] = [6, 7];

/// How long one pair of nodes may take to work.
const PAIR_LIMIT: Duration = Duration::from_secs(15);

/// A pause between replies of more than this many seconds is an outage.
const OUTAGE_SECONDS: f64 = 0.25;

/// An outage has ended after this many seconds of replies.
const STABLE_SECONDS: f64 = 2.0;

/// The interval between writes while elections are counted.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);

/// Runs a benchmark on a new cluster, and removes the cluster. Further flags of `mesh dev up` may follow the sites.
fn on_sites(sites: &str, run: impl FnOnce(&Sandbox) -> Result<Measurement>) -> Result<Measurement> {
    packages::install(traffic::NEEDED)?;
    run(&sandbox::start("bench-nat", &format!("--sites {sites}"))?)
}

/// Starts a pod on each node.
pub(crate) fn deploy(sandbox: &Sandbox) -> Result<()> {
    sandbox.apply(include_str!("nat.yaml"))?;
    eventually("a pod on each node", QUORUM_LIMIT * 3, || {
        let ready = sandbox.run_kubectl(&["get", "daemonset", "peer", "-o=jsonpath={.status.numberReady}"])?;
        ensure!(ready == sandbox.count_nodes()?.to_string(), "{ready} pods are ready");
        Ok(())
    })
}

/// Returns whether pod traffic between two nodes goes through a relay.
fn is_relayed(sandbox: &Sandbox, [from, to]: [usize; 2]) -> Result<bool> {
    let ping: Value =
        serde_json::from_str(&sandbox.run_mesh(&node_name(from), &format!("ping node-{to} -c1 -ojson"))?)?;
    Ok(!ping["podsPath"]["via"]["relay"].is_null())
}

pub(crate) fn wait_for_path(sandbox: &Sandbox, pair: [usize; 2], relayed: bool) -> Result<()> {
    eventually("the expected path", QUORUM_LIMIT * 2, || {
        let expected = if relayed { "relayed" } else { "direct" };
        ensure!(is_relayed(sandbox, pair)? == relayed, "the path between the nodes {pair:?} is not {expected}");
        Ok(())
    })
}

/// Counts the ordered pairs of network kinds that carry pod traffic, logs and exec. Each kind has two sites, so that it
/// is also paired with itself.
pub(crate) fn pairs(_: &mut Lab) -> Result<Measurement> {
    on_sites(&[KINDS, KINDS].concat().join(","), |sandbox| {
        deploy(sandbox)?;
        let mut working = 0;
        let mut relayed = 0;
        let mut failed = Vec::new();
        for (from, from_kind) in (1..).zip(KINDS) {
            for (to, to_kind) in (KINDS.len() + 1..).zip(KINDS) {
                match eventually("the pair works", PAIR_LIMIT, || check_pair(sandbox, [from, to])) {
                    Ok(is_relayed) => (working, relayed) = (working + 1, relayed + u32::from(is_relayed)),
                    Err(error) => failed.push(format!("{from_kind} to {to_kind}: {error:#}")),
                }
            }
        }
        ensure!(failed.is_empty(), "only {working} pairs work:\n{}", failed.join("\n"));
        Ok(Measurement { value: f64::from(working), note: format!("{relayed} relayed"), ..Measurement::default() })
    })
}

/// Calls a pod on the second node from the first node's pod, and through the first node's API. Returns whether the path
/// is relayed.
fn check_pair(sandbox: &Sandbox, [from, to]: [usize; 2]) -> Result<bool> {
    let url = format!("http://{}:8080/", traffic::address(&sandbox.pod_namespace(&node_name(to))?)?);
    let selector = format!("--field-selector=spec.nodeName=node-{to}");
    let pod = sandbox.run_kubectl(&["get", "pods", &selector, "-o=jsonpath={.items[0].metadata.name}"])?;
    let responses = [
        output_of(
            inside(&sandbox.pod_namespace(&node_name(from))?)
                .args(["timeout", "5", "busybox", "wget", "-Yoff", "-qO-", &url]),
        )?,
        sandbox.run_kubectl_on(&node_name(from), &["logs", "--request-timeout=10s", &pod])?,
        sandbox.run_kubectl_on(
            &node_name(from),
            &["exec", "--request-timeout=10s", &pod, "--", "cat", "/www/index.html"],
        )?,
    ];
    ensure!(responses.iter().all(|response| response.trim() == "started"), "unexpected responses: {responses:?}");
    is_relayed(sandbox, [from, to])
}

/// Adds a site with one node, and returns how long that took. This includes creating its router and its containerd.
fn add_site(sandbox: &Sandbox, sites: &mut String, kind: &str) -> Result<Duration> {
    *sites += &format!(",{kind}");
    let started = Instant::now();
    sandbox.dev(&format!("up --sites {sites}"))?;
    Ok(started.elapsed())
}

/// Measures the time from starting a node behind each kind of NAT until it is ready.
pub(crate) fn join(_: &mut Lab) -> Result<Measurement> {
    let mut sites = "public".to_owned();
    on_sites(&sites.clone(), |sandbox| {
        let times = KINDS[1..].iter().map(|kind| add_site(sandbox, &mut sites, kind)).collect::<Result<Vec<_>>>()?;
        let each: Vec<_> = KINDS[1..].iter().zip(&times).map(|(kind, time)| format!("{kind} {time:.1?}")).collect();
        let measured = repeat(1, || Ok(times.iter().map(|time| (*time, 0)).collect()))?;
        Ok(Measurement { note: each.join(", "), ..measured })
    })
}

/// Measures how long the pod traffic of a new home node goes through a relay before its path to another home is
/// direct. A TCP connection is open meanwhile, and must survive.
pub(crate) fn direct(lab: &mut Lab) -> Result<Measurement> {
    let mut sites = "public,home".to_owned();
    on_sites(&format!("{sites} --site-delay=75ms"), |sandbox| {
        let address = eventually("an overlay address", QUORUM_LIMIT, || {
            let path = r#"-o=jsonpath={.status.addresses[?(@.type=="InternalIP")].address}"#;
            let address = sandbox.run_kubectl(&["get", "node", "node-2", path])?;
            ensure!(address.starts_with("10.42."), "node-2 has the address {address:?}, not its overlay address");
            Ok(address)
        })?;
        let measured = repeat(lab.repeats, || {
            let _server = Server::start(&sandbox.namespace_path("node-2"))?;
            add_site(sandbox, &mut sites, "home")?;
            let node = sandbox.count_nodes()?;
            let transfer = ["timeout", "60", "iperf3", "-c", &address, "-t5", "-b5M"];
            output_of(inside(&sandbox.namespace_path(&node_name(node))).args(transfer))
                .context("the connection broke")?;
            wait_for_path(sandbox, [node, 2], false)?;
            let times =
                relayed_times(&std::fs::read_to_string(sandbox.data_dir(&node_name(node)).join("dataplane.log"))?);
            ensure!(!times.is_empty(), "no path of node-{node} began on a relay");
            Ok(times.into_iter().map(|time| (time, 0)).collect())
        })?;
        Ok(Measurement { note: format!("{}; no connection broke", measured.note), ..measured })
    })
}

/// Returns how long each path in a data plane's log was relayed before it became direct.
fn relayed_times(log: &str) -> Vec<Duration> {
    const DAY_SECONDS: f64 = 86_400.0;
    let change = |line: &str| {
        let clock = line.split_once('T')?.1.split_once('Z')?.0;
        let time = clock.split(':').try_fold(0.0, |total, part| Some(total * 60.0 + part.parse::<f64>().ok()?))?;
        let (peer, via) = line.split_once("the path to a member changed peer=")?.1.split_once(" via=")?;
        Some((time, peer.to_owned(), via.starts_with("Relay")))
    };
    let mut relayed_since = BTreeMap::new();
    let mut times = Vec::new();
    for (time, peer, is_relayed) in log.lines().filter_map(change) {
        if is_relayed {
            relayed_since.entry(peer).or_insert(time);
        } else if let Some(since) = relayed_since.remove(&peer) {
            times.push(Duration::from_secs_f64((time - since).rem_euclid(DAY_SECONDS)));
        }
    }
    times
}

/// Measures how long relayed pod traffic stops when its relay loses power.
pub(crate) fn relay_death(lab: &mut Lab) -> Result<Measurement> {
    on_sites(TWO_PAIRS, |sandbox| {
        deploy(sandbox)?;
        repeat(lab.repeats, || {
            let took = outage(sandbox, RELAYED, &format!("kill-relay --to {}", RELAYED[0]))?;
            sandbox.chaos("heal")?;
            sandbox.dev("up")?;
            Ok(vec![(took, 0)])
        })
    })
}

/// Measures how long pod traffic stops when a NAT forgets its mappings, on a direct and on a relayed path.
pub(crate) fn reset(lab: &mut Lab) -> Result<Measurement> {
    on_sites(TWO_PAIRS, |sandbox| {
        deploy(sandbox)?;
        wait_for_path(sandbox, PUNCHED, false)?;
        let mut longest = [Duration::ZERO; 2];
        let measured = repeat(lab.repeats, || {
            let times = [outage(sandbox, PUNCHED, "reset-nat")?, outage(sandbox, RELAYED, "reset-nat")?];
            longest = [longest[0].max(times[0]), longest[1].max(times[1])];
            Ok(times.map(|time| (time, 0)).into())
        })?;
        let [home, strict] = longest;
        Ok(Measurement {
            note: format!("{}; longest: home {home:.2?}, strict {strict:.2?}", measured.note),
            ..measured
        })
    })
}

/// Injects a fault at the second node of a pair while the first one's pod pings its pod. Returns the longest pause.
/// The pinged node is the harder case, because it sends nothing that would create a new mapping.
fn outage(sandbox: &Sandbox, [from, to]: [usize; 2], fault: &str) -> Result<Duration> {
    let address = traffic::address(&sandbox.pod_namespace(&node_name(to))?)?;
    let mut ping = inside(&sandbox.pod_namespace(&node_name(from))?);
    let mut ping = ping.args(["ping", "-D", "-i0.02", "-w90", &address]).stdout(Stdio::piped()).spawn()?;
    let lines = BufReader::new(ping.stdout.take().context("stdout is piped")?).lines();
    let mut replies = lines.map_while(Result::ok).filter_map(|line| reply_time(&line));
    let mut measure = || {
        let first = replies.next().context("the pods do not reach each other before the fault")?;
        let (last, _) = longest_pause(&mut replies, first, first)?;
        sandbox.chaos(&format!("{fault} node-{to}"))?;
        let injected = SystemTime::UNIX_EPOCH.elapsed()?.as_secs_f64();
        longest_pause(&mut replies, last, injected).map(|(_, pause)| Duration::from_secs_f64(pause))
    };
    let measured = measure();
    // It may have exited already.
    let _ = ping.kill();
    ping.wait()?;
    measured
}

/// Parses the Unix time of a reply from the output of `ping -D`.
fn reply_time(line: &str) -> Option<f64> {
    line.strip_prefix('[').filter(|_| line.contains("time="))?.split_once(']')?.0.parse().ok()
}

/// Reads the times of the replies that follow `last`, until they have been steady for a while after `since`. Returns
/// the last one's time and the longest pause.
fn longest_pause(replies: impl Iterator<Item = f64>, mut last: f64, mut since: f64) -> Result<(f64, f64)> {
    let mut longest = 0.0_f64;
    for time in replies {
        longest = longest.max(time - last);
        if time - last > OUTAGE_SECONDS {
            since = since.max(time);
        }
        last = time;
        if time - since >= STABLE_SECONDS {
            return Ok((last, longest));
        }
    }
    bail!("traffic did not resume")
}

/// Writes a configuration file that lifts the relay's rate limit, which would otherwise be what is measured. Returns
/// its path.
pub(crate) fn unlimited_relay(lab: &Lab) -> Result<String> {
    let config = lab.programs.dir.join("unlimited-relay.yaml");
    std::fs::write(&config, "relay:\n  maxMegabitsPerMember: 100000\n")?;
    Ok(config.display().to_string())
}

/// Measures one TCP connection through a relay, alternating with one on a direct path between two NATs.
pub(crate) fn throughput(lab: &mut Lab) -> Result<Measurement> {
    on_sites(&format!("{TWO_PAIRS} --config '{}'", unlimited_relay(lab)?), |sandbox| {
        deploy(sandbox)?;
        let mut rounds = [Vec::new(), Vec::new()];
        for _ in 0..traffic::ROUNDS {
            for (pair, rounds) in [PUNCHED, RELAYED].into_iter().zip(&mut rounds) {
                wait_for_path(sandbox, pair, pair == RELAYED)?;
                let namespaces =
                    [sandbox.pod_namespace(&node_name(pair[0]))?, sandbox.pod_namespace(&node_name(pair[1]))?];
                let between = [1, 2, 3].iter().chain(&pair).map(|node| sandbox.pid(&node_name(*node), "dataplane"));
                let between = between.collect::<Result<_>>()?;
                let address = traffic::address(&namespaces[1])?;
                rounds.push(traffic::measure(&PathEnds { namespaces, address, between }, lab.seconds, &[])?);
            }
        }
        let [direct, relayed] = rounds.map(traffic::aggregate);
        let note = format!("{:.2} of direct ({:.2}); {}", relayed.value / direct.value, direct.value, relayed.note);
        Ok(Measurement { note, ..relayed })
    })
}

/// Counts Raft terms that begin while three voters at distant sites take writes. No fault calls for an election.
pub(crate) fn elections(lab: &mut Lab) -> Result<Measurement> {
    on_sites("public,public,home --site-delay=75ms --site-loss=1", |sandbox| {
        let status =
            |node| anyhow::Ok(serde_json::from_str::<Value>(&sandbox.run_mesh(&node_name(node), "status -ojson")?)?);
        eventually("three voters", QUORUM_LIMIT * 2, || {
            let status = status(1)?;
            let voters = status["members"].as_array().into_iter().flatten().filter(|member| member["role"] == "voter");
            ensure!(voters.count() == 3, "not every node is a voter: {}", status["members"]);
            Ok(())
        })?;
        let term =
            || (1..=3).try_fold(0, |max, node| anyhow::Ok(status(node)?["term"].as_u64().context("no term")?.max(max)));
        let before = term()?;
        let started = Instant::now();
        let mut writes = 0;
        let mut failed = 0;
        while started.elapsed().as_secs() < u64::from(lab.election_minutes) * 60 {
            writes += 1;
            let write = ["annotate", "--overwrite", "namespace", "default", &format!("write={writes}")];
            failed += u32::from(sandbox.run_kubectl(&write).is_err());
            // awaited: nothing; the pace of the writes is part of this benchmark
            sleep(WRITE_INTERVAL);
        }
        let note = format!("in {} min; {failed} of {writes} writes failed", lab.election_minutes);
        Ok(Measurement { value: (term()? - before) as f64, note, ..Measurement::default() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_how_long_paths_were_relayed() {
        let line = |at: &str, rest: &str| format!("2026-01-01T{at}Z  INFO a: the path to a member changed {rest}\n");
        let log = [
            line("23:59:58.000000", "peer=01 via=Direct(198.18.1.11:7444)"),
            line("23:59:59.500000", "peer=02 via=Relay(01)"),
            line("23:59:59.750000", "peer=03 via=Relay(01)"),
            line("00:00:00.250000", "peer=02 via=Direct(198.18.2.2:7444)"),
        ];
        assert_eq!(relayed_times(&log.concat()), [Duration::from_millis(750)]);
    }

    #[test]
    fn finds_the_longest_pause_between_replies() {
        assert_eq!(reply_time("[12.5] 64 bytes from 10.42.2.2: icmp_seq=1 ttl=62 time=0.250 ms"), Some(12.5));
        assert_eq!(reply_time("[12.5] From 10.42.1.1 icmp_seq=2 Destination Host Unreachable"), None);
        let times = |quarters: std::ops::Range<u32>| quarters.map(|quarter| f64::from(quarter) / 4.0);
        assert_eq!(longest_pause(times(1..5).chain(times(16..99)), 0.0, 0.5).unwrap(), (6.0, 3.0));
        assert!(longest_pause(times(1..5).chain(times(16..18)), 0.0, 0.5).is_err());
    }
}
