//! Prevents and collects leaked shims, tasks and mounts. See ADR 110.
//!
//! containerd does not fully undo a cancelled call, so calls that create something run to completion. What remains if
//! Mesh or containerd dies in such a call is collected later.

use std::collections::HashSet;
use std::ffi::OsString;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::{fs, io};

use tracing::info;

use super::sandbox::blocking;
use super::shims::groups;
use super::shims::processes::ShimProcess;
use super::streams::stdio;
use super::{Containerd, Record, SANDBOXES};
use crate::{RuntimeError, SandboxId, labels};

impl Containerd {
    /// Runs `operation` under the lock of a sandbox or container. Once it has begun, it completes even if the caller is
    /// dropped, and a later stop or removal waits for it.
    pub(super) async fn run_to_completion<T, F>(
        &self,
        id: &str,
        operation: impl FnOnce(Self) -> F,
    ) -> Result<T, RuntimeError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RuntimeError>> + Send + 'static,
    {
        let lock = self.shared.operations.lock(id).await;
        let operation = operation(self.clone());

        let task = tokio::spawn(async move {
            // The task owns the lock, so that dropping the caller does not release it.
            let _lock = lock;
            operation.await
        });
        task.await.map_err(RuntimeError::host("complete a container operation"))?
    }

    /// Makes the next collection search for leaks. An idle node skips the search.
    pub(super) fn suspect_leaks(&self) {
        self.shared.may_have_leaks.store(true, Ordering::Relaxed);
    }

    /// Removes leaks, but only if something since the last search may have left one.
    pub(super) async fn collect_suspected_leaks(&self) -> Result<(), RuntimeError> {
        // Clear the flag before the search, so that a removal during the search causes another one.
        if !self.shared.may_have_leaks.swap(false, Ordering::Relaxed) {
            return Ok(());
        }

        self.collect().await.inspect_err(|_| self.suspect_leaks())
    }

    /// Removes the tasks, shims and sandbox namespaces that no record needs any more.
    async fn collect(&self) -> Result<(), RuntimeError> {
        // Each of these is created after its record, so the records must be listed last.
        let config = self.shared.config.clone();
        let (shims, streams, sandboxes) = blocking("search for leaked shims and mounts", move || {
            let shims = ShimProcess::list(&config.socket, &config.namespace)?;
            Ok((shims, names(&config.state.join(stdio::ROOT))?, names(&config.state.join(SANDBOXES))?))
        })
        .await?;

        let records = self.list_records(Vec::new()).await?;
        self.adopt_execs();

        // One kind of leak that cannot be removed must not hold back the others.
        let tasks = self.collect_tasks(&streams, &records).await;
        let shims = self.collect_shims(shims, &records).await;
        let namespaces = self.collect_namespaces(sandboxes, &records).await;
        tasks.and(shims).and(namespaces)
    }

    /// Finishes interrupted deletions of tasks. A deletion removes the container's stream directory last, so one that
    /// remains shows an interruption. `streams` holds the names of those directories, which are prefixes of container
    /// IDs.
    async fn collect_tasks(&self, streams: &[String], records: &[Record]) -> Result<(), RuntimeError> {
        for short_id in streams {
            match records.iter().find(|record| record.id.starts_with(short_id)) {
                Some(record) if has_exited(record) => self.delete_task(&record.id).await?,
                Some(_) => {}
                None => self.remove_streams(short_id).await,
            }
        }

        Ok(())
    }

    /// Kills the shims that serve no container. containerd then removes any task and mount that it still has for them.
    async fn collect_shims(&self, shims: Vec<ShimProcess>, records: &[Record]) -> Result<(), RuntimeError> {
        let live = records.iter().filter(|record| !has_exited(record));
        let needed: HashSet<String> = live.flat_map(|record| [record.id.clone(), groups::group(record)]).collect();

        for shim in shims {
            // A container may have joined the shim since the records were listed.
            if needed.contains(&shim.id) || self.shared.shims.has_members(&shim.id) {
                continue;
            }

            let id = shim.id.clone();
            if blocking("stop a leaked shim", move || shim.kill_if_childless()).await? {
                info!(container = id, "stopped a leaked containerd shim");
            } else {
                // Its processes are killed with the pod's cgroup.
                self.suspect_leaks();
            }
        }

        Ok(())
    }

    /// Unmounts the namespaces and `/dev/shm` of sandboxes that have no record.
    async fn collect_namespaces(&self, sandboxes: Vec<String>, records: &[Record]) -> Result<(), RuntimeError> {
        for id in sandboxes {
            if records.iter().any(|record| record.id == id) {
                continue;
            }

            // The list of records may be outdated, so check again under the lock.
            let _no_creation = self.shared.operations.lock(&id).await;
            if self.record(&id).await?.is_none() {
                self.remove_namespaces(&SandboxId::from(id)).await?;
            }
        }

        Ok(())
    }
}

fn has_exited(record: &Record) -> bool {
    labels::exit_from_labels(&record.labels).is_some()
}

/// Lists a directory that may not exist yet.
pub(super) fn names(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        result => result?,
    };

    Ok(entries.flatten().map(|entry| entry.file_name()).flat_map(OsString::into_string).collect())
}
