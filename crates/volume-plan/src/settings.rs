//! The cluster-wide backup settings, from the Secret `kube-system/mesh-backup`.

use api::kinds::read::entries;
use api_json::Value;
use serde::{Deserialize, Serialize};

use crate::policy::Policy;
use crate::values::{DAY, MINUTE, bytes, count, seconds};

/// The namespace of the Secret.
pub const NAMESPACE: &str = "kube-system";

/// The name of the Secret.
pub const NAME: &str = "mesh-backup";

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
}

/// An S3 location and its credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct S3 {
    /// The server's URL, without a path.
    pub endpoint: String,
    /// The bucket's name.
    pub bucket: String,
    /// A directory in the bucket, without slashes at its ends. It may be empty.
    pub prefix: String,
    /// The bucket's region.
    pub region: String,
    /// The access key ID.
    pub access_key_id: String,
    /// The secret access key.
    pub secret_access_key: String,
    /// CA certificates in PEM, trusted in addition to the host's.
    pub ca: String,
}

impl std::fmt::Debug for S3 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url())
    }
}

impl S3 {
    /// Parses `https://HOST/BUCKET[/PREFIX]`, with or without restic's prefix `s3:`. The credentials are left empty.
    ///
    /// # Errors
    /// Returns what the URL must look like.
    pub fn parse(url: &str) -> Result<Self, String> {
        let parse = || {
            let (scheme, rest) = url.strip_prefix("s3:").unwrap_or(url).split_once("://")?;
            let (host, path) = rest.split_once('/')?;
            let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
            let has_only =
                |text: &str, more: &str| text.chars().all(|one| one.is_ascii_alphanumeric() || more.contains(one));
            let is_name = |part: &&str| has_only(part, "-_.") && !part.starts_with('.');
            let is_valid = ["http", "https"].contains(&scheme)
                && !host.is_empty()
                && has_only(host, "-_.:[]")
                && parts.iter().all(is_name);
            let (bucket, prefix) = parts.split_first().filter(|_| is_valid)?;
            // AWS signs with the region in its host name. Most other servers accept this default.
            let region =
                host.strip_suffix(".amazonaws.com").and_then(|start| start.strip_prefix("s3.")?.rsplit('.').next());
            Some(Self {
                endpoint: format!("{scheme}://{host}"),
                bucket: (*bucket).to_owned(),
                prefix: prefix.join("/"),
                region: region.unwrap_or("us-east-1").to_owned(),
                ..Self::default()
            })
        };
        parse()
            .ok_or_else(|| "must be https://HOST/BUCKET or https://HOST/BUCKET/DIRECTORY, without credentials".into())
    }

    /// Returns the location as restic writes it.
    #[must_use]
    pub fn url(&self) -> String {
        format!("s3:{}/{}/{}", self.endpoint, self.bucket, self.prefix).trim_end_matches('/').to_owned()
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cluster: Policy { peers: 2, ..Policy::default() },
            s3: None,
            rate_limit: 64 << 20,
            keep_deleted: 14 * DAY,
        }
    }
}

impl Settings {
    /// Reads the Secret. Also returns each invalid key with what is wrong; its default applies.
    #[must_use]
    pub fn of_secret(secret: &Value) -> (Self, Vec<(String, String)>) {
        let text =
            |key: &str| Some(api::encoding::decode(&api::kinds::secret::decoded(secret, key)?).ok()?.into_owned());
        Self::read(
            &entries(secret, "/data")
                .map(|(key, _)| (key.to_owned(), text(key).unwrap_or_else(|| "\u{fffd}".into())))
                .collect::<Vec<_>>(),
        )
    }

    fn read(data: &[(String, String)]) -> (Self, Vec<(String, String)>) {
        let (mut settings, mut errors) = (Self::default(), Vec::new());
        let given =
            || data.iter().map(|(key, value)| (key.as_str(), value.trim())).filter(|(_, value)| !value.is_empty());
        for (key, value) in given() {
            errors.extend(settings.set(key, value).err().map(|why| (key.to_owned(), why)));
        }
        let get = |name: &str| given().find(|(key, _)| *key == name).map(|(_, value)| value.to_owned());
        if given().any(|(key, _)| key.starts_with("s3-")) {
            let missing =
                ["s3-url", "s3-access-key-id", "s3-secret-access-key"].into_iter().filter(|key| get(key).is_none());
            errors.extend(missing.map(|key| (key.to_owned(), "is required for S3".to_owned())));
        }
        settings.s3 = settings.s3.take().and_then(|s3| {
            let (access_key_id, secret_access_key) = (get("s3-access-key-id")?, get("s3-secret-access-key")?);
            let (region, ca) = (get("s3-region").unwrap_or(s3.region), get("s3-ca.crt").unwrap_or_default());
            Some(S3 { region, access_key_id, secret_access_key, ca, ..s3 })
        });
        settings.cluster.s3 = settings.s3.is_some();
        settings.cluster.errors =
            errors.iter().map(|(key, why)| format!("{key} in Secret {NAMESPACE}/{NAME} {why}")).collect();
        (settings, errors)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "interval" => self.cluster.interval = seconds(value, MINUTE)?,
            "peers" => self.cluster.peers = count(value, 0..=5)?,
            "keep-deleted" => self.keep_deleted = seconds(value, 1)?,
            "rate-limit" => {
                let rate = bytes(value).filter(|rate| *rate == 0 || *rate >= 64 << 10);
                self.rate_limit = rate.ok_or("must be bytes per second from 64Ki, such as 10Mi, or 0 for no limit")?;
            }
            "s3-url" => self.s3 = Some(S3::parse(value)?),
            "s3-ca.crt" if !value.contains("-----BEGIN CERTIFICATE-----") => {
                return Err("must be certificates in PEM".into());
            }
            "s3-region" | "s3-access-key-id" | "s3-secret-access-key" | "s3-ca.crt" => {}
            _ => self.cluster.retention.set(key, value).unwrap_or_else(|| Err(UNKNOWN.into()))?,
        }
        Ok(())
    }
}

const UNKNOWN: &str = "is not a known setting; the settings are interval, peers, keep-last, keep-daily, keep-weekly, keep-deleted, \
                       rate-limit, s3-url, s3-region, s3-access-key-id, s3-secret-access-key and s3-ca.crt";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_s3_urls() {
        for (url, expected) in [
            ("https://s3.eu-west-1.amazonaws.com/b/", Some(("s3:https://s3.eu-west-1.amazonaws.com/b", "eu-west-1"))),
            ("s3:http://[::1]:9000/b//x/y/", Some(("s3:http://[::1]:9000/b/x/y", "us-east-1"))),
            ("s3://bucket/x", None),
            ("https://host", None),
            ("https://host/", None),
            ("https://key:secret@host/b", None),
            ("https://host/b/../c", None),
            ("https://host/b?x=1", None),
        ] {
            let parsed = S3::parse(url).ok();
            assert_eq!(
                parsed.map(|s3| (s3.url(), s3.region)),
                expected.map(|(url, region)| (url.into(), region.into())),
                "{url}"
            );
        }
    }

    #[test]
    fn incomplete_s3_settings_are_errors() {
        let read = |pairs: &[(&str, &str)]| {
            Settings::read(&pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect::<Vec<_>>())
        };
        let (settings, errors) =
            read(&[("s3-url", "https://h/b\r\n"), ("s3-access-key-id", "a"), ("s3-secret-access-key", "\n")]);
        assert_eq!((settings.s3, errors), (None, vec![("s3-secret-access-key".into(), "is required for S3".into())]));
        assert_eq!(read(&[("peers", ""), ("rate-limit", "64Mi")]), (Settings::default(), Vec::new()));
    }
}
