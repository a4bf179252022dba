//! Compares one file with the hash table of its copy, and writes the changes and a new table.

use std::io::{self, Write};
use std::ops::Range;

use super::tables::{Table, Tables};
use crate::entry::write_frame;
use crate::replica::hashing::{BLOCK_BYTES, Blocks};
use crate::replica::protocol::{Change, Content, RUN_BYTES_MAX, Request};

/// Writes the changes of one file.
pub(super) struct ChangeWriter<'a> {
    pub(super) to: &'a mut dyn Write,
    pub(super) volume: usize,
    /// The [`Change::Open`], until it is written. An unchanged file needs none.
    pub(super) header: Option<Change>,
    pub(super) content_bytes: u64,
}

impl ChangeWriter<'_> {
    pub(super) fn write_header(&mut self) -> io::Result<()> {
        let Some(change) = self.header.take() else { return Ok(()) };
        write_frame(&mut self.to, &Request::Change { volume: self.volume, change })
    }

    fn write(&mut self, offset: u64, content: Content) -> io::Result<()> {
        if let Content::Data(bytes) = &content {
            self.content_bytes += bytes.len() as u64;
        }

        self.write_header()?;
        write_frame(&mut self.to, &Request::Change { volume: self.volume, change: Change::Write { offset, content } })
    }
}

/// Writes the blocks that differ from `old`, and returns the table of the resulting copy. `check` can end the work.
pub(super) fn diff(
    blocks: Blocks<'_>,
    old: Table,
    tables: &mut Tables,
    changes: &mut ChangeWriter<'_>,
    check: &dyn Fn() -> io::Result<()>,
) -> io::Result<Table> {
    let extent_budget = old.extent_budget();
    let mut old = tables.read(old)?;
    let mut diff = Diff { blocks, tables, changes, check, table: Table::default(), run: 0..0 };

    for batch in blocks.hashes() {
        check()?;
        for block in batch? {
            // A block of zeros has no hash, so an old row without a new hash is a block that has become zeros.
            while let Some(zeroed) = old.next_before(block.offset)? {
                diff.add_to_run(zeroed.block.offset)?;
            }

            // This takes the old row at exactly this offset, if there is one.
            if let Some(unchanged) = old.next_before(block.offset + 1)?.filter(|row| row.block == block) {
                diff.write_run()?;
                if !diff.table.try_reuse(unchanged.number, extent_budget) {
                    diff.tables.push(&mut diff.table, block)?;
                }
            } else {
                diff.add_to_run(block.offset)?;
            }
        }
    }

    while let Some(zeroed) = old.next_before(blocks.size)? {
        diff.add_to_run(zeroed.block.offset)?;
    }
    diff.write_run()?;
    Ok(diff.table)
}

struct Diff<'a, 'w> {
    blocks: Blocks<'a>,
    tables: &'a mut Tables,
    changes: &'a mut ChangeWriter<'w>,
    check: &'a dyn Fn() -> io::Result<()>,
    table: Table,
    /// Adjacent blocks that differ and are not written yet.
    run: Range<u64>,
}

impl Diff<'_, '_> {
    /// Adds a changed block to the run. The run is written first if it is full, or if the block is not adjacent to it.
    fn add_to_run(&mut self, offset: u64) -> io::Result<()> {
        if offset != self.run.end || self.run.end - self.run.start >= RUN_BYTES_MAX as u64 {
            self.write_run()?;
            self.run.start = offset;
        }

        self.run.end = offset + BLOCK_BYTES as u64;
        Ok(())
    }

    /// Reads the blocks of the run, adds their hashes to the new table, and writes them as data and holes.
    fn write_run(&mut self) -> io::Result<()> {
        let run = std::mem::take(&mut self.run);
        if run.is_empty() {
            return Ok(());
        }
        (self.check)()?;

        let mut bytes = vec![0; (run.end - run.start) as usize];
        let length = self.blocks.read(run.start, &mut bytes)?;

        // The file may have changed again, and the table must describe exactly the bytes that are sent.
        let blocks = run.clone().step_by(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES));
        let hashes: Vec<_> = blocks.map(|(offset, block)| self.blocks.hash(offset, block)).collect();
        hashes.iter().flatten().try_for_each(|block| self.tables.push(&mut self.table, *block))?;

        let mut start = 0;
        for part in hashes.chunk_by(|left, right| left.is_some() == right.is_some()) {
            let end = length.min(start + part.len() * BLOCK_BYTES);
            let content = match part[0] {
                Some(_) => Content::Data(bytes[start..end].to_vec()),
                None => Content::Hole(end - start),
            };

            self.changes.write(run.start + start as u64, content)?;
            start = end;
        }
        Ok(())
    }
}
