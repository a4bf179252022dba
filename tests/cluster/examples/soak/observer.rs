//! Runs the clients and `mesh status` on every node in the background, and records their results.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use anyhow::Result;
use cluster::verdict::{App, Observations, PodClient, Problem, Sample, Status, Target};
use cluster::{Sandbox, SeededRng};
use serde_json::Value;

use crate::clients::NodeClients;

/// The interval between the requests of one client, and between status requests to one node.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(3);

/// A paused node never responds to `mesh status`.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Selects one of the maps in [`Observations`].
type Series<K, T> = fn(&mut Observations) -> &mut BTreeMap<K, Vec<Sample<T>>>;

pub(crate) struct Observer {
    started: Instant,
    observations: Mutex<Observations>,
    /// Gets a line whenever a result differs from the previous one.
    timeline: File,
    is_stopped: AtomicBool,
}

/// Stops the observer's threads when it is dropped.
pub(crate) struct StopGuard<'a>(&'a Observer);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Observer {
    pub(crate) fn new(timeline: &Path) -> Result<Self> {
        let timeline = File::create(timeline)?;
        Ok(Self { started: Instant::now(), observations: Mutex::default(), timeline, is_stopped: false.into() })
    }

    /// Returns the current time on the scale of the observations.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a line to the timeline, with the time of day that the nodes' logs use.
    pub(crate) fn log(&self, event: impl Display) {
        let line = format!("{:.1} {:.0?} {event}\n", jiff::Timestamp::now(), self.now());
        if let Err(error) = (&self.timeline).write_all(line.as_bytes()) {
            eprintln!("cannot write the timeline: {error}");
        }
    }

    pub(crate) fn start<'a>(
        &'a self,
        scope: &'a Scope<'a, '_>,
        sandbox: &'a Sandbox,
        cluster_ips: &BTreeMap<App, Ipv4Addr>,
    ) -> Result<StopGuard<'a>> {
        let guard = StopGuard(self);
        let nodes = sandbox.names();

        // Spread the requests, so that some are always in flight.
        let mut rng = SeededRng::new(0);
        let mut offset = || Duration::from_millis(rng.below(SAMPLE_INTERVAL.as_secs() * 1000));

        for (node, neighbour) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
            let clients = Arc::new(NodeClients::new(sandbox, node, cluster_ips.clone())?);
            for target in targets(cluster_ips.keys(), neighbour) {
                let clients = clients.clone();
                let client = PodClient { node: node.clone(), target };
                self.sample(
                    scope,
                    offset(),
                    |all| &mut all.attempts,
                    client,
                    move |client| clients.attempt(&client.target),
                );
            }

            self.sample(scope, offset(), |all| &mut all.statuses, node.clone(), |node| status(sandbox, node));
        }
        Ok(guard)
    }

    /// Starts a thread that repeats a request, and records the results under `key`.
    fn sample<'a, K: Clone + Ord + Display + Send + 'a, T: Debug + PartialEq + 'a>(
        &'a self,
        scope: &'a Scope<'a, '_>,
        mut pause: Duration,
        series: Series<K, T>,
        key: K,
        request: impl Fn(&K) -> T + Send + 'a,
    ) {
        // An empty series shows the verdicts that results are missing.
        series(&mut self.observations()).insert(key.clone(), Vec::new());

        scope.spawn(move || {
            while !self.is_stopped.load(Ordering::Relaxed) {
                // awaited: the next sample
                thread::sleep(pause);
                let at = self.now();
                let value = request(&key);
                pause = (at + SAMPLE_INTERVAL).saturating_sub(self.now());

                let mut observations = self.observations();
                let samples = series(&mut observations).entry(key.clone()).or_default();
                if samples.last().is_none_or(|last| last.value != value) {
                    self.log(format_args!("{key}: {value:?}"));
                }
                samples.push(Sample { at, value });
            }
        });
    }
}

/// Returns the targets of one node's clients. To save CPU, only two applications are also called through the ingress.
fn targets<'a>(apps: impl Iterator<Item = &'a App>, neighbour: &str) -> Vec<Target> {
    let mut targets = vec![Target::Api, Target::Token, Target::ClusterDns, Target::UpstreamDns];
    for app in apps {
        targets.push(Target::Service(app.clone()));
        if app.padding == 0 && app.node.as_ref().is_none_or(|node| node == neighbour) {
            targets.push(Target::Ingress(app.clone()));
        }
    }
    targets
}

fn status(sandbox: &Sandbox, node: &str) -> Status {
    let output = sandbox.on(node, "status -o json").limit(STATUS_TIMEOUT).run().ok()?;
    let status: Value = serde_json::from_str(&output.stdout).ok()?;

    let problem = |entry: &Value| {
        let field = |name: &str| entry[name].as_str().unwrap_or_default().to_owned();
        Problem { check: field("name"), node: field("node"), message: field("message") }
    };
    Some(status["problems"].as_array()?.iter().map(problem).collect())
}
