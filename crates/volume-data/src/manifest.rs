//! A tree's entries in a temporary file, so that memory use does not grow with the number of files.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek};

use crate::entry::{Entry, read_frame, write_frame};

pub(crate) struct ManifestWriter(BufWriter<File>);

impl ManifestWriter {
    /// `file` must be empty, readable and writable.
    pub(crate) fn new(file: File) -> Self {
        Self(BufWriter::new(file))
    }

    pub(crate) fn push(&mut self, entry: &Entry) -> io::Result<()> {
        write_frame(&mut self.0, &Some(entry))
    }

    /// Marks the end, and returns the file at its start.
    pub(crate) fn finish(mut self) -> io::Result<File> {
        write_frame(&mut self.0, &None::<Entry>)?;
        let mut file = self.0.into_inner()?;
        file.rewind()?;
        Ok(file)
    }
}

/// Reads a manifest. A truncated one ends with an error.
pub(crate) fn read(file: File) -> impl Iterator<Item = io::Result<Entry>> + Send {
    let mut reader = Some(BufReader::new(file));
    std::iter::from_fn(move || {
        let next = read_frame::<Option<Entry>>(reader.as_mut()?).transpose();
        if !matches!(next, Some(Ok(_))) {
            reader = None;
        }
        next
    })
}
