//! An S3 location, and its URL.

use std::fmt;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// Most servers other than AWS accept this region.
const DEFAULT_REGION: &str = "us-east-1";

/// The endpoints whose subdomains are always buckets. `*` stands for one label.
///
/// A looser rule would misread path-style endpoints, such as `bucket.vpce-1.s3.eu-west-1.vpce.amazonaws.com`.
const VIRTUAL_HOST_ENDPOINTS: &[&str] = &[
    "s3.amazonaws.com",
    "s3.*.amazonaws.com",
    "s3.dualstack.*.amazonaws.com",
    "storage.googleapis.com",
    "s3.*.backblazeb2.com",
    "s3.*.wasabisys.com",
    "*.digitaloceanspaces.com",
];

/// An S3 location and its credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct S3 {
    /// The server's URL, without the bucket or a path.
    pub endpoint: String,
    /// The bucket's name.
    pub bucket: String,
    /// Whether the bucket is in the URL's host. Release 0.2.0 ignores this field, and requests the same objects by path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub virtual_host: bool,
    /// A directory in the bucket, without slashes at its ends. It may be empty.
    pub prefix: String,
    /// The bucket's region.
    pub region: String,
    /// The access key ID.
    pub access_key_id: String,
    /// The secret access key.
    pub secret_access_key: String,
    /// The token that belongs to temporary credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_token: Option<String>,
    /// CA certificates in PEM, trusted in addition to the host's.
    pub ca: String,
}

/// Why a URL does not name an S3 location. The message follows the name of the setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The URL is malformed, or has no bucket.
    #[error("must be https://HOST/BUCKET or https://HOST/BUCKET/DIRECTORY, without credentials")]
    Invalid,
    /// The URL was declared to be a virtual-host URL, but its host cannot start with a bucket.
    #[error("must be https://BUCKET.HOST or https://BUCKET.HOST/DIRECTORY, because virtual-host style is on")]
    NoBucketInHost,
}

impl fmt::Debug for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url())
    }
}

impl S3 {
    /// Parses `https://HOST/BUCKET[/PREFIX]`, or a well-known provider's `https://BUCKET.HOST[/PREFIX]`, with or without
    /// restic's prefix `s3:`. The credentials are left empty.
    ///
    /// # Errors
    /// Returns what the URL must look like.
    pub fn parse(url: &str) -> Result<Self, UrlError> {
        Self::parse_with_style(url, None)
    }

    /// Like [`S3::parse`], but `virtual_host` can state whether the host starts with the bucket.
    ///
    /// # Errors
    /// Returns what the URL must look like.
    pub fn parse_with_style(url: &str, virtual_host: Option<bool>) -> Result<Self, UrlError> {
        let url = url.strip_prefix("s3:").unwrap_or(url);
        let (scheme, rest) = url.split_once("://").ok_or(UrlError::Invalid)?;
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        if !matches!(scheme, "http" | "https") || host.is_empty() || !has_only(host, "-_.:[]") {
            return Err(UrlError::Invalid);
        }

        let mut segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
        if !segments.iter().all(|segment| is_name(segment)) {
            return Err(UrlError::Invalid);
        }

        let split = match virtual_host {
            None => split_known_host(host),
            Some(true) => Some(split_any_host(host).ok_or(UrlError::NoBucketInHost)?),
            Some(false) => None,
        };
        let Address { bucket, server } = match split {
            Some(address) => address,
            None if segments.is_empty() => return Err(UrlError::Invalid),
            None => Address { bucket: segments.remove(0), server: host },
        };

        Ok(Self {
            endpoint: format!("{scheme}://{server}"),
            bucket: bucket.to_owned(),
            virtual_host: split.is_some(),
            prefix: segments.join("/"),
            region: aws_region(server).unwrap_or(DEFAULT_REGION).to_owned(),
            ..Self::default()
        })
    }

    /// Returns the location in the style in which it was configured. Records store this text, so it must not change.
    #[must_use]
    pub fn url(&self) -> String {
        if !self.virtual_host {
            return self.restic_url();
        }

        let origin = self.endpoint.replacen("://", &format!("://{}.", self.bucket), 1);
        format!("s3:{origin}/{}", self.prefix).trim_end_matches('/').to_owned()
    }

    /// Returns the location in path style, which is the only style that restic parses.
    #[must_use]
    pub fn restic_url(&self) -> String {
        format!("s3:{}/{}/{}", self.endpoint, self.bucket, self.prefix).trim_end_matches('/').to_owned()
    }
}

#[derive(Clone, Copy)]
struct Address<'a> {
    bucket: &'a str,
    /// The host without the bucket, and an optional port.
    server: &'a str,
}

fn has_only(text: &str, punctuation: &str) -> bool {
    text.chars().all(|character| character.is_ascii_alphanumeric() || punctuation.contains(character))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && !text.starts_with('.') && has_only(text, "-_.")
}

fn without_port(host: &str) -> &str {
    host.split_once(':').map_or(host, |(name, _)| name)
}

/// Returns each way to read a host as `BUCKET.SERVER`. A bucket's name can contain dots.
fn splits(host: &str) -> impl Iterator<Item = Address<'_>> {
    host.match_indices('.')
        .map(|(dot, _)| Address { bucket: &host[..dot], server: &host[dot + 1..] })
        .filter(|address| is_name(address.bucket) && is_name(without_port(address.server)))
}

fn split_known_host(host: &str) -> Option<Address<'_>> {
    splits(host).find(|address| {
        VIRTUAL_HOST_ENDPOINTS.iter().any(|pattern| matches_pattern(without_port(address.server), pattern))
    })
}

fn split_any_host(host: &str) -> Option<Address<'_>> {
    if without_port(host).parse::<Ipv4Addr>().is_ok() {
        return None;
    }

    split_known_host(host).or_else(|| splits(host).next())
}

fn matches_pattern(name: &str, pattern: &str) -> bool {
    name.split('.').count() == pattern.split('.').count()
        && name.split('.').zip(pattern.split('.')).all(|(label, expected)| expected == "*" || label == expected)
}

fn aws_region(server: &str) -> Option<&str> {
    without_port(server).strip_suffix(".amazonaws.com")?.strip_prefix("s3.")?.rsplit('.').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_bucket_and_keeps_the_url() {
        for (url, style, bucket, prefix, region) in [
            ("https://s3.eu-west-1.amazonaws.com/b", None, "b", "", "eu-west-1"),
            ("https://b.s3.eu-west-1.amazonaws.com", None, "b", "", "eu-west-1"),
            ("https://a.b.s3.dualstack.eu-west-1.amazonaws.com:443/x/y", None, "a.b", "x/y", "eu-west-1"),
            ("https://b.s3.amazonaws.com/x", None, "b", "x", DEFAULT_REGION),
            ("https://b.s3.amazonaws.com/x", Some(false), "x", "", DEFAULT_REGION),
            ("https://b.storage.googleapis.com/x", None, "b", "x", DEFAULT_REGION),
            ("https://bucket.vpce-1.s3.eu-west-1.vpce.amazonaws.com/b/x", None, "b", "x", DEFAULT_REGION),
            ("https://fra1.digitaloceanspaces.com/b", None, "b", "", DEFAULT_REGION),
            ("http://a.s3.test:9000/b", None, "b", "", DEFAULT_REGION),
            ("http://a.s3.test:9000/b", Some(true), "a", "b", DEFAULT_REGION),
        ] {
            let s3 = S3::parse_with_style(url, style).unwrap();
            assert_eq!([&s3.bucket, &s3.prefix, &s3.region], [bucket, prefix, region], "{url}");
            assert_eq!(s3.url(), format!("s3:{url}"));
        }

        assert_eq!(S3::parse("s3:http://[::1]:9000/b//x/y/").unwrap().url(), "s3:http://[::1]:9000/b/x/y");
        assert_eq!(S3::parse("https://b.s3.amazonaws.com/x").unwrap().restic_url(), "s3:https://s3.amazonaws.com/b/x");
    }

    #[test]
    fn rejects_invalid_urls() {
        for url in [
            "s3://bucket/x",
            "https://host",
            "https://s3.eu-west-1.amazonaws.com/",
            "https://key:secret@host/b",
            "https://host/b/../c",
            "https://host/b?x=1",
        ] {
            assert_eq!(S3::parse(url), Err(UrlError::Invalid), "{url}");
        }

        for url in ["http://host/b", "http://192.0.2.1:9000/b", "http://[::ffff:192.0.2.1]/b", "http://host./b"] {
            assert_eq!(S3::parse_with_style(url, Some(true)), Err(UrlError::NoBucketInHost), "{url}");
        }
    }

    #[test]
    fn reads_and_writes_the_json_of_release_0_2_0() {
        let sample = r#"{"endpoint":"https://h","bucket":"b","prefix":"p","region":"r","accessKeyId":"a","secretAccessKey":"s","ca":""}"#;
        let s3: S3 = serde_json::from_str(sample).unwrap();

        assert_eq!(s3.url(), "s3:https://h/b/p");
        assert_eq!(serde_json::to_string(&s3).unwrap(), sample);
    }
}
