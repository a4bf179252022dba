//! The kubelet's part of the supervision tree: each actor by name, and the handles that it is built from.

use std::path::PathBuf;
use std::sync::Arc;

use api::kinds::node::NODE;
use api_client::Informer;
use kubelet_core::config::Config;
use net_pod::pod::AddressHistory;
use supervisor::{ActorSystem, Handle};
use tokio::sync::watch;

use crate::context::KubeletContext;
use crate::images::image_gc;
use crate::logs::log_archive::{LabelRecorder, LogArchive};
use crate::node::host_monitor::HostMonitor;
use crate::node::membership::MembershipFollower;
use crate::node::node_status::{self, NodeStatusManager, Registration, StatusTriggers};
use crate::node::{host_checks, node_shutdown};
use crate::plugins::{csi, devices, dra, plugin_watcher, pod_resources};
use crate::pods::inventory::PodInventory;
use crate::pods::sync_triggers::{PodEvents, Resync, RuntimeEvents};
use crate::pods::{reboot, static_pods};
use crate::resources::eviction::{self, EvictionManager};
use crate::resources::qos_cgroups;
use crate::resources::stats_collector::StatsCollector;
use crate::runtime::cri;
use crate::{Kubelet, RULES, Running, Uid};

/// The settings that pod syncs do not need.
pub(crate) struct ActorSettings {
    pub(crate) state_dir: PathBuf,
    pub(crate) static_pods_dir: PathBuf,
    /// The kubelet root directory.
    pub(crate) root_dir: PathBuf,
    pub(crate) default_config: Config,
    pub(crate) uses_host_network: bool,
    pub(crate) address_history: AddressHistory,
}

/// Starts all actors. They stop with `system`.
pub(crate) fn start(system: &ActorSystem, kubelet: &Arc<KubeletContext>, settings: &ActorSettings) -> Running {
    system.service("host-checks", host_checks(kubelet, settings), host_checks::run);

    // Pods. The queue is connected before anything triggers a sync.
    let pods = start_pod_sync(system, kubelet);
    system.service("pod-events", pod_events(kubelet), PodEvents::run);
    system.service("runtime-events", runtime_events(kubelet), RuntimeEvents::run);
    system.service("pod-resync", resync(kubelet), Resync::run);
    system.service("pod-checkpoint", checkpoint(kubelet), reboot::keep_checkpoint);
    system.service("static-pods", static_pods(kubelet, settings), static_pods::run);
    system.service("log-labels", label_recorder(kubelet), LabelRecorder::run);

    // The node and its resources.
    let (registration_sender, registration) = watch::channel(None);
    let node = start_node_status(system, kubelet, registration);
    let follower = membership_follower(kubelet, settings, registration_sender, node.clone());
    system.service("kubelet-settings", follower, MembershipFollower::run);
    system.service("node-shutdown", node_shutdown(kubelet), node_shutdown::run);
    system.service("qos-cgroups", qos_cgroups(kubelet), qos_cgroups::run);
    let evictor = start_evictor(system, kubelet);

    // Plugins.
    system.service("device-plugins", kubelet.devices.clone(), devices::serve);
    system.service("plugin-watcher", plugin_watcher(kubelet), plugin_watcher::run);
    system.service("csi-node", kubelet.csi.clone(), csi::csi_node::run);
    system.service("csi-republish", csi_republish(kubelet), csi::republish::run);
    system.service("csi-unstage", kubelet.csi.clone(), csi::unmount::retry_unstage);
    system.service("csi-limits", kubelet.csi.clone(), csi::limits::run);
    system.service("csi-stats", kubelet.csi.clone(), csi::volume_stats::run);
    system.service("dra-health", dra_health(kubelet), dra::health::follow);
    system.service("dra-slices", dra_slices(kubelet), dra::resource_slices::run);

    // Sockets for node agents.
    system.service("pod-resources", pod_resources(kubelet, settings.root_dir.clone()), pod_resources::serve);
    system.service("cri", cri(kubelet, settings.state_dir.clone()), cri::serve);

    Running { context: kubelet.clone(), pods, node, evictor }
}

/// Starts the actor `kubelet`. It alone receives the whole context, because a pod's steps use every component.
fn start_pod_sync(system: &ActorSystem, kubelet: &Arc<KubeletContext>) -> Handle<Uid> {
    let context = kubelet.clone();
    let actor = system.host(RULES, move || Kubelet::new(context.clone()));

    kubelet.queue.connect(actor.clone());
    actor
}

/// Starts the actors `node` and `node-events`.
fn start_node_status(
    system: &ActorSystem,
    kubelet: &KubeletContext,
    registration: watch::Receiver<Option<Registration>>,
) -> Handle<()> {
    let selector = format!("metadata.name={}", kubelet.name);
    let informer = Informer::start(kubelet.api.clone(), &NODE, "", &[("fieldSelector", &selector)]);

    let handles = node_status::Handles {
        name: kubelet.name.clone(),
        api: kubelet.api.clone(),
        recorder: kubelet.recorder.clone(),
        membership: kubelet.membership.clone(),
        node_info: kubelet.node_info.clone(),
        runtime: kubelet.runtime.clone(),
        features: kubelet.features.clone(),
        host_checks: kubelet.host_checks.clone(),
        devices: kubelet.devices.clone(),
        csi: kubelet.csi.clone(),
        port: kubelet.port,
        host: HostMonitor::new(kubelet),
        node_sender: kubelet.node.clone(),
    };
    let node_informer = informer.clone();
    let actor = system.host(node_status::rules(), move || {
        NodeStatusManager::new(handles.clone(), registration.clone(), node_informer.clone())
    });

    let triggers = StatusTriggers {
        node_status: actor.clone(),
        informer,
        network: kubelet.network.subscribe(),
        runtime_outage: kubelet.cache.watch_outage(),
        host_checks: kubelet.host_checks.changes(),
        devices: kubelet.devices.changes(),
        volumes: kubelet.csi.changes(),
        pressure: kubelet.pressure.subscribe(),
        shutting_down: kubelet.shutting_down.subscribe(),
    };
    system.service("node-events", triggers, StatusTriggers::run);
    actor
}

/// Starts the actor `evictor`.
fn start_evictor(system: &ActorSystem, kubelet: &KubeletContext) -> Handle<()> {
    let handles = evictor(kubelet);
    let actor = system.host(eviction::rules(), move || EvictionManager::new(handles.clone()));

    kubelet.pulls.connect(actor.clone());
    actor
}

pub(crate) fn evictor(kubelet: &KubeletContext) -> eviction::Handles {
    let images = image_gc::Handles {
        host: HostMonitor::new(kubelet),
        pods: kubelet.pods.clone(),
        node_info: kubelet.node_info.clone(),
        runtime: kubelet.runtime.clone(),
        cache: kubelet.cache.clone(),
        pulled: kubelet.pulled.clone(),
        recorder: kubelet.recorder.clone(),
    };

    eviction::Handles {
        paths: kubelet.paths.clone(),
        node_info: kubelet.node_info.clone(),
        runtime: kubelet.runtime.clone(),
        cache: kubelet.cache.clone(),
        pods: kubelet.pods.clone(),
        evictions: kubelet.evictions.clone(),
        counters: kubelet.counters.clone(),
        queue: kubelet.queue.clone(),
        network: kubelet.network_handle(),
        host: HostMonitor::new(kubelet),
        log_archive: LogArchive::new(&kubelet.paths),
        pulls: kubelet.pulls.clone(),
        recorder: kubelet.recorder.clone(),
        images,
    }
}

fn host_checks(kubelet: &KubeletContext, settings: &ActorSettings) -> host_checks::Handles {
    host_checks::Handles {
        name: kubelet.name.clone(),
        host_checks: kubelet.host_checks.clone(),
        runtime: kubelet.runtime.clone(),
        recorder: kubelet.recorder.clone(),
        runtime_outage: kubelet.cache.watch_outage(),
        node: kubelet.node.subscribe(),
        uses_host_network: settings.uses_host_network,
    }
}

pub(crate) fn pod_events(kubelet: &KubeletContext) -> PodEvents {
    PodEvents {
        pods: kubelet.pods.clone(),
        cache: kubelet.cache.clone(),
        queue: kubelet.queue.clone(),
        inventory: PodInventory::new(kubelet),
        services: kubelet.references.services().clone(),
        devices: kubelet.devices.changes(),
        network: kubelet.network_handle(),
    }
}

pub(crate) fn runtime_events(kubelet: &KubeletContext) -> RuntimeEvents {
    RuntimeEvents {
        runtime: kubelet.runtime.clone(),
        cache: kubelet.cache.clone(),
        pulled: kubelet.pulled.clone(),
        queue: kubelet.queue.clone(),
        inventory: PodInventory::new(kubelet),
    }
}

pub(crate) fn resync(kubelet: &KubeletContext) -> Resync {
    Resync {
        paths: kubelet.paths.clone(),
        node_info: kubelet.node_info.clone(),
        runtime: kubelet.runtime.clone(),
        cache: kubelet.cache.clone(),
        pods: kubelet.pods.clone(),
        queue: kubelet.queue.clone(),
        inventory: PodInventory::new(kubelet),
    }
}

pub(crate) fn checkpoint(kubelet: &KubeletContext) -> reboot::Handles {
    reboot::Handles {
        pods: kubelet.pods.clone(),
        references: kubelet.references.clone(),
        last_known: kubelet.last_known.clone(),
        network: kubelet.network_handle(),
    }
}

fn static_pods(kubelet: &KubeletContext, settings: &ActorSettings) -> static_pods::Handles {
    static_pods::Handles {
        name: kubelet.name.clone(),
        api: kubelet.api.clone(),
        pods: kubelet.pods.clone(),
        node: kubelet.node.subscribe(),
        dir: settings.static_pods_dir.clone(),
    }
}

pub(crate) fn label_recorder(kubelet: &KubeletContext) -> LabelRecorder {
    LabelRecorder { pods: kubelet.pods.clone(), archive: LogArchive::new(&kubelet.paths) }
}

fn membership_follower(
    kubelet: &KubeletContext,
    settings: &ActorSettings,
    registration_sender: watch::Sender<Option<Registration>>,
    node_status: Handle<()>,
) -> MembershipFollower {
    MembershipFollower {
        name: kubelet.name.clone(),
        membership: kubelet.membership.clone(),
        node_info: kubelet.node_info.clone(),
        pods: kubelet.pods.clone(),
        queue: kubelet.queue.clone(),
        recorder: kubelet.recorder.clone(),
        node_status,
        registration_sender,
        network_sender: kubelet.network.clone(),
        network_error_sender: kubelet.network_error.clone(),
        uses_host_network: settings.uses_host_network,
        default_config: settings.default_config.clone(),
        state_dir: settings.state_dir.clone(),
        address_history: settings.address_history.clone(),
        open_network: Arc::default(),
    }
}

pub(crate) fn node_shutdown(kubelet: &KubeletContext) -> node_shutdown::Handles {
    node_shutdown::Handles {
        name: kubelet.name.clone(),
        api: kubelet.api.clone(),
        recorder: kubelet.recorder.clone(),
        membership: kubelet.membership.clone(),
        pods: kubelet.pods.clone(),
        cache: kubelet.cache.clone(),
        csi: kubelet.csi.clone(),
        evictions: kubelet.evictions.clone(),
        queue: kubelet.queue.clone(),
        planned: kubelet.planned.clone(),
        network: kubelet.network_handle(),
        volume_gate: kubelet.volume_gate.clone(),
        shutting_down_sender: kubelet.shutting_down.clone(),
    }
}

pub(crate) fn qos_cgroups(kubelet: &KubeletContext) -> qos_cgroups::Handles {
    qos_cgroups::Handles {
        node_info: kubelet.node_info.clone(),
        runtime: kubelet.runtime.clone(),
        pods: kubelet.pods.clone(),
        host: HostMonitor::new(kubelet),
    }
}

fn plugin_watcher(kubelet: &KubeletContext) -> plugin_watcher::Handles {
    plugin_watcher::Handles {
        csi: kubelet.csi.clone(),
        claims: kubelet.claims.clone(),
        queue: kubelet.queue.clone(),
        root: kubelet.node_info().root.clone(),
        sockets: Arc::default(),
    }
}

fn csi_republish(kubelet: &KubeletContext) -> csi::republish::Handles {
    csi::republish::Handles {
        csi: kubelet.csi.clone(),
        references: kubelet.references.clone(),
        node_info: kubelet.node_info.clone(),
    }
}

pub(crate) fn dra_health(kubelet: &KubeletContext) -> dra::health::Handles {
    dra::health::Handles { claims: kubelet.claims.clone(), queue: kubelet.queue.clone() }
}

pub(crate) fn dra_slices(kubelet: &KubeletContext) -> dra::resource_slices::Handles {
    dra::resource_slices::Handles {
        name: kubelet.name.clone(),
        api: kubelet.api.clone(),
        claims: kubelet.claims.clone(),
    }
}

pub(crate) fn pod_resources(kubelet: &KubeletContext, root_dir: PathBuf) -> pod_resources::Handles {
    pod_resources::Handles {
        pods: kubelet.pods.clone(),
        cache: kubelet.cache.clone(),
        devices: kubelet.devices.clone(),
        claims: kubelet.claims.clone(),
        root_dir,
    }
}

pub(crate) fn cri(kubelet: &Arc<KubeletContext>, state_dir: PathBuf) -> Arc<cri::Service> {
    Arc::new(cri::Service {
        runtime: kubelet.runtime.clone(),
        pods: kubelet.pods.clone(),
        network: kubelet.network_handle(),
        stats: StatsCollector::new(kubelet.clone()),
        logs_dir: kubelet.paths.logs.clone(),
        state_dir,
    })
}
