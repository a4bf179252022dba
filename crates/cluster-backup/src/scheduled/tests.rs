//! Which backup of a repository is fetched.

use std::fs;

use tempfile::TempDir;
use volume_data::repository::{Chunking, Label};

use super::*;

struct Fixture {
    dir: TempDir,
    key: RecoveryKey,
    /// Oldest first. Each backup contains its index.
    ids: Vec<String>,
}

impl Fixture {
    fn with_backups(count: u8) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let key = RecoveryKey::random("c");
        let store = Arc::new(Directory(dir.path().to_owned()));
        let repository_key = key.for_repository(STATE_REPOSITORY).unwrap();
        let repository = Repository::open_or_create(store, &repository_key, Chunking::Fixed, &Job::default()).unwrap();

        let back_up = |index: u8| {
            let label = Label { time: index.into(), ..Label::default() };
            repository.back_up_stream(STATE_FILE, 1, io::Cursor::new([index]), &label).unwrap().id
        };
        Self { ids: (0..count).map(back_up).collect(), dir, key }
    }

    fn fetch(&self, id: &str) -> io::Result<Vec<u8>> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let file = tempfile::NamedTempFile::new()?;

        fetch(&Source::Directory(self.dir.path()), &self.key, id, file.as_file(), runtime.handle().clone())?;
        fs::read(file.path())
    }
}

#[test]
fn older_backup_replaces_a_damaged_one_only_on_request() {
    let fixture = Fixture::with_backups(2);
    assert_eq!(fixture.fetch("").unwrap(), [1]);

    fs::write(fixture.dir.path().join("snapshots").join(&fixture.ids[1]), "damaged").unwrap();
    let older = &fixture.ids[0][..8];
    let error = fixture.fetch("").unwrap_err().to_string();
    assert!(error.contains("cannot be decoded") && error.ends_with(&format!("--backup {older}")), "{error}");
    assert_eq!(fixture.fetch(older).unwrap(), [0]);
}

#[test]
fn id_must_name_one_backup() {
    // Two of them start with the same hexadecimal digit.
    let fixture = Fixture::with_backups(17);
    let is_shared = |digit: &&str| fixture.ids.iter().filter(|id| id.starts_with(digit)).count() > 1;
    let digit = fixture.ids.iter().map(|id| &id[..1]).find(is_shared).unwrap();

    let error = fixture.fetch(digit).unwrap_err().to_string();
    assert!(error.contains("several backups"), "{error}");
}
