//! The hashes of the blocks that the receiver has: one table for each file, all in one file on disk.
//!
//! Rows are only appended, so an interrupted round leaves the tables of the previous capture valid. A new table refers to
//! the unchanged rows of the old one, so a round writes only the hashes of the blocks that have changed.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;

use crc32c::{Crc32cReader, Crc32cWriter};
use serde::{Deserialize, Serialize};

use crate::replica::hashing::BlockHash;
use crate::replica::protocol::BUFFER_BYTES;
use crate::scan::proc_path;

/// A row is an offset and a hash.
const ROW_BYTES: u64 = 24;

/// Maximum number of extents in one table. It bounds the memory and the index entry of a file.
const EXTENTS_MAX: usize = 4096;

/// The rows of one file, which are sorted by offset.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Table {
    extents: Vec<Range<u64>>,
}

impl Table {
    pub(super) fn rows(&self) -> u64 {
        self.extents.iter().map(|extent| extent.end - extent.start).sum()
    }

    /// Returns how many extents the successor of this table may have before it copies rows instead of referring to them.
    ///
    /// Every round writes all extents to the index, and a small change adds two. Around the square root of the rows, the
    /// rounds so far have cost as much as one copy of the table. The successor is then a copy, with a single extent.
    pub(super) fn extent_budget(&self) -> usize {
        let budget = EXTENTS_MAX.min(2 * self.rows().isqrt() as usize);
        if self.extents.len() < budget { budget } else { 0 }
    }

    /// Appends a row that is already stored, unless the table has used up `budget`. Returns whether it did.
    pub(super) fn try_reuse(&mut self, row: u64, budget: usize) -> bool {
        let is_within_budget = self.extents.len() < budget;
        if is_within_budget {
            self.append(row);
        }
        is_within_budget
    }

    fn append(&mut self, row: u64) {
        match self.extents.last_mut() {
            Some(last) if last.end == row => last.end += 1,
            _ => self.extents.push(row..row + 1),
        }
    }
}

/// A stored hash.
#[derive(Clone, Copy)]
pub(super) struct Row {
    pub(super) number: u64,
    pub(super) block: BlockHash,
}

/// The length and checksum of all tables at some time.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    rows: u64,
    checksum: u32,
}

pub(super) struct Tables {
    file: File,
    writer: BufWriter<Crc32cWriter<File>>,
    pub(super) rows: u64,
}

impl Tables {
    /// Verifies the file up to the checkpoint, and removes the rest.
    pub(super) fn open(file: File, checkpoint: Checkpoint) -> io::Result<Self> {
        file.set_len(checkpoint.rows * ROW_BYTES)?;

        let mut reader = Crc32cReader::new(&file);
        io::copy(&mut reader, &mut io::sink())?;
        if reader.crc32c() != checkpoint.checksum {
            return Err(io::Error::other("the hash tables are damaged"));
        }

        let writer = Crc32cWriter::new_with_seed(file.try_clone()?, checkpoint.checksum);
        Ok(Self { file, writer: BufWriter::with_capacity(BUFFER_BYTES, writer), rows: checkpoint.rows })
    }

    pub(super) fn checkpoint(&mut self) -> io::Result<Checkpoint> {
        self.writer.flush()?;
        Ok(Checkpoint { rows: self.rows, checksum: self.writer.get_ref().crc32c() })
    }

    /// Stores a hash, and appends it to a table.
    pub(super) fn push(&mut self, table: &mut Table, block: BlockHash) -> io::Result<()> {
        self.writer.write_all(&block.offset.to_le_bytes())?;
        self.writer.write_all(&block.hash.to_le_bytes())?;

        table.append(self.rows);
        self.rows += 1;
        Ok(())
    }

    pub(super) fn read(&mut self, table: Table) -> io::Result<TableReader> {
        self.writer.flush()?;

        // Opening the file again gives the reader its own position.
        let reader = BufReader::new(File::open(proc_path(&self.file))?);
        Ok(TableReader { reader, extents: table.extents.into_iter(), unread: 0..0, next: None })
    }
}

pub(super) struct TableReader {
    reader: BufReader<File>,
    extents: std::vec::IntoIter<Range<u64>>,
    /// The rest of the current extent.
    unread: Range<u64>,
    next: Option<Row>,
}

impl TableReader {
    /// Takes the next row if its block starts before `end`.
    pub(super) fn next_before(&mut self, end: u64) -> io::Result<Option<Row>> {
        if self.next.is_none() {
            self.next = self.read()?;
        }
        Ok(self.next.take_if(|row| row.block.offset < end))
    }

    fn read(&mut self) -> io::Result<Option<Row>> {
        if self.unread.is_empty()
            && let Some(extent) = self.extents.next()
        {
            self.reader.seek(SeekFrom::Start(extent.start * ROW_BYTES))?;
            self.unread = extent;
        }
        let Some(number) = self.unread.next() else { return Ok(None) };

        let mut offset = [0; 8];
        let mut hash = [0; 16];
        self.reader.read_exact(&mut offset)?;
        self.reader.read_exact(&mut hash)?;

        let block = BlockHash { offset: u64::from_le_bytes(offset), hash: u128::from_le_bytes(hash) };
        Ok(Some(Row { number, block }))
    }
}
