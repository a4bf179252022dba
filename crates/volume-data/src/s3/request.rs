//! Builds and signs S3 requests.

use std::io;
use std::ops::Range;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::{Request, header};
use md5::{Digest, Md5};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};

/// How long a signature is valid.
const SIGNATURE_VALIDITY: Duration = Duration::from_secs(3600);

/// The checksum header that the most servers verify. Buckets with Object Lock reject an upload without a checksum.
const CONTENT_MD5: &str = "content-md5";

/// A bucket and the credentials for it.
#[derive(Clone, Copy)]
pub struct Account<'a> {
    /// The server's URL, without the bucket or a path.
    pub endpoint: &'a str,
    /// The bucket's name.
    pub bucket: &'a str,
    /// Whether requests name the bucket in the host instead of the path.
    pub virtual_host: bool,
    /// The bucket's region.
    pub region: &'a str,
    /// The access key ID.
    pub access_key_id: &'a str,
    /// The secret access key.
    pub secret_access_key: &'a str,
    /// The token that belongs to temporary credentials.
    pub session_token: Option<&'a str>,
}

/// A request to S3. Each is safe to repeat.
#[derive(Clone, Copy)]
pub(super) enum Operation<'a> {
    List(Listing<'a>),
    Get { key: &'a str, range: Option<&'a Range<u64>> },
    Put { key: &'a str, content: &'a Bytes },
    Delete { key: &'a str },
}

/// The query parameters of `ListObjectsV2`.
#[derive(Clone, Copy, Default)]
pub(super) struct Listing<'a> {
    pub(super) prefix: &'a str,
    pub(super) delimiter: Option<&'a str>,
    pub(super) max_keys: Option<&'a str>,
    pub(super) continuation_token: Option<&'a str>,
}

/// Turns operations into requests with presigned URLs.
pub(super) struct Signer {
    bucket: Bucket,
    credentials: Credentials,
}

impl Signer {
    pub(super) fn new(account: Account<'_>) -> io::Result<Self> {
        let style = if account.virtual_host { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let endpoint = account.endpoint.parse().map_err(invalid_url)?;
        let bucket =
            Bucket::new(endpoint, style, account.bucket.to_owned(), account.region.to_owned()).map_err(invalid_url)?;

        let credentials = match account.session_token {
            Some(token) => Credentials::new_with_token(account.access_key_id, account.secret_access_key, token),
            None => Credentials::new(account.access_key_id, account.secret_access_key),
        };

        Ok(Self { bucket, credentials })
    }

    pub(super) fn bucket_name(&self) -> &str {
        self.bucket.name()
    }

    pub(super) fn sign(&self, operation: Operation<'_>) -> http::Result<Request<Bytes>> {
        match operation {
            Operation::List(listing) => self.list(listing),
            Operation::Get { key, range } => self.get(key, range),
            Operation::Put { key, content } => self.put(key, content),
            Operation::Delete { key } => self.delete(key),
        }
    }

    fn list(&self, listing: Listing<'_>) -> http::Result<Request<Bytes>> {
        let parameters = [
            ("list-type", Some("2")),
            ("prefix", Some(listing.prefix)),
            ("delimiter", listing.delimiter),
            ("max-keys", listing.max_keys),
            ("continuation-token", listing.continuation_token),
        ];

        // A listing is a GET of the bucket itself. rusty-s3's action for it would bring a second XML parser.
        let mut action = self.bucket.get_object(Some(&self.credentials), "");
        for (name, value) in parameters {
            if let Some(value) = value {
                action.query_mut().insert(name, value);
            }
        }

        Request::get(action.sign(SIGNATURE_VALIDITY).as_str()).body(Bytes::new())
    }

    fn get(&self, key: &str, range: Option<&Range<u64>>) -> http::Result<Request<Bytes>> {
        let action = self.bucket.get_object(Some(&self.credentials), key);
        let mut request = Request::get(action.sign(SIGNATURE_VALIDITY).as_str());
        if let Some(range) = range {
            // HTTP cannot express an empty range.
            let last = range.end.saturating_sub(1).max(range.start);
            request = request.header(header::RANGE, format!("bytes={}-{last}", range.start));
        }

        request.body(Bytes::new())
    }

    fn put(&self, key: &str, content: &Bytes) -> http::Result<Request<Bytes>> {
        let checksum = BASE64_STANDARD.encode(Md5::digest(content));

        // The header is signed, so that a proxy cannot drop it unnoticed.
        let mut action = self.bucket.put_object(Some(&self.credentials), key);
        action.headers_mut().insert(CONTENT_MD5, checksum.clone());

        Request::put(action.sign(SIGNATURE_VALIDITY).as_str())
            .header(CONTENT_MD5, checksum)
            .header(header::CONTENT_LENGTH, content.len())
            .body(content.clone())
    }

    fn delete(&self, key: &str) -> http::Result<Request<Bytes>> {
        let action = self.bucket.delete_object(Some(&self.credentials), key);
        Request::delete(action.sign(SIGNATURE_VALIDITY).as_str()).body(Bytes::new())
    }
}

fn invalid_url(error: impl std::error::Error) -> io::Error {
    io::Error::other(format!("the S3 URL is invalid: {error}"))
}
