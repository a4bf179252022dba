//! Shared helpers: Go-style durations, time arithmetic, full pod names, `$(NAME)` expansion and fingerprints.

use std::time::Duration;

use api_views::Pod;
use jiff::{SignedDuration, Timestamp};

/// Formats a pod as `name_namespace(uid)`, as in upstream's messages.
#[must_use]
pub fn pod_name(pod: &Pod) -> String {
    let meta = pod.metadata();
    format!("{}_{}({})", meta.name(), meta.namespace(), meta.uid())
}

/// Returns the time from `from` to `to`, or zero if that is negative.
#[must_use]
pub fn between(from: Timestamp, to: Timestamp) -> Duration {
    to.duration_since(from).try_into().unwrap_or_default()
}

/// Adds a duration to a timestamp, saturating at the maximum.
#[must_use]
pub fn later(at: Timestamp, by: Duration) -> Timestamp {
    let by = SignedDuration::try_from(by).unwrap_or(SignedDuration::MAX);
    at.checked_add(by).unwrap_or(Timestamp::MAX)
}

/// Converts seconds to a duration. Negative values give zero.
#[must_use]
pub fn seconds(count: i64) -> Duration {
    Duration::from_secs(count.try_into().unwrap_or_default())
}

/// Replaces each `$(NAME)` with its value from `lookup`, and `$$` with `$`. Unknown names are left unchanged.
///
/// See <https://kubernetes.io/docs/tasks/inject-data-application/define-interdependent-environment-variables/>.
pub fn expand<'a>(input: &str, lookup: impl Fn(&str) -> Option<&'a str>) -> String {
    let mut output = String::with_capacity(input.len());
    let mut rest = input;

    while let Some(at) = rest.find('$') {
        output.push_str(&rest[..at]);
        rest = &rest[at + 1..];

        if let Some(after) = rest.strip_prefix('$') {
            output.push('$');
            rest = after;
        } else if let Some((name, after)) = rest.strip_prefix('(').and_then(|inner| inner.split_once(')')) {
            match lookup(name) {
                Some(value) => output.push_str(value),
                None => output.extend(["$(", name, ")"]),
            }
            rest = after;
        } else {
            output.push('$');
        }
    }

    output.push_str(rest);
    output
}

/// Returns a 64-bit FNV-1a hash for change detection. It is not cryptographically secure.
#[must_use]
pub fn fingerprint(parts: &[&[u8]]) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;

    let mut hash = OFFSET_BASIS;
    for part in parts {
        // Length prefixes keep the part boundaries unambiguous.
        for byte in (part.len() as u64).to_be_bytes().iter().chain(*part) {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(PRIME);
        }
    }

    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_variables_and_handles_escapes() {
        let check = |input: &str, expect: &str| {
            let known = |name: &str| (name == "A").then_some("1");
            assert_eq!(expand(input, known), expect, "{input}");
        };
        check("$(A) $(A)x", "1 1x");
        check("$$(A)", "$(A)");
        check("$$$(A)", "$1");
        check("$(B)", "$(B)");
        check("$(A", "$(A");
        check("$A $", "$A $");
        check("$$", "$");
        check("a$(", "a$(");
        check("$($(A))", "$($(A))");
    }
}
