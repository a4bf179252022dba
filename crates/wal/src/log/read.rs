//! Reads records from the cache, or from their segment with verification.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::state::Location;
use super::wire::kind;
use super::{Log, ReadError, Record};
use crate::damage::Damage;
use crate::envelope::{FRAME_OVERHEAD, FileKey};
use crate::names;

/// Maximum records per [`Log::read`], regardless of size. Bounds the work under the lock.
const MAX_READ: usize = 4096;

impl Log {
    /// Reads records in order from the start of `range`, up to `max_bytes`, 4,096 records or the end of the log.
    /// Returns at least one record if it exists.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Record>, ReadError> {
        // The lock is held only for planning, so that a slow disk does not block appends.
        self.plan(range, max_bytes)?.into_iter().map(|planned| self.fetch(planned)).collect()
    }

    fn plan(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<PlannedRead>, ReadError> {
        let inner = self.inner.lock();
        let first = inner.state.first();
        if range.start < first && range.start < range.end {
            return Err(ReadError::Purged { index: range.start, first });
        }

        let mut bytes = 0;
        let mut plan = Vec::new();
        for index in range.take(MAX_READ) {
            let Some((location, cached)) = inner.state.find(index) else { break };
            bytes += location.length as usize;
            // The first record is returned whatever its size, so that a reader always makes progress.
            if bytes > max_bytes && !plan.is_empty() {
                break;
            }

            // The key is cloned now, because a purge may drop it before the record is fetched.
            let key = inner.file_keys.get(&location.segment).cloned();
            plan.push(PlannedRead { index, location, cached, key });
        }
        Ok(plan)
    }

    fn fetch(&self, planned: PlannedRead) -> Result<Record, ReadError> {
        let index = planned.index;
        if let Some(payload) = planned.cached {
            return Ok(Record { index, payload });
        }

        let Location { segment, offset, length } = planned.location;
        let file = names::segment(segment);
        let damage = |what| Damage { file: file.clone(), offset, index: Some(index), what };
        let mut bytes = vec![0; length as usize + FRAME_OVERHEAD];
        if let Err(error) = self.disk.read_at(&file, offset, &mut bytes) {
            // A purge may have deleted the segment since the read was planned. That is not a disk failure.
            let first = self.inner.lock().state.first();
            return Err(if index < first { ReadError::Purged { index, first } } else { error.into() });
        }

        // A short read leaves zeros in the buffer, which fail verification.
        let key = planned.key.ok_or_else(|| damage("its segment is gone"))?;
        match key.open(offset, &mut bytes) {
            Ok((frame, payload)) if frame.kind == kind::APPEND && frame.index == index => {
                Ok(Record { index, payload: Bytes::copy_from_slice(payload) })
            }
            _ => Err(damage("the record fails verification").into()),
        }
    }
}

/// One record to be read.
struct PlannedRead {
    index: u64,
    location: Location,
    cached: Option<Bytes>,
    key: Option<Arc<FileKey>>,
}
