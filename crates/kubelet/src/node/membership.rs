//! Applies this node's membership and the cluster-wide settings. Opens the pod network once its CIDRs are known, and
//! adds CIDRs that appear later.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use kubelet_core::{Config, config};
use net_pod::pod::{AddressHistory, Congestion, PodNetwork, PodNetworkConfig, pod_mtu};
use supervisor::Handle;
use tokio::sync::{Mutex, watch};
use tracing::{info, warn};

use super::node_info::SharedNodeInfo;
use super::node_status::Registration;
use crate::context::Membership;
use crate::events::Recorder;
use crate::network::{Network, NetworkError, error_chain};
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_queue::PodQueue;
use crate::pods::reboot;

/// The retry delay after the pod network fails to open.
const NETWORK_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The actor that follows the membership.
#[derive(Clone)]
pub(crate) struct MembershipFollower {
    pub(crate) name: String,
    pub(crate) membership: watch::Receiver<Option<Arc<Membership>>>,
    pub(crate) node_info: SharedNodeInfo,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) queue: PodQueue,
    pub(crate) recorder: Recorder,
    pub(crate) node_status: Handle<()>,
    pub(crate) registration_sender: watch::Sender<Option<Registration>>,
    pub(crate) network_sender: watch::Sender<Option<Arc<dyn Network>>>,
    pub(crate) network_error_sender: watch::Sender<Option<String>>,
    /// False on a simulated node, which is given its network.
    pub(crate) uses_host_network: bool,
    /// Applies where the cluster's ConfigMap sets nothing.
    pub(crate) default_config: Config,
    pub(crate) state_dir: PathBuf,
    pub(crate) address_history: AddressHistory,
    /// Survives a restart of the actor, because two instances of the network could assign the same address.
    pub(crate) open_network: Arc<Mutex<Option<OpenNetwork>>>,
}

/// The host's pod network and the CIDRs that it has.
pub(crate) struct OpenNetwork {
    network: PodNetwork,
    ranges: Vec<IpNet>,
}

impl MembershipFollower {
    /// Runs until the membership's sender is dropped.
    pub(crate) async fn run(self) {
        let mut changes = self.membership.clone();
        let mut open = self.open_network.lock().await;

        loop {
            let membership = changes.borrow_and_update().clone();
            if let Some(membership) = membership {
                self.apply(&membership, &mut open).await;
            }

            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = guard_routes(open.as_ref()) => {}
            }
        }
    }

    /// Applies a change of the membership: updates the settings, opens the pod network for the node's pod CIDRs, and
    /// publishes the registration. `open` holds the network between calls.
    async fn apply(&self, membership: &Membership, open: &mut Option<OpenNetwork>) {
        self.apply_cluster_settings(membership);
        reboot::estimate_allocatable(&self.node_info);

        // The Node must exist to report that the network cannot be opened.
        if open.is_none() {
            self.registration_sender.send_replace(Some(membership.registration.clone()));
        }

        let ranges = &membership.registration.pod_ranges;
        let has_ranges = open.as_ref().is_some_and(|open| open.ranges == *ranges);
        if self.uses_host_network && !has_ranges {
            let network = self.open_with_retries(open.as_ref(), ranges).await;
            *open = Some(OpenNetwork { network, ranges: ranges.clone() });
        }
        if let Some(open) = open {
            self.set_congestion(&open.network);
        }

        // A new CIDR appears in the Node only now, so that every pod created afterwards gets an address from it.
        self.registration_sender.send_replace(Some(membership.registration.clone()));
        self.node_status.refresh(());
    }

    /// Copies the cluster's DNS settings, the kubelet configuration and this node's addresses into the shared node
    /// info.
    fn apply_cluster_settings(&self, membership: &Membership) {
        let text = membership.kubelet_config.as_deref().unwrap_or_default();
        let (config, errors) = Config::read_with_defaults(text, self.default_config.clone());

        let mut shared = self.node_info.write();
        let node_info = Arc::make_mut(&mut shared);
        node_info.cluster_domain.clone_from(&membership.domain);
        node_info.cluster_dns.clone_from(&membership.dns);
        if node_info.config != config {
            info!(?config, "the kubelet configuration changed");
            node_info.config = config;
        }

        let addresses = first_of_each_family(membership.registration.addresses.iter().chain(&node_info.addresses));
        let has_moved = node_info.addresses != addresses;
        node_info.addresses = addresses;
        drop(shared);

        // Pod statuses contain the node's address as `hostIP`, and as `podIP` with host networking.
        if has_moved {
            self.queue.wake_each(&self.pods.uids());
        }

        for error in errors {
            let message = format!("ConfigMap kube-system/{}: {error}", config::NAME);
            warn!(message, "ignoring an invalid kubelet setting");
            self.recorder.node(&self.name, "Warning", "InvalidKubeletConfig", &message);
        }
    }

    /// Sets the configured TCP congestion control for pods, and warns if the kernel rejects it.
    fn set_congestion(&self, network: &PodNetwork) {
        let within = self.membership.borrow().as_ref().map(|membership| membership.ranges.clone()).unwrap_or_default();
        let congestion = Congestion { control: self.node_info.get().config.congestion.clone(), within };

        if let Err(error) = network.set_congestion(&congestion)
            && let Some(control) = &congestion.control
        {
            let message =
                format!("podCongestionControl: the kernel rejected {control} ({error}); pods use the host's default");
            warn!(message, "ignoring an unsupported kubelet setting");
            self.recorder.node(&self.name, "Warning", "CongestionControlUnavailable", &message);
        }
    }

    /// Repeats [`Self::try_open`] until it succeeds, and publishes the network.
    async fn open_with_retries(&self, open: Option<&OpenNetwork>, ranges: &[IpNet]) -> PodNetwork {
        let mtu = u32::from(pod_mtu(&self.node_info.get().addresses));

        let network = loop {
            let error = match self.try_open(open, ranges, mtu).await {
                Ok(network) => break network,
                Err(error) => error.to_string(),
            };

            let previous_error = self.network_error_sender.send_replace(Some(error.clone()));
            if previous_error.is_none() {
                warn!(error, "the pod network is not ready; retrying");
            }
            self.node_status.refresh(());
            tokio::time::sleep(NETWORK_RETRY_DELAY).await;
        };

        self.set_congestion(&network);
        self.network_error_sender.send_replace(None);
        self.network_sender.send_replace(Some(Arc::new(network.clone())));
        network
    }

    /// Opens the pod network, or adds CIDRs to it if it is open.
    async fn try_open(
        &self,
        open: Option<&OpenNetwork>,
        ranges: &[IpNet],
        mtu: u32,
    ) -> Result<PodNetwork, NetworkError> {
        if let Some(open) = open {
            open.network.add_ranges(ranges.to_vec()).await?;
            return Ok(open.network.clone());
        }

        let config = PodNetworkConfig { ranges: ranges.to_vec(), state_dir: self.state_dir.clone(), mtu };
        let history = self.address_history.clone();
        Ok(tokio::task::spawn_blocking(move || PodNetwork::resume(config, history)).await??)
    }
}

fn first_of_each_family<'a>(candidates: impl Iterator<Item = &'a IpAddr>) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> = Vec::new();
    for candidate in candidates {
        if addresses.iter().all(|address| address.is_ipv4() != candidate.is_ipv4()) {
            addresses.push(*candidate);
        }
    }

    addresses
}

/// Restores the pod network's routes whenever another program deletes them. Never returns.
async fn guard_routes(open: Option<&OpenNetwork>) {
    let Some(open) = open else { return std::future::pending().await };

    loop {
        let Err(error) = open.network.guard_routes().await;
        warn!(error = error_chain(&error), "cannot guard the pod routes; retrying");
        tokio::time::sleep(NETWORK_RETRY_DELAY).await;
    }
}
