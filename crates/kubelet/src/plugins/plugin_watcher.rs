//! The plugin watcher: discovers CSI and DRA drivers by their sockets in `plugins_registry` under the kubelet root
//! directory.
//!
//! Each new socket is queried for its plugin information. A plugin is deregistered when its socket is removed or
//! replaced. To support another plugin type, add it to `PLUGIN_TYPES`.
//!
//! See <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/pluginregistration/v1/api.proto>.

use std::collections::BTreeMap;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use container_runtime::log::LogWatcher;
use futures::future::{BoxFuture, join_all};
use kubelet_core::root_dir::Root;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tracing::{info, warn};
use wire::{Empty, PluginInfo, RegistrationStatus};

use crate::plugins::csi::{self, Csi};
use crate::plugins::dra::{self, DraManager};
use crate::plugins::grpc::client::{PluginClient, format_status};
use crate::pods::pod_queue::PodQueue;
use crate::volumes::dirs::readable_entries;

pub mod wire;

/// The directory of registration sockets.
const DIR: &str = "plugins_registry";

/// Directories under the kubelet root that plugin manifests expect to exist.
const DIRS: [&str; 3] = ["plugins", DIR, "pods"];

/// Maximum number of sockets. Any more are ignored.
const SOCKETS_MAX: usize = 256;

/// The initial and maximum retry delay after a failed registration, as upstream.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(122);

/// The interval for rescanning the directory without a notification.
const RESYNC: Duration = Duration::from_secs(60);

/// A plugin type and its handlers.
pub(crate) struct PluginType {
    /// The type name that plugins report.
    pub(crate) kind: &'static str,
    /// Registers a plugin.
    pub(crate) register: fn(&Handles, PluginInfo) -> BoxFuture<'_, Result<(), RegistrationError>>,
    /// Deregisters one instance of a plugin. The last argument is another instance that is still registered.
    pub(crate) deregister: fn(&Handles, &PluginInfo, Option<&PluginInfo>),
}

/// All supported plugin types.
const PLUGIN_TYPES: &[PluginType] = &[dra::PLUGIN_TYPE, csi::PLUGIN_TYPE];

/// Why a plugin was not registered. The plugin receives the message too.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistrationError {
    #[error("{}", format_status(.0))]
    Rpc(#[from] Status),
    #[error("no handler registered for plugin type: {kind} at socket {}", socket.display())]
    UnknownType { kind: String, socket: PathBuf },
    #[error("CSI driver {name:?}: none of the versions specified {versions:?} are supported")]
    CsiVersion { name: String, versions: Vec<String> },
    #[error("error adding CSI driver node info: driverNodeID must not be empty")]
    NoNodeId,
    #[error("none of the versions specified {versions:?} are supported, the kubelet supports {}", supported.join(", "))]
    DraVersion { versions: Vec<String>, supported: Vec<&'static str> },
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) csi: Arc<Csi>,
    pub(crate) claims: Arc<DraManager>,
    pub(crate) queue: PodQueue,
    pub(crate) root: Root,
    /// Survives a restart of the actor, so that a plugin that leaves meanwhile is still deregistered.
    pub(crate) sockets: Arc<Mutex<BTreeMap<PathBuf, Socket>>>,
}

/// A socket for which registration has been tried.
pub(crate) struct Socket {
    identity: Identity,
    state: RegistrationState,
}

impl Socket {
    /// Returns the plugin that is registered through this socket.
    fn plugin(&self) -> Option<&PluginInfo> {
        match &self.state {
            RegistrationState::Registered(info) => Some(info),
            RegistrationState::Failed { .. } => None,
        }
    }
}

/// Identifies a socket file, so that a replacement counts as a new plugin.
#[derive(PartialEq, Eq)]
struct Identity {
    inode: u64,
    ctime: i64,
    ctime_nsec: i64,
}

/// The registration state of a socket.
enum RegistrationState {
    Registered(PluginInfo),
    Failed { retry_at: Instant, tries: u32 },
}

/// Registers plugins as they appear, until dropped.
pub(crate) async fn run(handles: Handles) {
    let dir = handles.root.join(DIR);
    let watched = create_dirs(&handles.root).and_then(|()| {
        let watcher = LogWatcher::new()?;
        Ok((watcher.watch(&dir)?, watcher))
    });
    let (mut changes, _watcher) = match watched {
        Ok(watched) => watched,
        Err(error) => return warn!(dir = %dir.display(), %error, "cannot watch the plugin registration directory"),
    };

    let mut sockets = handles.sockets.lock().await;
    loop {
        changes.mark_unchanged();
        let present = list_sockets(&dir);
        deregister_removed(&handles, &present, &mut sockets);
        register_due(&handles, present, &mut sockets).await;

        handles.csi.discovered();
        handles.claims.discovered();

        let retries = sockets.values().filter_map(|socket| match socket.state {
            RegistrationState::Failed { retry_at, .. } => Some(retry_at),
            RegistrationState::Registered(_) => None,
        });
        let due = retries.min().unwrap_or_else(|| Instant::now() + RESYNC);
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep_until(due) => {}
        }
    }
}

fn create_dirs(root: &Root) -> io::Result<()> {
    DIRS.iter().try_for_each(|name| fs::DirBuilder::new().recursive(true).mode(0o750).create(root.join(name)))
}

/// Forgets the sockets that were removed or replaced, and deregisters their plugins.
fn deregister_removed(
    handles: &Handles,
    present: &BTreeMap<PathBuf, Identity>,
    sockets: &mut BTreeMap<PathBuf, Socket>,
) {
    let removed: Vec<_> = sockets.extract_if(.., |path, socket| present.get(path) != Some(&socket.identity)).collect();
    for info in removed.iter().filter_map(|(_, socket)| socket.plugin()) {
        // During a rolling update, a plugin has several sockets. They may all name the same endpoint.
        let is_same_plugin = |other: &&PluginInfo| other.kind == info.kind && other.name == info.name;
        let others: Vec<_> = sockets.values().filter_map(Socket::plugin).filter(is_same_plugin).collect();
        if others.iter().any(|other| other.endpoint == info.endpoint) {
            continue;
        }

        if let Some(plugin_type) = plugin_type(info) {
            info!(plugin = info.name, endpoint = info.endpoint, "plugin deregistered");
            (plugin_type.deregister)(handles, info, others.last().copied());
        }
    }
}

/// Registers the new sockets, and those whose retry is due.
async fn register_due(
    handles: &Handles,
    present: BTreeMap<PathBuf, Identity>,
    sockets: &mut BTreeMap<PathBuf, Socket>,
) {
    let mut attempts = Vec::new();
    for (path, identity) in present {
        let tries = match sockets.get(&path).map(|socket| &socket.state) {
            None => 0,
            Some(RegistrationState::Failed { retry_at, tries }) if *retry_at <= Instant::now() => *tries,
            Some(_) => continue,
        };

        attempts.push(async move {
            let state = try_register(handles, &path, tries).await;
            (path, Socket { identity, state })
        });
    }

    // Register concurrently, so that an unresponsive plugin does not block the others.
    sockets.extend(join_all(attempts).await);
}

/// Registers a plugin, or returns when to retry. `tries` is the number of earlier failures.
async fn try_register(handles: &Handles, path: &Path, tries: u32) -> RegistrationState {
    let error = match register(handles, path).await {
        Ok(info) => return RegistrationState::Registered(info),
        Err(error) => error,
    };

    // Warn only at the second failure, because a new socket may not have a listener yet.
    if tries == 1 {
        warn!(socket = %path.display(), %error, "cannot register a plugin; retrying");
    }

    let delay = RETRY_MIN.saturating_mul(2_u32.saturating_pow(tries)).min(RETRY_MAX);
    RegistrationState::Failed { retry_at: Instant::now() + delay, tries: tries + 1 }
}

/// Returns the sockets in the directory and its direct subdirectories. Hidden names are not ready yet and are skipped.
fn list_sockets(dir: &Path) -> BTreeMap<PathBuf, Identity> {
    let mut files = Vec::new();
    for entry in visible_entries(dir) {
        if entry.file_type().is_ok_and(|file_type| file_type.is_dir()) {
            files.extend(visible_entries(&entry.path()));
        } else {
            files.push(entry);
        }

        if files.len() >= SOCKETS_MAX {
            files.truncate(SOCKETS_MAX);
            break;
        }
    }

    files.iter().filter_map(|file| Some((file.path(), socket_identity(file)?))).collect()
}

fn visible_entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> {
    readable_entries(dir).filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
}

fn socket_identity(file: &fs::DirEntry) -> Option<Identity> {
    let metadata = file.metadata().ok().filter(|metadata| metadata.file_type().is_socket())?;
    Some(Identity { inode: metadata.ino(), ctime: metadata.ctime(), ctime_nsec: metadata.ctime_nsec() })
}

fn plugin_type(info: &PluginInfo) -> Option<&'static PluginType> {
    PLUGIN_TYPES.iter().find(|plugin_type| plugin_type.kind == info.kind)
}

/// Queries a plugin's information, registers it, and notifies it of the result.
async fn register(handles: &Handles, path: &Path) -> Result<PluginInfo, RegistrationError> {
    let socket = PluginClient::at(path.to_owned());
    let mut info: PluginInfo = socket.call("/pluginregistration.Registration/GetInfo", Empty {}).await?;
    if info.endpoint.is_empty() {
        info.endpoint = handles.root.container_path(path).display().to_string();
    }

    let registered = match plugin_type(&info) {
        Some(plugin_type) => (plugin_type.register)(handles, info.clone()).await,
        None => Err(RegistrationError::UnknownType { kind: info.kind.clone(), socket: path.to_owned() }),
    };

    let error = registered.as_ref().err().map(ToString::to_string).unwrap_or_default();
    let status_message = RegistrationStatus { is_registered: registered.is_ok(), error };
    let notified: Result<Empty, _> =
        socket.call("/pluginregistration.Registration/NotifyRegistrationStatus", status_message).await;

    registered?;
    notified?;
    info!(plugin = info.name, kind = info.kind, "plugin registered");
    Ok(info)
}
