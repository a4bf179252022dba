//! API clients that use one node's address and never retry. They measure what a restart costs clients without another
//! address.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::kubectl::BackgroundKubectl;
use crate::{Access, Connection, Kubectl, request};

/// The timeout for a response or the next watch event.
const RESPONSE_LIMIT: Duration = Duration::from_secs(30);

/// The pause between one client's requests.
const PAUSE: Duration = Duration::from_millis(8);

/// The number of concurrent clients of each kind.
const CLIENTS_PER_KIND: usize = 3;

/// The object that the writer updates and the watch observes.
const OBJECT: &str = "/api/v1/namespaces/default/configmaps/strict";

const JSON: &str = "application/json";

/// The errors from `kubectl proxy` when GOAWAY arrives after it chose a connection but before it sent the request. The
/// second occurs if the request already has a stream, which the last GOAWAY then excludes. The proxy does not buffer
/// bodies, so it cannot retry even an unsent request (golang/go issue 62450), whereas client-go can. If the server had
/// processed the request, the retry would fail because the object exists.
const UNSENT: [&str; 2] = ["cannot rewind body after connection loss", "graceful shutdown GOAWAY] after Request.Body"];

/// The number of failures reported per client. The rest are only counted.
const REPORTED_FAILURES: usize = 5;

/// One client's results.
#[derive(Debug, Default)]
struct Tally {
    /// The kind of client.
    kind: &'static str,
    /// The number of requests, or of events for a watch.
    requests: usize,
    /// The number of failed requests.
    failed: usize,
    /// The first few errors.
    failures: Vec<String>,
    /// The highest latency.
    slowest: Duration,
}

impl Tally {
    fn note(&mut self, began: Instant, outcome: Result<()>) {
        self.requests += 1;
        self.slowest = self.slowest.max(began.elapsed());
        if let Err(error) = outcome {
            self.failed += 1;
            if self.failures.len() < REPORTED_FAILURES {
                self.failures.push(format!("request {}: {error:#}", self.requests));
            }
        }
    }
}

/// The running clients, one thread each.
#[derive(Debug)]
pub struct NoRetryClients {
    stop: Arc<AtomicBool>,
    /// Stops the writer. It must outlive the watch, which wakes only on its writes.
    stop_writer: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Tally>>,
    writer: JoinHandle<Tally>,
    _proxy: BackgroundKubectl,
}

impl NoRetryClients {
    /// Starts clients for the kubeconfig's address: some that connect per request, a writer with one connection,
    /// client-go over HTTP/2 (`kubectl proxy`), and a watch that must see every write.
    ///
    /// # Errors
    /// Fails if the address does not respond.
    pub fn start(kubectl: &Kubectl, access: &Access) -> Result<Self> {
        let object = serde_json::json!({ "metadata": { "name": "strict" }, "data": { "count": "0" } }).to_string();
        let dir = OBJECT.trim_end_matches("/strict");
        let mut first = Connection::open(access, access.server, RESPONSE_LIMIT)?;
        let made = first.request("POST", dir, JSON, object.as_bytes())?;
        ensure!([201, 409].contains(&made.code), "{}", made.json());
        let proxy = kubectl.follow("proxy --port=0")?;
        let banner = proxy.wait_for_line("Starting to serve on ")?;
        let proxy_address: SocketAddr =
            banner.rsplit(' ').next().context("kubectl proxy printed no address")?.trim().parse()?;
        let now = first.request("GET", OBJECT, JSON, b"")?.json();
        let stop = Arc::new(AtomicBool::new(false));
        let fresh = access.clone();
        let persistent = access.clone();
        let watching = access.clone();
        let until = || stop.clone();
        let stop_writer = Arc::new(AtomicBool::new(false));
        let writer = writer(persistent, count(&now)?, stop_writer.clone());
        let mut clients = vec![std::thread::spawn({
            let stop = until();
            let now = now.clone();
            move || watch(&watching, &now, &stop)
        })];
        for twin in 0..CLIENTS_PER_KIND {
            let fresh = fresh.clone();
            clients.push(repeat("new connection per request", until(), move |_| {
                expect_ok(&Connection::open(&fresh, fresh.server, RESPONSE_LIMIT)?.request("GET", OBJECT, JSON, b"")?)
            }));
            let name = format!("strict-{}-{twin}", revision(&now));
            let send = move |number| through_client_go(proxy_address, dir, &name, number);
            clients.push(repeat("client-go, HTTP/2", until(), send));
        }
        Ok(Self { stop, stop_writer, clients, writer, _proxy: proxy })
    }

    /// Stops the clients and prints their results.
    ///
    /// # Errors
    /// Fails if any request failed.
    ///
    /// # Panics
    /// Panics if a client panicked.
    pub fn finish(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        let join = |client: JoinHandle<Tally>| client.join().expect("a client panicked");
        let mut tallies: Vec<Tally> = self.clients.into_iter().map(join).collect();
        self.stop_writer.store(true, Ordering::Relaxed);
        tallies.push(join(self.writer));
        let mut failures = Vec::new();
        for Tally { kind, requests, failed, slowest, failures: errors } in tallies {
            println!("    {kind}: {requests} requests, {failed} failed, slowest {slowest:.2?}");
            failures.extend(errors);
        }
        ensure!(failures.is_empty(), "{failures:#?}");
        Ok(())
    }
}

/// Creates, reads and deletes in turn, because no library retries a mutating request.
fn through_client_go(proxy_address: SocketAddr, dir: &str, name: &str, number: usize) -> Result<()> {
    let object = format!("{dir}/{name}");
    let body = format!(r#"{{"metadata":{{"name":"{name}"}}}}"#);
    let (method, path, body) = match number % 3 {
        0 => ("POST", dir, body.as_str()),
        1 => ("GET", object.as_str(), ""),
        _ => ("DELETE", object.as_str(), ""),
    };
    let send = || request(proxy_address, method, path, body.as_bytes(), RESPONSE_LIMIT);
    let mut reply = send()?;
    if UNSENT.iter().any(|error| reply.text.contains(error)) {
        reply = send()?;
    }

    ensure!([200, 201].contains(&reply.code), "{method}: {}", reply.text);
    Ok(())
}

fn expect_ok(response: &crate::HttpResponse) -> Result<()> {
    ensure!(response.code == 200, "{} {}", response.code, response.json());
    Ok(())
}

fn repeat(
    kind: &'static str,
    stop: Arc<AtomicBool>,
    mut send: impl FnMut(usize) -> Result<()> + Send + 'static,
) -> JoinHandle<Tally> {
    std::thread::spawn(move || {
        let mut tally = Tally { kind, ..Tally::default() };
        while !stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            let outcome = send(tally.requests);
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
    repeat("writes on one connection", stop, move |_| {
        count += 1;
        let patch = format!(r#"{{"data":{{"count":"{count}"}}}}"#);
        let mut persistent = match connection.take() {
            Some(persistent) => persistent,
            None => Connection::open(&access, access.server, RESPONSE_LIMIT)?,
        };
        let response = persistent.request("PATCH", OBJECT, "application/merge-patch+json", patch.as_bytes())?;
        connection = (response.header("connection") != Some("close")).then_some(persistent);
        expect_ok(&response)
    })
}

fn count(object: &Value) -> Result<u64> {
    Ok(object["data"]["count"].as_str().context("no count")?.parse()?)
}

/// Checks that every count arrives in order. When the stream ends, resumes from the last revision seen.
fn watch(access: &Access, from: &Value, stop: &AtomicBool) -> Tally {
    let mut tally = Tally { kind: "watch of all writes", ..Tally::default() };
    let mut seen = (revision(from), count(from).unwrap_or_default());
    while !stop.load(Ordering::Relaxed) {
        let outcome = watch_once(access, &mut seen, &mut tally, stop);
        if outcome.is_err() {
            tally.note(Instant::now(), outcome);
            // awaited: the server's restart
            std::thread::sleep(PAUSE);
        }
    }
    tally
}

fn revision(object: &Value) -> String {
    object["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned()
}

fn watch_once(access: &Access, seen: &mut (String, u64), tally: &mut Tally, stop: &AtomicBool) -> Result<()> {
    let mut stream = Connection::open(access, access.server, RESPONSE_LIMIT)?;
    let dir = OBJECT.trim_end_matches("/strict");
    let from = format!("{dir}?watch=true&fieldSelector=metadata.name%3Dstrict&resourceVersion={}", seen.0);
    expect_ok(&stream.follow(&from)?)?;
    let mut last = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let Some(line) = stream.line()? else { return Ok(()) };
        let event: Value = serde_json::from_slice(&line)?;
        let revision = revision(&event["object"]);
        let count = count(&event["object"])?;
        let next = seen.1 + 1;
        *seen = (revision, count);
        tally.note(last, Ok(()));
        last = Instant::now();
        ensure!(count == next, "got {count}, expected {next}");
    }
    Ok(())
}
