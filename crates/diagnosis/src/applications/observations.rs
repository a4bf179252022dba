//! Gathers the inputs of the verdicts that are not in the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use controllers::verdict::sockets::ClosedPorts;
use controllers::verdict::{HostFault, Observations, RouteFault};
use futures::future::join_all;
use membership_core::NodeId;
use net_cluster::gossip::Record;
use node_base::handles::problems::{Problem, Severity, VOLUME_FENCE};

use super::{Applications, listeners};

/// How long a node must be unreachable before its pods count as lost. It hides a brief drop.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// Caches the nodes' reports of closed ports.
#[derive(Default)]
pub(super) struct Observer {
    reports: BTreeMap<NodeId, Report>,
}

#[derive(Default)]
struct Report {
    /// The gossip record that `announced` was parsed from.
    record: Option<Arc<Record>>,
    /// The digest in the node's gossip record, or `None` if it has no closed port.
    announced: Option<u64>,
    /// The digest that was announced when `ports` was fetched.
    fetched: Option<u64>,
    ports: ClosedPorts,
}

impl Observer {
    /// Fetches the reports of closed ports that have changed, and combines them with the lost nodes and the known
    /// problems of hosts, volumes and routes.
    pub(super) async fn observe(&mut self, handles: &Applications) -> Observations {
        self.read_announcements(handles);
        let outdated = self.reports.iter_mut().filter(|(_, report)| report.fetched != report.announced);
        let fetches: Vec<_> = outdated.map(|(id, report)| report.fetch(handles, *id)).collect();
        join_all(fetches).await;

        let mut observations = Observations { lost_nodes: lost_nodes(handles), ..Observations::default() };

        let peers = handles.members.peers.load();
        for (id, report) in self.reports.iter().filter(|(_, report)| !report.ports.is_empty()) {
            observations.closed_ports.extend(peers.get(*id).map(|peer| (peer.name.clone(), report.ports.clone())));
        }

        for problem in handles.problems.listed.borrow().iter() {
            if problem.name == VOLUME_FENCE {
                observations.fenced_claims.entry(problem.node.clone()).or_default().insert(problem.subject.clone());
            } else if let Some(fault) = host_fault(problem) {
                observations.host_faults.entry(problem.node.clone()).or_default().insert(fault);
            }
        }

        for problem in &handles.route_problems.borrow().problems {
            for service in &problem.services {
                let service = ingress_core::Name { namespace: service.namespace.clone(), name: service.name.clone() };
                observations.route_faults.entry(service).or_default().push(RouteFault {
                    object: problem.object.clone(),
                    reason: problem.reason.clone(),
                    message: problem.message.clone(),
                });
            }
        }
        observations
    }

    /// Updates each member's announced digest from its gossip record.
    fn read_announcements(&mut self, handles: &Applications) {
        let records = handles.gossip.records().borrow().clone();
        self.reports.retain(|id, _| records.contains_key(id));

        for (id, record) in records.iter() {
            let report = self.reports.entry(*id).or_default();
            if report.record.as_ref().is_none_or(|parsed| !Arc::ptr_eq(parsed, record)) {
                report.record = Some(record.clone());
                report.announced = record.section(listeners::SECTION);
            }
        }
    }
}

impl Report {
    /// Updates `ports` to match the announced digest. Keeps the last report if the node does not respond, and the next
    /// round tries again.
    async fn fetch(&mut self, handles: &Applications, node: NodeId) {
        let ports = if self.announced.is_none() {
            Some(ClosedPorts::new())
        } else if node == handles.members.local_id {
            handles.state.listeners.closed_ports()
        } else if handles.members.liveness.unreachable_for(node).is_none() {
            handles.fetch_closed_ports(node).await
        } else {
            None
        };

        if let Some(ports) = ports {
            self.ports = ports;
            self.fetched = self.announced;
        }
    }
}

fn host_fault(problem: &Problem) -> Option<HostFault> {
    if problem.state != Severity::Fail {
        return None;
    }

    match problem.name.as_str() {
        "disk latency" => Some(HostFault::HungDisk),
        "forwarding" => Some(HostFault::BlockedForwarding),
        "paths" => Some(HostFault::BrokenOverlay),
        // A subject names one part, such as an Ingress port, of a data plane that responds.
        "dataplane" if problem.subject.is_empty() => Some(HostFault::BrokenOverlay),
        _ => None,
    }
}

fn lost_nodes(handles: &Applications) -> BTreeSet<String> {
    let members = &handles.members;
    let is_lost = |id: NodeId| {
        if id == members.local_id || members.liveness.unreachable_for(id).is_none_or(|time| time < LOST_AFTER) {
            return false;
        }

        // Pods keep serving while only the control process is down, as during an upgrade.
        let has_data_plane = handles.paths.borrow().as_ref().is_some_and(|paths| paths.get(&id) == Some(&true));
        !has_data_plane && handles.problems.expected_members.borrow().contains(&id)
    };

    members.peers.load().iter().filter(|peer| is_lost(peer.id)).map(|peer| peer.name.clone()).collect()
}
