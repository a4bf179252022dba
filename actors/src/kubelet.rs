//! Connects the kubelet to the rest of the node. [`check`] runs before anything is changed, and `start` starts the
//! kubelet.
//!
//! The submodules fetch images from voters, serve the kubelet API, and carry logs, exec and port forwarding between
//! nodes.

pub(crate) mod images;
pub(crate) mod server;
pub(crate) mod streams;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api_client::{Api, ClusterBackend};
use auth::node::registration::{Taint, check_label};
use container_runtime::ContainerRuntime;
pub use kubelet::host_checks::{HostChecks, check_host};
/// Path of the logind override that sets the maximum shutdown delay.
pub use kubelet::node_shutdown::OVERRIDE as LOGIND;
use kubelet::node_status::{CloudSettings, IgnoredLabel, Registration};
use kubelet::pull_records::PullRecords;
pub use kubelet::volumes::cleanup::remove_all_pods;
use kubelet::volumes::gate::VolumeGate;
pub use kubelet::volumes::mounts::unshare;
use kubelet::{Membership, Running, Setup};
use membership::api_access::Monitored;
use net_cluster::Endpoint;
use net_pod::pod::{is_family_supported, overlay_address};
use node_base::config::Config;
use node_base::data_dir::DISK_KEY;
use node_base::data_dir::state::MachineState;
use node_base::handles::feed::{Feed, dns_addresses};
use node_base::handles::{LocalApi, LocalNode, Members};
use supervisor::ActorSystem;
use tokio::sync::watch;
use tracing::info;

use crate::boot::{self, StartError};
use crate::kubelet::images::PeerImages;

/// Timeout for containerd to respond at startup.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks that this machine can run pods, before anything on it is changed.
///
/// # Errors
/// Says what is missing and how to fix it.
pub async fn check(config: &Config) -> Result<(), StartError> {
    if !config.pods || config.machine.is_some() {
        return Ok(());
    }
    if !nix::unistd::geteuid().is_root() {
        return Err(StartError::Runtime("it is not running as root".to_owned()));
    }

    // A restarted member serves the API while it waits for containerd. A new node fails instead, to tell the operator.
    if MachineState::is_member_at(&config.data_dir) {
        return Ok(());
    }

    let Some(runtime) = boot::runtime(config)? else { return Ok(()) };
    let result = tokio::time::timeout(RUNTIME_TIMEOUT, runtime.version()).await;
    let unreachable = |why: String| StartError::Containerd { socket: config.containerd.socket.clone(), why };
    match result {
        Ok(Ok(version)) => {
            info!(runtime = version.name, version = version.version, "the container runtime is available");
            Ok(())
        }
        Ok(Err(error)) => Err(unreachable(cause(&error))),
        Err(_) => Err(unreachable(format!("no response within {RUNTIME_TIMEOUT:?}"))),
    }
}

/// Returns the root cause of an error.
fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

/// Returns an API client with this node's identity, which uses the local API server or a voter's.
pub(crate) fn api(node: &LocalNode, local_api: LocalApi, members: Members, endpoint: Endpoint) -> Api {
    let dial = Arc::new(endpoint.clone());
    let local = move || local_api.client();
    let voters = {
        let members = members.clone();
        move || members.nearest_voters(&endpoint)
    };

    let backend = ClusterBackend::new(node.name.clone(), Arc::new(local), dial, Arc::new(voters));
    Api::new(Arc::new(Monitored { members, backend }))
}

/// What the kubelet is built from.
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) members: Members,
    pub(crate) client: Api,
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) pulled: Arc<PullRecords>,
    pub(crate) images: image_sharing::Handles,
    pub(crate) volume_gate: Arc<dyn VolumeGate>,
    /// The port of the kubelet API, if it could be bound.
    pub(crate) port: Option<u16>,
}

/// Starts the kubelet. Its actors stop with `system`.
pub(crate) fn start(system: &ActorSystem, handles: Handles) -> Running {
    let Handles { node, members, client, runtime, pulled, images, volume_gate, port } = handles;

    let (membership_sender, membership) = watch::channel(None);
    let publisher = MembershipPublisher { node: node.clone(), members, membership_sender };
    system.service("kubelet-membership", publisher, MembershipPublisher::run);

    let config = &node.config;
    let setup = Setup {
        name: node.name.clone(),
        addresses: config.addresses().iter().map(|address| address.ip()).collect(),
        data_dir: absolute(&config.data_dir),
        state_dir: absolute(&config.state_dir),
        logs: absolute(&config.pod_logs),
        providers: absolute(&config.containerd.credential_providers),
        cni: config.cni.clone(),
        static_pods: absolute(&config.static_pods),
        device_plugins: absolute(&config.device_plugins),
        shared_disk: config.shared_disk,
        port,
        // The key was created earlier during startup.
        disk_key: node.data_dir.key(DISK_KEY).ok().flatten().unwrap_or_default(),
        api: client,
        runtime: runtime.clone(),
        network: config.machine.as_ref().map(|machine| machine.network.clone()),
        pulled,
        peer_images: Arc::new(PeerImages::new(images, runtime)),
        volume_gate,
        membership,
    };
    kubelet::start(system, setup)
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// The actor that passes changes of the membership feed on to the kubelet.
#[derive(Clone)]
struct MembershipPublisher {
    node: LocalNode,
    members: Members,
    membership_sender: watch::Sender<Option<Arc<Membership>>>,
}

impl MembershipPublisher {
    async fn run(self) {
        let mut feeds = self.members.feed.subscribe();
        loop {
            let feed = feeds.borrow_and_update().clone();
            if let Some(membership) = feed.and_then(|feed| membership(&self.node, &feed)) {
                self.publish(membership);
            }

            if feeds.changed().await.is_err() {
                return;
            }
        }
    }

    fn publish(&self, new: Membership) {
        self.membership_sender.send_if_modified(|published| {
            // A change of the node count alone does not notify; it is read on demand.
            let changed = published.as_deref().is_none_or(|old| *old != Membership { nodes: old.nodes, ..new.clone() });
            *published = Some(Arc::new(new));
            changed
        });
    }
}

/// Extracts this node's kubelet settings from the membership feed.
fn membership(node: &LocalNode, feed: &Feed) -> Option<Membership> {
    let member = feed.member(node.id())?;
    let cluster = feed.cluster.as_ref()?;

    // Use the current addresses, not the recorded ones. Otherwise a pod that starts before the record is updated would
    // keep the old `status.hostIP`.
    let host_addresses =
        membership::addresses::current(node, feed)?.control.iter().map(|address| address.ip()).collect();
    let pod_ranges: Vec<_> =
        member.pod_ranges.iter().filter(|range| is_family_supported(range.addr())).copied().collect();
    let is_private = feed.layout().hides(member);
    let addresses = if is_private {
        pod_ranges.iter().filter_map(|range| overlay_address(*range)).collect()
    } else {
        node.config.node_addresses(host_addresses, &cluster.pod_ranges)
    };

    let mut registration = Registration {
        id: member.id.to_string(),
        labels: member.labels.clone(),
        ignored_labels: Vec::new(),
        // The settings were validated when they were loaded.
        taints: node.config.taints.iter().flat_map(|text| Taint::parse(text)).map(Taint::to_value).collect(),
        zone: member.zone.clone(),
        pod_ranges,
        addresses,
        site: feed.measured_site(member).unwrap_or_default().to_owned(),
        is_private,
        external_addresses: member.reachability.public.iter().map(|address| address.ip()).collect(),
        cloud: CloudSettings {
            is_external: !node.config.cloud_provider.is_empty(),
            provider_id: node.config.provider_id.clone(),
            node_ips: node.config.advertise.clone(),
        },
    };
    ignore_unusable_labels(&mut registration);

    Some(Membership {
        registration,
        nodes: feed.members.len(),
        domain: cluster.domain.clone(),
        dns: dns_addresses(cluster).into_iter().filter(|address| is_family_supported(*address)).collect(),
        ranges: [&cluster.pod_ranges[..], &cluster.service_ranges, &feed.more_service_ranges].concat(),
        kubelet_config: feed.kubelet_config.clone(),
        tokens_since: feed.tokens_since(),
    })
}

/// Drops the labels that the API server would reject. A member's record keeps the labels that it joined with, and
/// releases up to 0.4.0 did not validate them.
fn ignore_unusable_labels(registration: &mut Registration) {
    let Registration { labels, zone, ignored_labels, .. } = registration;
    let mut is_usable = |key: &str, value: &str| {
        let Err(error) = check_label(key, value) else { return true };
        ignored_labels.push(IgnoredLabel { key: key.to_owned(), value: value.to_owned(), reason: error.to_string() });
        false
    };

    labels.retain(|key, value| is_usable(key, value));
    if !is_usable("topology.kubernetes.io/zone", zone) {
        zone.clear();
    }
}

#[cfg(test)]
mod tests {
    use api::kinds::node::BACKUP_TARGET;

    use super::*;

    #[test]
    fn unusable_labels_do_not_reach_the_node() {
        let labels = [("disk", "ssd"), (BACKUP_TARGET, "true"), ("node-role.kubernetes.io/db", ""), ("room", "a b")];
        let mut registration = Registration {
            labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            zone: "eu west".into(),
            ..Registration::default()
        };
        ignore_unusable_labels(&mut registration);

        assert_eq!(registration.labels.keys().collect::<Vec<_>>(), ["disk"]);
        assert_eq!(registration.zone, "");
        assert_eq!(registration.ignored_labels.len(), 4);
    }
}
