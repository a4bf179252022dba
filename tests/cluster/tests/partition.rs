//! Tests network partitions. The minority keeps its pods, Services and DNS and reports what it cannot do. The majority
//! continues, and recovery is automatic.

mod detour;
mod neighbors;

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cluster::{Connection, Direction, HttpResponse, Kubectl, Load, Program, Sandbox, Workload, eventually, row, step};

const PODS: &str = include_str!("partition/pods.yaml");

/// The NodePorts of the Services for the minority's pods.
const NEAR: u16 = 30112;
const MORTAL: u16 = 30113;

/// How long writes may stall, or any state may take to appear, on a busy machine.
const LIMIT: Duration = Duration::from_secs(40);

/// The timeout for one response. A read waits 2 s for a quorum.
const RESPONSE_LIMIT: Duration = Duration::from_secs(15);

/// The number of consecutive calls within the minority that must succeed.
const CALLS: usize = 20;

#[test]
fn partitions_affect_only_minority_and_heal() {
    let sandbox = Sandbox::start("partition", 3).unwrap();
    // This node was just the leader. On a busy machine another may lead by the time of the cut, which does not matter
    // below.
    let minority = sandbox.leader("node-1").unwrap();
    let majority = others(&sandbox, &minority);
    let kubectl = sandbox.newest(&majority[0]);

    let mut cut_at = 0;
    step("pods run on the node that will be partitioned", || {
        kubectl.prints("apply -f -", &PODS.replace("MINORITY", &minority), &["pod/near created"])?;
        let wait = "wait --for=condition=Ready pods --all --timeout=120s";
        row(wait, &["caller condition met"]).run(&kubectl, "")?;
        responds(&sandbox, &minority, NEAR, "near")?;
        responds(&sandbox, &minority, MORTAL, "mortal")?;
        eventually("calls are made", LIMIT, || kubectl.prints("logs caller", "", &["near"])).map(drop)
    });
    let workload = sandbox.start_workload(Load::default()).unwrap();
    step("the node is partitioned: the majority continues", || {
        sandbox.cut(&minority, &majority, Direction::Both)?;
        cut_at = unix_now()?;
        let since = Instant::now();
        println!("    next write after {:.2?}", workload.next_write(since, LIMIT)?);
        Ok(())
    });
    step("the minority acknowledges no write, and rejects linearizable reads with 503 and Retry-After", || {
        rejects_requests(&sandbox, &minority)
    });
    step("the minority serves stale data on request, and reports its age", || serves_stale_reads(&sandbox, &minority));
    step("the minority's pods, Services and DNS keep working, and a crashed container is restarted", || {
        alive(&sandbox, &minority)
    });
    step("the partition heals: the cluster recovers automatically", || {
        let healed_at = unix_now()?;
        sandbox.heal()?;
        recovered(&sandbox, &workload)?;
        calls_succeeded(&kubectl, cut_at..healed_at)
    });
    let directions =
        [("cannot receive", Direction::In), ("cannot send", Direction::Out), ("is isolated", Direction::Both)];
    for (name, direction) in directions {
        step(&format!("a leader that {name}: another node takes over, then the cluster recovers"), || {
            let leader = sandbox.leader("node-1")?;
            cut_and_heal(&sandbox, &workload, &leader, &others(&sandbox, &leader), direction)
        });
    }
    step("the link between the leader and one follower is cut, and both reach the third node: writes continue", || {
        let leader = sandbox.leader("node-1")?;
        sandbox.block_relays()?;
        cut_and_heal(&sandbox, &workload, &leader, &others(&sandbox, &leader)[..1], Direction::Both)
    });
    step("no write is lost or applied twice, reads are linearizable, watches complete", || {
        println!("    {}", workload.finish()?);
        Ok(())
    });
}

fn others(sandbox: &Sandbox, node: &str) -> Vec<String> {
    sandbox.names().into_iter().filter(|name| name != node).collect()
}

fn cut_and_heal(
    sandbox: &Sandbox,
    workload: &Workload,
    node: &str,
    others: &[String],
    direction: Direction,
) -> Result<()> {
    sandbox.cut(node, others, direction)?;
    let since = Instant::now();
    let gap = workload.next_write(since, LIMIT);
    sandbox.heal()?;
    println!("    next write after {:.2?}", gap?);
    recovered(sandbox, workload)
}

/// Waits until every node is Ready and serves current data.
fn recovered(sandbox: &Sandbox, workload: &Workload) -> Result<()> {
    let began = Instant::now();
    workload.next_write(began, LIMIT)?;
    for node in sandbox.names() {
        sandbox.newest(&node).becomes("get nodes", &["node-3", "!NotReady"], LIMIT * 2).with_context(|| node)?;
    }
    println!("    recovered after {:.1?}", began.elapsed());
    Ok(())
}

/// Sends one request to a node.
fn api_request(sandbox: &Sandbox, node: &str, method: &str, path: &str, body: &str) -> Result<HttpResponse> {
    let access = sandbox.access(node)?;
    Connection::open(&access, access.server, RESPONSE_LIMIT)?.request(method, path, "application/json", body.as_bytes())
}

/// Checks that writes and linearizable reads fail with 503 and Retry-After once the node detects the partition. Until
/// then, a leader appends a write to its log and later reports an unknown outcome (504).
fn rejects_requests(sandbox: &Sandbox, minority: &str) -> Result<()> {
    let object = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"cut-off"}}"#;
    let requests = [
        ("POST", "/api/v1/namespaces/default/configmaps", object),
        ("GET", "/api/v1/namespaces/default/pods/near", ""),
        ("GET", "/api/v1/pods", ""),
    ];
    for (method, path, body) in requests {
        eventually(&format!("{method} {path}"), LIMIT, || {
            let response = api_request(sandbox, minority, method, path, body)?;
            let output = response.json();
            ensure!(response.code == 503 && output["reason"] == "ServiceUnavailable", "{} {output}", response.code);
            let after = response.header("retry-after").and_then(|seconds| seconds.parse::<u64>().ok());
            ensure!(after.is_some_and(|seconds| seconds > 0), "Retry-After is {:?}", response.header("retry-after"));
            Ok(())
        })?;
    }
    Ok(())
}

fn serves_stale_reads(sandbox: &Sandbox, minority: &str) -> Result<()> {
    for path in ["/api/v1/namespaces/default/pods/near?resourceVersion=0", "/api/v1/pods?resourceVersion=0"] {
        let response = api_request(sandbox, minority, "GET", path, "")?;
        ensure!(response.code == 200, "{path}: {} {}", response.code, response.json());
        let warning = response.header("warning").with_context(|| format!("{path}: no Warning"))?;
        ensure!(warning.starts_with("299 ") && warning.contains(|one: char| one.is_ascii_digit()), "{warning:?}");
        println!("    {warning}");
    }
    Ok(())
}

/// Sends a request from the host to a node port and checks the response.
fn responds(sandbox: &Sandbox, node: &str, port: u16, what: &str) -> Result<()> {
    let address = SocketAddr::new(sandbox.access(node)?.server.ip(), port);
    eventually(&format!("{what} responds"), LIMIT, || {
        let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(3))?;
        stream.set_read_timeout(Some(Duration::from_secs(3)))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        ensure!(response.contains(what), "the response was {response:?}");
        Ok(())
    })
}

fn alive(sandbox: &Sandbox, minority: &str) -> Result<()> {
    for _ in 0..CALLS {
        responds(sandbox, minority, NEAR, "near")?;
    }
    let lookup = format!(
        "netns exec mesh-{}-{minority} busybox nslookup near.default.svc.cluster.local 10.43.0.10",
        sandbox.name
    );
    Program::new(Path::new("ip"), &lookup).run()?.prints(&["10.43."])?;
    kill_server()?;
    responds(sandbox, minority, MORTAL, "mortal")
}

/// Kills the server process in the pod `mortal`, simulating a crash.
fn kill_server() -> Result<()> {
    for entry in fs::read_dir("/proc")?.flatten() {
        let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        if line.starts_with(b"httpd\0-f\0-p\x008099\0") {
            let pid = entry.file_name().to_string_lossy().parse()?;
            return Ok(nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL)?);
        }
    }
    anyhow::bail!("the server of the pod mortal is not running")
}

fn unix_now() -> Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())
}

/// Checks that the minority's caller, which starts after its first success, had no failure during the partition, and
/// that only the crashed pod restarted. The majority removed the minority's pods from Services, so calls may fail
/// briefly after the partition heals.
fn calls_succeeded(kubectl: &Kubectl, cut: Range<u64>) -> Result<()> {
    let output = kubectl.prints("logs caller", "", &["near"])?;
    let failed = output.lines().filter_map(|line| line.strip_prefix("failed ")?.parse::<u64>().ok());
    let (within, later): (Vec<u64>, Vec<u64>) = failed.filter(|at| *at >= cut.start).partition(|at| cut.contains(at));
    println!(
        "    failed calls: {} during the {} s partition, {} after it",
        within.len(),
        cut.end - cut.start,
        later.len()
    );
    ensure!(within.is_empty(), "{} calls within the minority failed", within.len());
    let restarts = |pod: &str| {
        let path = format!("get pod {pod} -o 'jsonpath={{.status.containerStatuses[0].restartCount}}'");
        Ok::<u32, anyhow::Error>(kubectl.prints(&path, "", &[])?.trim().parse()?)
    };
    ensure!((restarts("near")?, restarts("caller")?) == (0, 0), "pods that did not crash were restarted");
    eventually("the restart is reported", LIMIT, || {
        ensure!(restarts("mortal")? >= 1, "none");
        Ok(())
    })
}
