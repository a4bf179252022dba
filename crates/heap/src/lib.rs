//! How much memory a process keeps that it does not use. Main functions: [`settle`], [`trim`], [`leave_program`]. The only crate of ours with unsafe
//! code.
//!
//! glibc gives threads eight heaps for each core, and each keeps what its busiest moment took. Spec:
//! <https://www.gnu.org/software/libc/manual/html_node/Malloc-Tunable-Parameters.html>.

use std::ops::Range;

/// Bytes from which on an allocation is one of the kernel's, which has it back at once. By itself glibc would raise this to 32 MiB with the
/// first large list that a client asks for.
#[cfg(target_env = "gnu")]
const MAPPED_BYTES: libc::c_int = 256 << 10;

/// Bytes at the end of a heap that it may keep.
#[cfg(target_env = "gnu")]
const KEPT_BYTES: libc::c_int = 512 << 10;

/// Has this process give back what it does not use. To be called before there are other threads; where the C library is another, nothing happens.
pub fn settle() {
    #[cfg(target_env = "gnu")]
    {
        // One for each core is what can be in use at a time.
        let heaps = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let heaps = libc::c_int::try_from(heaps).unwrap_or(libc::c_int::MAX);
        let settings =
            [(libc::M_ARENA_MAX, heaps), (libc::M_MMAP_THRESHOLD, MAPPED_BYTES), (libc::M_TRIM_THRESHOLD, KEPT_BYTES)];
        for (setting, value) in settings {
            // A setting that is refused leaves what was.
            // SAFETY: `mallopt` takes two numbers and touches no memory of ours; no other thread allocates yet.
            #[allow(unsafe_code)]
            let _ = unsafe { libc::mallopt(setting, value) };
        }
    }
}

/// Gives back free pages in the midst of the heaps, too. Whoever allocates meanwhile waits.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `malloc_trim` takes a number, locks each heap, and touches only what is free.
    #[allow(unsafe_code)]
    let _ = unsafe { libc::malloc_trim(0) };
}

/// Gives back the program's own code and tables, a part of which is needed only to start: what is used again comes from its file.
pub fn leave_program() {
    let Ok(maps) = std::fs::read_to_string("/proc/self/maps") else { return };
    for range in unchanged(&maps, leave_program as fn() as usize) {
        let start = std::ptr::with_exposed_provenance_mut(range.start);
        // Where the kernel refuses, all stays as it was.
        // SAFETY: nobody has written to these pages, so that they come back from the file as they were.
        #[allow(unsafe_code)]
        let _ = unsafe { libc::madvise(start, range.len(), libc::MADV_DONTNEED) };
    }
}

/// The code around this address, and the beginning of its file where that lies just before it. What is read-only behind it the loader wrote to.
fn unchanged(maps: &str, address: usize) -> Vec<Range<usize>> {
    let all: Vec<_> = maps.lines().filter_map(mapping).collect();
    let is_code = |(range, [rights, ..]): &(Range<usize>, [&str; 4])| *rights == "r-xp" && range.contains(&address);
    let Some(place) = all.iter().position(is_code) else { return Vec::new() };
    let (code, [_, _, device, inode]) = all[place].clone();
    let head = all[..place].last().filter(|(_, fields)| *fields == ["r--p", "00000000", device, inode]);
    head.map(|(range, _)| range.clone()).into_iter().chain([code]).collect()
}

/// A line of `proc_pid_maps(5)`: its range; rights, offset, device and inode.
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
    fn only_what_is_as_in_its_file_is_given_back_and_comes_back() {
        let maps = std::fs::read_to_string("/proc/self/maps").expect("a map");
        assert!(!unchanged(&maps, leave_program as fn() as usize).is_empty());
        leave_program();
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
