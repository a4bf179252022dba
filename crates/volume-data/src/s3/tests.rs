//! Tests the S3 client with a scripted server and simulated time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Method, Request};
use parking_lot::Mutex;

use super::*;
use crate::job::Job;

const ACCOUNT: Account<'static> = Account {
    endpoint: "http://s3.test",
    bucket: "b",
    virtual_host: false,
    region: "r",
    access_key_id: "a",
    secret_access_key: "s",
    session_token: None,
};

type Reply = Result<Response<Bytes>, TransportError>;
type FixedReply = fn() -> Reply;
type Script = dyn Fn(&Request<Bytes>, &mut Duration) -> Reply + Send + Sync;

/// A server and a clock. The script reads the elapsed time, and may advance it.
#[derive(Clone)]
struct Mock {
    script: Arc<Script>,
    start: Instant,
    elapsed: Arc<Mutex<Duration>>,
    requests: Arc<Mutex<Vec<Request<Bytes>>>>,
}

impl Mock {
    fn new(script: impl Fn(&Request<Bytes>, &mut Duration) -> Reply + Send + Sync + 'static) -> Self {
        Self { script: Arc::new(script), start: Instant::now(), elapsed: Arc::default(), requests: Arc::default() }
    }

    fn store(&self, outage: Outage) -> S3 {
        S3::new(ACCOUNT, "p", outage, self.clone(), self.clone()).unwrap()
    }

    /// Returns a store to which the server has responded.
    fn working_store(&self, outage: Outage) -> S3 {
        let store = self.store(outage);
        store.retrier.run(|_| Ok(())).unwrap();
        store
    }

    fn seconds(&self) -> u64 {
        self.elapsed.lock().as_secs()
    }

    fn count(&self, method: Method) -> usize {
        self.requests.lock().iter().filter(|request| request.method() == method).count()
    }
}

impl Transport for Mock {
    fn send(&self, request: Request<Bytes>, _: Duration) -> Reply {
        self.requests.lock().push(request.clone());
        (self.script)(&request, &mut self.elapsed.lock())
    }
}

impl Clock for Mock {
    fn now(&self) -> Instant {
        self.start + *self.elapsed.lock()
    }

    fn wait(&self, delay: Duration) -> io::Result<()> {
        *self.elapsed.lock() += delay;
        Ok(())
    }
}

fn reply(status: u16, body: &str) -> Reply {
    Ok(Response::builder().status(status).body(body.to_owned().into()).unwrap())
}

fn rejection(status: u16, code: &str) -> Reply {
    reply(status, &format!("<Error><Code>{code}</Code><Message>m</Message></Error>"))
}

fn listing(elements: &str) -> Reply {
    reply(200, &format!("<ListBucketResult>{elements}</ListBucketResult>"))
}

fn network_error() -> Reply {
    Err(TransportError::Network(io::ErrorKind::ConnectionRefused.into()))
}

fn object(path: &str) -> String {
    format!("<Contents><Key>p/{path}</Key><Size>5</Size></Contents>")
}

fn key_file(id: u8) -> String {
    format!("keys/{id:064}")
}

fn has_query(request: &Request<Bytes>, pair: &str) -> bool {
    request.uri().query().unwrap().split('&').any(|found| found == pair)
}

#[test]
fn uploads_have_a_signed_checksum_and_the_session_token() {
    for (virtual_host, prefix, url) in [
        (false, "p", "http://s3.test/b/p/config?"),
        (true, "/p", "http://b.s3.test/p/config?"),
        (true, "/", "http://b.s3.test/config?"),
    ] {
        let mock = Mock::new(|_, _| reply(200, ""));
        let account = Account { virtual_host, session_token: Some("t+/="), ..ACCOUNT };
        let store = S3::new(account, prefix, Outage::Brief, mock.clone(), mock.clone()).unwrap();
        store.write("config", "abc".into()).unwrap();

        let request = mock.requests.lock().remove(0);
        assert!(request.uri().to_string().starts_with(url), "{request:?}");
        assert_eq!(request.headers()["content-md5"], "kAFQmDzST7DWlj99KOF/cg==");
        assert!(has_query(&request, "X-Amz-SignedHeaders=content-md5%3Bhost"));
        assert!(has_query(&request, "X-Amz-Security-Token=t%2B%2F%3D"));
    }
}

#[test]
fn permanent_errors_fail_at_once_and_name_their_fix() {
    let cases: &[(FixedReply, &str)] = &[
        (|| rejection(403, "InvalidAccessKeyId"), "check the access key"),
        (|| rejection(403, "SignatureDoesNotMatch"), "the secret key"),
        (|| rejection(400, "ExpiredToken"), "session token"),
        (|| rejection(403, "RequestTimeTooSkewed"), "clock"),
        (|| rejection(403, "QuotaExceeded"), "storage is full"),
        (|| rejection(507, ""), "storage is full"),
        (|| rejection(404, "NoSuchBucket"), "bucket \"b\" does not exist"),
        (|| rejection(301, "PermanentRedirect"), "region"),
        (|| rejection(501, "NotImplemented"), "server's log"),
        (|| Err(TransportError::Tls(io::ErrorKind::InvalidData.into())), "CA certificates"),
        (|| Err(TransportError::TooLarge), "128 MiB"),
        (|| Err(TransportError::Cancelled), "cancelled"),
    ];

    for &(failure, expected) in cases {
        let mock = Mock::new(move |_, _| failure());
        let error = mock.working_store(Outage::Long).read("config", None).unwrap_err();

        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(error.kind(), io::ErrorKind::Other, "{error}");
        assert_eq!(mock.count(Method::GET), 1, "{error}");
    }
}

#[test]
fn an_object_is_missing_only_in_a_bucket_that_exists() {
    for code in ["NoSuchBucket", "NoSuchKey", "NotFound", ""] {
        let mock = Mock::new(move |_, _| rejection(404, code));
        let store = mock.store(Outage::Long);

        assert_eq!(store.read("config", None).unwrap_err().kind(), io::ErrorKind::Other, "{code}");
        assert_eq!(store.list("keys").unwrap_err().kind(), io::ErrorKind::Other, "{code}");
        assert_eq!(store.remove("config").unwrap_err().kind(), io::ErrorKind::Other, "{code}");
        assert_eq!(store.directories("a").unwrap_err().kind(), io::ErrorKind::Other, "{code}");
        assert_eq!(mock.seconds(), 0);
    }

    let mock =
        Mock::new(|request, _| if request.uri().path() == "/b/" { listing("") } else { rejection(404, "NoSuchKey") });
    let store = mock.store(Outage::Long);
    assert_eq!(store.read("config", None).unwrap_err().kind(), io::ErrorKind::NotFound);
    store.remove("config").unwrap();
}

#[test]
fn a_five_minute_outage_repeats_an_upload_once() {
    let failures: &[FixedReply] = &[
        network_error,
        || rejection(400, "RequestTimeout"),
        || rejection(400, "IncompleteBody"),
        || rejection(409, "OperationAborted"),
        || rejection(500, "InternalError"),
        || rejection(503, "SlowDown"),
        || reply(404, "404 page not found"),
        || reply(408, ""),
        || reply(429, ""),
        || reply(522, "<html>"),
    ];

    for &failure in failures {
        let mock = Mock::new(move |_, time| if time.as_secs() < 300 { failure() } else { listing("") });
        mock.working_store(Outage::Long).write("config", "abc".into()).unwrap();

        assert_eq!(mock.count(Method::PUT), 2, "{:?}", failure());
        assert!((300..=310).contains(&mock.seconds()));
    }
}

#[test]
fn slow_attempts_do_not_use_up_the_time_for_an_outage() {
    let mock = Mock::new(|_, time| {
        if time.as_secs() >= 800 {
            return listing("");
        }

        *time += Duration::from_secs(500);
        network_error()
    });

    mock.working_store(Outage::Long).write("config", "abc".into()).unwrap();
}

#[test]
fn gives_up_once_per_outage() {
    for (outage, has_worked, seconds) in
        [(Outage::Brief, false, 15), (Outage::Brief, true, 15), (Outage::Long, false, 15), (Outage::Long, true, 365)]
    {
        let mock = Mock::new(|_, _| network_error());
        let store = if has_worked { mock.working_store(outage) } else { mock.store(outage) };

        for _ in 0..3 {
            assert!(store.read("config", None).unwrap_err().to_string().starts_with("cannot reach the S3 server"));
            assert_eq!(mock.seconds(), seconds, "{outage:?}, {has_worked}");
        }
    }
}

#[test]
fn an_upload_that_is_always_damaged_is_reported() {
    let mock =
        Mock::new(|request, _| if request.method() == Method::PUT { rejection(400, "BadDigest") } else { listing("") });
    let error = mock.working_store(Outage::Long).write("config", "abc".into()).unwrap_err();

    assert!(error.to_string().contains("damaged in transit"), "{error}");
    assert_eq!(mock.count(Method::PUT), 4);
}

#[test]
fn cancelling_stops_the_retries() {
    let job = Job::default();
    let store = S3::new(ACCOUNT, "p", Outage::Long, Mock::new(|_, _| network_error()), job.clone()).unwrap();

    job.cancel();
    assert_eq!(store.read("config", None).unwrap_err().to_string(), "cancelled");
}

#[test]
fn reads_ranges() {
    for (status, content_range, body, expected) in [
        (206, Some("bytes 2-4/7"), "234", Ok("234")),
        (206, Some("bytes 2-3/4"), "23", Ok("23")),
        (206, None, "234", Ok("234")),
        (200, None, "0123456", Ok("234")),
        (200, Some("bytes 2-4/7"), "234", Ok("234")),
        (200, None, "0", Ok("")),
        (416, None, "<Error/>", Ok("")),
        (206, Some("bytes 2-4/7"), "2", Err(Error::CutShort)),
        (206, Some("bytes 3-5/7"), "345", Err(Error::WrongRange)),
    ] {
        let mock = Mock::new(move |request, _| {
            assert_eq!(request.headers()["range"], "bytes=2-4");

            let mut response = reply(status, body)?;
            if let Some(value) = content_range {
                response.headers_mut().insert("content-range", value.parse().unwrap());
            }
            Ok(response)
        });

        let content = mock.store(Outage::Brief).read("config", Some(2..5)).map_err(|error| error.to_string());
        assert_eq!(content, expected.map(Bytes::from).map_err(|error| error.to_string()));
    }
}

#[test]
fn lists_every_page_in_any_namespace() {
    for namespace in
        ["", "xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"", "xmlns='http://doc.s3.amazonaws.com/2006-03-01'"]
    {
        let mock = Mock::new(move |request, _| {
            let elements = if has_query(request, "continuation-token=a%26b") {
                object(&key_file(2)) + "\n<IsTruncated>false</IsTruncated><Marker/>" + &object("keys/other")
            } else {
                object(&key_file(1)) + "<NextContinuationToken>a&amp;b</NextContinuationToken>"
            };
            reply(200, &format!("<?xml version='1.0'?>\n<ListBucketResult {namespace}>{elements}</ListBucketResult>"))
        });

        assert_eq!(mock.store(Outage::Brief).list("keys").unwrap(), [(key_file(1), 5), (key_file(2), 5)]);
    }
}

#[test]
fn a_listing_that_is_cut_anywhere_is_requested_again() {
    let whole = format!("<?xml version='1.0'?><ListBucketResult>{}</ListBucketResult>", object(&key_file(1)));
    for length in 0..whole.len() {
        let whole = whole.clone();
        let mock = Mock::new(move |_, time| reply(200, if time.is_zero() { &whole[..length] } else { &whole }));
        let store = mock.store(Outage::Brief);
        store.is_bucket_confirmed.store(true, Ordering::Relaxed);

        assert_eq!(store.list("keys").unwrap(), [(key_file(1), 5)], "{length}");
    }
}

#[test]
fn an_undeclared_virtual_host_url_is_not_an_outage() {
    // SeaweedFS reads the listing as a request for a directory, and responds with an empty object.
    let mock = Mock::new(|_, _| reply(200, ""));
    let store = mock.store(Outage::Long);
    store.read("config", None).unwrap();

    assert!(store.list("keys").unwrap_err().to_string().contains("s3-virtual-host"));
    assert_eq!(mock.seconds(), 0);
}

#[test]
fn an_invalid_listing_is_not_an_empty_one() {
    let replies: &[FixedReply] = &[
        || reply(200, ""),
        || reply(200, "ListBucketResult"),
        || reply(200, "<html><body>Welcome</body></html>"),
        || reply(200, "<ListAllMyBucketsResult/>"),
        || reply(200, &"<ListBucketResult>".repeat(20_000)),
        || rejection(200, "InternalError"),
        || listing("<IsTruncated>true</IsTruncated>"),
        || listing(&object(&key_file(1)).replace("<Size>5</Size>", "")),
    ];

    for &invalid in replies {
        let store = Mock::new(move |_, _| invalid()).store(Outage::Brief);
        assert!(store.list("keys").is_err(), "{:?}", invalid());
    }
}

#[test]
fn finds_directories_with_or_without_the_delimiter() {
    let groups = ["id/cluster.1-0", "id/cluster"]
        .map(|path| format!("<CommonPrefixes><Prefix>p/{path}/</Prefix></CommonPrefixes>"));
    let objects = ["id/cluster.1-0/config", "id/cluster.txt", "id/cluster/config", "id/cluster/keys/a"].map(object);

    for elements in [groups.concat(), objects.concat()] {
        let mock = Mock::new(move |request, _| {
            assert!(has_query(request, "prefix=p%2Fid%2Fcluster") && has_query(request, "delimiter=%2F"));
            listing(&elements)
        });

        assert_eq!(mock.store(Outage::Brief).directories("id/cluster").unwrap(), ["id/cluster", "id/cluster.1-0"]);
    }
}
