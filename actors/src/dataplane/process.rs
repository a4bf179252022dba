//! Starts and stops the data plane process.

use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;

use net_pod::dataplane::{DataplaneListener, HandoverListener, Kept, handover};
use net_pod::overlay::Carriage;
use nix::fcntl::Flock;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::api_keeper::ApiKeeper;
use super::launch::SUPERVISED;
use super::memory;
use super::server::{End, Server};
use super::settings::{ProcessError, Settings};
use super::{actors, takeover};
use crate::dns::Dns;
use crate::proxy::ingress::Ingress;
use crate::proxy::knowledge::Knowledge;
use crate::proxy::overlay::Tunnels;
use crate::proxy::policies::Policies;
use crate::proxy::services::Services;
use supervisor::ActorSystem;
use supervisor::Handle;

/// A running data plane. Dropping it stops it and leaves the kernel state in place.
pub struct Process {
    knowledge: Arc<Knowledge>,
    end: watch::Receiver<Option<End>>,
    actors: Vec<Handle<()>>,
    tunnels: Arc<Tunnels>,
    ingress: Arc<Ingress>,
    api: Arc<ApiKeeper>,
    tasks: JoinSet<()>,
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
    /// supervisor restarts it.
    ///
    /// # Errors
    /// Returns a `ProcessError`.
    pub async fn start(
        system: &ActorSystem,
        settings: Settings,
        by_node: bool,
        carriage: Carriage,
    ) -> Result<Self, ProcessError> {
        let knowledge = Arc::new(Knowledge::new(remembered(&settings)));
        let dns = Arc::new(Dns::new(knowledge.clone()));
        let ingress = Arc::new(Ingress::new(knowledge.clone()));
        let lock = takeover::lock(&settings, &dns, &ingress).await?;
        mark(&settings, by_node)?;
        info!(remembered = knowledge.node().is_some(), build = super::build(), "starting the data plane");
        let tunnels = Arc::new(Tunnels::new(knowledge.clone(), settings.data_dir.clone(), carriage));
        let parts =
            actors::Parts { knowledge: knowledge.clone(), data_dir: settings.data_dir.clone(), tunnels, dns, ingress };
        let actors: Vec<_> = actors::ACTORS.iter().map(|start| start(system, parts.clone())).collect();
        let actors::Parts { tunnels, ingress, .. } = parts;
        let (end, ended) = watch::channel(None);
        let server = Arc::new(Server { knowledge: knowledge.clone(), end });
        let (api, handover) = (Arc::new(ApiKeeper::default()), HandoverListener::open(&settings.state_dir)?);
        let listener = DataplaneListener::open(&settings.state_dir)?;
        let mut tasks = JoinSet::new();
        tasks.spawn(api.clone().hear(handover));
        tasks.spawn(api.clone().run());
        tasks.spawn(async move {
            let error = server.run(listener).await;
            warn!(%error, "the data plane's control socket failed");
        });
        tasks.spawn(refresh_on(knowledge.version.subscribe(), actors.clone()));
        tasks.spawn(refresh_on(knowledge.synced.subscribe(), actors.clone()));
        tasks.spawn(refresh_on(knowledge.policies_synced.subscribe(), actors.clone()));
        tasks.spawn(refresh_on(knowledge.withdrawn.subscribe(), actors.clone()));
        tasks.spawn(refresh_on(knowledge.dns_port.subscribe(), actors.clone()));
        tasks.spawn(refresh_on(knowledge.paths.subscribe(), actors.clone()));
        Ok(Self { knowledge, end: ended, actors, tunnels, ingress, api, tasks, settings, _lock: lock })
    }

    /// Waits until a stop is requested.
    pub async fn asked_to_end(&self) {
        let mut end = self.end.clone();
        if end.wait_for(Option::is_some).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Stops the data plane. Kernel state is removed only if the stop request said so, never after a signal. Returns
    /// whether it was removed.
    pub async fn stop(mut self) -> bool {
        let removed = *self.end.borrow() == Some(End::Removed);
        if !removed {
            self.api.end().await;
        }
        for actor in &self.actors {
            actor.stop().await;
        }
        self.ingress.end().await;
        // Do this before releasing the lock, because the successor needs the port and device immediately.
        self.tunnels.end(removed).await;
        if removed {
            let _ = std::fs::remove_file(self.settings.state_dir.join(SUPERVISED)); // It will not be restarted.
            if let Err(error) = Services::remove().await {
                warn!(%error, "failed to remove the Services table");
            }
            if let Err(error) = Policies::remove().await {
                warn!(%error, "failed to remove the network policy table");
            }
            if let Some(node) = self.knowledge.node() {
                Dns::remove(&node).await;
            }
        }
        self.tasks.shutdown().await;
        // The sockets may already be gone.
        for socket in [net_pod::dataplane::socket::SOCKET, handover::SOCKET] {
            let _ = std::fs::remove_file(self.settings.state_dir.join(socket));
        }
        info!(removed, "the data plane stopped");
        removed
    }
}

fn remembered(settings: &Settings) -> Option<Kept> {
    let kept = memory::file(&settings.data_dir).and_then(|file| match file {
        Some(file) => Ok(file.load()?),
        None => Ok(None),
    });
    kept.unwrap_or_else(|error| {
        warn!(%error, "failed to read the persisted state; waiting for the control process");
        None
    })
}

fn mark(settings: &Settings, by_node: bool) -> Result<(), ProcessError> {
    let path = settings.state_dir.join(SUPERVISED);
    let marked = match by_node {
        false => OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path).map(drop),
        true => std::fs::remove_file(&path),
    };
    match marked {
        Err(source) if source.kind() != ErrorKind::NotFound => Err(ProcessError::Io { path, source }),
        _ => Ok(()),
    }
}

/// Wakes the actors now and whenever the channel's value changes.
async fn refresh_on<T: Send + Sync + 'static>(mut changes: watch::Receiver<T>, actors: Vec<Handle<()>>) {
    loop {
        changes.mark_unchanged();
        actors.iter().for_each(|actor| actor.refresh(()));
        if changes.changed().await.is_err() {
            return;
        }
    }
}
