//! SELinux labels for containers and their files. See ADR 122.
//!
//! The host's policy names one type for container processes and one for their files. Pods are separated from each other
//! by their level, a pair of categories of Multi-Category Security (MCS).

mod policy;
mod relabel;

use std::collections::HashSet;
use std::fmt;

pub(crate) use policy::{Policy, parse_contexts};
pub(crate) use relabel::relabel;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{RuntimeError, SeLinuxOptions};

/// The number of categories in the policies of all distributions.
const CATEGORIES: u32 = 1024;

/// A security context, such as `system_u:system_r:container_t:s0:c1,c2`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Context {
    user: String,
    role: String,
    #[serde(rename = "type")]
    kind: String,
    level: String,
}

impl Context {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(4, ':').map(str::to_owned);
        Some(Self { user: parts.next()?, role: parts.next()?, kind: parts.next()?, level: parts.next()? })
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.user, self.role, self.kind, self.level)
    }
}

/// The labels of a pod or a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SeLinuxLabels {
    pub(crate) process: Context,
    /// The label of the root filesystem and of relabelled volumes.
    pub(crate) file: Context,
}

impl SeLinuxLabels {
    pub(crate) fn level(&self) -> &str {
        &self.process.level
    }

    /// Applies the options that are not empty. The role and the type affect only the process.
    ///
    /// # Errors
    /// Fails if an option could extend into another part of the label, or into the mount options that contain it.
    pub(crate) fn with_options(mut self, options: &SeLinuxOptions) -> Result<Self, RuntimeError> {
        const NAME: &str = "_.-";
        const LEVEL: &str = ":,.-";

        let replace = |part: &mut String, value: &str, punctuation: &str| {
            if !value.chars().all(|letter| letter.is_ascii_alphanumeric() || punctuation.contains(letter)) {
                let reason = format!("may contain only letters, digits and {punctuation:?}");
                return Err(RuntimeError::Invalid { field: "seLinuxOptions", value: value.to_owned(), reason });
            }

            if !value.is_empty() {
                value.clone_into(part);
            }
            Ok(())
        };

        replace(&mut self.process.role, &options.role, NAME)?;
        replace(&mut self.process.kind, &options.kind, NAME)?;
        for context in [&mut self.process, &mut self.file] {
            replace(&mut context.user, &options.user, NAME)?;
            replace(&mut context.level, &options.level, LEVEL)?;
        }

        Ok(self)
    }
}

/// Returns a level that is not in `used`. The search starts at a hash of the pod's UID, so a new pod is unlikely to get
/// the level that a deleted pod left on a volume.
pub(crate) fn free_level(pod_uid: &str, used: &HashSet<String>) -> Option<String> {
    const PAIRS: u32 = CATEGORIES * CATEGORIES;

    let hash = Sha256::digest(pod_uid);
    let start = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]) % PAIRS;

    (start..PAIRS).chain(0..start).find_map(|pair| {
        let first = pair / CATEGORIES;
        let second = pair % CATEGORIES;
        let level = format!("s0:c{},c{}", first.min(second), first.max(second));

        // The categories must differ. A level with only one is accessible to every pod whose pair includes it.
        (first != second && !used.contains(&level)).then_some(level)
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Labels as they are stored on a sandbox.
    pub(crate) const STORED: &str = r#"{
        "process": {"user": "u", "role": "r", "type": "container_t", "level": "s0:c1,c2"},
        "file": {"user": "u", "role": "object_r", "type": "container_file_t", "level": "s0:c1,c2"}
    }"#;

    pub(crate) fn labels() -> SeLinuxLabels {
        serde_json::from_str(STORED).unwrap()
    }

    #[test]
    fn options_replace_parts_of_the_labels() {
        let cases = [
            ("{}", Some("u:r:container_t:s0:c1,c2 u:object_r:container_file_t:s0:c1,c2")),
            (r#"{"type":"spc_t","role":"x"}"#, Some("u:x:spc_t:s0:c1,c2 u:object_r:container_file_t:s0:c1,c2")),
            (r#"{"user":"v","level":"s0"}"#, Some("v:r:container_t:s0 v:object_r:container_file_t:s0")),
            (r#"{"level":"s0\",ro"}"#, None),
            (r#"{"user":"u:r:spc_t"}"#, None),
        ];

        for (options, expected) in cases {
            let labels = labels().with_options(&serde_json::from_str(options).unwrap()).ok();
            let labels = labels.map(|labels| format!("{} {}", labels.process, labels.file));
            assert_eq!(labels.as_deref(), expected, "{options}");
        }
    }

    #[test]
    fn levels_are_distinct_pairs() {
        let mut used = HashSet::new();

        for _ in 0..=CATEGORIES {
            let level = free_level("uid", &used).unwrap();
            let (low, high) = level.strip_prefix("s0:c").unwrap().split_once(",c").unwrap();
            assert!(low.parse::<u32>().unwrap() < high.parse::<u32>().unwrap(), "{level}");
            assert!(used.insert(level));
        }
    }
}
