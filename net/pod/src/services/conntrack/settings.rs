//! Gives conntrack the same settings as kube-proxy does by default.

use std::path::Path;
use std::{fs, io};

const DIRECTORY: &str = "/proc/sys/net/netfilter";

/// TCP timeouts in seconds. The kernel's default of one minute for `CLOSE_WAIT` would break half-closed connections,
/// and its five days for established ones would let abandoned entries fill the table.
const TIMEOUTS: [(&str, usize); 2] =
    [("nf_conntrack_tcp_timeout_established", 86_400), ("nf_conntrack_tcp_timeout_close_wait", 3_600)];

/// The table holds at least this many entries per core, and at least [`MIN_ENTRIES`]. Entries take memory only while
/// they are in use.
const ENTRIES_PER_CORE: usize = 32_768;
const MIN_ENTRIES: usize = 131_072;

/// The table does not grow beyond this size because of the number of cores.
const MAX_ENTRIES: usize = 1_048_576;

/// Sets the timeouts in the calling thread's network namespace, and enlarges the table if it is too small.
///
/// # Errors
/// Fails if conntrack is not loaded or a setting cannot be written.
pub fn configure() -> io::Result<()> {
    configure_in(Path::new(DIRECTORY), std::thread::available_parallelism().map_or(1, usize::from))
}

fn configure_in(directory: &Path, cores: usize) -> io::Result<()> {
    for (name, seconds) in TIMEOUTS {
        fs::write(directory.join(name), seconds.to_string())?;
    }

    let path = directory.join("nf_conntrack_max");
    let current: usize = fs::read_to_string(&path)?.trim().parse().map_err(io::Error::other)?;
    let wanted = (cores * ENTRIES_PER_CORE).clamp(MIN_ENTRIES, MAX_ENTRIES);

    // Zero means unlimited. The size is global, and read-only in any network namespace except the host's.
    if current == 0 || current >= wanted || fs::metadata(&path)?.permissions().readonly() {
        return Ok(());
    }
    fs::write(path, wanted.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_timeouts_and_never_shrinks_the_table() {
        let rows = [
            (1, "7680", "131072"),
            (8, "131072", "262144"),
            (256, "262144", "1048576"),
            (2, "500000", "500000"),
            (2, "0", "0"),
        ];
        for (cores, before, after) in rows {
            let directory = tempfile::tempdir().unwrap();
            let read = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap();
            fs::write(directory.path().join("nf_conntrack_max"), before).unwrap();

            configure_in(directory.path(), cores).unwrap();
            assert_eq!(read("nf_conntrack_max"), after, "{cores} cores");
            assert_eq!(read("nf_conntrack_tcp_timeout_close_wait"), "3600");
        }
    }
}
