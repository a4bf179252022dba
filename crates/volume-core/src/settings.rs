//! The cluster-wide backup settings, from the Secret `kube-system/mesh-backup`.

mod s3;

use std::collections::BTreeMap;

use api::kinds::read::entries;
use api_json::Value;

pub use self::s3::{S3, UrlError};
use crate::policy::Policy;
use crate::values::{DAY, MINUTE, SettingError, boolean, bytes, count, seconds};

/// The namespace of the Secret.
pub const NAMESPACE: &str = "kube-system";

/// The name of the Secret.
pub const NAME: &str = "mesh-backup";

const KEYS: &str = "interval, peers, keep-last, keep-daily, keep-weekly, keep-deleted, keep-deleted-data, rate-limit, \
                    s3-url, s3-virtual-host, s3-region, s3-access-key-id, s3-secret-access-key, s3-session-token and \
                    s3-ca.crt";

/// The most members that can store backups of the cluster's state.
const PEERS_MAX: usize = 5;

/// The lowest `rate-limit`, in bytes per second.
const RATE_LIMIT_MIN: u64 = 64 << 10;

/// Each invalid key, with what is wrong.
type KeyErrors = Vec<(String, SettingError)>;

/// The cluster-wide backup settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The policy for the cluster's state.
    pub cluster: Policy,
    /// The S3 storage, if it is configured.
    pub s3: Option<S3>,
    /// The rate of each transfer in bytes per second, or 0 for no limit.
    pub rate_limit: u64,
    /// How long the backups of a deleted volume are kept, in seconds.
    pub keep_deleted: i64,
    /// How long the directory of a deleted volume stays adoptable, in seconds. With 0 it is erased at once.
    pub keep_deleted_data: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cluster: Policy { peers: 2, ..Policy::default() },
            s3: None,
            rate_limit: 64 << 20,
            keep_deleted: 14 * DAY,
            keep_deleted_data: DAY.unsigned_abs(),
        }
    }
}

impl Settings {
    /// Reads the Secret. Also returns each invalid key with what is wrong; its default applies.
    #[must_use]
    pub fn of_secret(secret: &Value) -> (Self, KeyErrors) {
        let text = |key: &str| {
            let bytes = api::kinds::secret::decoded(secret, key)?;
            Some(api::encoding::decode(&bytes).ok()?.into_owned())
        };

        // A value that is not text must be invalid, not absent.
        let data: Vec<_> =
            entries(secret, "/data").map(|(key, _)| (key, text(key).unwrap_or_else(|| "\u{fffd}".into()))).collect();

        Self::read(data.iter().map(|(key, value)| (*key, value.as_str())))
    }

    fn read<'a>(data: impl IntoIterator<Item = (&'a str, &'a str)>) -> (Self, KeyErrors) {
        let values: BTreeMap<&str, &str> =
            data.into_iter().map(|(key, value)| (key, value.trim())).filter(|(_, value)| !value.is_empty()).collect();

        let mut settings = Self::default();
        let mut errors = Vec::new();
        for (&key, value) in &values {
            if let Err(why) = settings.set(key, value) {
                errors.push((key.to_owned(), why));
            }
        }

        settings.s3 = read_s3(&values, &mut errors);
        settings.cluster.s3 = settings.s3.is_some();
        settings.cluster.errors =
            errors.iter().map(|(key, why)| format!("{key} in Secret {NAMESPACE}/{NAME} {why}")).collect();

        (settings, errors)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), SettingError> {
        match key {
            "interval" => self.cluster.interval = seconds(value, MINUTE)?,
            "peers" => self.cluster.peers = count(value, 0..=PEERS_MAX)?,
            "keep-deleted" => self.keep_deleted = seconds(value, 1)?,
            "keep-deleted-data" if value == "0" => self.keep_deleted_data = 0,
            "keep-deleted-data" => self.keep_deleted_data = seconds(value, 0)?.unsigned_abs(),
            "rate-limit" => {
                let rate = bytes(value).filter(|rate| *rate == 0 || *rate >= RATE_LIMIT_MIN);
                self.rate_limit = rate.ok_or(SettingError::Rate)?;
            }
            // The S3 keys depend on each other, so `read_s3` applies them.
            "s3-ca.crt" if !value.contains("-----BEGIN CERTIFICATE-----") => {
                return Err(SettingError::Certificates);
            }
            "s3-virtual-host" => boolean(value).map(drop)?,
            "s3-url" | "s3-region" | "s3-access-key-id" | "s3-secret-access-key" | "s3-session-token" | "s3-ca.crt" => {
            }
            _ => crate::retention::set(&mut self.cluster.retention, key, value)
                .unwrap_or(Err(SettingError::UnknownKey(KEYS)))?,
        }

        Ok(())
    }
}

/// Returns the S3 location if its settings are complete.
fn read_s3(values: &BTreeMap<&str, &str>, errors: &mut KeyErrors) -> Option<S3> {
    if !values.keys().any(|key| key.starts_with("s3-")) {
        return None;
    }

    for key in ["s3-url", "s3-access-key-id", "s3-secret-access-key"] {
        if !values.contains_key(key) {
            errors.push((key.to_owned(), SettingError::RequiredForS3));
        }
    }

    let get = |key: &str| values.get(key).copied().map(str::to_owned);
    let virtual_host = get("s3-virtual-host").and_then(|value| boolean(&value).ok());
    let location = match S3::parse_with_style(&get("s3-url")?, virtual_host) {
        Ok(location) => location,
        Err(error) => {
            errors.push(("s3-url".to_owned(), error.into()));
            return None;
        }
    };

    Some(S3 {
        region: get("s3-region").unwrap_or(location.region),
        access_key_id: get("s3-access-key-id")?,
        secret_access_key: get("s3-secret-access-key")?,
        session_token: get("s3-session-token"),
        ca: get("s3-ca.crt").unwrap_or_default(),
        ..location
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_s3_settings_are_errors() {
        let (settings, errors) =
            Settings::read([("s3-url", "https://h/b\r\n"), ("s3-access-key-id", "a"), ("s3-secret-access-key", "\n")]);

        assert_eq!(settings.s3, None);
        assert_eq!(errors, [("s3-secret-access-key".into(), SettingError::RequiredForS3)]);
    }

    #[test]
    fn only_a_valid_value_turns_the_trash_off() {
        for (value, seconds) in [("0", 0), ("0s", 0), ("2h", 7200), ("off", 86_400), ("-1h", 86_400)] {
            assert_eq!(Settings::read([("keep-deleted-data", value)]).0.keep_deleted_data, seconds, "{value}");
        }
    }

    #[test]
    fn empty_values_mean_the_default() {
        assert_eq!(Settings::read([("peers", ""), ("rate-limit", "64Mi")]), (Settings::default(), Vec::new()));
    }

    #[test]
    fn reads_the_session_token_and_the_url_style() {
        let (settings, errors) = Settings::read([
            ("s3-url", "https://b.s3.test"),
            ("s3-virtual-host", "true"),
            ("s3-access-key-id", "a"),
            ("s3-secret-access-key", "s"),
            ("s3-session-token", "t\n"),
        ]);
        assert!(errors.is_empty(), "{errors:?}");

        let s3 = settings.s3.unwrap();
        assert_eq!(s3.bucket, "b");
        assert_eq!(s3.session_token.as_deref(), Some("t"));
    }
}
