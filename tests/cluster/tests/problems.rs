//! Tests the cluster's list of problems and its webhook, through a broken route and a lost quorum.

mod applications;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, eventually, step};
use serde_json::Value;

/// Covers a node's start, the time that a problem must last, and one retry.
const LIMIT: Duration = Duration::from_secs(150);

/// The secret part of the webhook's URL, and the secret of the applications.
const TOKEN: &str = "s3cret-token";

/// The problem of the Ingress that the test creates.
const ROUTE: &str = "(cluster)/routes/Ingress default/shop";

/// A webhook that rejects its first request.
struct MockWebhook {
    url: String,
    requests: Receiver<Value>,
    /// The events so far, as in `began n1/members/`.
    events: Vec<String>,
    last_sender: String,
}

impl MockWebhook {
    fn start() -> Result<Self> {
        Self::serve(TcpListener::bind("127.0.0.1:0")?)
    }

    fn serve(listener: TcpListener) -> Result<Self> {
        let url = format!("http://{}/{TOKEN}", listener.local_addr()?);
        let (accepted, requests) = channel();

        std::thread::spawn(move || {
            for (index, mut stream) in listener.incoming().flatten().enumerate() {
                let Ok(body) = read_request(&stream) else { continue };
                let status = if index == 0 { "503 Service Unavailable" } else { "200 OK" };
                let _ = write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");

                if index > 0 && accepted.send(body).is_err() {
                    return;
                }
            }
        });
        Ok(Self { url, requests, events: Vec::new(), last_sender: String::new() })
    }

    fn count(&self, event: &str) -> usize {
        self.events.iter().filter(|received| *received == event).count()
    }

    fn wait_for(&mut self, event: &str) -> Result<()> {
        while self.count(event) == 0 {
            let body = self.requests.recv_timeout(LIMIT).with_context(|| format!("no {event} in {:?}", self.events))?;
            ensure!(!body.to_string().contains(TOKEN), "a secret was sent: {body}");
            self.last_sender = text(&body, "sender").to_owned();

            let events = body["events"].as_array().context("no events")?;
            self.events.extend(events.iter().map(|event| format!("{} {}", text(event, "event"), text(event, "id"))));
        }
        Ok(())
    }
}

fn read_request(stream: &TcpStream) -> Result<Value> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let head: Vec<String> = lines.map(|line| line.to_lowercase()).collect();

    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?;
    Ok(serde_json::from_reader(reader.take(length.parse()?))?)
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

/// Waits until `mesh status` and `mesh check` on a node both list problems of exactly these checks.
fn lists(cluster: &Cluster, node: usize, expected: &[&str]) -> Result<()> {
    let node = &cluster.nodes[node];

    eventually(&format!("{} lists {expected:?}", node.name), LIMIT, || {
        let status = node.status()?;
        assert!(!status.to_string().contains(TOKEN), "{status}");

        let problems = status["problems"].as_array().context("no problems")?;
        // Other tests share the host's disk.
        let names = problems.iter().map(|problem| text(problem, "name")).filter(|name| *name != "disk space");
        ensure!(names.eq(expected.iter().copied()), "{problems:#?}");

        let checks: Vec<Value> = serde_json::from_str(&node.command("check -o json").run()?.stdout)?;
        ensure!(checks.iter().any(|check| check["problems"] == status["problems"]), "{checks:#?}");
        Ok(())
    })
}

#[test]
fn every_node_lists_problems_and_the_webhook_gets_each_once() {
    let mut cluster = Cluster::start(4).unwrap();
    let mut webhook = MockWebhook::start().unwrap();
    let kubectl = cluster.newest(0);

    step("a new cluster lists nothing", || (0..4).try_for_each(|node| lists(&cluster, node, &[])));
    step("a broken route is listed everywhere, and sent after a retry", || {
        let secret = format!("-n kube-system create secret generic mesh-alerts --from-literal url={}", webhook.url);
        kubectl.prints(&secret, "", &["created"])?;
        kubectl.prints("create ingress shop --rule shop.test/*=missing:80", "", &["created"])?;

        webhook.wait_for(&format!("began {ROUTE}"))?;
        (0..4).try_for_each(|node| lists(&cluster, node, &["routes"]))?;
        kubectl.becomes("get --raw /mesh/v1/problems", &["Service default/missing does not exist"], LIMIT)?;
        kubectl.becomes("get --raw /metrics", &[r#"{node="(cluster)",check="routes",severity="warn"} 1"#], LIMIT)
    });

    let killed = step("the sender and another voter die, and the lost quorum is sent", || {
        let mut voters = cluster::named(&cluster.nodes[0].status()?, "voter");
        voters.sort_by_key(|voter| *voter != webhook.last_sender);

        let (killed, survivors): (Vec<_>, Vec<_>) =
            (0..4).partition(|node| voters[..2].contains(&cluster.nodes[*node].name));
        killed.iter().try_for_each(|node| cluster.nodes[*node].kill9())?;

        webhook.wait_for("began (cluster)/quorum/")?;
        let expected = ["quorum", "ready", "routes", "voters", "voters"];
        survivors.iter().try_for_each(|node| lists(&cluster, *node, &expected))?;
        Ok(killed)
    });
    step("the healed cluster lists nothing, and every problem has ended once", || {
        killed.iter().try_for_each(|node| cluster.restart(*node))?;
        cluster.settle()?;
        kubectl.becomes("delete ingress shop --ignore-not-found", &[], LIMIT)?;
        (0..4).try_for_each(|node| lists(&cluster, node, &[]))?;

        for began in webhook.events.clone().iter().filter(|event| !event.contains("disk space")) {
            webhook.wait_for(&began.replacen("began", "ended", 1))?;
        }

        ensure!(webhook.events.iter().all(|event| webhook.count(event) == 1), "{:#?}", webhook.events);
        ensure!(cluster.nodes.iter().all(|node| !node.log().contains(TOKEN)), "a log contains the URL");
        Ok(())
    });
}
