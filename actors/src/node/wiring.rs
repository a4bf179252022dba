//! Creates the handles that connect the actors. `tree.rs` gives each actor the ones that it needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_view::cluster_state::ClusterReader;
use cluster_view::snapshot::SnapshotSources;
use container_runtime::ContainerRuntime;
use diagnosis::applications::{ApplicationState, Applications};
use health::{HealthList, Scanner};
use ingress_core::gateway::GatewayEvaluator;
use kubelet::pull_records::PullRecords;
use monitoring::history::{self, LocalHistory};
use monitoring::metrics;
use net_cluster::duplicate::Duplicate;
use net_cluster::seal::SealKey;
use net_cluster::{Endpoint, Gossip, NodeId};
use node_base::audit::{Auditor, CallAuditor};
use node_base::data_dir::learned;
use node_base::handles::counters::Counts;
use node_base::handles::feed::Feed;
use node_base::handles::local_volumes::LocalVolumes;
use node_base::handles::pod_streams::LocalStreams;
use node_base::handles::problems::Problems;
use node_base::handles::{
    ClusterKey, LocalApi, LocalNode, Members, MetricHistory, PodPaths, Published, PublishedRoutes, Reader,
    RequestedCertificates, RouteProblems, Serving, Store,
};
use pki::certificate::Certificates;
use supervisor::Mailbox;
use tokio::sync::Notify;
use tokio::sync::watch::Sender;
use volume_manager::lease::{LeaseClient, LeaseTable};
use volume_manager::removal::VolumeRemover;
use volume_manager::{InventoryReader, SurveyClient};

use crate::api;
use crate::api::listener::ApiPort;
use crate::boot::Booted;
use crate::kubelet::streams::NodeStreams;
use crate::store::lifecycle::Lifecycle;

/// A struct literal in which a field without a value is cloned from the [`Wiring`]. For example,
/// `wire!(wiring, Actor { store, limit: 1 })` is `Actor { store: wiring.store.clone(), limit: 1 }`.
macro_rules! wire {
    (@value $wiring:ident, $field:ident) => { $wiring.$field.clone() };
    (@value $wiring:ident, $field:ident, $value:expr) => { $value };
    ($wiring:ident, $($type:ident)::+ { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        $($type)::+ { $($field: wire!(@value $wiring, $field $(, $value)?)),* }
    };
}
pub(super) use wire;

/// All handles of one node. It exists only while the node starts, and no actor receives it.
pub(super) struct Wiring {
    pub(super) node: LocalNode,
    pub(super) store: Store,
    pub(super) store_lifecycle: Mailbox<Lifecycle>,
    pub(super) endpoint: Endpoint,
    pub(super) gossip: Arc<Gossip>,
    pub(super) port: Arc<ApiPort>,
    pub(super) problems: Arc<Problems>,
    application_state: Arc<ApplicationState>,
    pub(super) counts: Arc<Counts>,
    pub(super) runtime: Option<Arc<dyn ContainerRuntime>>,
    pub(super) pulled: Arc<PullRecords>,
    pub(super) streams: Arc<LocalStreams>,
    pub(super) volumes: Arc<LocalVolumes>,
    pub(super) lease_table: Arc<LeaseTable>,
    pub(super) metric_history: MetricHistory,
    /// Notified whenever a data plane is running.
    pub(super) dataplane_started: Arc<Notify>,

    // The published values. Each sender goes to one actor.
    pub(super) members: Members,
    pub(super) feed_sender: Sender<Option<Arc<Feed>>>,
    pub(super) api: LocalApi,
    pub(super) api_sender: Sender<Option<Serving>>,
    pub(super) cluster_key: ClusterKey,
    pub(super) cluster_key_sender: Sender<Option<SealKey>>,
    pub(super) paths: PodPaths,
    pub(super) paths_sender: Sender<Option<BTreeMap<NodeId, bool>>>,
    pub(super) routes: PublishedRoutes,
    pub(super) routes_sender: Sender<Option<Arc<Published>>>,
    pub(super) route_problems_sender: Sender<RouteProblems>,
    /// A voter's evaluation of Gateways and their routes.
    pub(super) gateway_evaluator_sender: Sender<GatewayEvaluator>,
    /// The requested ACME certificates, as computed by a voter.
    pub(super) requested_certificates_sender: Sender<Arc<RequestedCertificates>>,
    pub(super) duplicate_sender: Sender<Option<Duplicate>>,
    /// Notified when a volume task that this node started as the leader has ended.
    pub(super) task_ended_sender: Sender<()>,
}

impl Wiring {
    pub(super) fn new(booted: Booted, port: ApiPort) -> Self {
        let Booted { node, store, store_lifecycle, endpoint, peers, feed, cluster_key, runtime, pulled } = booted;

        let saved_records: Vec<String> = learned::load(&node.data_dir, learned::GOSSIP);
        let gossip = Gossip::new(node.identity.clone(), peers.clone(), &saved_records);
        let streams = Arc::new(LocalStreams::new(runtime.clone(), node.config.data_dir.join("logs/pods")));
        let lease_table = Arc::new(LeaseTable::of_node(&node.config));

        let feed_sender = Sender::new(feed);
        let api_sender = Sender::new(None);
        let cluster_key_sender = Sender::new(cluster_key);
        let paths_sender = Sender::new(None);
        let routes_sender = Sender::new(None);
        let members = Members { local_id: node.id(), peers, feed: Reader::of(&feed_sender), liveness: Arc::default() };

        Self {
            node,
            store,
            store_lifecycle,
            endpoint,
            gossip,
            port: Arc::new(port),
            problems: Arc::default(),
            application_state: Arc::default(),
            counts: Arc::default(),
            runtime,
            pulled,
            streams,
            volumes: Arc::default(),
            lease_table,
            metric_history: Arc::default(),
            dataplane_started: Arc::default(),
            members,
            feed_sender,
            api: Reader::of(&api_sender),
            api_sender,
            cluster_key: Reader::of(&cluster_key_sender),
            cluster_key_sender,
            paths: Reader::of(&paths_sender),
            paths_sender,
            routes: Reader::of(&routes_sender),
            routes_sender,
            route_problems_sender: Sender::default(),
            gateway_evaluator_sender: Sender::default(),
            requested_certificates_sender: Sender::default(),
            duplicate_sender: Sender::default(),
            task_ended_sender: Sender::default(),
        }
    }

    /// Returns a new API client with this node's identity.
    pub(super) fn client(&self) -> api_client::Api {
        crate::kubelet::api(&self.node, self.api.clone(), self.members.clone(), self.endpoint.clone())
    }

    pub(super) fn api_backends(&self) -> api::Backends {
        let history =
            wire!(self, history::Handles { store, members, endpoint, problems, local_history: self.local_history() });
        api::Backends { node_streams: self.node_streams(), history, images: self.images(), metrics: self.metrics() }
    }

    pub(super) fn applications(&self) -> Applications {
        wire!(
            self,
            Applications {
                store,
                members,
                endpoint,
                gossip,
                paths,
                problems,
                route_problems: Reader::of(&self.route_problems_sender),
                snapshot_sources: self.snapshot_sources(),
                state: self.application_state.clone()
            }
        )
    }

    pub(super) fn auditor(&self) -> Auditor {
        wire!(self, Auditor { node, api, cluster_key })
    }

    pub(super) fn call_auditor(&self) -> CallAuditor {
        CallAuditor { auditor: self.auditor(), members: self.members.clone() }
    }

    pub(super) fn certificates(&self) -> Certificates {
        wire!(self, Certificates { store, members, endpoint, cluster_key })
    }

    pub(super) fn cluster(&self) -> ClusterReader {
        wire!(self, ClusterReader { node, members, cluster_key, paths })
    }

    pub(super) fn gateway_evaluator(&self) -> Reader<GatewayEvaluator> {
        Reader::of(&self.gateway_evaluator_sender)
    }

    pub(super) fn health(&self) -> HealthList {
        wire!(self, HealthList { node, members, gossip, problems })
    }

    pub(super) fn health_scanner(&self) -> Scanner {
        wire!(
            self,
            Scanner {
                store,
                counts,
                health: self.health(),
                route_problems: Reader::of(&self.route_problems_sender),
                volumes: Arc::new(self.inventory())
            }
        )
    }

    pub(super) fn image_installer(&self) -> image_sharing::install::Installer {
        let records = Arc::new(crate::kubelet::images::KubeletRecords(self.pulled.clone()));
        image_sharing::install::Installer { handles: self.images(), runtime: self.runtime.clone(), records }
    }

    pub(super) fn images(&self) -> image_sharing::Handles {
        wire!(self, image_sharing::Handles { node, store, members, endpoint })
    }

    pub(super) fn inventory(&self) -> InventoryReader {
        wire!(self, InventoryReader { node, store, members, paths })
    }

    pub(super) fn lease_client(&self) -> LeaseClient {
        wire!(self, LeaseClient { store, members, endpoint })
    }

    pub(super) fn local_history(&self) -> LocalHistory {
        wire!(self, LocalHistory { node, members, streams, metric_history })
    }

    pub(super) fn metrics(&self) -> metrics::Handles {
        wire!(self, metrics::Handles { store, members, paths, counts, problems })
    }

    pub(super) fn node_streams(&self) -> NodeStreams {
        wire!(self, NodeStreams { node, members, endpoint, streams })
    }

    pub(super) fn snapshot_sources(&self) -> SnapshotSources {
        wire!(
            self,
            SnapshotSources { store, api, cluster: self.cluster(), gateway_evaluator: self.gateway_evaluator() }
        )
    }

    pub(super) fn surveys(&self) -> SurveyClient {
        wire!(self, SurveyClient { node, members, endpoint })
    }

    pub(super) fn volume_remover(&self) -> VolumeRemover {
        wire!(self, VolumeRemover { node, store, members, endpoint, volumes })
    }
}
