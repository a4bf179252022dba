//! Connects a task to this node's pods, to other members and to restic repositories.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::backup::Backup;
use cluster_backup::s3;
use cluster_backup::scheduled::STATE_FILE;
use volume::disk::Disk;
use volume::{Capture, Hook, Host, PauseLimit};
use volume_core::lease::Terms;
use volume_data::job::Job;
use volume_data::replica::{Original, Sent};
use volume_data::repository::{self, Chunking, Coverage, Label, Part, Repository, Snapshot};
use volume_data::s3::Outage;
use volume_data::transfer::Pass;
use volume_data::{Source, Store};

use super::freeze::Freezer;
use super::{TaskRunner, Worker, hooks, peer_store};
use crate::wire::RepositoryRef;

impl Worker {
    fn repository(&self, part: usize) -> io::Result<&RepositoryRef> {
        let repository = self.parts.get(part).and_then(|part| part.repository.as_ref());
        repository.ok_or_else(|| io::Error::other("the task names no repository"))
    }

    fn open_store(&self, part: usize, outage: Outage) -> io::Result<Arc<dyn Store>> {
        let repository = self.repository(part)?;
        match (&repository.s3, self.parts[part].peer) {
            (Some(settings), _) => s3::open(settings, &repository.path, outage, self.bridge.clone(), &self.job),
            (None, Some(peer)) => peer_store::open(self, peer, &repository.path),
            (None, None) => Err(io::Error::other("the task names no location")),
        }
    }

    fn open(&self, part: usize, outage: Outage) -> io::Result<Repository> {
        Repository::open(self.open_store(part, outage)?, &self.repository(part)?.key, &self.job)
    }

    fn open_or_create(&self, part: usize, chunking: Chunking) -> io::Result<Repository> {
        Repository::open_or_create(
            self.open_store(part, Outage::Long)?,
            &self.repository(part)?.key,
            chunking,
            &self.job,
        )
    }
}

impl Host for Worker {
    fn name(&self) -> &str {
        &self.runner.node.name
    }

    fn disk(&self) -> Disk {
        super::disk(&self.runner.node)
    }

    fn job(&self) -> &Job {
        &self.job
    }

    fn store(&self, part: usize) -> io::Result<Arc<dyn Store>> {
        self.open_store(part, Outage::Brief)
    }

    fn snapshots(&self, part: usize) -> io::Result<Vec<Snapshot>> {
        // A restore waits for this before it turns to another location.
        match self.open(part, Outage::Brief) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            repository => repository?.snapshots(),
        }
    }

    fn back_up(&self, captures: Vec<Capture>, after_hook: bool, limit: PauseLimit) -> io::Result<Duration> {
        let mut repositories = Vec::new();
        for (part, capture) in captures.iter().enumerate() {
            let chunking = if capture.dump.is_some() { Chunking::ByContent } else { Chunking::Fixed };
            repositories.push(self.open_or_create(part, chunking)?);
        }

        let mut parts = Vec::new();
        for (capture, repository) in captures.iter().zip(&repositories) {
            let source = Source {
                root: &capture.root,
                path: capture.dump.as_deref().unwrap_or(Path::new("")),
                staging: &capture.staging,
                needs_content: capture.dump.is_some(),
            };
            parts.push(Part { repository, source, label: capture.label.clone() });
        }

        let freezer = Freezer { worker: self, limit: limit.duration, is_binding: limit.is_binding };
        Ok(repository::back_up(&parts, after_hook, &freezer)?.pause)
    }

    /// Streams the archive of `mesh backup`, so that its secrets are never on disk in plain text.
    fn back_up_state(&self, label: &Label) -> io::Result<()> {
        let repository = self.open_or_create(0, Chunking::ByContent)?;

        let TaskRunner { node, store, cluster_key, .. } = &self.runner;
        let taking = async { Backup::take(node, store, cluster_key).await.map_err(io::Error::other) };
        let state = self.bridge.block_on(taking)?;
        let size = state.chunks().map(|chunk| Ok(chunk?.len() as u64)).sum::<io::Result<u64>>()?;

        let (reader, mut writer) = io::pipe()?;
        std::thread::scope(|scope| {
            // If this thread fails, the stream is short and the backup is not saved.
            scope.spawn(move || state.chunks().try_for_each(|chunk| writer.write_all(&chunk?)));
            repository.back_up_stream(STATE_FILE, size, reader, label).map(drop)
        })
    }

    fn verify(&self, coverage: Coverage) -> io::Result<()> {
        self.open(0, Outage::Long)?.verify(coverage)
    }

    fn prune(&self, may_repack: bool) -> io::Result<()> {
        self.open(0, Outage::Long)?
            .prune(may_repack)
            .map_err(|error| io::Error::other(format!("the data is intact, but pruning failed: {error}")))
    }

    fn repair(&self, part: usize) -> io::Result<()> {
        Repository::repair(self.open_store(part, Outage::Long)?, &self.repository(part)?.key, &self.job)
    }

    fn unrestorable(&self, part: usize) -> io::Result<Vec<String>> {
        self.open(part, Outage::Long)?.unrestorable()
    }

    fn restore(&self, id: &str, into: &Path) -> io::Result<()> {
        self.open(0, Outage::Long)?.restore(id, into).map(drop)
    }

    fn run_hooks(&self, hook: Hook) -> io::Result<bool> {
        Worker::run_hooks(self, if hook == Hook::Pre { hooks::PRE } else { hooks::POST })
    }

    fn wait_until_unused(&self) -> io::Result<()> {
        self.wait_for_containers()
    }

    fn kill_pods(&self) -> io::Result<()> {
        self.kill_and_wait()
    }

    fn send(&self, operation: u64, pass: Pass<'_>) -> io::Result<u64> {
        self.send_pass(operation, pass)
    }

    fn replicate(&self, originals: &[Original<'_>], limit: PauseLimit) -> io::Result<Sent> {
        self.send_refresh(originals, &Freezer { worker: self, limit: limit.duration, is_binding: limit.is_binding })
    }

    fn accept_lease(&self, terms: &Terms) -> io::Result<()> {
        self.runner.leases.accept(self.volume(), terms.clone())
    }

    fn has_pledged(&self) -> io::Result<bool> {
        self.runner.leases.table.witness.has_pledged(&self.volume().handle)
    }
}
