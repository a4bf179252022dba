//! The file names that may appear in a log directory.

use crate::disk::{Disk, DiskError};

/// The lock file that keeps out a second process.
pub(crate) const LOCK: &str = "lock";
/// The durable mark; see [`crate::log`].
pub(crate) const DURABLE_MARK: &str = "log.mark";
/// Reserved space for a full disk. The `.tmp` suffix makes older releases ignore it.
pub(crate) const RESERVE: &str = "reserve.tmp";
/// Suffix of a file that is being written. Leftovers are removed on open.
const TEMPORARY: &str = ".tmp";
/// Directories that file systems create themselves.
const FOREIGN: [&str; 1] = ["lost+found"];

/// The kind of file that a name denotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Lock,
    DurableMark,
    Segment(u64),
    Snapshot(u64),
    Temporary,
    Foreign,
    Unknown,
}

/// Classifies a file by its name.
pub(crate) fn classify(name: &str) -> Name {
    match name {
        LOCK => Name::Lock,
        DURABLE_MARK => Name::DurableMark,
        _ if FOREIGN.contains(&name) => Name::Foreign,
        _ if name.ends_with(TEMPORARY) => Name::Temporary,
        _ => numbered(name, "log-", ".seg")
            .map(Name::Segment)
            .or_else(|| numbered(name, "snapshot-", ".snap").map(Name::Snapshot))
            .unwrap_or(Name::Unknown),
    }
}

pub(crate) fn segment(number: u64) -> String {
    format!("log-{number:016x}.seg")
}

pub(crate) fn snapshot(number: u64) -> String {
    format!("snapshot-{number:016x}.snap")
}

/// Returns the name under which a file is written before it is renamed.
pub(crate) fn temporary(name: &str) -> String {
    format!("{name}{TEMPORARY}")
}

/// Removes a file if it exists.
pub(crate) fn remove_if_exists(disk: &dyn Disk, name: &str) -> Result<(), DiskError> {
    match disk.remove(name) {
        Err(DiskError::NotFound { .. }) => Ok(()),
        other => other,
    }
}

/// Parses only the spelling that the log writes, so that a number has exactly one file name.
fn numbered(name: &str, prefix: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_prefix(prefix)?.strip_suffix(suffix)?;

    // `from_str_radix` alone would also accept upper case and a leading `+`.
    if digits.len() != 16 || !digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')) {
        return None;
    }
    u64::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_every_name() {
        let cases = [
            ("lock", Name::Lock),
            ("log.mark", Name::DurableMark),
            ("log-00000000000000ff.seg", Name::Segment(255)),
            ("snapshot-0000000000000001.snap", Name::Snapshot(1)),
            ("snapshot-0000000000000001.snap.tmp", Name::Temporary),
            (RESERVE, Name::Temporary),
            ("lost+found", Name::Foreign),
            ("log-ff.seg", Name::Unknown),
            ("log-00000000000000FF.seg", Name::Unknown),
            ("log-+0000000000000ff.seg", Name::Unknown),
            ("notes.txt", Name::Unknown),
        ];
        for (name, expect) in cases {
            assert_eq!(classify(name), expect, "{name}");
        }
    }
}
