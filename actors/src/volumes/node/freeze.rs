//! Freezes a volume's pods while a backup copies the files that they are changing.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, io};

use container_runtime::freezer::{self, Frozen};
use kubelet::context::KubeletContext;
use kubelet_core::resources::cgroup_parent;
use volume_data::Pause;

use super::Worker;
use crate::context::Context;

/// The file in the state directory that lists the frozen cgroups. It matters if the helper is killed along with Mesh.
const MARKER: &str = "frozen.json";

pub(super) fn thaw_leftovers(context: &Context) {
    let path = context.config.state_dir.join(MARKER);
    if let Ok(bytes) = fs::read(&path) {
        freezer::thaw(&serde_json::from_slice::<Vec<PathBuf>>(&bytes).unwrap_or_default());
        // Thawing again at the next start would be harmless.
        let _ = fs::remove_file(path);
    }
}

pub(super) struct Freezer<'a> {
    pub(super) worker: &'a Worker,
    pub(super) limit: Duration,
}

impl Freezer<'_> {
    /// Returns the freezer directory of each pod that has one, by UID.
    fn cgroups(&self, kubelet: &KubeletContext) -> io::Result<BTreeMap<String, PathBuf>> {
        let mut found = BTreeMap::new();
        for pod in self.worker.pods(kubelet).iter().filter_map(|pod| kubelet.pods.read(pod).ok()) {
            let directory = freezer::directory(&cgroup_parent(&kubelet.node_info().cgroup_root, &pod))?;
            found.extend(directory.map(|directory| (pod.metadata.uid.clone(), directory)));
        }
        Ok(found)
    }

    fn freeze(
        &self,
        directories: &[PathBuf],
        work: &mut dyn FnMut(Option<Instant>) -> io::Result<()>,
    ) -> io::Result<Duration> {
        let marker = self.worker.context.config.state_dir.join(MARKER);
        fs::write(&marker, serde_json::to_vec(directories)?)?;
        let started = Instant::now();
        let result = Frozen::freeze(directories, self.limit)
            .and_then(|frozen| work(Some(started + self.limit)).and_then(|()| frozen.thaw()));
        let elapsed = started.elapsed();
        fs::remove_file(marker)?;
        result.map(|()| elapsed).map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => io::Error::other(format!(
                "a consistent copy needs a pause of more than {:?} ({error}); raise local.mesh.dev/max-pause, or back up a dump with a hook",
                self.limit
            )),
            _ => error,
        })
    }
}

impl Pause for Freezer<'_> {
    fn while_paused(&self, work: &mut dyn FnMut(Option<Instant>) -> io::Result<()>) -> io::Result<Duration> {
        let Some(kubelet) = self.worker.kubelet()? else { return work(None).map(|()| Duration::ZERO) };
        let _exclusive = self.worker.context.volumes.freezing.lock();
        let cgroups = self.cgroups(&kubelet)?;
        let _probes_wait = kubelet.pauses.begin(cgroups.keys().cloned());
        let paused = match cgroups.is_empty() {
            true => work(None).map(|()| Duration::ZERO)?,
            false => self.freeze(&cgroups.values().cloned().collect::<Vec<_>>(), work)?,
        };
        match self.cgroups(&kubelet)?.keys().all(|uid| cgroups.contains_key(uid)) {
            true => Ok(paused),
            false => Err(io::Error::other("a new pod started to use the volume during the copy")),
        }
    }
}
