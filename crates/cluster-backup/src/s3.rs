//! Sends S3 requests from a blocking job, with the host's proxies and CA certificates.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_client::{Client, Route, Trust};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use volume_core::settings;
use volume_data::Store;
use volume_data::job::Job;
use volume_data::s3::{Account, Outage, S3, Transport, TransportError};
use volume_data::store::FILE_BYTES_MAX;

/// The slowest upload that does not time out, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 16 << 10;

/// The timeout for reading a response's body.
const BODY_TIMEOUT: Duration = Duration::from_secs(600);

/// Lets a blocking job wait for futures until it is stopped.
#[derive(Clone, Debug)]
pub struct Bridge {
    /// Runs the futures. Other threads must drive it.
    pub runtime: Handle,
    /// Ends every wait with an error.
    pub stop: CancellationToken,
}

impl Bridge {
    /// Waits for a future, and fails if the job is stopped first.
    pub fn block_on<T>(&self, future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        self.runtime
            .block_on(self.stop.run_until_cancelled(future))
            .unwrap_or_else(|| Err(io::Error::other("cancelled")))
    }
}

/// Returns the store of the repository at `path` below the configured prefix.
pub fn open(s3: &settings::S3, path: &str, outage: Outage, bridge: Bridge, job: &Job) -> io::Result<Arc<dyn Store>> {
    Ok(Arc::new(client(s3, path, outage, bridge, job)?))
}

/// Returns the directories whose path starts with the string `prefix`, as [`open`] takes them.
pub(crate) fn repositories(s3: &settings::S3, prefix: &str, bridge: Bridge, job: &Job) -> io::Result<Vec<String>> {
    client(s3, "", Outage::Brief, bridge, job)?.directories(prefix)
}

fn client(s3: &settings::S3, path: &str, outage: Outage, bridge: Bridge, job: &Job) -> io::Result<S3> {
    let trust = Trust::system_and(s3.ca.as_bytes()).map_err(io::Error::other)?;
    let transport = HttpTransport { http: Client::new(trust, Route::EnvironmentWithAllProxy), bridge };
    let account = Account {
        endpoint: &s3.endpoint,
        bucket: &s3.bucket,
        virtual_host: s3.virtual_host,
        region: &s3.region,
        access_key_id: &s3.access_key_id,
        secret_access_key: &s3.secret_access_key,
        session_token: s3.session_token.as_deref(),
    };

    S3::new(account, &format!("{}/{path}", s3.prefix), outage, transport, job.clone())
}

struct HttpTransport {
    http: Client,
    bridge: Bridge,
}

impl Transport for HttpTransport {
    fn send(&self, request: Request<Bytes>, response_timeout: Duration) -> Result<Response<Bytes>, TransportError> {
        let limit = response_timeout + Duration::from_secs(request.body().len() as u64 / UPLOAD_RATE_MIN);

        let exchange = async {
            let response = self.http.clone().with_timeout(limit).send(request).await.map_err(classify)?;
            let (head, body) = response.into_parts();
            Ok(Response::from_parts(head, body.read_within(FILE_BYTES_MAX, BODY_TIMEOUT).await.map_err(classify)?))
        };

        self.bridge.block_on(async { Ok(exchange.await) }).unwrap_or(Err(TransportError::Cancelled))
    }
}

/// Separates the TLS failures that a wrong setting causes from the failures that an outage can cause.
fn classify(error: http_client::Error) -> TransportError {
    match error {
        http_client::Error::TooLarge(_) => TransportError::TooLarge,
        error if error.is_tls_mismatch() => TransportError::Tls(io::Error::other(error)),
        error => TransportError::Network(io::Error::other(error)),
    }
}
