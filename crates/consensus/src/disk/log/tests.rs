//! Runs openraft's storage test suite against an in-memory disk and a real one.

use std::path::Path;
use std::sync::Arc;

use openraft::storage::RaftLogStorageExt;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};
use store::State;
use tempfile::TempDir;
use wal::{Disk, FileDisk, Key, KeyId, KeyRing, MemoryDisk};

use super::*;
use crate::config::Config;
use crate::disk::machine::{Published, StateMachine};
use crate::disk::media::Media;

/// Builds a new log and state machine on each call.
struct OnDisk<F>(F);

impl<F, G> StoreBuilder<TypeConfig, LogStore, StateMachine, G> for OnDisk<F>
where
    F: Fn() -> (G, Arc<dyn Disk>) + Send + Sync,
    G: Send + Sync,
{
    async fn build(&self) -> Result<(G, LogStore, StateMachine), StorageError<TypeConfig>> {
        let (guard, disk) = (self.0)();
        let media = Media::new(disk, KeyRing::new(KeyId(1), Key::new([7; 32])));
        let timings = Timings::default();
        let timers = Arc::new(Timers::new(&Config::default()));
        let (log, snapshots) = media.open(&Config::default(), &timings, &timers).expect("an empty disk opens");
        let published = Arc::new(Published::new(&State::default()));
        Ok((guard, log, StateMachine::new(published, snapshots, timings.apply)))
    }
}

fn file_disk(directory: &Path) -> Arc<dyn Disk> {
    Arc::new(FileDisk::open(directory).expect("a new directory opens"))
}

#[tokio::test]
async fn passes_openraft_suite_in_memory() {
    let builder = OnDisk(|| ((), Arc::new(MemoryDisk::new(1)) as Arc<dyn Disk>));
    Suite::<TypeConfig, _, _, _, _>::test_all(builder).await.expect("the suite passes");
}

#[tokio::test]
async fn passes_openraft_suite_on_disk() {
    let builder = OnDisk(|| {
        let directory = TempDir::new().expect("a temporary directory");
        let disk = file_disk(directory.path());
        (directory, disk)
    });
    Suite::<TypeConfig, _, _, _, _>::test_all(builder).await.expect("the suite passes");
}

#[tokio::test]
async fn replication_never_reads_across_purged_entries() {
    let builder = OnDisk(|| ((), Arc::new(MemoryDisk::new(1)) as Arc<dyn Disk>));
    let ((), mut log, _) = builder.build().await.unwrap();
    let id = |index| LogId::from(wire::LogId { term: 1, index });

    let entries = (0..6).map(|index| Entry { log_id: id(index), payload: EntryPayload::Blank });
    log.blocking_append(entries).await.unwrap();
    log.purge(id(2)).await.unwrap();

    assert_eq!(log.limited_get_log_entries(2, 6).await.unwrap().len(), 0);
    assert_eq!(log.limited_get_log_entries(3, 6).await.unwrap().len(), 3);
}
