//! Serves the data plane's control socket: updates from the control process and requests from CLI commands.

use std::collections::BTreeSet;
use std::sync::Arc;

use net_cluster::NodeId;
use net_pod::dataplane::socket::{Orders, Reports, Server as Connection};
use net_pod::dataplane::wire::ObjectRef;
use net_pod::dataplane::{DataplaneListener, LinkError, ObjectKind, Order, Report};
use net_pod::overlay::PathState;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::{debug, info};

use super::build;
use crate::proxy::knowledge::Knowledge;

/// Maximum concurrent connections: one control process plus CLI commands.
const CONNECTIONS_LIMIT: usize = 16;

/// Responses queued for a slow client. A client sends one request at a time.
const ANSWERS_LIMIT: usize = 4;

/// How the process should stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Another data plane takes over, so the kernel state stays.
    Replaced,
    /// The node no longer runs pods, so the kernel state is removed.
    Removed,
}

/// The control socket server.
pub(super) struct Server {
    pub(super) knowledge: Arc<Knowledge>,
    pub(super) end: watch::Sender<Option<End>>,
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
        let (orders, reports) = connection.greet(build()).await?;
        let (answers, waiting) = mpsc::channel(ANSWERS_LIMIT);
        let (feeds, fed) = watch::channel(false);
        let (paths, ports) = (self.knowledge.paths.subscribe(), self.knowledge.ports.subscribe());
        tokio::select! {
            ended = self.hear(orders, &answers, &feeds) => ended,
            ended = report(reports, waiting, fed, paths, ports) => ended,
        }
    }

    async fn hear(
        &self,
        mut orders: Orders,
        answers: &mpsc::Sender<Report>,
        feeds: &watch::Sender<bool>,
    ) -> Result<(), LinkError> {
        // The objects seen during a full sync, and the guard that counts this control process.
        let (mut named, mut feeding) = (None::<(Vec<ObjectKind>, BTreeSet<ObjectRef>)>, None);
        let knowledge = &self.knowledge;
        while let Some(order) = orders.next().await? {
            match order {
                Order::Hello { .. } => {}
                Order::Node(node) => {
                    if feeding.is_none() {
                        info!("a control process connected");
                    }
                    feeding.get_or_insert_with(|| knowledge.feeding());
                    feeds.send_replace(true);
                    knowledge.set_node(node);
                }
                Order::Peers(peers) => knowledge.set_peers(peers),
                Order::SomePeers(peers) => knowledge.amend_peers(peers),
                Order::Begin => named = Some((ObjectKind::SERVED.to_vec(), BTreeSet::new())),
                Order::BeginOf(kinds) => named = Some((kinds, BTreeSet::new())),
                Order::Object { object, json } => {
                    if let Some((_, named)) = &mut named {
                        named.insert(object.clone());
                    }
                    knowledge.set_object(object, json);
                }
                Order::Synced => {
                    if let Some((kinds, named)) = named.take() {
                        knowledge.retain(&kinds, &named);
                    }
                }
                // The receiver lives as long as this connection.
                Order::Observe => drop(answers.send(Report::Status(knowledge.status())).await),
                Order::Stop { remove } => {
                    info!(remove, "stop requested");
                    drop(answers.send(Report::Stopping).await);
                    self.end.send_replace(Some(if remove { End::Removed } else { End::Replaced }));
                }
            }
        }
        Ok(())
    }
}

/// Sends responses, and sends path and port updates to a control process.
async fn report(
    mut reports: Reports,
    mut answers: mpsc::Receiver<Report>,
    mut feeds: watch::Receiver<bool>,
    mut paths: watch::Receiver<std::collections::BTreeMap<NodeId, PathState>>,
    mut ports: watch::Receiver<Vec<(u16, String)>>,
) -> Result<(), LinkError> {
    loop {
        let told = tokio::select! {
            Some(answer) = answers.recv() => answer,
            // The senders live as long as this connection.
            Ok(()) = feeds.changed() => {
                if !ports.borrow().is_empty() {
                    ports.mark_changed();
                }
                known(&mut paths)
            }
            Ok(()) = paths.changed(), if *feeds.borrow() => known(&mut paths),
            Ok(()) = ports.changed(), if *feeds.borrow() => Report::Ports(ports.borrow_and_update().clone()),
            else => return Ok(()),
        };
        reports.send(told).await?;
    }
}

fn known(paths: &mut watch::Receiver<std::collections::BTreeMap<NodeId, PathState>>) -> Report {
    let states = paths.borrow_and_update();
    let known = states.iter().filter(|(_, state)| **state != PathState::Unknown);
    Report::Paths(known.map(|(id, state)| (*id, *state == PathState::Alive)).collect())
}
