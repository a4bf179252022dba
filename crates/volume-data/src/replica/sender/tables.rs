//! The hashes of the blocks that the receiver has: one table for each file, all in one file on disk.
//!
//! Tables are only appended, so an interrupted round leaves those of the previous capture valid.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};

use crc32c::{Crc32cReader, Crc32cWriter};
use serde::{Deserialize, Serialize};

use crate::replica::hashing::BlockHash;
use crate::replica::protocol::BUFFER_BYTES;
use crate::scan::proc_path;

/// A row is an offset and a hash.
const ROW_BYTES: u64 = 24;

/// The rows of one file, which are sorted by offset.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Table {
    first_row: u64,
    pub(super) rows: u64,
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

    /// Extends an empty table, or the latest one.
    pub(super) fn push(&mut self, table: &mut Table, block: BlockHash) -> io::Result<()> {
        self.writer.write_all(&block.offset.to_le_bytes())?;
        self.writer.write_all(&block.hash.to_le_bytes())?;

        self.rows += 1;
        table.rows += 1;
        table.first_row = self.rows - table.rows;
        Ok(())
    }

    pub(super) fn read(&mut self, table: Table) -> io::Result<TableReader> {
        self.writer.flush()?;

        // Opening the file again gives the reader its own position.
        let mut file = File::open(proc_path(&self.file))?;
        file.seek(SeekFrom::Start(table.first_row * ROW_BYTES))?;
        Ok(TableReader { reader: BufReader::new(file), unread_rows: table.rows, next: None })
    }
}

pub(super) struct TableReader {
    reader: BufReader<File>,
    unread_rows: u64,
    next: Option<BlockHash>,
}

impl TableReader {
    /// Takes the next row if its block starts before `end`.
    pub(super) fn next_before(&mut self, end: u64) -> io::Result<Option<BlockHash>> {
        if self.next.is_none() && self.unread_rows > 0 {
            let mut offset = [0; 8];
            let mut hash = [0; 16];
            self.reader.read_exact(&mut offset)?;
            self.reader.read_exact(&mut hash)?;

            self.unread_rows -= 1;
            self.next = Some(BlockHash { offset: u64::from_le_bytes(offset), hash: u128::from_le_bytes(hash) });
        }

        Ok(self.next.take_if(|block| block.offset < end))
    }
}
