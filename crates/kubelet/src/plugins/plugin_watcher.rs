//! The plugin watcher: discovers CSI and DRA drivers by their sockets in `plugins_registry` under the kubelet root
//! directory.
//!
//! Each new socket is queried for its plugin information. A plugin is deregistered when its socket is removed or
//! replaced. To support another plugin type, add it to `PLUGIN_TYPES`.
//!
//! See <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/pluginregistration/v1/api.proto>.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use container_runtime::log::LogWatcher;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};
use wire::{Empty, PluginInfo, RegistrationStatus};

use crate::context::KubeletContext;
use crate::plugins::grpc::client::{PluginClient, format_status};
use crate::plugins::{csi, dra};

pub mod wire;

/// The directory of registration sockets.
const DIR: &str = "plugins_registry";

/// Directories under the kubelet root that plugin manifests expect to exist.
const DIRS: [&str; 3] = ["plugins", DIR, "pods"];

/// Maximum number of sockets. Any more are ignored.
const SOCKETS_MAX: usize = 256;

/// The initial and maximum retry delay after a failed registration, as upstream.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(122));

/// The interval for rescanning the directory without a notification.
const RESYNC: Duration = Duration::from_secs(60);

/// A plugin type and its handlers.
pub(crate) struct PluginType {
    /// The type name that plugins report.
    pub(crate) kind: &'static str,
    /// Registers a plugin.
    pub(crate) register: fn(&KubeletContext, PluginInfo) -> BoxFuture<'_, Result<(), String>>,
    /// Deregisters a plugin. Another with the same name may have registered already.
    pub(crate) deregister: fn(&KubeletContext, &PluginInfo),
}

/// All supported plugin types.
const PLUGIN_TYPES: &[PluginType] = &[dra::PLUGIN_TYPE, csi::PLUGIN_TYPE];

/// Identifies a socket file, so that a replacement counts as a new plugin.
type Identity = (u64, i64, i64);

/// The registration state of a socket.
enum RegistrationState {
    Registered(PluginInfo),
    /// When to retry, and the number of tries so far.
    Failed(Instant, u32),
}

/// Registers plugins as they appear, until dropped.
pub async fn run(kubelet: Arc<KubeletContext>) {
    let root = kubelet.node_info().root.clone();
    let dir = root.join(DIR);
    let made = DIRS.iter().try_for_each(|name| {
        let mut dir = fs::DirBuilder::new();
        dir.recursive(true).mode(0o750).create(root.join(name))
    });
    let watched = made.and_then(|()| LogWatcher::new()).and_then(|watcher| Ok((watcher.watch(&dir)?, watcher)));
    let (mut changes, _watcher) = match watched {
        Ok(watched) => watched,
        Err(error) => return warn!(dir = %dir.display(), %error, "cannot watch the plugin registration directory"),
    };
    let mut known = BTreeMap::new();
    loop {
        changes.mark_unchanged();
        scan(&kubelet, &dir, &mut known).await;
        kubelet.csi.discovered();
        kubelet.claims.discovered();
        let due = known.values().filter_map(|(_, state)| match state {
            RegistrationState::Failed(at, _) => Some(*at),
            RegistrationState::Registered(_) => None,
        });
        let due = due.min().unwrap_or_else(|| Instant::now() + RESYNC);
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep_until(due) => {}
        }
    }
}

async fn scan(kubelet: &KubeletContext, dir: &Path, known: &mut BTreeMap<PathBuf, (Identity, RegistrationState)>) {
    let present = sockets(dir);
    let gone: Vec<PathBuf> =
        known.iter().filter(|(path, (is, _))| present.get(*path) != Some(is)).map(|(path, _)| path.clone()).collect();
    for path in gone {
        if let Some((_, RegistrationState::Registered(info))) = known.remove(&path)
            && let Some(plugin_type) = plugin_type(&info)
        {
            info!(plugin = info.name, "plugin deregistered");
            (plugin_type.deregister)(kubelet, &info);
        }
    }
    let due = present.into_iter().filter_map(|(path, identity)| match known.get(&path) {
        Some((_, RegistrationState::Registered(_))) => None,
        Some((_, RegistrationState::Failed(at, _))) if *at > Instant::now() => None,
        Some((_, RegistrationState::Failed(_, tries))) => Some((path, identity, *tries)),
        None => Some((path, identity, 0)),
    });
    // Register concurrently, so that an unresponsive plugin does not block the others.
    let attempts = due.map(|(path, identity, tries)| async move {
        let state = try_register(kubelet, &path, tries).await;
        (path, (identity, state))
    });
    let attempts: Vec<_> = attempts.collect();
    known.extend(join_all(attempts).await);
}

async fn try_register(kubelet: &KubeletContext, path: &Path, tries: u32) -> RegistrationState {
    match register(kubelet, path).await {
        Ok(info) => RegistrationState::Registered(info),
        Err(error) => {
            // Ignore the first failure, because a new socket may not have a listener yet.
            if tries == 1 {
                warn!(socket = %path.display(), error, "cannot register a plugin; retrying");
            }
            RegistrationState::Failed(
                Instant::now() + (RETRY_DELAYS.0 * (1 << tries.min(8))).min(RETRY_DELAYS.1),
                tries + 1,
            )
        }
    }
}

/// Returns the sockets in the directory and its direct subdirectories. Hidden names are not ready yet and are skipped.
fn sockets(dir: &Path) -> BTreeMap<PathBuf, Identity> {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    let shown = |entry: &fs::DirEntry| !entry.file_name().as_encoded_bytes().starts_with(b".");
    let within = entries(dir).filter(shown).flat_map(|entry| match entry.file_type().is_ok_and(|is| is.is_dir()) {
        true => entries(&entry.path()).filter(shown).collect(),
        false => vec![entry],
    });
    let socket = |entry: fs::DirEntry| {
        let known = entry.metadata().ok().filter(|known| known.file_type().is_socket())?;
        Some((entry.path(), (known.ino(), known.ctime(), known.ctime_nsec())))
    };
    within.take(SOCKETS_MAX).filter_map(socket).collect()
}

fn plugin_type(info: &PluginInfo) -> Option<&'static PluginType> {
    PLUGIN_TYPES.iter().find(|plugin_type| plugin_type.kind == info.kind)
}

/// Queries a plugin's information, registers it, and notifies it of the result.
async fn register(kubelet: &KubeletContext, path: &Path) -> Result<PluginInfo, String> {
    let socket = PluginClient::at(path.to_owned());
    let describe = |status| format_status(&status);
    let mut info: PluginInfo =
        socket.call("/pluginregistration.Registration/GetInfo", Empty {}).await.map_err(describe)?;
    if info.endpoint.is_empty() {
        info.endpoint = kubelet.node_info().root.container_path(path).display().to_string();
    }
    let registered = match plugin_type(&info) {
        Some(plugin_type) => (plugin_type.register)(kubelet, info.clone()).await,
        None => Err(format!("no handler registered for plugin type: {} at socket {}", info.kind, path.display())),
    };
    let status_message =
        RegistrationStatus { is_registered: registered.is_ok(), error: registered.clone().err().unwrap_or_default() };
    let notified: Result<Empty, _> =
        socket.call("/pluginregistration.Registration/NotifyRegistrationStatus", status_message).await;
    registered?;
    notified.map_err(describe)?;
    info!(plugin = info.name, kind = info.kind, "plugin registered");
    Ok(info)
}
