//! Translates settings from their 0.1.0 names and formats to the current ones.

use std::time::Duration;

use api_json::Value;
use clock::duration;
use serde::Deserialize;

/// How a value is written under its old name.
#[derive(Clone, Copy)]
pub(crate) enum Format {
    /// The same format as under the current name.
    Same,
    /// A number of seconds.
    Seconds,
    /// `{secs: 0, nanos: 100000000}`.
    SecsNanos,
    /// A list of two [`Format::SecsNanos`].
    SecsNanosPair,
}

/// The old name, the current name and the old format of a setting.
type Rename = (&'static str, &'static str, Format);

/// The renamed top-level settings. Each also has an environment variable under both names.
pub(crate) const TOP_LEVEL: &[Rename] =
    &[("logDir", "raftDir", Format::Same), ("voterDeadSeconds", "voterFailureTimeout", Format::Seconds)];

const API: &[Rename] = &[
    ("max_connections", "maxConnections", Format::Same),
    ("max_reads_in_flight", "maxReadsInFlight", Format::Same),
    ("max_writes_in_flight", "maxWritesInFlight", Format::Same),
    ("encoding_cache_bytes", "encodingCacheBytes", Format::Same),
    ("service_account_issuer", "serviceAccountIssuer", Format::Same),
    ("service_account_jwks_uri", "serviceAccountJwksUri", Format::Same),
    ("api_audiences", "apiAudiences", Format::Same),
    ("service_ranges", "serviceRanges", Format::Same),
    ("service_node_ports", "serviceNodePorts", Format::Same),
    ("pod_security", "podSecurity", Format::Same),
    ("advertise_address", "advertiseAddress", Format::Same),
    ("handshake_timeout_seconds", "handshakeTimeout", Format::Seconds),
    ("header_timeout_seconds", "headerTimeout", Format::Seconds),
    ("body_timeout_seconds", "bodyTimeout", Format::Seconds),
    ("request_timeout_seconds", "requestTimeout", Format::Seconds),
    ("watch_timeout_seconds", "watchTimeout", Format::Seconds),
    ("bookmark_period_seconds", "bookmarkInterval", Format::Seconds),
    ("drain_timeout_seconds", "drainTimeout", Format::Seconds),
    ("max_token_seconds", "maxTokenExpiration", Format::Seconds),
    ("event_ttl_seconds", "eventTtl", Format::Seconds),
    ("unreachable_toleration_seconds", "unreachableToleration", Format::Seconds),
    ("replaceable_toleration_seconds", "replaceableToleration", Format::Seconds),
];

const CONSENSUS: &[Rename] = &[
    ("heartbeat", "heartbeatInterval", Format::SecsNanos),
    ("election_timeout", "electionTimeout", Format::SecsNanosPair),
    ("read_timeout", "readTimeout", Format::SecsNanos),
    ("propose_timeout", "proposeTimeout", Format::SecsNanos),
    ("leaderless_limit", "leaderlessTimeout", Format::SecsNanos),
    ("snapshot_timeout", "snapshotTimeout", Format::SecsNanos),
    ("proposals_in_flight", "maxProposalsInFlight", Format::Same),
    ("entries_kept", "retainedEntries", Format::Same),
    ("snapshot_entries", "snapshotEntries", Format::Same),
    ("snapshot_bytes", "snapshotBytes", Format::Same),
    ("state_limit_bytes", "stateLimitBytes", Format::Same),
    ("cache_bytes", "cacheBytes", Format::Same),
];

/// An old name that cannot be translated.
#[derive(Debug)]
pub(crate) struct RenameError {
    /// The section, if any, and the old name.
    pub(crate) path: Vec<String>,
    pub(crate) message: String,
}

/// Returns the old name of a setting in any section.
pub(crate) fn former_name(current: &str) -> Option<&'static str> {
    [TOP_LEVEL, API, CONSENSUS].into_iter().flatten().find(|(_, new, _)| *new == current).map(|(old, ..)| *old)
}

/// Rewrites all old names in the settings from one source. `label` turns a top-level name into the name that errors show.
///
/// # Errors
/// Fails if an old name has an invalid value, or if both names of a setting have different values.
pub(crate) fn translate(settings: &mut Value, label: impl Fn(&str) -> String) -> Result<(), RenameError> {
    rename(settings, TOP_LEVEL, &label)?;

    for (section, renames) in [("api", API), ("consensus", CONSENSUS)] {
        if let Some(settings) = settings.get_mut(section)
            && let Err(mut error) = rename(settings, renames, &|name| format!("{}.{name}", label(section)))
        {
            error.path.insert(0, section.to_owned());
            return Err(error);
        }
    }
    Ok(())
}

fn rename(settings: &mut Value, renames: &[Rename], label: &dyn Fn(&str) -> String) -> Result<(), RenameError> {
    // Anything but a mapping is rejected later, when the settings are decoded.
    let Some(settings) = settings.as_object_mut() else { return Ok(()) };

    for &(old, new, format) in renames {
        let Some(given) = settings.remove(old) else { continue };
        let error = |message| RenameError { path: vec![old.to_owned()], message };

        let Ok(value) = format.convert(&given) else {
            let expected = format.describe();
            return Err(error(format!("{}: {given} is not usable: use {expected}, or {}", label(old), label(new))));
        };

        match settings.get(new).filter(|current| !current.is_null()) {
            Some(current) if value.is_null() || format.equal(current, &value) => {}
            Some(_) => return Err(error(super::conflict(&label(new), &label(old)))),
            None => drop(settings.insert(new, value)),
        }
    }
    Ok(())
}

impl Format {
    fn describe(self) -> &'static str {
        match self {
            Self::Same => "any value",
            Self::Seconds => "a whole number of seconds",
            Self::SecsNanos => "the form {secs: 1, nanos: 0}",
            Self::SecsNanosPair => "a list of two values in the form {secs: 1, nanos: 0}",
        }
    }

    fn convert(self, old: &Value) -> serde_json::Result<Value> {
        Ok(match self {
            Self::Same => old.clone(),
            Self::Seconds => duration::format(Duration::from_secs(u64::deserialize(old)?)).into(),
            Self::SecsNanos => duration::format(Duration::deserialize(old)?).into(),
            Self::SecsNanosPair => <[Duration; 2]>::deserialize(old)?.into_iter().map(duration::format).collect(),
        })
    }

    /// Compares two values in the current format, so that `60s` equals `1m`.
    fn equal(self, left: &Value, right: &Value) -> bool {
        match self {
            Self::Same => left == right,
            Self::Seconds | Self::SecsNanos => duration::deserialize(left).ok() == duration::deserialize(right).ok(),
            Self::SecsNanosPair => duration::pair::deserialize(left).ok() == duration::pair::deserialize(right).ok(),
        }
    }
}
