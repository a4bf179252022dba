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

use futures::future::{BoxFuture, join_all};
use runtime::log::LogWatcher;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::context::KubeletContext;
use super::grpc::client::{Socket, refusal};
use super::{claims, csi};
use wire::{Empty, Info, Registered};

pub mod wire;

/// The directory of registration sockets.
const FOLDER: &str = "plugins_registry";

/// Directories under the kubelet root that plugin manifests expect to exist.
const FOLDERS: [&str; 3] = ["plugins", FOLDER, "pods"];

/// Maximum number of sockets. Any more are ignored.
const SOCKETS_MAX: usize = 256;

/// The initial and maximum retry delay after a failed registration, as upstream.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(122));

/// The interval for rescanning the directory without a notification.
const RESYNC: Duration = Duration::from_secs(60);

/// A plugin type and its handlers.
pub(crate) struct Sort {
    /// The type name that plugins report.
    pub(crate) kind: &'static str,
    /// Registers a plugin.
    pub(crate) register: fn(&KubeletContext, Info) -> BoxFuture<'_, Result<(), String>>,
    /// Deregisters a plugin. Another with the same name may have registered already.
    pub(crate) leave: fn(&KubeletContext, &Info),
}

/// All supported plugin types.
const SORTS: &[Sort] = &[claims::SORT, csi::SORT];

/// Identifies a socket file, so that a replacement counts as a new plugin.
type Identity = (u64, i64, i64);

/// The registration state of a socket.
enum Standing {
    Registered(Info),
    /// When to retry, and the number of tries so far.
    Failed(Instant, u32),
}

/// Registers plugins as they appear, until dropped.
pub async fn follow(kubelet: Arc<KubeletContext>) {
    let root = kubelet.facts().root.clone();
    let folder = root.join(FOLDER);
    let made = FOLDERS.iter().try_for_each(|name| {
        let mut folder = fs::DirBuilder::new();
        folder.recursive(true).mode(0o750).create(root.join(name))
    });
    let watched = made.and_then(|()| LogWatcher::new()).and_then(|watcher| Ok((watcher.watch(&folder)?, watcher)));
    let (mut changes, _watcher) = match watched {
        Ok(watched) => watched,
        Err(error) => return warn!(folder = %folder.display(), %error, "cannot watch the plugin registration directory"),
    };
    let mut known = BTreeMap::new();
    loop {
        changes.mark_unchanged();
        look(&kubelet, &folder, &mut known).await;
        kubelet.csi.looked();
        kubelet.claims.looked();
        let due = known.values().filter_map(|(_, standing)| match standing {
            Standing::Failed(at, _) => Some(*at),
            Standing::Registered(_) => None,
        });
        let due = due.min().unwrap_or_else(|| Instant::now() + RESYNC);
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep_until(due) => {}
        }
    }
}

async fn look(kubelet: &KubeletContext, folder: &Path, known: &mut BTreeMap<PathBuf, (Identity, Standing)>) {
    let there = sockets(folder);
    let gone: Vec<PathBuf> =
        known.iter().filter(|(path, (is, _))| there.get(*path) != Some(is)).map(|(path, _)| path.clone()).collect();
    for path in gone {
        if let Some((_, Standing::Registered(info))) = known.remove(&path)
            && let Some(sort) = sort(&info)
        {
            info!(plugin = info.name, "plugin deregistered");
            (sort.leave)(kubelet, &info);
        }
    }
    let due = there.into_iter().filter_map(|(path, identity)| match known.get(&path) {
        Some((_, Standing::Registered(_))) => None,
        Some((_, Standing::Failed(at, _))) if *at > Instant::now() => None,
        Some((_, Standing::Failed(_, tries))) => Some((path, identity, *tries)),
        None => Some((path, identity, 0)),
    });
    // Register concurrently, so that an unresponsive plugin does not block the others.
    let asked = due.map(|(path, identity, tries)| async move {
        let standing = ask(kubelet, &path, tries).await;
        (path, (identity, standing))
    });
    let asked: Vec<_> = asked.collect();
    known.extend(join_all(asked).await);
}

async fn ask(kubelet: &KubeletContext, path: &Path, tries: u32) -> Standing {
    match register(kubelet, path).await {
        Ok(info) => Standing::Registered(info),
        Err(error) => {
            // Ignore the first failure, because a new socket may not have a listener yet.
            if tries == 1 {
                warn!(socket = %path.display(), error, "cannot register a plugin; retrying");
            }
            Standing::Failed(Instant::now() + (PAUSES.0 * (1 << tries.min(8))).min(PAUSES.1), tries + 1)
        }
    }
}

/// Returns the sockets in the directory and its direct subdirectories. Hidden names are not ready yet and are skipped.
fn sockets(folder: &Path) -> BTreeMap<PathBuf, Identity> {
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let shown = |entry: &fs::DirEntry| !entry.file_name().as_encoded_bytes().starts_with(b".");
    let within = entries(folder).filter(shown).flat_map(|entry| match entry.file_type().is_ok_and(|is| is.is_dir()) {
        true => entries(&entry.path()).filter(shown).collect(),
        false => vec![entry],
    });
    let socket = |entry: fs::DirEntry| {
        let known = entry.metadata().ok().filter(|known| known.file_type().is_socket())?;
        Some((entry.path(), (known.ino(), known.ctime(), known.ctime_nsec())))
    };
    within.take(SOCKETS_MAX).filter_map(socket).collect()
}

fn sort(info: &Info) -> Option<&'static Sort> {
    SORTS.iter().find(|sort| sort.kind == info.kind)
}

/// Queries a plugin's information, registers it, and notifies it of the result.
async fn register(kubelet: &KubeletContext, path: &Path) -> Result<Info, String> {
    let socket = Socket::at(path.to_owned());
    let told = |status| refusal(&status);
    let mut info: Info = socket.ask("/pluginregistration.Registration/GetInfo", Empty {}).await.map_err(told)?;
    if info.endpoint.is_empty() {
        info.endpoint = kubelet.facts().root.told(path).display().to_string();
    }
    let registered = match sort(&info) {
        Some(sort) => (sort.register)(kubelet, info.clone()).await,
        None => Err(format!("no handler registered for plugin type: {} at socket {}", info.kind, path.display())),
    };
    let answer = Registered { is_registered: registered.is_ok(), error: registered.clone().err().unwrap_or_default() };
    let heard: Result<Empty, _> = socket.ask("/pluginregistration.Registration/NotifyRegistrationStatus", answer).await;
    registered?;
    heard.map_err(told)?;
    info!(plugin = info.name, kind = info.kind, "plugin registered");
    Ok(info)
}
