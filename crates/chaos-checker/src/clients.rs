//! Runs the clients, and polls the nodes' problems.
//!
//! A client is a task whose sockets are in a pod's network namespace. That costs much less CPU time than a process in
//! the pod, and its results are available without a quorum.

mod connections;
mod dns;
mod ejections;
mod requests;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kubeconfig_client::Server;
use parking_lot::Mutex;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::observations::{Attempt, Sample};
use crate::pods::{self, Pod};
use crate::recorder::Recorder;
use crate::setup::{Deployed, EVERYWHERE, MOVABLE, NAME};
use crate::{Backend, Client, Problem, Settings, Target};

/// The timeout of a request. libc resolvers wait as long.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between status requests to one node, and between searches for pods.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How many other nodes each node calls. It covers every pair of five nodes, and keeps the load linear beyond that.
const PEERS_MAX: usize = 4;

/// The node of the client outside the cluster.
const OUTSIDE: &str = "(outside)";

/// What all clients share.
pub(crate) struct Clients {
    pub(crate) settings: Settings,
    pub(crate) recorder: Recorder,
    pub(crate) deployed: Deployed,
    /// The problems from before the run. They neither explain an outage nor delay a recovery.
    pub(crate) old_problems: Mutex<Vec<Problem>>,
    pub(crate) pods: Mutex<Vec<Pod>>,
    pub(crate) node_addresses: Mutex<BTreeMap<String, Ipv4Addr>>,
}

impl Clients {
    /// Starts all tasks on the current runtime. They stop when the set is dropped.
    pub(crate) fn start(self: &Arc<Self>, server: Server) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        let clients = self.clone();
        tasks.spawn(async move { clients.recorder.send_heartbeats().await });
        tasks.spawn(self.clone().watch_pods());
        tasks.spawn(self.clone().watch_ejections(server));

        // An empty series shows that results are missing.
        let mut observations = self.recorder.observations.lock();
        for node in &self.settings.nodes {
            observations.statuses.insert(node.clone(), Vec::new());
            tasks.spawn(self.clone().watch_node(node.clone()));
        }
        for client in self.plan() {
            observations.attempts.insert(client.clone(), Vec::new());
            tasks.spawn(self.clone().run(client));
        }
        tasks
    }

    /// Returns the clients to run: on each node, one for each target, and one outside the cluster for each address.
    fn plan(&self) -> Vec<Client> {
        let nodes = &self.settings.nodes;
        let mut clients = Vec::new();

        for (index, node) in nodes.iter().enumerate() {
            let server = |distance: usize| Backend::On(nodes[(index + distance) % nodes.len()].clone());
            let mut targets = vec![
                Target::Api,
                Target::ClusterDns,
                Target::Volume,
                Target::Service(Backend::Everywhere),
                Target::Ingress(Backend::Everywhere),
                Target::Ingress(server(1)),
            ];
            targets.extend(self.settings.upstream_name.as_ref().map(|_| Target::UpstreamDns));

            for distance in 0..nodes.len().min(PEERS_MAX + 1) {
                let kinds = [Target::Service, Target::Download, Target::Talking, Target::Listening];
                targets.extend(kinds.map(|kind| kind(server(distance))));
            }
            clients.extend(targets.into_iter().map(|target| Client { node: node.clone(), target }));
        }

        let outside = |target| Client { node: OUTSIDE.into(), target };
        clients.extend(self.deployed.pool_address.map(|_| outside(Target::Pool)));
        clients.extend(self.deployed.api_address.map(|_| outside(Target::ApiAddress)));
        clients
    }

    /// Repeats a client's attempts until the checker removes the client.
    async fn run(self: Arc<Self>, client: Client) {
        let interval = Duration::from_secs(match client.target {
            // These time the shortest promises, or are the only client of their kind.
            Target::Pool | Target::ApiAddress | Target::Service(Backend::Everywhere) => 1,
            Target::Download(_) | Target::Volume => 4,
            _ => 2,
        });

        // Spread the requests, so that some are always in flight.
        let mut pause = interval.mul_f32(rand::random());
        while self.is_wanted(&client) {
            sleep(pause).await;

            let sent = self.recorder.now();
            self.attempt(&client, sent).await;
            pause = (sent + interval).saturating_sub(self.recorder.now());
        }
    }

    fn is_wanted(&self, client: &Client) -> bool {
        self.recorder.observations.lock().attempts.contains_key(client)
    }

    /// Makes one request, or holds one connection until it ends, and records the results.
    async fn attempt(&self, client: &Client, sent: Duration) {
        if client.target == Target::Pool {
            return self.recorder.record_attempt(client, sent, limited(self.call_pool()).await);
        }

        // The outside client of the API borrows the CA and the ConfigMap of any pod.
        let pod =
            if client.target.is_outside() { self.any_pod(EVERYWHERE) } else { self.pod(EVERYWHERE, &client.node) };
        let Some(pod) = pod else {
            return self.recorder.record_attempt(client, sent, Attempt::NotRunning);
        };

        if let Target::Talking(backend) | Target::Listening(backend) = &client.target {
            return self.hold_connection(client, backend, &pod).await;
        }

        let result = limited(self.request(&client.target, &pod)).await;
        // A result says nothing about the cluster if the client's own pod died meanwhile.
        self.recorder.record_attempt(client, sent, if pod.is_running() { result } else { Attempt::NotRunning });
    }

    /// Returns an application's running pod on a node.
    pub(crate) fn pod(&self, app: &str, node: &str) -> Option<Pod> {
        self.pods.lock().iter().find(|pod| pod.app == app && pod.node == node && pod.is_running()).cloned()
    }

    /// Returns one of an application's running pods.
    pub(crate) fn any_pod(&self, app: &str) -> Option<Pod> {
        self.settings.nodes.iter().find_map(|node| self.pod(app, node))
    }

    async fn watch_pods(self: Arc<Self>) {
        loop {
            let run = self.deployed.run.clone();
            let running = spawn_blocking(move || pods::scan(&run)).await.unwrap_or_default();
            let now = self.recorder.now();
            let known = std::mem::replace(&mut *self.pods.lock(), running.clone());

            for pod in running.into_iter().filter(|pod| !known.contains(pod)) {
                self.recorder.log(format_args!("{} started on {}", pod.app, pod.node));
                if pod.app == MOVABLE {
                    let start = Sample { sent: now, finished: now, value: pod.node };
                    self.recorder.observations.lock().movable_starts.push(start);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn watch_node(self: Arc<Self>, node: String) {
        loop {
            let clients = self.clone();
            let node = node.clone();
            if spawn_blocking(move || clients.poll_node(&node)).await.is_err() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn poll_node(&self, node: &str) {
        let cluster = &self.settings.cluster;
        if let Ok(address) = cluster.machine(node).and_then(|machine| pods::node_address(&machine.namespace)) {
            self.node_addresses.lock().insert(node.to_owned(), address.addr());
        }

        let sent = self.recorder.now();
        let mut status = cluster.problems(node);
        if let Some(problems) = &mut status {
            problems.retain(|problem| self.is_relevant(problem));
        }
        self.recorder.record_status(node, sent, status);
    }

    fn is_relevant(&self, problem: &Problem) -> bool {
        // The user's volumes and routes may need the user's action after a fault.
        let is_about_user_object =
            matches!(&*problem.check, "backups" | "volumes" | "lost writes" | "routes") && !problem.names(NAME);
        !is_about_user_object && !self.old_problems.lock().iter().any(|old| old.is_same(problem))
    }
}

/// Runs a request within [`TIMEOUT`]. An error or a timeout becomes a failed attempt.
async fn limited(request: impl Future<Output = io::Result<Attempt>>) -> Attempt {
    match timeout(TIMEOUT, request).await {
        Ok(Ok(attempt)) => attempt,
        Ok(Err(error)) => Attempt::Failed(error.to_string()),
        Err(_) => Attempt::Failed("timed out".into()),
    }
}

async fn connect(namespace: &Path, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = pods::in_namespace(namespace, TcpSocket::new_v4)?;

    // A socket that is still closing would keep a dead pod's interface alive.
    socket.set_zero_linger()?;
    socket.connect(address).await
}
