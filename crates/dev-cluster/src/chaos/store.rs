//! The file that records a cluster's active faults.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;

use anyhow::{Context, Result};

use super::Fault;

/// The active faults of one cluster. Holds an exclusive lock on the file until dropped.
pub(super) struct FaultStore {
    /// The active faults.
    pub(super) faults: Vec<Fault>,
    file: File,
}

impl FaultStore {
    /// Waits for the lock, then reads the file.
    pub(super) fn open(dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
        let path = dir.join("chaos.json");
        let read = || {
            let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)?;
            file.lock()?;

            let mut text = String::new();
            file.read_to_string(&mut text)?;
            let faults = if text.is_empty() { Vec::new() } else { serde_json::from_str(&text)? };
            anyhow::Ok(Self { faults, file })
        };

        read().with_context(|| path.display().to_string())
    }

    /// Writes the faults back to the file.
    pub(super) fn save(&mut self) -> Result<()> {
        let text = serde_json::to_vec_pretty(&self.faults)?;

        // The file is rewritten in place, because a rename would leave the lock on the old file.
        self.file.seek(SeekFrom::Start(0))?;
        self.file.set_len(0)?;
        Ok(self.file.write_all(&text)?)
    }
}
