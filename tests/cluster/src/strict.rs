//! API clients that use one node's address and never retry. They measure what a restart costs clients without another
//! address.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::kubectl::Following;
use crate::{Access, Connection, Kubectl, request};

/// The timeout for a response or the next watch event.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// The pause between one client's requests.
const PAUSE: Duration = Duration::from_millis(8);

/// The number of concurrent clients of each kind.
const TWINS: usize = 3;

/// The object that the writer updates and the watch observes.
const OBJECT: &str = "/api/v1/namespaces/default/configmaps/strict";

const JSON: &str = "application/json";

/// The error from `kubectl proxy` when GOAWAY arrives after it chose a connection but before it sent the request. The
/// proxy does not buffer bodies, so it cannot retry even an unsent request (golang/go issue 62450), whereas client-go
/// can. If the server had processed the request, the retry would fail because the object exists.
const UNSENT: &str = "cannot rewind body after connection loss";

/// The number of failures reported per client. The rest are only counted.
const TOLD_FAILURES: usize = 5;

/// One client's results.
#[derive(Debug, Default)]
struct Tally {
    /// The kind of client.
    manner: &'static str,
    /// The number of requests, or of events for a watch.
    asked: usize,
    /// The number of failed requests.
    failed: usize,
    /// The first few errors.
    failures: Vec<String>,
    /// The highest latency.
    slowest: Duration,
}

impl Tally {
    fn note(&mut self, began: Instant, outcome: Result<()>) {
        self.asked += 1;
        self.slowest = self.slowest.max(began.elapsed());
        if let Err(error) = outcome {
            self.failed += 1;
            if self.failures.len() < TOLD_FAILURES {
                self.failures.push(format!("request {}: {error:#}", self.asked));
            }
        }
    }
}

/// The running clients, one thread each.
#[derive(Debug)]
pub struct Strict {
    stop: Arc<AtomicBool>,
    /// Stops the writer. It must outlive the watch, which wakes only on its writes.
    hush: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Tally>>,
    writer: JoinHandle<Tally>,
    _proxy: Following,
}

impl Strict {
    /// Starts clients for the kubeconfig's address: some that connect per request, a writer with one connection,
    /// client-go over HTTP/2 (`kubectl proxy`), and a watch that must see every write.
    ///
    /// # Errors
    /// Fails if the address does not respond.
    pub fn start(kubectl: &Kubectl, access: &Access) -> Result<Self> {
        let object = serde_json::json!({ "metadata": { "name": "strict" }, "data": { "count": "0" } }).to_string();
        let folder = OBJECT.trim_end_matches("/strict");
        let mut first = Connection::open(access, access.server, ANSWER_LIMIT)?;
        let made = first.ask("POST", folder, JSON, object.as_bytes())?;
        ensure!([201, 409].contains(&made.code), "{}", made.json());
        let proxy = kubectl.follow("proxy --port=0")?;
        let said = proxy.says("Starting to serve on ")?;
        let gate: SocketAddr = said.rsplit(' ').next().context("an address")?.trim().parse()?;
        let now = first.ask("GET", OBJECT, JSON, b"")?.json();
        let stop = Arc::new(AtomicBool::new(false));
        let (fresh, kept, watching) = (access.clone(), access.clone(), access.clone());
        let until = || stop.clone();
        let hush = Arc::new(AtomicBool::new(false));
        let writer = writer(kept, count(&now)?, hush.clone());
        let mut clients = vec![std::thread::spawn({
            let (stop, now) = (until(), now.clone());
            move || watch(&watching, &now, &stop)
        })];
        for twin in 0..TWINS {
            let fresh = fresh.clone();
            clients.push(repeat("a connection for each request", until(), move |_| {
                good(&Connection::open(&fresh, fresh.server, ANSWER_LIMIT)?.ask("GET", OBJECT, JSON, b"")?)
            }));
            let name = format!("strict-{}-{twin}", revision(&now));
            let ask = move |number| through_client_go(gate, folder, &name, number);
            clients.push(repeat("client-go, HTTP/2", until(), ask));
        }
        Ok(Self { stop, hush, clients, writer, _proxy: proxy })
    }

    /// Stops the clients and prints their results.
    ///
    /// # Errors
    /// Fails if any request failed.
    ///
    /// # Panics
    /// Panics if a client panicked.
    pub fn answered(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        let join = |client: JoinHandle<Tally>| client.join().expect("a client does not panic");
        let mut tallies: Vec<Tally> = self.clients.into_iter().map(join).collect();
        self.hush.store(true, Ordering::Relaxed);
        tallies.push(join(self.writer));
        let mut failures = Vec::new();
        for Tally { manner, asked, failed, slowest, failures: told } in tallies {
            println!("    {manner}: {asked} requests, {failed} failed, slowest {slowest:.2?}");
            failures.extend(told);
        }
        ensure!(failures.is_empty(), "{failures:#?}");
        Ok(())
    }
}

/// Creates, reads and deletes in turn, because no library retries a mutating request.
fn through_client_go(gate: SocketAddr, folder: &str, name: &str, number: usize) -> Result<()> {
    let (object, body) = (format!("{folder}/{name}"), format!(r#"{{"metadata":{{"name":"{name}"}}}}"#));
    let (method, path, body) = match number % 3 {
        0 => ("POST", folder, body.as_str()),
        1 => ("GET", object.as_str(), ""),
        _ => ("DELETE", object.as_str(), ""),
    };
    let ask = || request(gate, method, path, body.as_bytes(), ANSWER_LIMIT);
    let reply = ask().and_then(|reply| if reply.text.contains(UNSENT) { ask() } else { Ok(reply) })?;
    ensure!([200, 201].contains(&reply.code), "{method}: {}", reply.text);
    Ok(())
}

fn good(answer: &crate::Answer) -> Result<()> {
    ensure!(answer.code == 200, "{} {}", answer.code, answer.json());
    Ok(())
}

fn repeat(
    manner: &'static str,
    stop: Arc<AtomicBool>,
    mut ask: impl FnMut(usize) -> Result<()> + Send + 'static,
) -> JoinHandle<Tally> {
    std::thread::spawn(move || {
        let mut tally = Tally { manner, ..Tally::default() };
        while !stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            let outcome = ask(tally.asked);
            tally.note(began, outcome);
            // awaited: the time of the next request
            std::thread::sleep(PAUSE);
        }
        tally
    })
}

/// Increments the object's counter. Reconnects only if the server sends `Connection: close`.
fn writer(access: Access, mut count: u64, stop: Arc<AtomicBool>) -> JoinHandle<Tally> {
    let mut connection = None;
    repeat("one connection, which writes", stop, move |_| {
        count += 1;
        let patch = format!(r#"{{"data":{{"count":"{count}"}}}}"#);
        let mut kept = match connection.take() {
            Some(kept) => kept,
            None => Connection::open(&access, access.server, ANSWER_LIMIT)?,
        };
        let answer = kept.ask("PATCH", OBJECT, "application/merge-patch+json", patch.as_bytes())?;
        connection = (answer.header("connection") != Some("close")).then_some(kept);
        good(&answer)
    })
}

fn count(object: &Value) -> Result<u64> {
    Ok(object["data"]["count"].as_str().context("no count")?.parse()?)
}

/// Checks that every count arrives in order. When the stream ends, resumes from the last revision seen.
fn watch(access: &Access, from: &Value, stop: &AtomicBool) -> Tally {
    let mut tally = Tally { manner: "a watch, which sees each write", ..Tally::default() };
    let mut seen = (revision(from), count(from).unwrap_or_default());
    while !stop.load(Ordering::Relaxed) {
        let outcome = watch_once(access, &mut seen, &mut tally, stop);
        if outcome.is_err() {
            tally.note(Instant::now(), outcome);
            // awaited: a server that comes back
            std::thread::sleep(PAUSE);
        }
    }
    tally
}

fn revision(object: &Value) -> String {
    object["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned()
}

fn watch_once(access: &Access, seen: &mut (String, u64), tally: &mut Tally, stop: &AtomicBool) -> Result<()> {
    let mut stream = Connection::open(access, access.server, ANSWER_LIMIT)?;
    let folder = OBJECT.trim_end_matches("/strict");
    let from = format!("{folder}?watch=true&fieldSelector=metadata.name%3Dstrict&resourceVersion={}", seen.0);
    good(&stream.follow(&from)?)?;
    let mut last = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let Some(line) = stream.line()? else { return Ok(()) };
        let event: Value = serde_json::from_slice(&line)?;
        let (revision, count) = (revision(&event["object"]), count(&event["object"])?);
        let next = seen.1 + 1;
        *seen = (revision, count);
        tally.note(last, Ok(()));
        last = Instant::now();
        ensure!(count == next, "got {count}, expected {next}");
    }
    Ok(())
}
