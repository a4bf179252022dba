//! The node's side of [`volume_core::lease`], which stops a volume's pods before another node starts them (ADR 153).
//!
//! `table` holds the leases, stores their terms in `files`, and passes their deadlines to the watchdog process.
//! `renewal` extends them through `client`, whose calls `server` handles. `gate` keeps the kubelet from starting a pod
//! without one. `witness` is this node's part in the leases of other nodes.

mod client;
mod files;
mod gate;
mod messages;
pub mod renewal;
pub mod server;
mod table;
mod witness;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use container_runtime::watchdog;
use kubelet::node::node_info::SharedNodeInfo;
use kubelet::pods::pod_manager::PodManager;
use kubelet_core::resources::cgroup_parent;
use net_cluster::NodeId;
use supervisor::Error;
use tracing::{info, warn};
use volume_core::VolumeRef;
use volume_core::lease::Terms;

pub use self::client::LeaseClient;
pub use self::gate::Gate;
use self::messages::{LeaseRefs, Purpose};
pub use self::table::LeaseTable;
use crate::inventory::member_id;

/// The handle to the leases of this node's volumes.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Leases {
    pub table: Arc<LeaseTable>,
    pub client: LeaseClient,
    /// `None` if this node runs no pods.
    pub pods: Option<LocalPods>,
}

impl std::fmt::Debug for Leases {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Leases").finish_non_exhaustive()
    }
}

impl Leases {
    /// Returns once the terms are on disk, and the watchdog enforces them for all pods of the volume. Blocking.
    pub(crate) fn accept(&self, volume: &VolumeRef, terms: Terms) -> io::Result<()> {
        self.table.accept(volume, terms, self.cgroups(volume), watchdog::now()).map_err(io::Error::other)
    }

    /// Returns the cgroups of a volume's pods, by UID.
    pub(crate) fn cgroups(&self, volume: &VolumeRef) -> BTreeMap<String, PathBuf> {
        // The gate has registered every pod, except for those that have kept running since release 0.3.0.
        let mut cgroups = self.pods.as_ref().map(|pods| pods.cgroups(volume)).unwrap_or_default();
        cgroups.extend(self.table.users(&volume.handle));
        cgroups
    }

    /// Has the watchdog kill these pods, and keeps them from starting again. Blocking.
    pub(crate) fn evict(&self, pods: BTreeMap<String, PathBuf>) -> io::Result<()> {
        self.table.evict(pods).map_err(io::Error::other)
    }

    /// Lets a volume's pods run without a lease, until a voter next renews or ends it. `name` is a claim in
    /// `namespace`, or a PersistentVolume.
    ///
    /// # Errors
    /// Fails if the volume has no lease here, has one that is being renewed, or is known to be on another node.
    pub async fn unfence(&self, namespace: String, name: String) -> Result<(), Error> {
        let volume = self.table.blocking(move |table| table.unfence(&namespace, &name, watchdog::now())).await?;
        warn!(volume, "an operator lifted the fence; another node may write to its own copy of the volume");
        Ok(())
    }

    /// Lets the pods outlive this process, by ruling out a failover until it is back. It takes a few seconds at most,
    /// and must precede `actors::Node::stop`. A process that stops because of a fault must not call it.
    pub async fn suspend(&self) {
        let owners = self.table.witness.close();
        let (suspended, ()) = tokio::join!(self.try_suspend(), self.client.announce_stop(owners));

        if let Err(error) = suspended {
            warn!(%error, "cannot suspend volume failover; the pods stop unless mesh is back before their leases expire");
        }
    }

    async fn try_suspend(&self) -> Result<(), Error> {
        let leases = self.table.close();
        if leases.is_empty() {
            return Ok(());
        }

        match self.client.call_voters(Purpose::Suspend, &leases).await {
            Ok(rulings) => self.table.blocking(move |table| table.apply_suspension(&rulings)).await?,
            Err(error) => {
                self.obtain_pledges(self.table.expiring(watchdog::now())).await?;
                if !self.table.expiring(watchdog::now()).is_empty() {
                    return Err(error);
                }
            }
        }

        info!(volumes = leases.len(), "suspended volume failover until mesh is back");
        Ok(())
    }

    /// Makes the leases that a member witnesses independent of renewals, because the voters may stop after it.
    async fn on_witness_stopping(&self, witness: NodeId) -> Result<(), Error> {
        let is_witness = |name: &String| member_id(&self.client.members, name).is_ok_and(|id| id == witness);

        let mut leases = self.table.leases();
        leases.retain(|_, held| held.terms.witness.as_ref().is_some_and(is_witness));
        self.obtain_pledges(leases).await
    }

    async fn obtain_pledges(&self, leases: LeaseRefs) -> Result<(), Error> {
        let pledges = self.client.request_pledges(&leases).await;
        Ok(self.table.blocking(move |table| table.apply_pledges(&leases, &pledges)).await?)
    }

    /// Lets the watchdog exit after all pods were removed from this node.
    pub async fn forget_removed_pods(&self) {
        if let Err(error) = self.table.blocking(LeaseTable::maintain).await {
            warn!(%error, "cannot update the volume watchdog");
        }
    }
}

/// The parts of the kubelet that locate a claim's pods.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct LocalPods {
    pub pods: Arc<PodManager>,
    pub node_info: SharedNodeInfo,
}

impl LocalPods {
    /// Returns the cgroups of a volume's pods, by UID.
    fn cgroups(&self, volume: &VolumeRef) -> BTreeMap<String, PathBuf> {
        let node_info = self.node_info.get();

        let mut cgroups = BTreeMap::new();
        for pod in self.pods.running().iter().filter(|pod| pod.metadata().namespace() == volume.namespace) {
            if kubelet_core::volume::references(pod).claims.contains(&volume.claim) {
                cgroups.insert(pod.metadata().uid().to_owned(), cgroup_parent(&node_info.cgroup_root, pod));
            }
        }

        cgroups
    }
}
