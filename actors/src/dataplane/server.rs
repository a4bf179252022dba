//! Serves the data plane's control socket: updates from the control process and requests from CLI commands.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use dataplane::state::DataPlaneState;
use dataplane::{build, persist};
use ingress::Observer;
use ipnet::IpNet;
use net_cluster::NodeId;
use net_pod::dataplane::socket::{CommandReceiver, ReportSender, Server as Connection};
use net_pod::dataplane::wire::{NetworkView, ObjectRef, TrafficFailures};
use net_pod::dataplane::{DataplaneCommand, DataplaneListener, LinkError, ObjectKind, Report};
use net_pod::overlay::PathState;
use net_pod::pod::References;
use supervisor::ActorSystem;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use crate::dns::Dns;

/// Maximum concurrent connections: one control process plus CLI commands.
const CONNECTIONS_LIMIT: usize = 16;

/// Responses queued for a slow client. A client sends one request at a time.
const RESPONSE_QUEUE: usize = 4;

/// How the process should stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopMode {
    /// Another data plane takes over, so the kernel state stays.
    Replaced,
    /// The node no longer runs pods, so the kernel state is removed.
    Removed,
}

/// A full sync that is in progress. When it ends, objects of its kinds that it did not list are removed.
struct FullSync {
    kinds: Vec<ObjectKind>,
    listed: BTreeSet<ObjectRef>,
}

impl FullSync {
    fn of(kinds: Vec<ObjectKind>) -> Self {
        Self { kinds, listed: BTreeSet::new() }
    }
}

/// The control socket server.
pub(super) struct Server {
    pub(super) state: Arc<DataPlaneState>,
    pub(super) data_dir: PathBuf,
    pub(super) dns: Arc<Dns>,
    pub(super) requests: Arc<Observer>,
    /// Weak, because the tree owns this server.
    pub(super) tree: Weak<ActorSystem>,
    pub(super) end: watch::Sender<Option<StopMode>>,
}

impl Server {
    /// Accepts connections until the listener fails.
    pub(super) async fn run(self: Arc<Self>, listener: Arc<DataplaneListener>) {
        let mut connections = JoinSet::new();
        loop {
            while connections.len() >= CONNECTIONS_LIMIT {
                connections.join_next().await;
            }

            match listener.accept().await {
                Ok(connection) => drop(connections.spawn(self.clone().serve(connection))),
                Err(error) => {
                    warn!(%error, "the data plane's control socket failed");
                    return;
                }
            }

            while connections.try_join_next().is_some() {}
        }
    }

    async fn serve(self: Arc<Self>, connection: Connection) {
        if let Err(error) = self.exchange(connection).await {
            debug!(%error, "a control connection failed");
        }
    }

    async fn exchange(&self, connection: Connection) -> Result<(), LinkError> {
        let (commands, reports) = connection.handshake(build()).await?;
        let (responses, response_queue) = mpsc::channel(RESPONSE_QUEUE);
        // Set once the client turns out to be a control process, and not a CLI command.
        let is_control = watch::Sender::new(false);

        tokio::select! {
            result = self.receive(commands, &responses, &is_control) => result,
            result = report(reports, response_queue, is_control.subscribe(), &self.state) => result,
        }
    }

    /// Carries out one client's commands until it disconnects, and queues the responses.
    async fn receive(
        &self,
        mut commands: CommandReceiver,
        responses: &mpsc::Sender<Report>,
        is_control: &watch::Sender<bool>,
    ) -> Result<(), LinkError> {
        let mut full_sync = None;
        // The guard that counts this control process as connected.
        let mut feeding = None;
        let state = &self.state;

        while let Some(command) = commands.next().await? {
            match command {
                DataplaneCommand::Hello { .. } => {}
                DataplaneCommand::Node(node) => {
                    if feeding.is_none() {
                        info!("a control process connected");
                        feeding = Some(state.feeding());
                    }
                    is_control.send_replace(true);
                    state.set_node(node);
                }
                DataplaneCommand::Peers(peers) => state.set_peers(peers),
                DataplaneCommand::SomePeers(peers) => state.amend_peers(peers),
                DataplaneCommand::Begin => full_sync = Some(FullSync::of(ObjectKind::SERVED.to_vec())),
                DataplaneCommand::BeginOf(kinds) => full_sync = Some(FullSync::of(kinds)),
                DataplaneCommand::Object { object, json } => {
                    if let Some(sync) = &mut full_sync {
                        sync.listed.insert(object.clone());
                    }
                    state.set_object(object, json);
                }
                DataplaneCommand::Synced => {
                    if let Some(sync) = full_sync.take() {
                        state.retain(&sync.kinds, &sync.listed);
                    }
                }
                // The receiver lives as long as this connection.
                DataplaneCommand::Observe => drop(responses.send(Report::Status(state.status())).await),
                DataplaneCommand::ObserveRoutes => {
                    let paths = state.router.lock().upgrade().map(|router| router.paths()).unwrap_or_default();
                    drop(responses.send(Report::Routes(paths.into_iter().collect())).await);
                }
                DataplaneCommand::ObserveNetwork => drop(responses.send(Report::Network(self.network_view())).await),
                DataplaneCommand::AwaitPolicies => {
                    let mut enforced = state.policies_enforced.subscribe();
                    tokio::select! {
                        _ = enforced.wait_for(|enforced| *enforced) => {}
                        // The client sends nothing while it waits, so it has disconnected.
                        _ = commands.next() => return Ok(()),
                    }
                    drop(responses.send(Report::Done).await);
                }
                DataplaneCommand::Fitness(fitness) => _ = state.control_fitness.send_replace(fitness),
                DataplaneCommand::LocalPods(pods) => state.set_local_pods(pods),
                DataplaneCommand::ListReferences(ranges) => {
                    drop(responses.send(Report::References(self.references(ranges).await)).await);
                }
                DataplaneCommand::Fences(fences) => {
                    state.fences.set(fences);
                    drop(responses.send(Report::Done).await);
                }
                DataplaneCommand::ObserveTraffic => {
                    let dns_upstreams = self.dns.failing_upstreams().await;
                    let failures = TrafficFailures { dns_upstreams, routes: self.requests.failing_objects() };
                    drop(responses.send(Report::Traffic(failures)).await);
                }
                DataplaneCommand::ObserveActors => {
                    let Some(tree) = self.tree.upgrade() else { return Ok(()) };
                    let json = serde_json::to_vec(&tree.observe().await).unwrap_or_default();
                    drop(responses.send(Report::Actors(json)).await);
                }
                DataplaneCommand::Stop { remove } => {
                    info!(remove, "stop requested");
                    drop(responses.send(Report::Stopping).await);
                    self.end.send_replace(Some(if remove { StopMode::Removed } else { StopMode::Replaced }));
                }
            }
        }
        Ok(())
    }

    fn network_view(&self) -> NetworkView {
        let announced = self.state.announced.lock().list();
        let paths = self.state.paths.borrow();
        let dead = paths.iter().filter(|(_, state)| **state == PathState::Dead);

        NetworkView { unreachable: dead.map(|(id, _)| *id).collect(), announced }
    }

    /// Returns what this data plane takes the addresses in `ranges` for. Returns `None` if the kernel's rules do not
    /// follow the state yet, or if the saved state cannot be read.
    async fn references(&self, ranges: Vec<IpNet>) -> Option<References> {
        if !self.state.is_applied() {
            return None;
        }

        let state = self.state.clone();
        let data_dir = self.data_dir.clone();
        let listed = tokio::task::spawn_blocking(move || persist::list_references(&state, &data_dir, &ranges)).await;

        listed.ok()?.inspect_err(|error| warn!(%error, "cannot read the saved state")).ok()
    }
}

/// Sends responses, and sends path, fitness and port updates to a control process.
async fn report(
    mut reports: ReportSender,
    mut responses: mpsc::Receiver<Report>,
    mut is_control: watch::Receiver<bool>,
    state: &DataPlaneState,
) -> Result<(), LinkError> {
    let mut paths = state.paths.subscribe();
    let mut ports = state.ports.subscribe();
    let mut fitness = state.fitness.subscribe();

    loop {
        let message = tokio::select! {
            Some(response) = responses.recv() => response,
            // The senders live as long as this connection.
            Ok(()) = is_control.changed() => {
                // A new control process needs the current values, even if they have not changed since it connected.
                if !ports.borrow().is_empty() {
                    ports.mark_changed();
                }
                fitness.mark_changed();
                paths_report(&mut paths)
            }
            Ok(()) = fitness.changed(), if *is_control.borrow() => {
                let mut unfit = fitness.borrow_and_update().reports.clone();
                unfit.retain(|_, fitness| !fitness.is_fit());
                Report::Fitness(unfit)
            }
            Ok(()) = paths.changed(), if *is_control.borrow() => paths_report(&mut paths),
            Ok(()) = ports.changed(), if *is_control.borrow() => Report::Ports(ports.borrow_and_update().clone()),
            else => return Ok(()),
        };
        reports.send(message).await?;
    }
}

fn paths_report(paths: &mut watch::Receiver<BTreeMap<NodeId, PathState>>) -> Report {
    let states = paths.borrow_and_update();
    let resolved = states.iter().filter(|(_, state)| **state != PathState::Unknown);
    Report::Paths(resolved.map(|(id, state)| (*id, *state == PathState::Alive)).collect())
}
