//! Values in configuration files.

use clock::duration;

use super::{text, texts};
use crate::Target;

/// Durations such as `1h30m`.
pub(super) const DURATION: Target = Target {
    name: "duration setting",
    run: |bytes| {
        if let Some(parsed) = duration::parse(&text(bytes)) {
            assert_eq!(duration::parse(&duration::format(parsed)), Some(parsed), "a duration round-trips");
        }
    },
    seeds: || texts(&["0", "300ms", "1h30m", "365d", "18446744073709551615s999999999ns"]),
};
