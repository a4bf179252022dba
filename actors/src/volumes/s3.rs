//! Sends S3 requests from a blocking job, with the host's proxies and CA certificates.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use container_runtime::Http;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use volume_data::Store;
use volume_data::job::Job;
use volume_data::s3::{Account, S3, Transport};
use volume_data::store::FILE_BYTES_MAX;
use volume_plan::settings;

/// The timeout for a response to a request without a body.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The slowest upload that does not time out, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 16 << 10;

/// The timeout for reading a response's body.
const BODY_TIMEOUT: Duration = Duration::from_secs(600);

/// Lets a blocking job wait for futures until it is stopped.
#[derive(Clone, Debug)]
pub(super) struct Bridge {
    pub(super) runtime: Handle,
    pub(super) stop: CancellationToken,
}

impl Bridge {
    pub(super) fn block_on<T>(&self, future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        self.runtime
            .block_on(self.stop.run_until_cancelled(future))
            .unwrap_or_else(|| Err(io::Error::other("cancelled")))
    }
}

struct Client {
    http: Http,
    bridge: Bridge,
}

/// Returns the store of the repository at `path` below the configured prefix.
pub(super) fn open(s3: &settings::S3, path: &str, bridge: Bridge, job: &Job) -> io::Result<Arc<dyn Store>> {
    let settings::S3 { endpoint, bucket, prefix, region, access_key_id, secret_access_key, ca } = s3;
    let client = Client { http: Http::trusting(ca)?, bridge };
    let account = Account { endpoint, bucket, region, access_key_id, secret_access_key };
    Ok(Arc::new(S3::new(account, format!("{prefix}/{path}").trim_start_matches('/'), client, job.clone())?))
}

impl Transport for Client {
    fn send(&self, request: Request<Bytes>) -> io::Result<Response<Bytes>> {
        let (uri, limit) = (
            request.uri().clone(),
            RESPONSE_TIMEOUT + Duration::from_secs(request.body().len() as u64 / UPLOAD_RATE_MIN),
        );
        self.bridge.block_on(async {
            let (head, body) = self.http.send_within(&uri, request.map(Full::new), limit).await?.into_parts();
            let body = timeout(BODY_TIMEOUT, Limited::new(body, FILE_BYTES_MAX).collect()).await?;
            Ok(Response::from_parts(head, body.map_err(io::Error::other)?.to_bytes()))
        })
    }
}
