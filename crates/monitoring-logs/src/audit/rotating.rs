//! A directory with the file `audit.log`, which is rotated to `audit-<Unix nanoseconds>.log.zst`.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use host_fs::atomic::AtomicFile;
use jiff::Timestamp;

pub(super) const CURRENT: &str = "audit.log";

/// When files are rotated and deleted.
#[derive(Clone, Copy, Debug)]
pub struct Rotation {
    /// The size at which the current file is rotated.
    pub file_bytes: u64,
    /// The number of rotated files to keep.
    pub files: usize,
    /// How long a rotated file is kept.
    pub age: Duration,
}

/// The writer of one directory.
#[derive(Debug)]
pub(super) struct RotatingLog {
    directory: PathBuf,
    rotation: Rotation,
    /// The day on which expired files were last deleted.
    pruned_on: Option<i64>,
}

impl RotatingLog {
    pub(super) fn new(directory: PathBuf, rotation: Rotation) -> Self {
        Self { directory, rotation, pruned_on: None }
    }

    pub(super) fn set_max_age(&mut self, age: Duration) {
        // Today's pass may have retained files that have now expired.
        if age < self.rotation.age / 2 {
            self.pruned_on = None;
        }
        self.rotation.age = age;
    }

    /// Appends complete lines. The file is opened each time, so it can be moved or deleted.
    pub(super) fn append(&mut self, lines: &[u8], now: Timestamp) -> io::Result<()> {
        self.prune_daily(now);
        if self.needs_rotation(lines.len() as u64, now) {
            self.rotate(now)?;
        }

        let mut file = self.open()?;
        let length = file.metadata()?.len();
        if length > 0 && !ends_with_newline(&file, length)? {
            // A crash or a full disk left half a line.
            file.write_all(b"\n")?;
        }

        file.write_all(lines)
    }

    /// Returns whether appending this many bytes would rotate the current file.
    pub(super) fn needs_rotation(&self, bytes: u64, now: Timestamp) -> bool {
        let Ok(metadata) = fs::metadata(self.directory.join(CURRENT)) else { return false };
        let is_full = metadata.len() + bytes > self.rotation.file_bytes;
        let is_old = now.as_second() - metadata.mtime() > self.rotation.age.as_secs().cast_signed();

        metadata.len() > 0 && (is_full || is_old)
    }

    /// Deletes the expired files, at most once a day.
    pub(super) fn prune_daily(&mut self, now: Timestamp) {
        let today = now.as_second() / 86_400;
        if self.pruned_on.replace(today) != Some(today) {
            self.prune(now);
        }
    }

    /// Opens the current file for appending, and creates its directory if necessary.
    fn open(&self) -> io::Result<File> {
        let open =
            || OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(self.directory.join(CURRENT));
        open().or_else(|_| DirBuilder::new().recursive(true).mode(0o700).create(&self.directory).and_then(|()| open()))
    }

    /// Compresses the current file into a rotated one, and deletes the files that exceed the limits.
    fn rotate(&self, now: Timestamp) -> io::Result<()> {
        let current = self.directory.join(CURRENT);

        // If the clock is behind, the file must still sort as the newest. Otherwise it would be the first to be deleted.
        let after_newest = rotated(&self.directory).first().map_or(0, |(time, _)| time.as_nanosecond() + 1);
        let nanos = now.as_nanosecond().max(after_newest);

        let target = self.directory.join(format!("audit-{nanos}.log.zst"));
        let mut compressed = AtomicFile::create_via(&target, self.directory.join("rotating"), 0o600)?;
        zstd::stream::copy_encode(File::open(&current)?, &mut compressed, 1)?;
        compressed.commit()?;

        fs::remove_file(current)?;
        self.prune(now);
        Ok(())
    }

    fn prune(&self, now: Timestamp) {
        let oldest = now.checked_sub(self.rotation.age).unwrap_or(Timestamp::MIN);
        for (index, (rotated, path)) in rotated(&self.directory).into_iter().enumerate() {
            if index >= self.rotation.files || rotated < oldest {
                // A failure is retried at the next rotation.
                let _ = fs::remove_file(path);
            }
        }
    }
}

fn ends_with_newline(file: &File, length: u64) -> io::Result<bool> {
    let mut last = [0];
    file.read_exact_at(&mut last, length - 1).map(|()| last == *b"\n")
}

/// Returns the rotated files with their rotation times, newest first.
fn rotated(directory: &Path) -> Vec<(Timestamp, PathBuf)> {
    let time = |path: &Path| {
        let nanos = path.file_name()?.to_str()?.strip_prefix("audit-")?.strip_suffix(".log.zst")?;
        Timestamp::from_nanosecond(nanos.parse().ok()?).ok()
    };
    let mut all: Vec<_> =
        crate::files::files(directory).into_iter().filter_map(|path| Some((time(&path)?, path))).collect();
    all.sort_unstable_by(|left, right| right.cmp(left));
    all
}

/// Opens the files that may have events from `since` on, newest first. A file that was just deleted is skipped.
pub(super) fn readers(directory: &Path, since: Option<Timestamp>) -> impl Iterator<Item = Box<dyn BufRead>> {
    let current = File::open(directory.join(CURRENT)).map(|file| Box::new(BufReader::new(file)) as Box<dyn BufRead>);

    // A file has no event from after its rotation.
    let recent = rotated(directory).into_iter().take_while(move |(time, _)| since.is_none_or(|since| *time >= since));
    let decoders = recent.filter_map(|(_, path)| File::open(path).and_then(zstd::Decoder::new).ok());

    current.into_iter().chain(decoders.map(|decoder| Box::new(BufReader::new(decoder)) as _))
}
