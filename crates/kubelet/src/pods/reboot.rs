//! Keeps the checkpoint from which pods start after a reboot without a voter (ADR 137).

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::node::NODE;
use api::kinds::pod::is_terminal;
use api::meta;
use api_client::Api;
use api_common::ApiError;
use api_json::Value;
use api_views::{NodeStatus, Pod};
use kubelet_core::node::{self, HostInfo};
use net_pod::pod::{AddressHistory, PodAddresses};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::network::NetworkHandle;
use crate::node::host_info;
use crate::node::node_info::SharedNodeInfo;
use crate::pods::orphans;
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_store::PodStore;
use crate::pods::references::ReferenceCache;
use crate::volumes::mounts::blocking;

/// Minimum interval between writes of the checkpoint.
const SAVE_PAUSE: Duration = Duration::from_secs(1);

/// The retry delay after a failed write.
const SAVE_RETRY: Duration = Duration::from_secs(10);

/// How long a quorum may take to respond. During a shutdown, this comes out of the time that logind grants.
const API_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether the API failed to serve a request, as opposed to rejecting it.
pub(crate) fn is_outage(error: &ApiError) -> bool {
    error.code() >= 500
}

/// Returns whether this node cannot reach a quorum.
pub(crate) async fn is_cut_off(api: &Api, node_name: &str) -> bool {
    match timeout(API_TIMEOUT, api.get(&NODE, "", node_name)).await {
        Ok(response) => response.is_err_and(|error| is_outage(&error)),
        Err(_) => true,
    }
}

/// Returns the pod addresses in the checkpoint. Call this before [`keep_checkpoint`]: once that has written a
/// checkpoint, a new node looks as if it had run before.
pub(crate) fn address_history(last_known: &PodStore, pods_dir: &Path, data_dir: &Path) -> AddressHistory {
    let mut reported = PodAddresses::new();
    for object in last_known.pods().iter().filter(|pod| needs_address(Pod::of(pod))) {
        let addresses = Pod::of(object).status().pod_ips().iter().filter_map(|address| address.ip().parse().ok());
        reported.insert(meta::uid(object).to_owned(), addresses.collect());
    }

    let has_run = last_known.is_loaded() || !orphans::pod_dirs(pods_dir).is_empty();
    AddressHistory { dir: data_dir.to_owned(), reported: has_run.then_some(reported) }
}

fn needs_address(pod: &Pod) -> bool {
    !is_terminal(pod.as_value()) && !pod.spec().host_network()
}

/// Sets the allocatable resources unless a Node status has done so. The downward API and the OOM scores depend on them.
pub(crate) fn estimate_allocatable(node_info: &SharedNodeInfo) {
    let current = node_info.get();
    if !current.allocatable.is_empty() {
        return;
    }

    let host = host_info::collect(&current.pods_dir, None, None);
    let host = HostInfo {
        eviction_thresholds: current.config.eviction_thresholds.clone(),
        reserved: current.config.reserved.list(host.memory_bytes),
        ..host
    };

    let mut shared = node_info.write();
    let node_info = Arc::make_mut(&mut shared);
    node_info.allocatable = node::plan(&host, NodeStatus::of(&Value::Null), clock::now()).allocatable;
    node_info.memory_bytes = host.memory_bytes;
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) pods: Arc<PodManager>,
    pub(crate) references: Arc<ReferenceCache>,
    pub(crate) last_known: Arc<PodStore>,
    pub(crate) network: NetworkHandle,
}

/// Saves the pods and the objects that they use whenever those change.
pub(crate) async fn keep_checkpoint(handles: Handles) {
    handles.pods.wait_synced().await;

    let mut pods = handles.pods.changes();
    let mut services = handles.references.services().changes();
    let mut network = handles.network.subscribe();
    loop {
        let for_thread = handles.clone();
        let saved = blocking(move || save(&for_thread)).await;
        if let Err(error) = &saved {
            warn!(%error, "cannot checkpoint this node's pods; they will not start after a reboot without quorum");
        }

        tokio::select! {
            _ = pods.next() => {}
            _ = services.next() => {}
            _ = network.changed() => {}
            () = handles.references.changed() => {}
            () = sleep(SAVE_RETRY), if saved.is_err() => {}
        }
        sleep(SAVE_PAUSE).await;
    }
}

/// Checkpoints the node's pods and the objects that they use, then reports to IPAM which pods still need addresses.
fn save(handles: &Handles) -> io::Result<()> {
    let pods = handles.pods.list();
    let views: Vec<Pod> = pods.iter().cloned().map(Pod::from).collect();
    let active = pods.iter().filter(|pod| needs_address(Pod::of(pod))).map(|pod| meta::uid(pod).to_owned()).collect();

    handles.last_known.save(pods, handles.references.objects(&views))?;

    // This must follow the save. Until then, a reboot could restore a removed pod, which would need its address.
    if let Some(ipam) = handles.network.ipam() {
        ipam.set_active_pods(active);
    }
    Ok(())
}
