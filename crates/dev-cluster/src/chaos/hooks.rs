//! Faults that a node must inject into itself, because they cannot be applied from outside.
//!
//! A node reads the [`Hooks`] file only if it was started with `--chaos-hooks FILE`, which only `mesh dev` and the
//! Compose file do.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use host_fs::atomic;
use serde::Serialize;

use super::{Fault, Kind};

/// The contents of a node's hooks file. The `actors` crate reads it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Hooks {
    /// The delay added to each sync of the Raft log, in milliseconds.
    disk_delay_millis: u64,
    /// The clock skew.
    #[serde(skip_serializing_if = "Option::is_none")]
    clock: Option<ClockShift>,
    /// Keeps the node from replacing its stopped processes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    paused: bool,
}

/// A clock skew.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct ClockShift {
    /// The offset from the host's clock in milliseconds. Negative means behind.
    ahead_millis: i64,
    /// When the skew was injected, in Unix seconds. A process that starts later ignores it.
    since: i64,
}

impl Hooks {
    /// Returns the hooks that these faults require on a node.
    pub(super) fn of(node: &str, faults: &[Fault]) -> Self {
        let mut hooks = Self::default();
        for fault in faults.iter().filter(|fault| fault.node == node) {
            match fault.kind {
                Kind::SlowDisk { delay_millis } => hooks.disk_delay_millis = delay_millis,
                Kind::Clock { ahead_millis } => hooks.clock = Some(ClockShift { ahead_millis, since: fault.since }),
                Kind::Pause { .. } => hooks.paused = true,
                _ => {}
            }
        }
        hooks
    }

    /// Writes the hooks file, or removes it if there are no hooks.
    pub(super) fn write(&self, path: &Path) -> Result<()> {
        let result = if *self == Self::default() {
            fs::remove_file(path)
        } else {
            // Replace the file atomically, because the node may read it at any time.
            let dir = path.parent().map_or(Ok(()), fs::create_dir_all);
            dir.and_then(|()| atomic::write_unsynced(path, &serde_json::to_vec(self)?, 0o644))
        };

        match result {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error).with_context(|| path.display().to_string()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(kinds: &[(&str, Kind)], expect: &str) {
        let fault =
            |(node, kind): &(&str, Kind)| Fault { node: (*node).into(), kind: kind.clone(), since: 7, until: None };
        let faults: Vec<_> = kinds.iter().map(fault).collect();
        assert_eq!(serde_json::to_string(&Hooks::of("a", &faults)).unwrap(), expect, "{kinds:?}");
    }

    #[test]
    fn hooks_contain_only_the_nodes_own_faults() {
        let disk = Kind::SlowDisk { delay_millis: 20 };
        let clock = Kind::Clock { ahead_millis: -600_000 };
        check(
            &[("b", disk.clone()), ("b", clock.clone()), ("a", Kind::Kill { only: None })],
            r#"{"diskDelayMillis":0}"#,
        );
        check(&[("a", disk), ("a", clock)], r#"{"diskDelayMillis":20,"clock":{"aheadMillis":-600000,"since":7}}"#);
    }
}
