//! Tests how much a restore downloads, which decides its duration on a distant or metered link.

use super::*;

/// A store that records the size of every read from a pack.
struct Metered(Directory, Arc<Mutex<Vec<usize>>>);

impl Store for Metered {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        self.0.list(directory)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.0.read(path, range).inspect(|bytes| self.1.lock().extend(path.starts_with("data/").then_some(bytes.len())))
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.0.write(path, content)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.remove(path)
    }
}

#[test]
fn restore_reads_each_byte_about_once_in_few_requests() {
    // Half of the files are in the first backup, and each later one adds files between them.
    for (files, bytes, later_backups, requests_max) in [(2000, 4000, 10, 80), (2, 12 << 20, 1, 20)] {
        let fixture = Fixture::new();
        let reads = Arc::<Mutex<Vec<usize>>>::default();
        let repository = fixture.open_in(Metered(fixture.store(), reads.clone())).unwrap();
        for backup in 0..=later_backups {
            for index in (0..files).filter(|index| index % 2 * (1 + index / 2 % later_backups) == backup) {
                fs::write(fixture.volume.join(format!("{index:04}")), noise(index, bytes)).unwrap();
            }
            fixture.back_up(&repository).unwrap();
        }
        reads.lock().clear();
        let into = tempfile::tempdir().unwrap();
        repository.restore("", into.path()).unwrap();
        assert_eq!(describe(into.path()), describe(&fixture.volume));
        let reads = reads.lock();
        let percent = 100 * reads.iter().sum::<usize>() / (files as usize * bytes);
        assert!(reads.len() <= requests_max && percent <= 125, "{} requests read {percent}% of the data", reads.len());
    }
}
