//! Starts and stops the data plane process.

use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;

use dataplane::api_socket::ApiSocket;
use dataplane::launch::SUPERVISED;
use dataplane::persist;
use dataplane::settings::{ProcessError, Settings};
use dataplane::state::DataPlaneState;
use net_pod::dataplane::{DataplaneListener, HandoverListener, PersistedState, handover};
use net_pod::overlay::TransportMode;
use nix::fcntl::Flock;
use node_base::data_dir::DUPLICATE;
use supervisor::{ActorKind, ActorSystem};
use tokio::sync::watch;
use tracing::{info, warn};

use super::server::{Server, StopMode};
use super::{actors, takeover};
use crate::dns::Dns;
use crate::proxy::ingress::Ingress;
use crate::proxy::overlay::Tunnels;
use crate::proxy::policies::Policies;
use crate::proxy::services::Services;

/// A running data plane. Dropping it stops it and leaves the kernel state in place.
pub struct Process {
    state: Arc<DataPlaneState>,
    end: watch::Receiver<Option<StopMode>>,
    tree: Arc<ActorSystem>,
    tunnels: Arc<Tunnels>,
    dns: Arc<Dns>,
    ingress: Arc<Ingress>,
    api: Arc<ApiSocket>,
    settings: Settings,
    _lock: Flock<File>,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Process").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Process {
    /// Starts from the persisted state and receives updates over the socket. Takes over from a running data plane of
    /// another build. Unless the control process started it (`by_node`), it writes a marker file, so that only the
    /// supervisor restarts it. Without a `transport_mode`, the cluster's default applies.
    ///
    /// # Errors
    /// Returns a `ProcessError`.
    pub async fn start(
        system: &ActorSystem,
        settings: Settings,
        by_node: bool,
        transport_mode: Option<TransportMode>,
    ) -> Result<Self, ProcessError> {
        let state = Arc::new(DataPlaneState::new(load_persisted(&settings)));
        persist::restore_fences(&state, &settings.data_dir);
        // The actors must know the LANs before they add a route. `follow_lans` reports a failure.
        state.lans.send_replace(net_pod::host_networks::lans().unwrap_or_default());

        // These exist before the lock is taken, because they start serving during a takeover.
        let dns = Arc::new(Dns::new(state.clone()));
        let ingress = Arc::new(Ingress::new(state.clone(), settings.data_dir.clone()));
        let lock = takeover::lock(&settings, &dns, &ingress).await?;
        mark_supervised(&settings, by_node)?;
        info!(remembered = state.node().is_some(), build = dataplane::build(), "starting the data plane");

        let tunnels = Arc::new(Tunnels::new(state.clone(), settings.data_dir.clone(), transport_mode));
        let tree = Arc::new(system.new_tree());

        let (end, ended) = watch::channel(None);
        let server = Arc::new(Server {
            state: state.clone(),
            dns: dns.clone(),
            tree: Arc::downgrade(&tree),
            requests: ingress.observer(),
            data_dir: settings.data_dir.clone(),
            end,
        });
        let api = Arc::new(ApiSocket::default());
        let parts = actors::Parts {
            state: state.clone(),
            settings: settings.clone(),
            tunnels: tunnels.clone(),
            dns: dns.clone(),
            ingress: ingress.clone(),
            server,
            api: api.clone(),
            handover_listener: Arc::new(HandoverListener::open(&settings.state_dir)?.into()),
            control_listener: Arc::new(DataplaneListener::open(&settings.state_dir)?),
        };
        actors::start(&tree, parts);

        Ok(Self { state, end: ended, tree, tunnels, dns, ingress, api, settings, _lock: lock })
    }

    /// Waits until a stop is requested.
    pub async fn stop_requested(&self) {
        let mut end = self.end.clone();
        if end.wait_for(Option::is_some).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Stops the data plane. Kernel state is removed only if the stop request said so, never after a signal. Returns
    /// whether it was removed.
    pub async fn stop(self) -> bool {
        let removed = *self.end.borrow() == Some(StopMode::Removed);
        if !removed {
            self.api.shutdown().await;
        }

        self.tree.stop_all(ActorKind::Reconciler).await;
        self.ingress.shutdown().await;

        // The tunnels must still work, because an upstream server may be a pod on another node.
        self.dns.shutdown().await;

        // Do this before releasing the lock, because the successor needs the port and device immediately.
        self.tunnels.shutdown(removed).await;
        if removed {
            let _ = std::fs::remove_file(self.settings.state_dir.join(SUPERVISED)); // It will not be restarted.
            self.remove_kernel_state().await;
        }

        self.tree.stop_all(ActorKind::Service).await;
        // The sockets may already be gone.
        for socket in [net_pod::dataplane::socket::SOCKET, handover::SOCKET] {
            let _ = std::fs::remove_file(self.settings.state_dir.join(socket));
        }

        info!(removed, "the data plane stopped");
        removed
    }

    async fn remove_kernel_state(&self) {
        if let Err(error) = Services::remove().await {
            warn!(%error, "failed to remove the Services table");
        }
        if let Err(error) = Policies::remove().await {
            warn!(%error, "failed to remove the network policy table");
        }

        let Some(node) = self.state.node() else { return };
        Dns::remove(&node).await;
        if let Err(error) = net_pod::cleanup::remove_rejecting_routes(&node.all_pod_ranges) {
            warn!(%error, "failed to remove the routes of the pod ranges");
        }
    }
}

fn load_persisted(settings: &Settings) -> Option<PersistedState> {
    if settings.data_dir.join(DUPLICATE).exists() {
        warn!("another machine has this node's identity; waiting for the control process");
        return None;
    }

    let persisted = persist::file(&settings.data_dir).and_then(|file| match file {
        Some(file) => Ok(file.load()?),
        None => Ok(None),
    });
    persisted.unwrap_or_else(|error| {
        warn!(%error, "failed to read the persisted state; waiting for the control process");
        None
    })
}

/// Creates the [`SUPERVISED`] marker, or removes it if the control process started this data plane.
fn mark_supervised(settings: &Settings, by_node: bool) -> Result<(), ProcessError> {
    let path = settings.state_dir.join(SUPERVISED);
    let marked = if by_node {
        std::fs::remove_file(&path)
    } else {
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path).map(drop)
    };

    match marked {
        Err(source) if source.kind() != ErrorKind::NotFound => Err(ProcessError::Io { path, source }),
        _ => Ok(()),
    }
}
