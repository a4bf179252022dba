//! Chooses the allocator, and returns unused memory to the OS.
//!
//! By default glibc creates up to eight arenas per core, and each retains its peak size. See
//! <https://www.gnu.org/software/libc/manual/html_node/Malloc-Tunable-Parameters.html>.

mod allocator;

use std::ops::Range;
use std::sync::{Mutex, PoisonError};

pub use allocator::{Allocator, use_mimalloc};

/// Allocations of at least this size use `mmap` and are returned to the kernel when freed. By default glibc would raise
/// the threshold, up to 32 MiB, with the first large list request.
#[cfg(target_env = "gnu")]
const MMAP_THRESHOLD: libc::c_int = 256 << 10;

/// The free space that an arena may keep at its top, in bytes.
#[cfg(target_env = "gnu")]
const TRIM_THRESHOLD: libc::c_int = 512 << 10;

/// Configures glibc's allocator to release unused memory. Call this before starting other threads. It does nothing with
/// other C libraries.
pub fn tune_allocator() {
    #[cfg(target_env = "gnu")]
    {
        // At most one arena per core can be in use at a time.
        let arenas = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let arenas = libc::c_int::try_from(arenas).unwrap_or(libc::c_int::MAX);
        let settings = [
            (libc::M_ARENA_MAX, arenas),
            (libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD),
            (libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD),
        ];
        for (setting, value) in settings {
            // A rejected setting keeps its previous value.
            // SAFETY: `mallopt` takes two integers and touches no Rust memory. No other thread is allocating yet.
            #[allow(unsafe_code)]
            let _ = unsafe { libc::mallopt(setting, value) };
        }
    }
}

/// The number of [`BufferReuse`] guards.
static REUSERS: Mutex<usize> = Mutex::new(0);

/// While one of these exists, the allocator keeps freed buffers of a few MiB. Work that allocates one for every file
/// would otherwise spend most of its time in page faults.
#[derive(Debug)]
pub struct BufferReuse(());

impl BufferReuse {
    /// Starts keeping buffers.
    #[must_use]
    pub fn start() -> Self {
        let mut count = REUSERS.lock().unwrap_or_else(PoisonError::into_inner);
        *count += 1;
        scale_thresholds(16);
        Self(())
    }
}

impl Drop for BufferReuse {
    fn drop(&mut self) {
        let mut count = REUSERS.lock().unwrap_or_else(PoisonError::into_inner);
        *count -= 1;
        if *count == 0 {
            scale_thresholds(1);
            trim();
        }
    }
}

#[cfg_attr(not(target_env = "gnu"), allow(unused_variables))]
fn scale_thresholds(factor: i32) {
    #[cfg(target_env = "gnu")]
    for (setting, value) in [(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD), (libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD)] {
        // SAFETY: `mallopt` touches no Rust memory. glibc itself adjusts these two values while other threads allocate.
        #[allow(unsafe_code)]
        let _ = unsafe { libc::mallopt(setting, value * factor) };
    }
}

/// Releases free pages in the middle of the arenas too. Concurrent allocations block meanwhile.
pub fn trim() {
    allocator::trim();
    #[cfg(target_env = "gnu")]
    // SAFETY: `malloc_trim` takes an integer, locks each arena, and touches only free memory.
    #[allow(unsafe_code)]
    let _ = unsafe { libc::malloc_trim(0) };
}

/// Drops the binary's resident code and read-only data, part of which is needed only at startup. Pages that are used
/// again are reloaded from the file.
pub fn release_binary_pages() {
    let Ok(maps) = std::fs::read_to_string("/proc/self/maps") else { return };
    for range in unchanged(&maps, release_binary_pages as fn() as usize) {
        let start = std::ptr::with_exposed_provenance_mut(range.start);
        // If the kernel rejects the call, nothing changes.
        // SAFETY: these pages were never written, so they are reloaded from the file with the same contents.
        #[allow(unsafe_code)]
        let _ = unsafe { libc::madvise(start, range.len(), libc::MADV_DONTNEED) };
    }
}

/// Returns the code mapping that contains `address`, and the start of its file if that is mapped just before it.
/// Read-only mappings after the code are excluded, because the loader has written to them.
fn unchanged(maps: &str, address: usize) -> Vec<Range<usize>> {
    let all: Vec<_> = maps.lines().filter_map(mapping).collect();
    let is_code =
        |(range, [permissions, ..]): &(Range<usize>, [&str; 4])| *permissions == "r-xp" && range.contains(&address);
    let Some(index) = all.iter().position(is_code) else { return Vec::new() };
    let (code, [_, _, device, inode]) = all[index].clone();
    let head = all[..index].last().filter(|(_, fields)| *fields == ["r--p", "00000000", device, inode]);
    head.map(|(range, _)| range.clone()).into_iter().chain([code]).collect()
}

/// Parses a line of `proc_pid_maps(5)` into its range and its permissions, offset, device and inode.
fn mapping(line: &str) -> Option<(Range<usize>, [&str; 4])> {
    let mut fields = line.split_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
    Some((range, [fields.next()?, fields.next()?, fields.next()?, fields.next()?]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_only_unmodified_file_pages() {
        let maps = std::fs::read_to_string("/proc/self/maps").expect("a map");
        assert!(!unchanged(&maps, release_binary_pages as fn() as usize).is_empty());
        release_binary_pages();
        let rest =
            "2000-3000 r-xp 00001000 fe:00 7 /usr/bin/mesh (deleted)\n3000-4000 r--p 00002000 fe:00 7 /usr/bin/mesh";
        let rows: [(&str, usize, &[usize]); 6] = [
            ("1000-2000 r--p 00000000 fe:00 7", 0x2000, &[0x1000, 0x2000]),
            ("1000-2000 r--p 00000000 fe:00 8", 0x2000, &[0x2000]),
            ("1000-2000 r--p 00005000 fe:00 7", 0x2000, &[0x2000]),
            ("1000-2000 rw-p 00000000 fe:00 7", 0x2000, &[0x2000]),
            ("nonsense", 0x2000, &[0x2000]),
            ("", 0x3000, &[]),
        ];
        for (first, address, expect) in rows {
            let found = unchanged(&format!("{first}\n{rest}"), address);
            assert_eq!(found.iter().map(|range| range.start).collect::<Vec<_>>(), expect, "{first}");
        }
    }
}
