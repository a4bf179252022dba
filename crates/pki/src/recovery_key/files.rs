//! A voter's key files. [`FILE`] has the current key, and an archive has every key that the voter has ever held.
//!
//! Archived files are named after a hash of their content, because a restored older state uses generation numbers again.

use std::{fs, io};

use node_base::data_dir::{DataDir, DataDirError, RECOVERY_KEY};
use ring::digest::{SHA256, digest};
use volume_data::key::RecoveryKey;

/// The name of the file with the current key in a voter's data directory.
pub const FILE: &str = RECOVERY_KEY;

/// The name of the archive in the data directory. It starts with [`FILE`], so it stays in place when the node rejoins.
const ARCHIVE: &str = "recovery.keys";

/// The bytes of the hash that make up an archived file's name.
const NAME_BYTES: usize = 8;

/// The keys on a voter's disk. They can include keys of other clusters.
#[derive(Debug, Default)]
pub(super) struct KeyFiles {
    /// The keys in [`FILE`], where an operator can also put one.
    pub(super) main: Vec<RecoveryKey>,
    pub(super) archived: Vec<RecoveryKey>,
}

/// Reads all keys. An unreadable file is an error, because its key must not count as lost. Blocks.
pub(super) fn read(data_dir: &DataDir) -> Result<KeyFiles, DataDirError> {
    let mut files = KeyFiles { main: read_keys(data_dir, FILE)?, archived: Vec::new() };

    for name in archived_files(data_dir)? {
        files.archived.extend(read_keys(data_dir, &name)?);
    }
    Ok(files)
}

/// Deletes the files that hold only keys with these fingerprints. Any other file may be the last copy of a key, such
/// as one that is newer than a restored state. Blocks.
pub fn remove_files(data_dir: &DataDir, redundant: &[String]) -> Result<(), DataDirError> {
    for name in archived_files(data_dir)?.into_iter().chain([FILE.to_owned()]) {
        let keys = read_keys(data_dir, &name)?;

        if !keys.is_empty() && keys.iter().all(|key| redundant.contains(&key.fingerprint())) {
            let path = data_dir.path(&name);
            fs::remove_file(&path).map_err(|source| DataDirError::Io { path, source })?;
        }
    }

    // This fails if the archive is missing or still has files.
    let _ = fs::remove_dir(data_dir.path(ARCHIVE));
    Ok(())
}

/// Returns the paths of the archived files, relative to the data directory.
fn archived_files(data_dir: &DataDir) -> Result<Vec<String>, DataDirError> {
    let failed = |source| DataDirError::Io { path: data_dir.path(ARCHIVE), source };
    let entries = match fs::read_dir(data_dir.path(ARCHIVE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed)?,
    };

    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(failed)?;
        if entry.path().is_file() {
            names.push(format!("{ARCHIVE}/{}", entry.file_name().display()));
        }
    }
    Ok(names)
}

fn read_keys(data_dir: &DataDir, name: &str) -> Result<Vec<RecoveryKey>, DataDirError> {
    Ok(RecoveryKey::find_all(&data_dir.read(name)?.unwrap_or_default()))
}

/// Archives `keys`, and puts the current key in [`FILE`]. Writes only what is missing. Blocks.
pub(super) fn save(
    data_dir: &DataDir,
    keys: &[RecoveryKey],
    current: Option<&RecoveryKey>,
) -> Result<(), DataDirError> {
    for key in keys {
        archive(data_dir, &file_content(key))?;
    }

    let Some(content) = current.map(file_content) else { return Ok(()) };
    if data_dir.read(FILE)?.as_ref() == Some(&content) {
        return Ok(());
    }

    preserve_file(data_dir)?;
    data_dir.write(FILE, &content)
}

/// Archives [`FILE`] before it is replaced. It may be the only copy of a key, even if that is another cluster's. Blocks.
///
/// # Errors
/// Fails on an I/O error.
pub fn preserve_file(data_dir: &DataDir) -> Result<(), DataDirError> {
    match data_dir.read(FILE)? {
        Some(content) => archive(data_dir, &content),
        None => Ok(()),
    }
}

fn file_content(key: &RecoveryKey) -> Vec<u8> {
    format!("{}\n", key.expose()).into_bytes()
}

fn archive(data_dir: &DataDir, content: &[u8]) -> Result<(), DataDirError> {
    let hash = digest(&SHA256, content);
    let digits: String = hash.as_ref()[..NAME_BYTES].iter().map(|byte| format!("{byte:02x}")).collect();
    let name = format!("{digits}.key");

    let archive = DataDir::open(&data_dir.path(ARCHIVE))?;
    if archive.read(&name)?.as_deref() == Some(content) {
        return Ok(());
    }
    archive.write(&name, content)
}
