//! Triggers a Node status update whenever the Node object or anything that it reports changes.

use std::sync::Arc;

use api_client::Informer;
use kubelet_core::node::RuntimeOutage;
use supervisor::Handle;
use tokio::sync::watch;

use crate::network::Network;
use crate::node::host_checks::CheckState;
use crate::node::host_monitor::PressureTimes;

/// The actor that watches the sources of the Node status.
#[derive(Clone)]
pub(crate) struct StatusTriggers {
    pub(crate) node_status: Handle<()>,
    /// Watches this node's Node object.
    pub(crate) informer: Informer,
    pub(crate) network: watch::Receiver<Option<Arc<dyn Network>>>,
    pub(crate) runtime_outage: watch::Receiver<Option<RuntimeOutage>>,
    pub(crate) host_checks: watch::Receiver<Option<CheckState>>,
    pub(crate) devices: watch::Receiver<()>,
    pub(crate) volumes: watch::Receiver<()>,
    pub(crate) shutting_down: watch::Receiver<bool>,
    pub(crate) pressure: watch::Receiver<PressureTimes>,
}

impl StatusTriggers {
    pub(crate) async fn run(self) {
        tokio::join!(
            self.await_informer(),
            self.follow_informer(),
            self.follow(&self.network),
            self.follow(&self.runtime_outage),
            self.follow(&self.host_checks),
            self.follow(&self.devices),
            self.follow(&self.volumes),
            self.follow(&self.shutting_down),
            self.follow(&self.pressure),
        );
    }

    async fn await_informer(&self) {
        self.informer.wait_synced().await;
        self.node_status.refresh(());
    }

    async fn follow_informer(&self) {
        let mut changes = self.informer.changes();
        loop {
            changes.next().await;
            self.node_status.refresh(());
        }
    }

    async fn follow<T>(&self, source: &watch::Receiver<T>) {
        let mut changes = source.clone();
        while changes.changed().await.is_ok() {
            self.node_status.refresh(());
        }
    }
}
