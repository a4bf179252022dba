//! Makes one file equal to another by writing only the blocks that differ.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rayon::iter::{ParallelBridge, ParallelIterator};
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use crate::space;

/// The unit in which files are compared and written, in bytes. It is one page.
const BLOCK_BYTES: usize = 4 << 10;

/// The unit in which files are read, in bytes. Two of them fit into a CPU's cache.
const STEP_BYTES: usize = 256 << 10;

static ZEROS: [u8; STEP_BYTES] = [0; STEP_BYTES];

/// Makes `copy` equal to the first `size` bytes of `original`, and returns the number of bytes written. Holes stay
/// holes. `check` is called before each step, and can end the work.
///
/// If the original changes meanwhile, the copy's content is arbitrary.
pub(super) fn mirror(
    original: &File,
    copy: &File,
    size: u64,
    check: &(dyn Fn() -> io::Result<()> + Sync),
) -> io::Result<u64> {
    let files = FilePair { original, copy, size, previous_size: copy.metadata()?.len() };
    if files.previous_size != size {
        copy.set_len(size)?;
    }

    if size <= STEP_BYTES as u64 {
        return files.update(0, &mut Buffers::new(size as usize));
    }

    let steps = std::iter::successors(files.next_step(0), |offset| files.next_step(offset + STEP_BYTES as u64));
    let update = |buffers: &mut Buffers, offset| {
        check()?;
        files.update(offset, buffers)
    };
    steps.par_bridge().map_init(|| Buffers::new(STEP_BYTES), update).sum()
}

struct Buffers {
    original: Vec<u8>,
    copy: Vec<u8>,
}

impl Buffers {
    fn new(bytes: usize) -> Self {
        Self { original: vec![0; bytes], copy: vec![0; bytes] }
    }
}

struct FilePair<'a> {
    original: &'a File,
    copy: &'a File,
    size: u64,
    /// The copy has only zeros from this offset on.
    previous_size: u64,
}

impl FilePair<'_> {
    /// Returns the offset of the first step from `offset` on in which either file has data.
    fn next_step(&self, offset: u64) -> Option<u64> {
        let mut start = next_data(self.original, offset);
        // The original may have a new hole where the copy still has data.
        if start > offset {
            start = start.min(next_data(self.copy, offset));
        }

        (start < self.size).then(|| start - start % STEP_BYTES as u64)
    }

    /// Updates one step, and returns the number of bytes written.
    fn update(&self, offset: u64, buffers: &mut Buffers) -> io::Result<u64> {
        let length = (self.size - offset).min(STEP_BYTES as u64) as usize;
        let wanted = &mut buffers.original[..length];
        match self.original.read_exact_at(wanted, offset) {
            // The original was truncated, which its stamp shows to the caller.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
            result => result?,
        }

        let present = if offset < self.previous_size {
            self.copy.read_exact_at(&mut buffers.copy[..length], offset)?;
            &buffers.copy[..length]
        } else {
            &ZEROS[..length]
        };
        if wanted == present {
            return Ok(0);
        }

        space::ensure(self.copy, length as u64)?;
        let mut written = 0;
        for range in differences(wanted, present) {
            self.copy.write_all_at(&wanted[range.clone()], offset + range.start as u64)?;
            written += range.len() as u64;
        }

        Ok(written)
    }
}

/// Returns the first offset from `offset` on that is not in a hole, or `u64::MAX` if there is none.
pub(crate) fn next_data(file: &File, offset: u64) -> u64 {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Ok(start) => start,
        Err(Errno::NXIO) => u64::MAX,
        // Reading is always correct, and reports a real I/O error.
        Err(_) => offset,
    }
}

/// Returns the runs of blocks in which two slices of equal length differ.
fn differences(wanted: &[u8], present: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for start in (0..wanted.len()).step_by(BLOCK_BYTES) {
        let end = wanted.len().min(start + BLOCK_BYTES);
        if wanted[start..end] == present[start..end] {
            continue;
        }

        match runs.last_mut() {
            Some(run) if run.end == start => run.end = end,
            _ => runs.push(start..end),
        }
    }

    runs
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use rustix::fs::{FallocateFlags, fallocate};

    use super::*;
    use crate::scan::proc_path;
    use crate::testing::noise;

    fn update(original: &File, copy: &File) -> u64 {
        mirror(original, copy, original.metadata().unwrap().len(), &|| Ok(())).unwrap()
    }

    #[test]
    fn writes_only_changed_blocks_and_skips_holes() {
        let original = tempfile::tempfile().unwrap();
        let copy = tempfile::tempfile().unwrap();
        original.write_all_at(&noise(0, 1 << 20), 1 << 40).unwrap();
        assert_eq!(update(&original, &copy), 1 << 20);
        assert!(copy.metadata().unwrap().blocks() * 512 < 8 << 20);

        original.write_all_at(b"changed", (1 << 40) + 5000).unwrap();
        assert_eq!(update(&original, &copy), BLOCK_BYTES as u64);
        assert_eq!(update(&original, &copy), 0);
    }

    #[test]
    fn copy_follows_random_writes_truncations_and_holes() {
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let read = |file: &File| std::fs::read(proc_path(file)).unwrap();

        for seed in 0..20 {
            let mut rng = StdRng::seed_from_u64(seed);
            let original = tempfile::tempfile().unwrap();
            let copy = tempfile::tempfile().unwrap();

            for step in 0..20 {
                let offset = rng.random_range(0..2 << 20);
                let length = rng.random_range(1..1 << 20);
                match rng.random_range(0..5) {
                    0 => original.set_len(offset).unwrap(),
                    1 => fallocate(&original, punch, offset, length).unwrap(),
                    2 => fallocate(&original, FallocateFlags::empty(), offset, length).unwrap(),
                    _ => original.write_all_at(&vec![step + 1; length as usize], offset).unwrap(),
                }

                update(&original, &copy);
                assert!(read(&original) == read(&copy), "seed {seed}, step {step}");
            }
        }
    }
}
