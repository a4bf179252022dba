//! Connects the kubelet to the rest of the node. [`check`] runs before anything is changed, and [`start`] starts the
//! kubelet.
//!
//! The submodules fetch images from voters, serve the kubelet API, and carry logs, exec and port forwarding between
//! nodes.

pub mod images;
pub(crate) mod server;
pub mod streams;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api_client::{Api, ClusterBackend};
pub use kubelet::host_checks::{HostChecks, check_host};
/// Path of the logind override that sets the maximum shutdown delay.
pub use kubelet::node_shutdown::OVERRIDE as LOGIND;
use kubelet::node_status::{CloudSettings, Registration};
pub use kubelet::volumes::cleanup::remove_all_pods;
pub use kubelet::volumes::mounts::unshare;
use kubelet::{Membership, Running, Setup};
use net_pod::pod::{is_family_supported, overlay_address};
use supervisor::ActorSystem;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::info;

use crate::boot::{self, StartError};
use crate::config::Config;
use crate::context::Context;
use crate::context::feed::{Feed, dns_addresses};
use crate::data_dir::DISK_KEY;
use crate::kubelet::images::PeerImages;
use crate::membership::api_access::{self, Monitored};
use crate::monitoring::history;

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
    if config.data_dir.join("member.json").exists() {
        return Ok(());
    }
    let runtime = boot::runtime(config)?;
    let Some(runtime) = runtime else { return Ok(()) };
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
pub fn api(context: &Arc<Context>) -> Api {
    let (serving, peers) = (context.clone(), context.clone());
    let local = move || serving.api.borrow().as_ref().map(|serving| serving.server.client());
    let voters = move || peers.nearest_voters();
    let dial = Arc::new(context.endpoint.clone());
    let backend = ClusterBackend::new(context.name.clone(), Arc::new(local), dial, Arc::new(voters));
    Api::new(Arc::new(Monitored { context: context.clone(), backend }))
}

/// Starts the kubelet if this node runs pods. It runs until `tasks` and the actor system stop.
pub fn start(system: &ActorSystem, context: &Arc<Context>, tasks: &mut JoinSet<()>) -> Option<Running> {
    let runtime = context.runtime.clone()?;
    let listener = server::bind(context.config.kubelet_listen);
    let (published, membership) = watch::channel(None);
    tasks.spawn(publish_membership(context.clone(), published));
    tasks.spawn(api_access::monitor(context.clone(), api(context)));
    let setup = Setup {
        name: context.name.clone(),
        addresses: context.config.addresses().iter().map(|address| address.ip()).collect(),
        data_dir: absolute(&context.config.data_dir),
        state_dir: absolute(&context.config.state_dir),
        logs: absolute(&context.config.pod_logs),
        providers: absolute(&context.config.containerd.credential_providers),
        cni: context.config.cni.clone(),
        static_pods: absolute(&context.config.static_pods),
        device_plugins: absolute(&context.config.device_plugins),
        port: listener.as_ref().and_then(|listener| Some(listener.local_addr().ok()?.port())),
        // The key was created earlier during startup.
        disk_key: context.data_dir.key(DISK_KEY).ok().flatten().unwrap_or_default(),
        api: api(context),
        runtime,
        network: context.config.machine.as_ref().map(|machine| machine.network.clone()),
        pulled: context.pulled.clone(),
        peer_images: Arc::new(PeerImages::new(context.clone())),
        membership,
    };
    let running = kubelet::start(system, setup, tasks);
    server::start(context, &running, listener, tasks);
    tasks.spawn(history::record_metrics(context.clone(), running.context.clone()));
    Some(running)
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

async fn publish_membership(context: Arc<Context>, published: watch::Sender<Option<Arc<Membership>>>) {
    let mut feed = context.feed.subscribe();
    loop {
        let known = feed.borrow_and_update().clone();
        if let Some(known) = known.as_deref().and_then(|feed| membership(&context, feed)) {
            published.send_if_modified(|published| {
                // A change of the node count alone does not notify; it is read on demand.
                let changed = published
                    .as_deref()
                    .is_none_or(|published| *published != Membership { nodes: published.nodes, ..known.clone() });
                *published = Some(Arc::new(known));
                changed
            });
        }
        if feed.changed().await.is_err() {
            return;
        }
    }
}

/// Extracts this node's kubelet settings from the membership feed.
fn membership(context: &Context, feed: &Feed) -> Option<Membership> {
    let member = feed.member(context.id())?;
    let cluster = feed.cluster.as_ref()?;
    // Use the current addresses, not the recorded ones. Otherwise a pod that starts before the record is updated would
    // keep the old `status.hostIP`.
    let known =
        crate::membership::addresses::current(context, feed)?.control.iter().map(|address| address.ip()).collect();
    let pod_ranges: Vec<_> =
        member.pod_ranges.iter().filter(|range| is_family_supported(range.addr())).copied().collect();
    let is_private = feed.layout().hides(member);
    let addresses = match is_private {
        true => pod_ranges.iter().filter_map(|range| overlay_address(*range)).collect(),
        false => context.config.node_addresses(known, &cluster.pod_ranges),
    };
    let registration = Registration {
        id: member.id.to_string(),
        labels: member.labels.clone(),
        zone: member.zone.clone(),
        pod_ranges,
        addresses,
        site: feed.measured_site(member).unwrap_or_default().to_owned(),
        is_private,
        external_addresses: member.reachability.public.iter().map(|address| address.ip()).collect(),
        cloud: CloudSettings {
            is_external: !context.config.cloud_provider.is_empty(),
            provider_id: context.config.provider_id.clone(),
            node_ips: context.config.advertise.clone(),
        },
    };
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
