//! Serves the data plane's control socket: updates from the control process and requests from CLI commands.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use ingress_proxy::Observer;
use ipnet::IpNet;
use net_cluster::NodeId;
use net_pod::dataplane::socket::{CommandReceiver, ReportSender, Server as Connection};
use net_pod::dataplane::wire::{ObjectRef, TrafficFailures};
use net_pod::dataplane::{DataplaneCommand, DataplaneListener, LinkError, ObjectKind, Report};
use net_pod::overlay::PathState;
use net_pod::pod::References;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use super::{build, persist};
use crate::dns::Dns;
use crate::proxy::state::DataPlaneState;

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

/// The control socket server.
pub(super) struct Server {
    pub(super) state: Arc<DataPlaneState>,
    pub(super) data_dir: PathBuf,
    pub(super) dns: Arc<Dns>,
    pub(super) requests: Arc<Observer>,
    pub(super) end: watch::Sender<Option<StopMode>>,
}

impl Server {
    /// Accepts connections until the listener fails.
    pub(super) async fn run(self: Arc<Self>, listener: DataplaneListener) -> LinkError {
        let mut connections = JoinSet::new();
        loop {
            while connections.len() >= CONNECTIONS_LIMIT {
                connections.join_next().await;
            }
            match listener.accept().await {
                Ok(connection) => drop(connections.spawn(self.clone().serve(connection))),
                Err(error) => return error,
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
        let (orders, reports) = connection.handshake(build()).await?;
        let (responses, waiting) = mpsc::channel(RESPONSE_QUEUE);
        let (feeds, fed) = watch::channel(false);
        let (paths, ports) = (self.state.paths.subscribe(), self.state.ports.subscribe());
        tokio::select! {
            result = self.receive(orders, &responses, &feeds) => result,
            result = report(reports, waiting, fed, paths, ports) => result,
        }
    }

    async fn receive(
        &self,
        mut orders: CommandReceiver,
        responses: &mpsc::Sender<Report>,
        feeds: &watch::Sender<bool>,
    ) -> Result<(), LinkError> {
        // The objects seen during a full sync, and the guard that counts this control process.
        let (mut named, mut feeding) = (None::<(Vec<ObjectKind>, BTreeSet<ObjectRef>)>, None);
        let state = &self.state;
        while let Some(order) = orders.next().await? {
            match order {
                DataplaneCommand::Hello { .. } => {}
                DataplaneCommand::Node(node) => {
                    if feeding.is_none() {
                        info!("a control process connected");
                    }
                    feeding.get_or_insert_with(|| state.feeding());
                    feeds.send_replace(true);
                    state.set_node(node);
                }
                DataplaneCommand::Peers(peers) => state.set_peers(peers),
                DataplaneCommand::SomePeers(peers) => state.amend_peers(peers),
                DataplaneCommand::Begin => named = Some((ObjectKind::SERVED.to_vec(), BTreeSet::new())),
                DataplaneCommand::BeginOf(kinds) => named = Some((kinds, BTreeSet::new())),
                DataplaneCommand::Object { object, json } => {
                    if let Some((_, named)) = &mut named {
                        named.insert(object.clone());
                    }
                    state.set_object(object, json);
                }
                DataplaneCommand::Synced => {
                    if let Some((kinds, named)) = named.take() {
                        state.retain(&kinds, &named);
                    }
                }
                // The receiver lives as long as this connection.
                DataplaneCommand::Observe => drop(responses.send(Report::Status(state.status())).await),
                DataplaneCommand::ObserveRoutes => {
                    let paths = state.router.lock().upgrade().map(|router| router.paths()).unwrap_or_default();
                    drop(responses.send(Report::Routes(paths.into_iter().collect())).await);
                }
                DataplaneCommand::AwaitPolicies => {
                    let mut enforced = state.policies_enforced.subscribe();
                    tokio::select! {
                        _ = enforced.wait_for(|enforced| *enforced) => {}
                        // The client sends nothing while it waits, so it has disconnected.
                        _ = orders.next() => return Ok(()),
                    }
                    drop(responses.send(Report::Done).await);
                }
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
                DataplaneCommand::Stop { remove } => {
                    info!(remove, "stop requested");
                    drop(responses.send(Report::Stopping).await);
                    self.end.send_replace(Some(if remove { StopMode::Removed } else { StopMode::Replaced }));
                }
            }
        }
        Ok(())
    }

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

/// Sends responses, and sends path and port updates to a control process.
async fn report(
    mut reports: ReportSender,
    mut responses: mpsc::Receiver<Report>,
    mut feeds: watch::Receiver<bool>,
    mut paths: watch::Receiver<std::collections::BTreeMap<NodeId, PathState>>,
    mut ports: watch::Receiver<Vec<(u16, String)>>,
) -> Result<(), LinkError> {
    loop {
        let message = tokio::select! {
            Some(response) = responses.recv() => response,
            // The senders live as long as this connection.
            Ok(()) = feeds.changed() => {
                if !ports.borrow().is_empty() {
                    ports.mark_changed();
                }
                paths_report(&mut paths)
            }
            Ok(()) = paths.changed(), if *feeds.borrow() => paths_report(&mut paths),
            Ok(()) = ports.changed(), if *feeds.borrow() => Report::Ports(ports.borrow_and_update().clone()),
            else => return Ok(()),
        };
        reports.send(message).await?;
    }
}

fn paths_report(paths: &mut watch::Receiver<std::collections::BTreeMap<NodeId, PathState>>) -> Report {
    let states = paths.borrow_and_update();
    let resolved = states.iter().filter(|(_, state)| **state != PathState::Unknown);
    Report::Paths(resolved.map(|(id, state)| (*id, *state == PathState::Alive)).collect())
}
