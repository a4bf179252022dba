//! The kubelet's part of the supervision tree: each actor by name, and the handles that it is built from.

use std::path::PathBuf;
use std::sync::Arc;

use api::kinds::node::NODE;
use api_client::Informer;
use kubelet_core::config::Config;
use net_pod::pod::AddressHistory;
use supervisor::{ActorSystem, Handle};
use tokio::sync::watch;

use crate::context::{KubeletContext, KubeletPaths, NetworkContext, PluginContext, PodContext};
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
    system.service("pod-checkpoint", checkpoint(&kubelet.pods, &kubelet.network), reboot::keep_checkpoint);
    system.service("static-pods", static_pods(kubelet, settings), static_pods::run);
    system.service("log-labels", label_recorder(&kubelet.pods, &kubelet.paths), LabelRecorder::run);

    // The node and its resources.
    let (registration_sender, registration) = watch::channel(None);
    let node = start_node_status(system, kubelet, registration);
    let follower = membership_follower(kubelet, settings, registration_sender, node.clone());
    system.service("kubelet-settings", follower, MembershipFollower::run);
    system.service("node-shutdown", node_shutdown(kubelet), node_shutdown::run);
    system.service("qos-cgroups", qos_cgroups(kubelet), qos_cgroups::run);
    let evictor = start_evictor(system, kubelet);

    // Plugins.
    system.service("device-plugins", kubelet.plugins.devices.clone(), devices::serve);
    system.service("plugin-watcher", plugin_watcher(kubelet), plugin_watcher::run);
    system.service("csi-node", kubelet.plugins.csi.clone(), csi::csi_node::run);
    system.service("csi-republish", csi_republish(kubelet), csi::republish::run);
    system.service("csi-unstage", kubelet.plugins.csi.clone(), csi::unmount::retry_unstage);
    system.service("csi-limits", kubelet.plugins.csi.clone(), csi::limits::run);
    system.service("csi-stats", kubelet.plugins.csi.clone(), csi::volume_stats::run);
    system.service("dra-health", dra_health(&kubelet.plugins, &kubelet.pods), dra::health::follow);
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

    kubelet.pods.queue.connect(actor.clone());
    actor
}

/// Starts the actors `node` and `node-events`.
fn start_node_status(
    system: &ActorSystem,
    kubelet: &KubeletContext,
    registration: watch::Receiver<Option<Registration>>,
) -> Handle<()> {
    let selector = format!("metadata.name={}", kubelet.node.name);
    let informer = Informer::start(kubelet.api.clone(), &NODE, "", &[("fieldSelector", &selector)]);

    let handles = node_status::Handles {
        name: kubelet.node.name.clone(),
        api: kubelet.api.clone(),
        recorder: kubelet.recorder.clone(),
        membership: kubelet.node.membership.clone(),
        node_info: kubelet.node.info.clone(),
        runtime: kubelet.runtime.client.clone(),
        features: kubelet.runtime.features.clone(),
        host_checks: kubelet.node.host_checks.clone(),
        devices: kubelet.plugins.devices.clone(),
        csi: kubelet.plugins.csi.clone(),
        port: kubelet.node.port,
        host: HostMonitor::new(kubelet),
        node_sender: kubelet.node.object.clone(),
        rejection_sender: kubelet.node.rejection.clone(),
    };
    let node_informer = informer.clone();
    let actor = system.host(node_status::rules(), move || {
        NodeStatusManager::new(handles.clone(), registration.clone(), node_informer.clone())
    });

    let triggers = StatusTriggers {
        node_status: actor.clone(),
        informer,
        network: kubelet.network.current.subscribe(),
        runtime_outage: kubelet.runtime.cache.watch_outage(),
        host_checks: kubelet.node.host_checks.changes(),
        devices: kubelet.plugins.devices.changes(),
        volumes: kubelet.plugins.csi.changes(),
        pressure: kubelet.node.pressure.subscribe(),
        shutting_down: kubelet.node.shutting_down.subscribe(),
    };
    system.service("node-events", triggers, StatusTriggers::run);
    actor
}

/// Starts the actor `evictor`.
fn start_evictor(system: &ActorSystem, kubelet: &KubeletContext) -> Handle<()> {
    let handles = evictor(kubelet);
    let actor = system.host(eviction::rules(), move || EvictionManager::new(handles.clone()));

    kubelet.images.pulls.connect(actor.clone());
    actor
}

pub(crate) fn evictor(kubelet: &KubeletContext) -> eviction::Handles {
    let images = image_gc::Handles {
        host: HostMonitor::new(kubelet),
        pods: kubelet.pods.manager.clone(),
        node_info: kubelet.node.info.clone(),
        runtime: kubelet.runtime.client.clone(),
        cache: kubelet.runtime.cache.clone(),
        pulled: kubelet.images.records.clone(),
        recorder: kubelet.recorder.clone(),
    };

    eviction::Handles {
        paths: kubelet.paths.clone(),
        node_info: kubelet.node.info.clone(),
        runtime: kubelet.runtime.client.clone(),
        cache: kubelet.runtime.cache.clone(),
        pods: kubelet.pods.manager.clone(),
        evictions: kubelet.pods.evictions.clone(),
        counters: kubelet.counters.lifecycle.clone(),
        queue: kubelet.pods.queue.clone(),
        network: kubelet.network_handle(),
        host: HostMonitor::new(kubelet),
        log_archive: LogArchive::new(&kubelet.paths),
        pulls: kubelet.images.pulls.clone(),
        recorder: kubelet.recorder.clone(),
        images,
    }
}

fn host_checks(kubelet: &KubeletContext, settings: &ActorSettings) -> host_checks::Handles {
    host_checks::Handles {
        name: kubelet.node.name.clone(),
        host_checks: kubelet.node.host_checks.clone(),
        runtime: kubelet.runtime.client.clone(),
        recorder: kubelet.recorder.clone(),
        runtime_outage: kubelet.runtime.cache.watch_outage(),
        node: kubelet.node.object.subscribe(),
        uses_host_network: settings.uses_host_network,
    }
}

pub(crate) fn pod_events(kubelet: &KubeletContext) -> PodEvents {
    PodEvents {
        pods: kubelet.pods.manager.clone(),
        cache: kubelet.runtime.cache.clone(),
        queue: kubelet.pods.queue.clone(),
        inventory: PodInventory::new(kubelet),
        services: kubelet.pods.references.services().clone(),
        devices: kubelet.plugins.devices.changes(),
        network: kubelet.network_handle(),
    }
}

pub(crate) fn runtime_events(kubelet: &KubeletContext) -> RuntimeEvents {
    RuntimeEvents {
        runtime: kubelet.runtime.client.clone(),
        cache: kubelet.runtime.cache.clone(),
        pulled: kubelet.images.records.clone(),
        queue: kubelet.pods.queue.clone(),
        inventory: PodInventory::new(kubelet),
    }
}

pub(crate) fn resync(kubelet: &KubeletContext) -> Resync {
    Resync {
        paths: kubelet.paths.clone(),
        node_info: kubelet.node.info.clone(),
        runtime: kubelet.runtime.client.clone(),
        cache: kubelet.runtime.cache.clone(),
        pods: kubelet.pods.manager.clone(),
        queue: kubelet.pods.queue.clone(),
        inventory: PodInventory::new(kubelet),
    }
}

pub(crate) fn checkpoint(pods: &PodContext, network: &NetworkContext) -> reboot::Handles {
    reboot::Handles {
        pods: pods.manager.clone(),
        references: pods.references.clone(),
        last_known: pods.last_known.clone(),
        network: network.handle(),
    }
}

fn static_pods(kubelet: &KubeletContext, settings: &ActorSettings) -> static_pods::Handles {
    static_pods::Handles {
        name: kubelet.node.name.clone(),
        api: kubelet.api.clone(),
        pods: kubelet.pods.manager.clone(),
        node: kubelet.node.object.subscribe(),
        dir: settings.static_pods_dir.clone(),
    }
}

pub(crate) fn label_recorder(pods: &PodContext, paths: &KubeletPaths) -> LabelRecorder {
    LabelRecorder { pods: pods.manager.clone(), archive: LogArchive::new(paths) }
}

fn membership_follower(
    kubelet: &KubeletContext,
    settings: &ActorSettings,
    registration_sender: watch::Sender<Option<Registration>>,
    node_status: Handle<()>,
) -> MembershipFollower {
    MembershipFollower {
        name: kubelet.node.name.clone(),
        membership: kubelet.node.membership.clone(),
        node_info: kubelet.node.info.clone(),
        pods: kubelet.pods.manager.clone(),
        queue: kubelet.pods.queue.clone(),
        recorder: kubelet.recorder.clone(),
        node_status,
        registration_sender,
        network_sender: kubelet.network.current.clone(),
        network_error_sender: kubelet.network.error.clone(),
        uses_host_network: settings.uses_host_network,
        default_config: settings.default_config.clone(),
        state_dir: settings.state_dir.clone(),
        address_history: settings.address_history.clone(),
        open_network: Arc::default(),
    }
}

pub(crate) fn node_shutdown(kubelet: &KubeletContext) -> node_shutdown::Handles {
    node_shutdown::Handles {
        name: kubelet.node.name.clone(),
        api: kubelet.api.clone(),
        recorder: kubelet.recorder.clone(),
        membership: kubelet.node.membership.clone(),
        pods: kubelet.pods.manager.clone(),
        cache: kubelet.runtime.cache.clone(),
        csi: kubelet.plugins.csi.clone(),
        evictions: kubelet.pods.evictions.clone(),
        queue: kubelet.pods.queue.clone(),
        planned: kubelet.pods.planned.clone(),
        network: kubelet.network_handle(),
        volume_gate: kubelet.volumes.gate.clone(),
        shutting_down_sender: kubelet.node.shutting_down.clone(),
    }
}

pub(crate) fn qos_cgroups(kubelet: &KubeletContext) -> qos_cgroups::Handles {
    qos_cgroups::Handles {
        node_info: kubelet.node.info.clone(),
        runtime: kubelet.runtime.client.clone(),
        pods: kubelet.pods.manager.clone(),
        host: HostMonitor::new(kubelet),
    }
}

pub(crate) fn plugin_watcher(kubelet: &KubeletContext) -> plugin_watcher::Handles {
    plugin_watcher::Handles {
        csi: kubelet.plugins.csi.clone(),
        claims: kubelet.plugins.claims.clone(),
        queue: kubelet.pods.queue.clone(),
        root: kubelet.node_info().root.clone(),
        sockets: Arc::default(),
    }
}

fn csi_republish(kubelet: &KubeletContext) -> csi::republish::Handles {
    csi::republish::Handles {
        csi: kubelet.plugins.csi.clone(),
        references: kubelet.pods.references.clone(),
        node_info: kubelet.node.info.clone(),
    }
}

pub(crate) fn dra_health(plugins: &PluginContext, pods: &PodContext) -> dra::health::Handles {
    dra::health::Handles { claims: plugins.claims.clone(), queue: pods.queue.clone() }
}

pub(crate) fn dra_slices(kubelet: &KubeletContext) -> dra::resource_slices::Handles {
    dra::resource_slices::Handles {
        name: kubelet.node.name.clone(),
        api: kubelet.api.clone(),
        claims: kubelet.plugins.claims.clone(),
    }
}

pub(crate) fn pod_resources(kubelet: &KubeletContext, root_dir: PathBuf) -> pod_resources::Handles {
    pod_resources::Handles {
        pods: kubelet.pods.manager.clone(),
        cache: kubelet.runtime.cache.clone(),
        devices: kubelet.plugins.devices.clone(),
        claims: kubelet.plugins.claims.clone(),
        root_dir,
    }
}

pub(crate) fn cri(kubelet: &Arc<KubeletContext>, state_dir: PathBuf) -> Arc<cri::Service> {
    Arc::new(cri::Service {
        runtime: kubelet.runtime.client.clone(),
        pods: kubelet.pods.manager.clone(),
        network: kubelet.network_handle(),
        stats: StatsCollector::new(kubelet.clone()),
        logs_dir: kubelet.paths.logs.clone(),
        state_dir,
    })
}
