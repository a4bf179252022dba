//! Stores a repository in an S3 bucket, with path-style URLs and presigned requests.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};

use crate::job::Job;
use crate::store::{Store, is_repository_path};

/// How long a signature is valid.
const SIGNATURE_VALIDITY: Duration = Duration::from_secs(3600);

/// The delays before a request is repeated after a network error or a server error.
const RETRY_DELAYS: [Duration; 3] = [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4)];

/// Maximum pages of 1,000 objects in a listing, which is 80 TiB of packs.
const PAGES_MAX: usize = 10_000;

/// Sends HTTP requests.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request and reads the whole response.
    ///
    /// # Errors
    /// Fails if no complete response arrives. The error must not contain the URL's query, which has the signature.
    fn send(&self, request: Request<Bytes>) -> io::Result<Response<Bytes>>;
}

/// A bucket and the credentials for it.
#[derive(Clone, Copy)]
pub struct Account<'a> {
    /// The server's URL, without a path.
    pub endpoint: &'a str,
    /// The bucket's name.
    pub bucket: &'a str,
    /// The bucket's region.
    pub region: &'a str,
    /// The access key ID.
    pub access_key_id: &'a str,
    /// The secret access key.
    pub secret_access_key: &'a str,
}

/// A repository below a prefix of a bucket.
pub struct S3<T> {
    bucket: Bucket,
    credentials: Credentials,
    prefix: String,
    transport: T,
    job: Job,
}

impl<T: Transport> S3<T> {
    /// `prefix` has no slash at either end. No request is sent yet.
    ///
    /// # Errors
    /// Fails if the endpoint is not an HTTP URL.
    pub fn new(account: Account<'_>, prefix: &str, transport: T, job: Job) -> io::Result<Self> {
        let endpoint = account.endpoint.parse().map_err(io::Error::other)?;
        let bucket = Bucket::new(endpoint, UrlStyle::Path, account.bucket.to_owned(), account.region.to_owned());
        let credentials = Credentials::new(account.access_key_id, account.secret_access_key);
        Ok(Self {
            bucket: bucket.map_err(io::Error::other)?,
            credentials,
            prefix: format!("{prefix}/"),
            transport,
            job,
        })
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    fn send<'a>(
        &self,
        method: Method,
        action: &impl S3Action<'a>,
        range: Option<Range<u64>>,
        body: Bytes,
    ) -> io::Result<Bytes> {
        let mut request = Request::builder().method(&method).uri(action.sign(SIGNATURE_VALIDITY).as_str());
        if let Some(range) = &range {
            request = request.header(header::RANGE, format!("bytes={}-{}", range.start, range.end.saturating_sub(1)));
        }
        if method == Method::PUT {
            request = request.header(header::CONTENT_LENGTH, body.len());
        }
        let (request, mut delays) = (request.body(body).map_err(io::Error::other)?, RETRY_DELAYS.iter());
        let response = loop {
            let result = self.transport.send(request.clone());
            let is_temporary =
                result.as_ref().map_or(true, |response| matches!(response.status().as_u16(), 429 | 500 | 502..=504));
            match delays.next() {
                Some(delay) if is_temporary => self.job.wait_until(Instant::now() + *delay)?,
                _ => break result.map_err(|error| io::Error::other(format!("cannot reach the S3 server: {error}")))?,
            }
        };
        match (response.status(), range) {
            // A server may ignore the range.
            (StatusCode::OK, Some(range)) => {
                let end = response.body().len().min(range.end as usize);
                Ok(response.body().slice(end.min(range.start as usize)..end))
            }
            (status, _) if status.is_success() => Ok(response.into_body()),
            (status, _) => Err(rejection(status, &String::from_utf8_lossy(response.body()), self.bucket.name())),
        }
    }
}

/// Turns an error response into a message with its likely fix.
fn rejection(status: StatusCode, body: &str, bucket: &str) -> io::Error {
    let element = |name: &str| Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let code = element("Code").unwrap_or_default();
    let advice = match (status.as_u16(), code) {
        (404, "NoSuchKey") => return io::Error::new(io::ErrorKind::NotFound, "the object does not exist"),
        (_, "NoSuchBucket") => format!("bucket {bucket:?} does not exist; create it"),
        (_, "RequestTimeTooSkewed" | "RequestNotReadyYet") => "check this node's clock".to_owned(),
        (301 | 307, _) | (_, "AuthorizationQueryParametersError") => "check the URL and the region".to_owned(),
        (507, _) | (_, "QuotaExceeded" | "XMinioStorageFull") => "the storage is full".to_owned(),
        (401 | 403, _) => format!("check the access key, the secret key and their permissions for bucket {bucket:?}"),
        (_, "") => "check that the URL is an S3 endpoint".to_owned(),
        _ => "see the server's log".to_owned(),
    };
    let detail = element("Message").map(|message| format!(" ({code:.60}: {message:.200})")).unwrap_or_default();
    io::Error::other(format!("the S3 server responded with {status}{detail}: {advice}"))
}

impl<T: Transport> Store for S3<T> {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let (mut action, mut found) = (self.bucket.list_objects_v2(Some(&self.credentials)), Vec::new());
        action.with_prefix(self.key(&format!("{directory}/")));
        for _ in 0..PAGES_MAX {
            let body = self.send(Method::GET, &action, None, Bytes::new())?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body));
            let page =
                page.map_err(|error| io::Error::other(format!("the S3 server sent an invalid listing: {error}")))?;
            let paths =
                page.contents.iter().filter_map(|object| Some((object.key.strip_prefix(&self.prefix)?, object.size?)));
            found
                .extend(paths.filter(|(path, _)| is_repository_path(path)).map(|(path, size)| (path.to_owned(), size)));
            match page.next_continuation_token.filter(|token| !token.is_empty()) {
                Some(token) => action.with_continuation_token(token),
                None => return Ok(found),
            }
        }
        Err(io::Error::other(format!("the S3 server's listing has more than {PAGES_MAX} pages")))
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.send(Method::GET, &self.bucket.get_object(Some(&self.credentials), &self.key(path)), range, Bytes::new())
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.send(Method::PUT, &self.bucket.put_object(Some(&self.credentials), &self.key(path)), None, content)
            .map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        match self.send(
            Method::DELETE,
            &self.bucket.delete_object(Some(&self.credentials), &self.key(path)),
            None,
            Bytes::new(),
        ) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_their_fix() {
        for (status, code, expected) in [
            (403, "InvalidAccessKeyId", "check the access key"),
            (403, "SignatureDoesNotMatch", "the secret key"),
            (403, "RequestTimeTooSkewed", "clock"),
            (403, "QuotaExceeded", "storage is full"),
            (404, "NoSuchBucket", "bucket \"b\" does not exist"),
            (404, "", "is an S3 endpoint"),
            (301, "PermanentRedirect", "region"),
            (507, "", "storage is full"),
        ] {
            let body = format!("<Error><Code>{code}</Code><Message>m</Message></Error>");
            let error = rejection(StatusCode::from_u16(status).unwrap(), &body, "b");
            assert!(error.to_string().contains(expected) && error.kind() != io::ErrorKind::NotFound, "{error}");
        }
    }

    /// Serves a listing with one object per page.
    struct Pages;

    impl Transport for Pages {
        fn send(&self, request: Request<Bytes>) -> io::Result<Response<Bytes>> {
            let (digit, next) = match request.uri().query().unwrap().contains("continuation-token=next") {
                false => ("1", "<NextContinuationToken>next</NextContinuationToken>"),
                true => ("2", ""),
            };
            let object = format!("<Contents><Key>a+b c/keys/{}</Key><Size>5</Size></Contents>", digit.repeat(64));
            let root = r#"<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#;
            Ok(Response::new(format!("{root}{object}{next}</ListBucketResult>").into()))
        }
    }

    #[test]
    fn lists_every_page() {
        let account = Account {
            endpoint: "http://s3.test",
            bucket: "b",
            region: "r",
            access_key_id: "a",
            secret_access_key: "s",
        };
        let listed = S3::new(account, "a+b c", Pages, Job::default()).unwrap().list("keys").unwrap();
        assert_eq!(listed, ["1", "2"].map(|digit| (format!("keys/{}", digit.repeat(64)), 5)));
    }
}
