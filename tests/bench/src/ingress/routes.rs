//! Measures the ingress with many routes: a request's cost, a new route's delay, and changes under load.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bench::cpu_microseconds;
use serde_json::{Value, json};

use super::clients::{HOST, TIMEOUT, check_route, exchange, h2load, wrk};
use super::rounds::Comparison;
use super::testbed::Testbed;
use crate::join;
use crate::lab::Lab;
use crate::node::QUORUM_LIMIT;
use crate::process::Daemon;
use crate::row::Measurement;
use crate::times::repeat;

const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";

/// Concurrent clients that create the routes, so that writes share disk syncs.
const WRITERS: u32 = 16;

/// The resolution of a new route's delay.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The pause before each new route, so that it does not queue behind the previous one's status update.
const PAUSE: Duration = Duration::from_millis(300);

/// A node has settled when it uses less CPU time than this in a second.
const SETTLED_MICROSECONDS: u64 = 50_000;

/// A node that is still busy after this time is measured as it is.
const SETTLE_LIMIT: Duration = Duration::from_secs(30);

/// The results of one run, in order.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Aspect {
    Cost,
    Delay,
    Changes,
}

/// Returns one result. The first call measures all of them.
pub(crate) fn run(lab: &mut Lab, aspect: Aspect) -> Result<Measurement> {
    lab.shared_run("routes", aspect as usize, measure)
}

fn measure(lab: &Lab) -> Result<Vec<Measurement>> {
    let one = Routes::up(lab, "bench-web")?;
    let many = Routes::up(lab, "bench-routes")?;
    many.fill(lab.routes)?;
    let background = many.settle()?;

    let mut comparison = Comparison::default();
    comparison.add("many routes", many.testbed.at(80), many.testbed.dataplane()?);
    comparison.add("one route", one.testbed.at(80), one.testbed.dataplane()?);
    let cost = comparison.measure(|server| wrk(server, 64, lab.round_seconds()))?;

    let mut delay = many.delay(lab.repeats * 4)?;
    delay.note += &format!("; {:.1} ms when starting from one route", one.delay(lab.repeats)?.value);

    let mut results = vec![cost, delay, many.change_under_load(lab.seconds)?];
    for result in &mut results {
        result.note = format!("{} routes, {background} ms/s without load; {}", lab.routes, result.note);
    }
    Ok(results)
}

/// A cluster whose Ingresses are written through `kubectl proxy`, so that no result includes kubectl's startup.
struct Routes {
    _proxy: Daemon,
    socket: PathBuf,
    testbed: Testbed,
}

impl Routes {
    fn up(lab: &Lab, name: &'static str) -> Result<Self> {
        let testbed = Testbed::up(lab, name, 1)?;
        let socket = testbed.sandbox.socket().with_file_name("kubectl.sock");

        let mut command = testbed.sandbox.kubectl_command(1)?;
        let proxy =
            Daemon::start(command.args(["proxy", "--unix-socket"]).arg(&socket), testbed.dir.join("proxy.log"))?;
        let proxy = proxy.ready_when(|| Ok(UnixStream::connect(&socket).map(drop)?))?;
        Ok(Self { _proxy: proxy, socket, testbed })
    }

    /// Adds Ingresses until there are `count`, and waits until all are served.
    fn fill(&self, count: u32) -> Result<()> {
        let write = |first| (first..count).step_by(WRITERS as usize).try_for_each(|n| self.create(&format!("r{n}")));
        thread::scope(|scope| {
            let writers: Vec<_> = (1..=WRITERS).map(|first| scope.spawn(move || write(first))).collect();
            writers.into_iter().try_for_each(join)
        })?;

        (1..count).try_for_each(|number| self.wait_until_served(&format!("r{number}")))
    }

    /// Waits for background work, such as status updates, to end. Returns the CPU time of the last second in
    /// milliseconds, which shows whether it did.
    fn settle(&self) -> Result<u64> {
        let pids = self.pids()?;
        let started = Instant::now();

        loop {
            let before = cpu_microseconds(&pids)?;
            // awaited: the end of the measurement
            sleep(Duration::from_secs(1));

            let used = cpu_microseconds(&pids)? - before;
            if used < SETTLED_MICROSECONDS || started.elapsed() > SETTLE_LIMIT {
                return Ok(used / 1000);
            }
        }
    }

    /// Measures the time from sending a new Ingress to its first response. CPU time includes the polling.
    fn delay(&self, times: u16) -> Result<Measurement> {
        let pids = self.pids()?;
        let mut number = 0;

        repeat(times, || {
            number += 1;
            let name = format!("new{number}");
            // awaited: the previous route's status update
            sleep(PAUSE);

            let before = cpu_microseconds(&pids)?;
            let started = Instant::now();
            self.create(&name)?;
            self.wait_until_served(&name)?;
            Ok(vec![(started.elapsed(), cpu_microseconds(&pids)? - before)])
        })
    }

    /// Counts failed requests while their own Ingress is edited, and others are created and deleted.
    fn change_under_load(&self, seconds: u32) -> Result<Measurement> {
        thread::scope(|scope| {
            let http1 = scope.spawn(|| wrk(self.testbed.at(80), 16, seconds));
            let http2 = scope.spawn(|| h2load(self.testbed.at(443), "/small", &format!("-D{seconds} -c4 -m4")));

            let mut cycles = 0;
            while !http1.is_finished() {
                cycles += 1;
                let name = format!("changed{cycles}");
                self.call("PATCH", "/app", &json!({ "spec": spec(HOST, &["/", &format!("/{name}")]) }))?;
                self.create(&name)?;
                self.wait_until_served(&name)?;
                self.call("DELETE", &format!("/{name}"), &json!({}))?;
            }

            let mut counts = join(http1)?;
            counts += join(http2)?;
            ensure!(counts.succeeded > 0, "no request succeeded");

            let note = format!("{} requests succeeded during {} changes", counts.succeeded, cycles * 3);
            Ok(Measurement { value: counts.failed as f64, note, ..Measurement::default() })
        })
    }

    fn pids(&self) -> Result<[u32; 2]> {
        Ok([self.testbed.sandbox.pid(1, "mesh")?, self.testbed.dataplane()?])
    }

    fn create(&self, name: &str) -> Result<()> {
        let ingress = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "Ingress",
            "metadata": { "name": name },
            "spec": spec(&format!("{name}.test"), &["/"]),
        });
        self.call("POST", "", &ingress)
    }

    fn wait_until_served(&self, name: &str) -> Result<()> {
        let started = Instant::now();
        while let Err(error) = check_route(self.testbed.at(80), &format!("{name}.test")) {
            ensure!(started.elapsed() < QUORUM_LIMIT, "the Ingress {name} is not served: {error:#}");
            // awaited: the data plane, which does not announce a new route
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Result<()> {
        let body = body.to_string();
        let media_type = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let request = format!(
            "{method} {INGRESSES}{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Content-Type: application/{media_type}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );

        let stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        exchange(stream, &request).with_context(|| format!("{method} {INGRESSES}{path}"))
    }
}

fn spec(host: &str, prefixes: &[&str]) -> Value {
    let backend = json!({ "service": { "name": "app", "port": { "number": 80 } } });
    let paths = prefixes.iter().map(|path| json!({ "path": path, "pathType": "Prefix", "backend": backend }));
    json!({ "rules": [{ "host": host, "http": { "paths": paths.collect::<Value>() } }] })
}
