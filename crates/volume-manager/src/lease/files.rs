//! Stores the terms of each lease or pledge in `<handle>.json`. **Stable format**: fields are only added.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use node_base::data_dir::DataDir;
use serde::{Deserialize, Serialize};
use tracing::warn;
use volume_core::VolumeRef;
use volume_core::lease::Terms;

const SUFFIX: &str = ".json";
const VERSION: u32 = 1;

/// The contents of a file. The default stands for a damaged one: a lease whose volume has no name.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct StoredTerms {
    version: u32,
    pub(super) volume: VolumeRef,
    pub(super) terms: Terms,
}

pub(super) struct TermsFiles {
    pub(super) data_dir: PathBuf,
    /// The name of their directory within the data directory.
    pub(super) directory: &'static str,
}

impl TermsFiles {
    fn dir(&self) -> PathBuf {
        self.data_dir.join(self.directory)
    }

    fn path(&self, handle: &str) -> PathBuf {
        self.dir().join(format!("{handle}{SUFFIX}"))
    }

    pub(super) fn contains(&self, handle: &str) -> io::Result<bool> {
        self.path(handle).try_exists()
    }

    /// Returns the terms by volume handle.
    pub(super) fn load(&self) -> io::Result<BTreeMap<String, StoredTerms>> {
        let mut loaded = BTreeMap::new();
        let entries = match fs::read_dir(self.dir()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(loaded),
            entries => entries?,
        };

        for entry in entries {
            let path = entry?.path();
            let Some(handle) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(SUFFIX)) else { continue };

            let stored = fs::read(&path).and_then(|bytes| parse(&bytes)).unwrap_or_else(|error| {
                warn!(%error, path = %path.display(), "cannot read a volume's lease; only a voter can renew it");
                StoredTerms::default()
            });
            loaded.insert(handle.to_owned(), stored);
        }

        Ok(loaded)
    }

    /// Writes a volume's terms atomically and durably.
    pub(super) fn save(&self, volume: &VolumeRef, terms: Terms) -> io::Result<()> {
        let bytes = serde_json::to_vec(&StoredTerms { version: VERSION, volume: volume.clone(), terms })?;
        let name = format!("{}{SUFFIX}", volume.handle);
        DataDir::open(&self.dir()).and_then(|dir| dir.write(&name, &bytes)).map_err(io::Error::other)?;

        // The directory may be new.
        File::open(&self.data_dir)?.sync_all()
    }

    /// Removes a volume's terms. If a power cut brings them back, the next call to a voter removes them again.
    pub(super) fn remove(&self, handle: &str) -> io::Result<()> {
        match fs::remove_file(self.path(handle)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

fn parse(bytes: &[u8]) -> io::Result<StoredTerms> {
    let stored: StoredTerms = serde_json::from_slice(bytes)?;
    if stored.version != VERSION {
        return Err(io::Error::other(format!("format version {} is not supported", stored.version)));
    }

    Ok(stored)
}
