//! How long a backend may take to connect, to accept a request and to respond, and how long a client may pause.

use std::time::Duration;

use ingress_core::Rule;
use ingress_core::options::ServiceOptions;
use ingress_core::source::{BackendProtocol, Dialect};
use tokio::time::{Instant, sleep_until};

use super::ErrorResponse;
use super::exchange::{CLIENT_TIMED_OUT, TIMED_OUT};
use crate::body::{IDLE_TIMEOUT, Progress, Upload};
use crate::pool::{CONNECT_TIMEOUT, FAILOVER_CONNECT_TIMEOUT};

/// nginx's default for sending and for reading.
pub(super) const NGINX_TIMEOUT: Duration = Duration::from_secs(60);

/// Traefik's default for connecting, and its limit for an authentication server. It has no other timeouts.
pub(super) const TRAEFIK_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeouts of one request. `None` is unlimited.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    pub(super) connect: Duration,
    /// Replaces `connect` while other endpoints remain.
    pub(super) failover: Duration,
    /// Between two writes of the request's body. Waiting for the client does not count.
    send: Option<Duration>,
    /// From the end of the request to the response's headers.
    read: Option<Duration>,
}

/// Converts a configured timeout, in which zero means that there is none.
pub(super) fn duration(milliseconds: Option<u64>) -> Option<Duration> {
    milliseconds.filter(|limit| *limit > 0).map(Duration::from_millis)
}

impl Timeouts {
    /// Chooses each timeout from the Service, or else from the rule, or else from the defaults of the dialect.
    pub(super) fn of(dialect: Dialect, rule: &Rule, service: Option<&ServiceOptions>) -> Self {
        let options = &rule.object.options;
        let connect = duration(service.and_then(|service| service.connect_timeout).or(options.connect_timeout));
        let read = service.and_then(|service| service.response_timeout).or(rule.backend_timeout);
        let send = duration(options.send_timeout);
        let failover = connect.unwrap_or(FAILOVER_CONNECT_TIMEOUT);

        // The Gateway API turns a timeout off with zero.
        if !rule.object.is_ingress && read.or(rule.request_timeout) == Some(0) {
            return Self { connect: CONNECT_TIMEOUT, failover, send, read: None };
        }
        if dialect == Dialect::Traefik {
            return Self { connect: connect.unwrap_or(TRAEFIK_TIMEOUT), failover, send, read: duration(read) };
        }

        // nginx buffers an upload, so a backend that is slow to read a small one has the longer timeout there too.
        let read = duration(read.or(rule.request_timeout)).unwrap_or(NGINX_TIMEOUT);
        let send = send.unwrap_or(read.max(NGINX_TIMEOUT));
        Self { connect: connect.unwrap_or(CONNECT_TIMEOUT), failover, send: Some(send), read: Some(read) }
    }

    /// Returns the timeouts of a request that the proxy makes by itself, which has no body.
    pub(super) fn fixed(read: Duration) -> Self {
        Self { connect: CONNECT_TIMEOUT, failover: FAILOVER_CONNECT_TIMEOUT, send: None, read: Some(read) }
    }

    /// Completes when either side has taken too long. It is polled only until the response starts, after which a client
    /// may stay quiet for as long as it likes.
    pub(super) async fn expire(self, progress: Option<&Progress>, protocol: BackendProtocol) -> ErrorResponse {
        // A gRPC server may send its headers only with its first message, and the client may have nothing to say either.
        let client_timeout = (progress.is_some() && !protocol.is_http2()).then_some(IDLE_TIMEOUT);
        let Some(shortest) = [client_timeout, self.send, self.read].into_iter().flatten().min() else {
            return std::future::pending().await;
        };
        let started = Instant::now();

        loop {
            let upload = progress.map_or(Upload::Finished(started), |progress| *progress.lock());
            let deadline = match upload {
                Upload::WaitingForClient(since) => client_timeout.map(|limit| since.max(started) + limit),
                Upload::WaitingForBackend(since) => self.send.map(|limit| since.max(started) + limit),
                Upload::Finished(since) => self.read.map(|limit| since.max(started) + limit),
            };
            let now = Instant::now();
            if deadline.is_some_and(|deadline| deadline <= now) {
                return if matches!(upload, Upload::WaitingForClient(_)) { CLIENT_TIMED_OUT } else { TIMED_OUT };
            }

            // The upload does not wake this task. No deadline that it sets meanwhile can be earlier than this.
            let next_check = now + shortest;
            sleep_until(deadline.map_or(next_check, |deadline| deadline.min(next_check))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ingress_core::options::Options;
    use ingress_core::source::RuleObject;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_stage_of_a_request_has_its_own_timeout() {
        let stalled = Upload::WaitingForBackend(Instant::now());
        let paused = Upload::WaitingForClient(Instant::now());
        let finished = Upload::Finished(Instant::now());

        for (dialect, send_timeout, backend_timeout, upload, seconds) in [
            (Dialect::Nginx, None, None, finished, Some(60)),
            (Dialect::Nginx, Some(600_000), Some(2000), stalled, Some(600)),
            (Dialect::Nginx, Some(600_000), Some(2000), finished, Some(2)),
            (Dialect::Nginx, Some(2000), Some(2000), paused, Some(60)),
            (Dialect::Traefik, None, None, paused, Some(60)),
            (Dialect::Mesh, None, Some(0), finished, None),
            (Dialect::Traefik, None, None, stalled, None),
            (Dialect::Traefik, None, None, finished, None),
        ] {
            let options = Arc::new(Options { send_timeout, ..Options::default() });
            let object = Arc::new(RuleObject { options, ..RuleObject::default() });
            let timeouts = Timeouts::of(dialect, &Rule { backend_timeout, object, ..Rule::default() }, None);

            let started = Instant::now();
            let progress = Progress::new(upload.into());
            let expiry = timeouts.expire(Some(&progress), BackendProtocol::Http1);
            let expired = tokio::time::timeout(Duration::from_secs(3600), expiry).await;
            assert_eq!(expired.ok().map(|_| started.elapsed().as_secs()), seconds, "{timeouts:?} {upload:?}");
        }
    }
}
