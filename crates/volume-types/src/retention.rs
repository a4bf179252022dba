//! How many backups to keep.

use serde::{Deserialize, Serialize};

/// How many backups to keep. A backup stays if any rule keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The newest backups.
    pub last: usize,
    /// The newest backup of each of this many days that have one.
    pub daily: usize,
    /// The newest backup of each of this many weeks that have one.
    pub weekly: usize,
}

impl Default for Retention {
    fn default() -> Self {
        Self { last: 24, daily: 7, weekly: 4 }
    }
}

impl Retention {
    /// Keeps every backup.
    pub const ALL: Self = Self { last: u32::MAX as usize, daily: 0, weekly: 0 };
}
