//! The tasks that use a repository: backups, verifications and restores.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use volume_data::key::RepositoryKey;
use volume_data::repository::{Chunking, Label, Part, Repository, Snapshot, back_up};
use volume_data::s3::Outage;
use volume_data::{Source, Store};
use volume_plan::{Backup, Report};

use super::freeze::Freezer;
use super::{Worker, hooks, peer_store};
use crate::volumes::recovery::STATE_FILE;
use crate::volumes::s3;
use crate::volumes::wire::{BackupOptions, TaskRequest};

fn to_backup(snapshot: Snapshot) -> Backup {
    Backup { id: snapshot.id, time: snapshot.time, bytes: snapshot.bytes, pin: snapshot.pin }
}

fn list(repository: &Repository) -> io::Result<Vec<Backup>> {
    Ok(repository.snapshots()?.into_iter().map(to_backup).collect())
}

impl Worker {
    pub(super) fn store<'a>(&self, request: &'a TaskRequest) -> io::Result<(Arc<dyn Store>, &'a RepositoryKey)> {
        let repository = request.repository.as_ref().ok_or(io::ErrorKind::InvalidInput)?;
        let store = match (&repository.s3, request.peer) {
            (Some(settings), _) => s3::open(settings, &repository.path, Outage::Long, self.bridge.clone(), &self.job)?,
            (None, Some(peer)) => peer_store::open(self, peer, &repository.path)?,
            (None, None) => return Err(io::ErrorKind::InvalidInput.into()),
        };
        Ok((store, &repository.key))
    }

    /// Applies the retention even if the backup fails, because that may free the space that it needs.
    pub(super) fn back_up(&self, request: &TaskRequest, pin: Option<&String>, report: &mut Report) -> io::Result<()> {
        let ((store, key), options) = (self.store(request)?, &request.backup);
        let is_dump = self.volume.handle.is_empty() || !options.path.is_empty();
        let repository = Repository::open_or_create(
            store,
            key,
            if is_dump { Chunking::ByContent } else { Chunking::Fixed },
            &self.job,
        )?;
        let mut label = Label {
            time: options.time,
            host: self.context.name.clone(),
            tags: Vec::new(),
            pin: pin.cloned(),
            parent: None,
        };
        // The previous leader may have taken this snapshot without recording it.
        let saved = if pin.is_some() && list(&repository)?.iter().any(|backup| backup.pin == label.pin) {
            Ok(())
        } else if self.volume.handle.is_empty() {
            self.back_up_state(&repository, &label)
        } else {
            label.tags = vec![format!("namespace={}", self.volume.namespace), format!("claim={}", self.volume.claim)];
            self.back_up_volume(&repository, options, &label)
                .map(|pause| report.pause_millis = pause.as_millis() as u64)
        };
        let expire = || {
            let mut backups = list(&repository)?;
            let expired = options.retention.expired(&backups, &options.pins);
            repository.forget(&expired)?;
            backups.retain(|backup| !expired.contains(&backup.id));
            Ok(backups)
        };
        saved.and(expire().map(|backups| report.backups = Some(backups)))
    }

    fn back_up_volume(&self, repository: &Repository, options: &BackupOptions, label: &Label) -> io::Result<Duration> {
        let dir = self.dir()?;
        let limit = Duration::from_millis(options.max_pause_millis);
        let freezer = Freezer { worker: self, limit, is_binding: options.max_pause_millis != 2000 };
        // A VolumeSnapshot is always of the whole volume.
        let path = Path::new(if label.pin.is_some() { "" } else { &options.path });
        let saved = self.run_hooks(hooks::PRE).and_then(|waits| {
            let needs_content = !path.as_os_str().is_empty();
            let source = Source { root: &dir.live(), path, staging: &dir.staging(), needs_content };
            back_up(&[Part { repository, source, label: label.clone() }], waits, &freezer)
        });
        let undone = self.run_hooks(hooks::POST);
        saved.and_then(|saved| undone.map(|_| saved.pause))
    }

    /// Streams the archive of `mesh backup`, so that its secrets are never on disk in plain text.
    fn back_up_state(&self, repository: &Repository, label: &Label) -> io::Result<()> {
        let state = self
            .bridge
            .block_on(async { crate::store::backup::Backup::take(&self.context).await.map_err(io::Error::other) })?;
        let size = state.chunks().map(|chunk| Ok(chunk?.len() as u64)).sum::<io::Result<u64>>()?;
        let (reader, mut writer) = io::pipe()?;
        std::thread::scope(|scope| {
            // If this thread fails, the stream is short and the backup is not saved.
            scope.spawn(move || state.chunks().try_for_each(|chunk| writer.write_all(&chunk?)));
            repository.back_up_stream(STATE_FILE, size, reader, label).map(drop)
        })
    }

    pub(super) fn verify(&self, request: &TaskRequest, is_full: bool, report: &mut Report) -> io::Result<()> {
        let (store, key) = self.store(request)?;
        let repository = Repository::open(store, key, &self.job)?;
        report.backups = Some(list(&repository)?);
        repository.verify(is_full)?;
        repository
            .prune(!request.backup.is_failing)
            .map_err(|error| io::Error::other(format!("the data is intact, but pruning failed: {error}")))
    }

    pub(super) fn restore(
        &self,
        request: &TaskRequest,
        operation: u64,
        id: &str,
        report: &mut Report,
    ) -> io::Result<()> {
        let ((store, key), dir) = (self.store(request)?, self.dir()?);
        let restored =
            Repository::open(store, key, &self.job)?.restore(id, &dir.incoming(operation, self.volume.is_limited)?)?;
        report.restored = Some(to_backup(restored));
        dir.mark_complete(operation)
    }
}
