//! Freezes the pods of a task's volumes while a backup or a refresh copies the blocks that they have changed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use api_views::Pod;
use container_runtime::freezer::{self, Frozen};
use kubelet_core::resources::cgroup_parent;
use tracing::debug;
use volume_data::Pause;

use super::{KubeletHandles, Worker};

/// The file in the state directory that lists the frozen cgroups. It matters if the helper is killed along with Mesh.
const MARKER: &str = "frozen.json";

/// The longest pause for a volume without an explicit `max-pause`. A long pause is better than no backup, but clients
/// and database replicas commonly give up after a minute.
const EXTENDED_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Thaws any pods that a crash left frozen. It must be called before the first task starts.
pub fn thaw_leftovers(state_dir: &Path) {
    let path = state_dir.join(MARKER);
    if let Ok(bytes) = fs::read(&path) {
        freezer::thaw(&serde_json::from_slice::<Vec<PathBuf>>(&bytes).unwrap_or_default());
        // Thawing again at the next start would be harmless.
        let _ = fs::remove_file(path);
    }
}

/// Pauses all pods of a task's volumes together.
pub(super) struct Freezer<'a> {
    pub(super) worker: &'a Worker,
    pub(super) limit: Duration,
    /// Whether a user chose the limit. Otherwise a pause may last up to [`EXTENDED_PAUSE_MAX`].
    pub(super) is_binding: bool,
}

impl Freezer<'_> {
    fn hard_limit(&self) -> Duration {
        if self.is_binding { self.limit } else { self.limit.max(EXTENDED_PAUSE_MAX) }
    }

    /// Returns the freezer directory of each pod that has one, by UID.
    fn cgroups(&self, kubelet: &KubeletHandles) -> io::Result<BTreeMap<String, PathBuf>> {
        let mut cgroups = BTreeMap::new();
        for pod in self.worker.pods(kubelet).into_iter().map(Pod::from) {
            // A killed process that waits for a hung disk can neither write nor be frozen.
            if self.worker.runner.leases.table.is_evicted(pod.metadata().uid()) {
                continue;
            }

            let directory = freezer::directory(&cgroup_parent(&kubelet.node_info.get().cgroup_root, &pod))?;
            cgroups.extend(directory.map(|directory| (pod.metadata().uid().to_owned(), directory)));
        }
        Ok(cgroups)
    }

    /// Runs `work` while these cgroups are frozen, and returns how long they were.
    fn freeze(
        &self,
        directories: &[PathBuf],
        work: &mut dyn FnMut(Option<Instant>) -> io::Result<()>,
    ) -> io::Result<Duration> {
        let marker = self.worker.runner.node.config.state_dir.join(MARKER);
        fs::write(&marker, serde_json::to_vec(directories)?)?;

        let limit = self.hard_limit();
        let started = Instant::now();
        let result = Frozen::freeze(directories, limit).and_then(|frozen| {
            work(Some(started + limit))?;
            frozen.thaw()
        });
        let pause = started.elapsed();

        if !self.is_binding && pause > self.limit {
            debug!(?pause, default = ?self.limit, "a capture paused its pods for longer than the default");
        }

        fs::remove_file(marker)?;
        result.map(|()| pause)
    }
}

impl Pause for Freezer<'_> {
    fn while_paused(&self, work: &mut dyn FnMut(Option<Instant>) -> io::Result<()>) -> io::Result<Duration> {
        let Some(kubelet) = self.worker.kubelet()? else { return work(None).map(|()| Duration::ZERO) };
        let _exclusive = self.worker.runner.volumes.freezing.lock();
        let cgroups = self.cgroups(kubelet)?;
        let _probes_wait = kubelet.pauses.begin(cgroups.keys().cloned());

        let directories: Vec<_> = cgroups.values().cloned().collect();
        let pause = if directories.is_empty() {
            work(None)?;
            Duration::ZERO
        } else {
            self.freeze(&directories, work)?
        };

        if self.cgroups(kubelet)?.keys().any(|uid| !cgroups.contains_key(uid)) {
            let message = "a new pod started to use the volume during the copy";
            return Err(io::Error::new(io::ErrorKind::Interrupted, message));
        }

        Ok(pause)
    }

    fn limit(&self) -> io::Result<Option<Duration>> {
        let Some(kubelet) = self.worker.kubelet()? else { return Ok(None) };
        let has_pods = !self.cgroups(kubelet)?.is_empty();
        Ok(has_pods.then(|| self.hard_limit()))
    }

    fn explain_timeout(&self, error: io::Error) -> io::Error {
        io::Error::other(format!(
            "a consistent copy needs a pause of more than {:?} ({error}); raise local.mesh.dev/max-pause, or back up a \
             dump with a hook",
            self.hard_limit()
        ))
    }
}
