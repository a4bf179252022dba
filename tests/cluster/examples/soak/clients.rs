//! Sends the requests of one node's clients.
//!
//! A client is a thread that enters a pod's network namespace. That costs much less CPU than a process in the pod, and
//! its results are available without a quorum.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::verdict::{App, Attempt, Target};
use cluster::{Access, Connection, Sandbox, uptime};
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};

use crate::apps::{EVERYWHERE, marker};
use crate::outside::{UPSTREAM, ZONE};

/// The timeout of each step of a request. libc resolvers wait as long.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum interval between searches for a pod that is not running.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

const API_SERVICE: Ipv4Addr = Ipv4Addr::new(10, 43, 0, 1);
const DNS_SERVICE: Ipv4Addr = Ipv4Addr::new(10, 43, 0, 10);

/// What the clients on one node share.
pub(crate) struct NodeClients {
    node: String,
    node_namespace: PathBuf,
    access: Access,
    cluster_ips: BTreeMap<App, Ipv4Addr>,
    own_pod: Mutex<PodProcess>,
    pod_with_token: Mutex<PodProcess>,
}

impl NodeClients {
    pub(crate) fn new(sandbox: &Sandbox, node: &str, cluster_ips: BTreeMap<App, Ipv4Addr>) -> Result<Self> {
        let pod =
            |app: &str| Mutex::new(PodProcess { marker: marker(app, node), dir: None, next_search: Instant::now() });

        Ok(Self {
            node: node.to_owned(),
            node_namespace: Path::new("/run/netns").join(sandbox.namespace(node)),
            access: sandbox.access(node)?,
            cluster_ips,
            own_pod: pod(EVERYWHERE),
            pod_with_token: pod(&format!("large-{node}")),
        })
    }

    /// Sends one request.
    pub(crate) fn attempt(&self, target: &Target) -> Attempt {
        let pod = if *target == Target::Token { &self.pod_with_token } else { &self.own_pod };
        let Some(process) = pod.lock().unwrap_or_else(PoisonError::into_inner).find() else {
            return Attempt::NotRunning;
        };

        let result = in_namespace(&process.join("ns/net"), || match target {
            Target::Api => self.write(),
            Target::Token => self.review_token(&process),
            Target::ClusterDns => resolve("kubernetes.default.svc.cluster.local", API_SERVICE),
            Target::UpstreamDns => resolve(&format!("www.{ZONE}"), UPSTREAM),
            Target::Service(app) => fetch(self.cluster_ips[app].into(), app),
            Target::Ingress(app) => fetch(self.node_address()?, app),
        });
        result.unwrap_or_else(|error| Attempt::Failed(format!("{error:#}")))
    }

    fn write(&self) -> Result<Attempt> {
        let object = json!({ "metadata": { "name": self.node }, "data": { "at": uptime()?.to_string() } });
        self.call_api("PUT", &format!("/api/v1/namespaces/default/configmaps/{}", self.node), &object)?;
        Ok(Attempt::Succeeded)
    }

    fn review_token(&self, process: &Path) -> Result<Attempt> {
        let token = fs::read_to_string(process.join("root/var/run/secrets/kubernetes.io/serviceaccount/token"))?;
        let review = json!({ "spec": { "token": token } });

        let review = self.call_api("POST", "/apis/authentication.k8s.io/v1/tokenreviews", &review)?;
        ensure!(review["status"]["authenticated"] == true, "rejected: {}", review["status"]);
        Ok(Attempt::Succeeded)
    }

    fn call_api(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let mut connection = Connection::open(&self.access, (API_SERVICE, 443).into(), TIMEOUT)?;
        let response = connection.request(method, path, "application/json", body.to_string().as_bytes())?;
        ensure!(response.code < 300, "{} {}", response.code, response.json()["message"]);
        Ok(response.json())
    }

    /// Returns the node's current address, which faults change. Connecting a UDP socket sends nothing.
    fn node_address(&self) -> Result<IpAddr> {
        in_namespace(&self.node_namespace, || {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            socket.connect((UPSTREAM, 53))?;
            Ok(socket.local_addr()?.ip())
        })
    }
}

/// The server process of a pod.
struct PodProcess {
    marker: String,
    dir: Option<PathBuf>,
    next_search: Instant,
}

impl PodProcess {
    /// Returns the process's directory in `/proc`, if it is running.
    fn find(&mut self) -> Option<PathBuf> {
        let suffix = format!("\0{}\0", self.marker);
        let is_server =
            |dir: &PathBuf| fs::read(dir.join("cmdline")).is_ok_and(|line| line.ends_with(suffix.as_bytes()));

        self.dir = self.dir.take().filter(is_server);
        if self.dir.is_none() && Instant::now() >= self.next_search {
            self.dir = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path()).find(is_server);
            self.next_search = Instant::now() + SEARCH_INTERVAL;
        }
        self.dir.clone()
    }
}

/// Leaves the namespace afterwards, because a thread in it would keep a dead pod's interface alive.
fn in_namespace<T>(namespace: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let original = File::open("/proc/thread-self/ns/net")?;
    setns(File::open(namespace)?, CloneFlags::CLONE_NEWNET)?;

    let result = work();
    setns(original, CloneFlags::CLONE_NEWNET)?;
    result
}

fn fetch(address: IpAddr, app: &App) -> Result<Attempt> {
    let mut stream = TcpStream::connect_timeout(&(address, 80).into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET / HTTP/1.0\r\nHost: {}.test\r\n\r\n", app.name).as_bytes())?;

    let mut response = String::new();
    stream.read_to_string(&mut response).with_context(|| format!("after {} bytes", response.len()))?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{}", head.lines().next().unwrap_or_default());

    let (names, padding) = body.split_once('\n').context("no body")?;
    let (responder, pod) = names.split_once(' ').context("no names in the body")?;
    if responder != app.name {
        return Ok(Attempt::WrongPod(pod.to_owned()));
    }

    ensure!(padding.len() == app.padding, "received {} of {} bytes", padding.len(), app.padding);
    Ok(Attempt::Succeeded)
}

fn resolve(name: &str, expected: Ipv4Addr) -> Result<Attempt> {
    // A recursive query for one A record.
    let mut query = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(label.len().try_into()?);
        query.extend(label.as_bytes());
    }
    query.extend([0, 0, 1, 0, 1]);

    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect((DNS_SERVICE, 53))?;
    socket.send(&query)?;

    let mut response = [0; 512];
    let length = socket.recv(&mut response)?;
    ensure!(response[..length].ends_with(&expected.octets()), "no address, response code {}", response[3] & 0xf);
    Ok(Attempt::Succeeded)
}
