//! Clients that write, read and watch during faults, and a consistency check at the end.
//!
//! `history` records the operations and `checker` verifies them. All operations are kept in memory; an hour produces a
//! few hundred thousand. Pods and Services are not exercised; tests call those themselves.

mod api;
mod checker;
mod history;
mod report;
mod rng;
mod stalls;
mod start;
mod watcher;
mod writer;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
pub use api::Api;
pub use checker::{Record, find_violations};
pub use history::{Action, History, Operation, Outcome, Token};
pub use report::{Report, percentile};
pub use rng::SeededRng;
pub use watcher::{Event, WatchLog};
use writer::Writer;

use crate::access::Access;
use crate::eventually;

/// The workload's namespace.
const NAMESPACE: &str = "workload";

/// The path of its ConfigMaps.
const COLLECTION: &str = "/api/v1/namespaces/workload/configmaps";

/// The number of objects that all writers contend on.
const REGISTERS: u64 = 6;

/// How long the cluster may take to serve again at the end, on a busy machine.
const END_LIMIT: Duration = Duration::from_secs(60);

/// The size of a workload.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The number of writing clients.
    pub writers: usize,
    /// The number of reading clients.
    pub readers: usize,
    /// The number of watching clients.
    pub watchers: usize,
    /// The pause between one client's requests.
    pub pause: Duration,
    /// The seed for the clients' random choices.
    pub seed: u64,
}

impl Default for Load {
    fn default() -> Self {
        Self { writers: 3, readers: 2, watchers: 2, pause: Duration::from_millis(15), seed: 1 }
    }
}

/// A running workload. Dropping it stops the clients; [`Workload::finish`] checks the results.
#[derive(Debug)]
pub struct Workload {
    /// The operations so far.
    pub history: Arc<History>,
    access: Access,
    nodes: Arc<[SocketAddr]>,
    stop: Arc<AtomicBool>,
    end: Arc<AtomicU64>,
    clients: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<WatchLog>>,
}

impl Workload {
    /// Creates the namespace and starts the watchers, writers and readers, spread over the nodes.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or has run a workload before.
    pub fn start(kubeconfig: &str, nodes: &[SocketAddr], load: Load) -> Result<Self> {
        let access = Access::new(kubeconfig)?;
        let stop = Arc::default();
        let end = Arc::default();
        let (clients, watchers) = Default::default();
        let mut workload = Self { history: Arc::default(), access, nodes: nodes.into(), stop, end, clients, watchers };
        workload.make_namespace()?;
        for number in 0..load.watchers {
            let watcher = watcher::Watcher::new(workload.api(number), workload.end.clone())?;
            workload.watchers.push(std::thread::spawn(move || watcher.run(END_LIMIT)));
        }
        workload.make_registers(load.seed)?;
        for number in 0..load.writers + load.readers {
            let turn = if number < load.writers { Writer::turn } else { Writer::read_one };
            let writer = workload.writer(number, load.seed);
            let stop = workload.stop.clone();
            workload.clients.push(std::thread::spawn(move || work(writer, &stop, turn, load.pause)));
        }
        Ok(workload)
    }

    /// Returns a separate client for the test's own requests, starting at this node.
    pub fn api(&self, node: usize) -> Api {
        Api::new(self.access.clone(), self.nodes.clone(), node)
    }

    fn writer(&self, number: usize, seed: u64) -> Writer {
        let client_id = u64::try_from(number).unwrap_or(u64::MAX) + 1;
        Writer::new(self.api(number), self.history.clone(), client_id, seed)
    }

    fn make_namespace(&self) -> Result<()> {
        let body = format!(r#"{{"apiVersion":"v1","kind":"Namespace","metadata":{{"name":"{NAMESPACE}"}}}}"#);
        let mut api = self.api(0);
        eventually("the workload's namespace", END_LIMIT, || {
            let response = api.request("POST", "/api/v1/namespaces", "application/json", &body)?;
            ensure!(matches!(response.code, 201 | 409), "{}", String::from_utf8_lossy(&response.body));
            Ok(())
        })
    }

    fn make_registers(&self, seed: u64) -> Result<()> {
        // A number that no regular client uses.
        let mut writer = self.writer(1000, seed);
        for number in 0..REGISTERS {
            let key = writer::register(number);
            eventually("a register", END_LIMIT, || writer.create(&key).map(drop).context("it was not created"))?;
        }
        Ok(())
    }

    /// Waits for a write that was sent after `since` to be acknowledged, and returns the time from `since` to the first
    /// one.
    ///
    /// # Errors
    /// Fails if there is none within `limit`.
    pub fn next_write(&self, since: Instant, limit: Duration) -> Result<Duration> {
        let from = self.history.moment(since);
        eventually("an acknowledged write", limit, || {
            let operations = self.history.lock();
            let later = operations.iter().rev().take_while(|one| one.called >= from).filter(|one| one.writes());
            let first =
                later.filter_map(Operation::acknowledged_at).min().context("no write has been acknowledged yet")?;
            Ok(Duration::from_nanos(first - from))
        })
    }

    /// Returns the number of acknowledged writes that were sent after `since`.
    pub fn written_since(&self, since: Instant) -> usize {
        let from = self.history.moment(since);
        let operations = self.history.lock();
        let later = operations.iter().rev().take_while(|one| one.called >= from);
        later.filter(|one| one.writes() && one.acknowledged_at().is_some()).count()
    }

    /// Stops the clients, lets the watchers catch up, lists the final state on every node, and checks the results.
    ///
    /// # Errors
    /// Fails with all violations, or if the cluster is unavailable.
    pub fn finish(self) -> Result<Report> {
        let report = self.report(&[])?;
        ensure!(
            report.violations.is_empty(),
            "{} violations:\n- {}",
            report.violations.len(),
            report.violations.join("\n- ")
        );
        Ok(report)
    }

    /// Like [`Workload::finish`], but returns violations in the report. Its gaps and its availability leave out the
    /// periods in which a fault removed the quorum on purpose.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable.
    pub fn report(mut self, without_quorum: &[Range<Instant>]) -> Result<Report> {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().map_err(|_| anyhow::anyhow!("a client panicked"))?;
        }
        let mut writer = self.writer(1001, 0);
        let mut number = 0;
        let end = eventually("a final write", END_LIMIT, || {
            number += 1;
            writer.create(&format!("mark-{number}")).context("it was not acknowledged")
        })?;
        self.end.store(end, Ordering::Release);
        let finals = self.finals()?;
        let watchers = self.watchers.drain(..).map(|watcher| watcher.join().unwrap_or_default()).collect();
        let operations = self.history.lock().clone();
        Ok(Report::new(Record { operations, watchers, finals }, &self.offsets(without_quorum)))
    }

    /// Lists the final state on each node that accepts connections.
    fn finals(&self) -> Result<Vec<BTreeMap<String, (u64, Token)>>> {
        let mut finals = Vec::new();
        for node in self.nodes.iter() {
            if std::net::TcpStream::connect_timeout(node, Duration::from_secs(1)).is_err() {
                continue;
            }
            let mut api = Api::new(self.access.clone(), Arc::new([*node]), 0);
            finals.push(eventually(&format!("a list from {node}"), END_LIMIT, || list_objects(&mut api))?);
        }
        ensure!(!finals.is_empty(), "no node accepts connections");
        Ok(finals)
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.end.fetch_max(1, Ordering::Release);
    }
}

fn work(mut writer: Writer, stop: &AtomicBool, turn: fn(&mut Writer), pause: Duration) {
    while !stop.load(Ordering::Relaxed) {
        turn(&mut writer);
        // awaited: nothing; the client's think time
        std::thread::sleep(pause);
    }
}

/// Returns the revision and token of each workload object.
fn list_objects(api: &mut Api) -> Result<BTreeMap<String, (u64, Token)>> {
    let response = api.request("GET", COLLECTION, "application/json", "")?;
    let list = response.json();
    ensure!(response.code == 200, "{list}");
    let mut list_objects = BTreeMap::new();
    for item in list["items"].as_array().context("the list has no items")? {
        let name = item["metadata"]["name"].as_str().context("an item has no name")?;
        let revision =
            item["metadata"]["resourceVersion"].as_str().context("an item has no resourceVersion")?.parse()?;
        if writer::token(item) != 0 {
            list_objects.insert(name.to_owned(), (revision, writer::token(item)));
        }
    }
    Ok(list_objects)
}
