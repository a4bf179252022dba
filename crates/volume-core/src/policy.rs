//! What a StorageClass and a claim request for a volume, with keys that start with `local.mesh.dev/`.

use std::ops::RangeInclusive;
use std::path::{Component, Path};

use api::kinds::read::entries;
use api::kinds::storage_class::LOCAL_MOVE_ON_DRAIN;
use api::meta;
use api_json::Value;

use crate::Retention;
use crate::record::Parameters;
use crate::values::{HOUR, MINUTE, SettingError, boolean, millis, seconds};

/// The prefix of the keys.
pub const PREFIX: &str = "local.mesh.dev/";

/// The allowed values of `max-pause`.
const MAX_PAUSE_MILLIS: RangeInclusive<i64> = 100..=10 * MINUTE * 1000;

/// The least `restore-after` and `failover-after`, in seconds.
const DELAY_MIN: i64 = 30;

/// The least `max-loss`, in seconds. The recorded time of an idle replica can be more than a minute behind.
const MAX_LOSS_MIN: i64 = 2 * MINUTE;

/// The settings that a claim cannot override.
const CLASS_KEYS: [&str; 3] = ["fence", "max-loss", "move-on-drain"];

/// The settings that let another copy take over. A claim can only set them to `never`.
const FAILOVER_KEYS: [&str; 2] = ["failover-after", "restore-after"];

/// How a volume is protected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The number of members that store backups.
    pub peers: usize,
    /// Whether backups go to S3.
    pub s3: bool,
    /// Whether `backup` names its destinations, or is `none`.
    pub is_explicit: bool,
    /// Whether the backups are the default ones, which are only taken within limits that make them harmless.
    pub is_automatic: bool,
    /// Seconds between backups.
    pub interval: i64,
    /// Which backups are kept.
    pub retention: Retention,
    /// Whether the retention is the requested one, and not a default in place of an invalid value.
    pub is_retention_valid: bool,
    /// How long a backup may pause the pods, in milliseconds, if the user has set a limit.
    pub max_pause_millis: Option<i64>,
    /// The directory within the volume that is backed up, or empty for all of it.
    pub path: String,
    /// Seconds after which a dead node's volume is restored elsewhere.
    pub restore_after: Option<i64>,
    /// Seconds after which a replica takes over from a dead node.
    pub failover_after: Option<i64>,
    /// Whether no copy may take over automatically, whatever the classes of the pod's volumes say.
    pub declines_failover: bool,
    /// Whether a member of an operator's database is left to that operator, if the user has decided that.
    pub defers_to_operator: Option<bool>,
    /// The greatest age of a copy that takes over automatically, in seconds, if the user has set a limit.
    pub max_loss: Option<i64>,
    /// Whether a node that may have been replaced stops the volume's pods.
    pub is_fenced: bool,
    /// Whether it leaves a node that is drained or cannot run pods, even without a replica.
    pub moves_on_drain: bool,
    /// The invalid settings. They are ignored.
    pub errors: Vec<String>,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            peers: 0,
            s3: false,
            is_explicit: false,
            is_automatic: false,
            interval: HOUR,
            retention: Retention::default(),
            is_retention_valid: true,
            max_pause_millis: None,
            path: String::new(),
            restore_after: None,
            failover_after: None,
            declines_failover: false,
            defers_to_operator: None,
            max_loss: None,
            is_fenced: true,
            moves_on_drain: false,
            errors: Vec::new(),
        }
    }
}

/// Returns the settings of a class or a claim. A class's annotations override its parameters.
#[must_use]
pub fn parameters(object: &Value) -> Parameters {
    entries(object, "/parameters")
        .filter_map(|(key, value)| Some((key, value.as_str()?)))
        .chain(meta::annotations(object))
        .filter(|(key, value)| key.starts_with(PREFIX) && !value.trim().is_empty())
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Returns whether a class was created for failover. An annotation does not count, because it also covers the claims
/// that were created before it.
#[must_use]
pub fn is_failover_class(class: &Value) -> bool {
    let has_delay = |key: &&str| {
        let value = class["parameters"][format!("{PREFIX}{key}").as_str()].as_str();
        value.is_some_and(|value| matches!(delay(value.trim()), Ok(Some(_))))
    };
    FAILOVER_KEYS.iter().any(has_delay)
}

impl Policy {
    /// Reads the settings of a class and a claim. The claim's values win.
    #[must_use]
    pub fn read(class: &Parameters, claim: &Parameters) -> Self {
        let mut policy = Self::default();
        for (parameters, is_class) in [(class, true), (claim, false)] {
            for (key, value) in parameters {
                if let Err(why) = policy.set(key, value, is_class) {
                    policy.errors.push(format!("{key} is ignored: it {why}"));
                    if key.contains("/keep-") {
                        policy.is_retention_valid = false;
                    }
                }
            }
        }

        if policy.failover_after.is_some() && policy.restore_after.take().is_some() {
            policy.errors.push(format!("{PREFIX}restore-after is ignored, because {PREFIX}failover-after is set"));
        }

        // The database would start with a dump in place of its files.
        if !policy.path.is_empty() && policy.restore_after.take().is_some() {
            policy.errors.push(format!("{PREFIX}restore-after is ignored, because {PREFIX}backup-path is set"));
        }
        policy
    }

    /// Applies one setting. Keys without [`PREFIX`] and empty values are ignored.
    ///
    /// # Errors
    /// Returns what is wrong with it, as a phrase that starts with a verb.
    pub fn set(&mut self, full_key: &str, value: &str, is_class: bool) -> Result<(), SettingError> {
        let value = value.trim();
        let Some(key) = full_key.strip_prefix(PREFIX) else { return Ok(()) };
        if value.is_empty() {
            return Ok(());
        }

        if !is_class && CLASS_KEYS.contains(&key) {
            return Err(SettingError::OnlyOnClass);
        }
        if !is_class && FAILOVER_KEYS.contains(&key) {
            if delay(value) != Ok(None) {
                return Err(SettingError::OnlyNeverOnClaim);
            }
            self.decline_failover();
            return Ok(());
        }

        match key {
            "backup" => self.set_destinations(value)?,
            "backup-interval" => self.interval = seconds(value, MINUTE)?,
            "max-pause" => self.max_pause_millis = Some(millis(value, MAX_PAUSE_MILLIS)?),
            "backup-path" => self.path = relative_path(value)?,
            "restore-after" => self.restore_after = delay(value)?,
            "failover-after" => self.failover_after = delay(value)?,
            "max-loss" => self.max_loss = Some(seconds(value, MAX_LOSS_MIN)?),
            "defer-to-operator" => self.defers_to_operator = Some(boolean(value)?),
            "fence" => self.is_fenced = boolean(value)?,
            // The API server reads it too, when a pod is evicted.
            _ if full_key == LOCAL_MOVE_ON_DRAIN => self.moves_on_drain = boolean(value)?,
            _ => {
                crate::retention::set(&mut self.retention, key, value).unwrap_or(Err(SettingError::UnknownKey(KEYS)))?
            }
        }
        Ok(())
    }

    /// Turns off both kinds of automatic recovery, because the other kind must not take the place of one.
    pub(crate) fn decline_failover(&mut self) {
        self.declines_failover = true;
        self.failover_after = None;
        self.restore_after = None;
    }

    fn set_destinations(&mut self, text: &str) -> Result<(), SettingError> {
        let text = text.to_ascii_lowercase();
        let destinations: Vec<&str> = text.split(',').map(str::trim).collect();
        if !matches!(destinations[..], ["none" | "auto" | "peer" | "s3"] | ["peer", "s3"] | ["s3", "peer"]) {
            return Err(SettingError::Destinations);
        }

        self.peers = usize::from(destinations.contains(&"peer"));
        self.s3 = destinations.contains(&"s3");
        self.is_automatic = destinations == ["auto"];
        self.is_explicit = !self.is_automatic;
        Ok(())
    }

    /// Returns whether backups are requested.
    #[must_use]
    pub fn has_backups(&self) -> bool {
        self.peers > 0 || self.s3
    }
}

const KEYS: &str = "backup, backup-interval, backup-path, defer-to-operator, failover-after, fence, keep-last, \
                    keep-daily, keep-weekly, max-loss, max-pause, move-on-drain and restore-after";

/// A class's parameters cannot change, so only `never` in an annotation can turn one of them off.
fn delay(text: &str) -> Result<Option<i64>, SettingError> {
    if text.eq_ignore_ascii_case("never") { Ok(None) } else { seconds(text, DELAY_MIN).map(Some) }
}

fn relative_path(text: &str) -> Result<String, SettingError> {
    let stays_inside =
        Path::new(text).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    if stays_inside { Ok(text.to_owned()) } else { Err(SettingError::RelativePath) }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn claim_overrides_class_except_for_restores() {
        let class = json!({
            "parameters": { "local.mesh.dev/backup": "peer", "local.mesh.dev/keep-last": "3" },
            "metadata": { "annotations": { "local.mesh.dev/keep-last": " 5\n", "local.mesh.dev/restore-after": "1h30m" } },
        });
        let claim = json!({ "metadata": { "annotations": {
            "local.mesh.dev/backup": "S3, peer", "local.mesh.dev/restore-after": "1m", "local.mesh.dev/max-pause": "",
        } } });
        let policy = Policy::read(&parameters(&class), &parameters(&claim));
        assert_eq!((policy.peers, policy.s3, policy.retention.last, policy.restore_after), (1, true, 5, Some(5400)));
        assert_eq!(
            policy.errors,
            ["local.mesh.dev/restore-after is ignored: it can be set only on a StorageClass, except to \"never\""]
        );
    }

    #[test]
    fn only_a_parameter_makes_a_failover_class() {
        for (class, expected) in [
            (json!({ "parameters": { "local.mesh.dev/failover-after": "90s" } }), true),
            (json!({ "parameters": { "local.mesh.dev/restore-after": "10m" } }), true),
            (json!({ "parameters": { "local.mesh.dev/failover-after": "never" } }), false),
            (json!({ "metadata": { "annotations": { "local.mesh.dev/failover-after": "90s" } } }), false),
        ] {
            assert_eq!(is_failover_class(&class), expected, "{class:?}");
        }
    }

    #[test]
    fn invalid_values_say_what_is_allowed() {
        for (key, value, expected) in [
            ("backup", "true", "must be \"peer\""),
            ("backup-interval", "3600", "must be a duration from 1m to 365d"),
            ("backup-interval", "99999999999999999d", "must be a duration"),
            ("max-pause", "0s", "from 100ms to 10m"),
            ("keep-last", "0", "from 1 to 100"),
            ("backup-path", "a/../..", "relative"),
            ("backup-path", "/dump", "relative"),
            ("move-on-drain", "yes", "true or false"),
            ("backups", "peer", "not a known setting"),
        ] {
            let error = Policy::default().set(&format!("{PREFIX}{key}"), value, true).unwrap_err();
            assert!(error.to_string().contains(expected), "{key}: {error}");
        }
    }
}
