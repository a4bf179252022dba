//! The data plane's half of the supervision tree. `node/tree.rs` has the control process's half.

use std::convert::identity;
use std::sync::Arc;

use dataplane::Settings;
use dataplane::api_socket::ApiSocket;
use dataplane::persist::{self, StateWriter};
use dataplane::state::DataPlaneState;
use net_pod::dataplane::{DataplaneListener, HandoverListener};
use node_base::chaos;
use supervisor::{ActorSystem, Handle};
use tokio::sync::{Mutex, watch};

use super::server::Server;
use crate::dns::{self, Dns};
use crate::proxy::connections;
use crate::proxy::ingress::{self, Ingress};
use crate::proxy::overlay::{self, Tunnels};
use crate::proxy::policies::{self, Policies};
use crate::proxy::ruleset::Owners;
use crate::proxy::services::{self, Services};
use crate::proxy::suspension::{self, Suspension};

/// The parts of the process that actors are built from. They outlive the restart of an actor, so traffic keeps flowing.
pub(super) struct Parts {
    pub(super) state: Arc<DataPlaneState>,
    pub(super) settings: Settings,
    pub(super) tunnels: Arc<Tunnels>,
    pub(super) dns: Arc<Dns>,
    pub(super) ingress: Arc<Ingress>,
    pub(super) server: Arc<Server>,
    pub(super) api: Arc<ApiSocket>,
    pub(super) handover_listener: Arc<Mutex<HandoverListener>>,
    pub(super) control_listener: Arc<DataplaneListener>,
}

/// Starts all actors of the data plane.
pub(super) fn start(tree: &Arc<ActorSystem>, parts: Parts) {
    let Parts { state, settings, tunnels, dns, ingress, server, api, handover_listener, control_listener } = parts;
    let mut reconcilers = Vec::new();

    let branch = tree.branch("proxy");
    let policies = branch.reconciler(policies::rules(), state.clone(), Policies::new);
    let services = branch.reconciler(services::rules(), state.clone(), Services::new);
    reconcilers.extend([policies.clone(), services.clone()]);
    reconcilers.push(branch.reconciler(overlay::rules(), tunnels, identity));
    reconcilers.push(branch.reconciler(suspension::rules(), state.clone(), Suspension::new));
    reconcilers.push(branch.reconciler(ingress::rules(), ingress.clone(), identity));
    branch.service("ruleset", Owners { state: state.clone(), policies, services }, Owners::follow);
    branch.service("connections", state.clone(), connections::follow_outages);
    branch.service("fitness", state.clone(), dataplane::proxy::fitness::follow);
    branch.service("lans", state.clone(), suspension::follow_lans);
    branch.service("ingress-log", settings.clone(), move |settings| {
        dataplane::proxy::observe::run(ingress.observer(), settings.data_dir, settings.state_dir)
    });

    let branch = tree.branch("dns");
    reconcilers.push(branch.reconciler(dns::rules(), dns, identity));

    let branch = tree.branch("api-relay");
    branch.service("api-relay", api.clone(), ApiSocket::run);
    branch.service("handover-socket", api, move |api| api.accept_control(handover_listener.clone()));

    let branch = tree.branch("dataplane");
    let new_writer = move |state| StateWriter::new(state, settings.data_dir.clone());
    reconcilers.push(branch.reconciler(persist::rules(), state.clone(), new_writer));
    branch.service("control-socket", server, move |server| server.run(control_listener.clone()));
    branch.service("wake-ups", state, move |state| wake_on_changes(state, reconcilers.clone()));

    if let Some(hooks) = settings.chaos_hooks {
        let targets = Arc::downgrade(tree);
        tree.branch("chaos").service("panics", hooks, move |hooks| chaos::follow_panics(hooks, targets.clone()));
    }
}

/// Wakes all reconcilers whenever the data plane's state changes.
async fn wake_on_changes(state: Arc<DataPlaneState>, reconcilers: Vec<Handle<()>>) {
    tokio::join!(
        wake_on(state.lans.subscribe(), &reconcilers),
        wake_on(state.version.subscribe(), &reconcilers),
        wake_on(state.synced.subscribe(), &reconcilers),
        wake_on(state.policies_synced.subscribe(), &reconcilers),
        wake_on(state.readiness_changed.subscribe(), &reconcilers),
        wake_on(state.withdrawn.subscribe(), &reconcilers),
        wake_on(state.dead.subscribe(), &reconcilers),
        wake_on(state.fitness.subscribe(), &reconcilers),
        wake_on(state.cut_off.subscribe(), &reconcilers),
        wake_on(state.dns_port.subscribe(), &reconcilers),
        wake_on(state.paths.subscribe(), &reconcilers),
    );
}

/// Wakes the reconcilers now and whenever the channel's value changes.
async fn wake_on<T>(mut changes: watch::Receiver<T>, reconcilers: &[Handle<()>]) {
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        for reconciler in reconcilers {
            reconciler.refresh(());
        }
    }
}
