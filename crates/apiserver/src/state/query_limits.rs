//! Shares the CPU time and memory of monitoring queries between tenants.
//!
//! A tenant is a user, or all ServiceAccounts of one namespace, because anyone who controls one of those can usually
//! create more. While a response waits for its client, it holds no shared resource except its own memory.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use api::status::Status;
use auth::user::split_service_account;
use bytes::Bytes;
use monitoring_promql::Budget;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::status::ApiError;

/// Evaluations that run at once on this server. Each can use one core and [`monitoring_promql::MEMORY_BYTES_MAX`].
const EVALUATIONS_MAX: usize = 2;

/// How long the evaluation of a query may run.
pub(crate) const EVALUATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Requests of one tenant that are processed at once.
const RUNNING_MAX: usize = 4;

/// Requests of one tenant that run or wait. A dashboard sends the queries of all its panels together.
const ADMITTED_MAX: usize = 256;

/// Open log and event streams of one tenant.
const STREAMS_MAX: usize = 32;

/// Memory of this server for data received from nodes and for responses that are not sent yet.
const BUFFER_BYTES_MAX: usize = 256 << 20;

/// The limits of one API server.
#[derive(Default)]
pub(crate) struct Limits {
    tenants: Mutex<HashMap<String, Weak<Tenant>>>,
    pool: Arc<Pool>,
}

/// The resources that all tenants share.
struct Pool {
    evaluations: Arc<Semaphore>,
    buffered: Mutex<usize>,
}

impl Default for Pool {
    fn default() -> Self {
        Self { evaluations: semaphore(EVALUATIONS_MAX), buffered: Mutex::new(0) }
    }
}

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits))
}

async fn acquire(semaphore: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, ApiError> {
    semaphore.clone().acquire_owned().await.map_err(ApiError::internal)
}

fn too_many(what: &str) -> ApiError {
    Status::too_many_requests(format!("too many {what}, please try again later"), 1).into()
}

impl Limits {
    /// The tenant that a user belongs to. It exists for as long as it has a request, stream or buffer.
    pub(crate) fn tenant(&self, user: &str) -> Arc<Tenant> {
        let key = match split_service_account(user) {
            Some((namespace, _)) => format!("namespace {namespace}"),
            None => format!("user {user}"),
        };

        let mut tenants = self.tenants.lock();
        if let Some(tenant) = tenants.get(&key).and_then(Weak::upgrade) {
            return tenant;
        }

        let tenant = Arc::new(Tenant {
            pool: self.pool.clone(),
            admitted: semaphore(ADMITTED_MAX),
            running: semaphore(RUNNING_MAX),
            evaluation: semaphore(1),
            search: semaphore(1),
            streams: semaphore(STREAMS_MAX),
            buffered: AtomicUsize::new(0),
        });

        tenants.retain(|_, tenant| tenant.strong_count() > 0);
        tenants.insert(key, Arc::downgrade(&tenant));
        tenant
    }
}

/// One tenant's share of the limits.
pub(crate) struct Tenant {
    pool: Arc<Pool>,
    admitted: Arc<Semaphore>,
    running: Arc<Semaphore>,
    /// Allows one evaluation at a time, so that a tenant cannot occupy all of the server's evaluation slots.
    evaluation: Arc<Semaphore>,
    /// Allows one search at a time, so that a tenant cannot occupy all of a node's search slots.
    search: Arc<Semaphore>,
    streams: Arc<Semaphore>,
    /// Changed only while [`Pool::buffered`] is locked.
    buffered: AtomicUsize,
}

/// Permits of a tenant, released on drop.
pub(crate) struct Permit {
    _permits: Vec<OwnedSemaphorePermit>,
    /// Keeps the tenant, and so its counts, alive.
    _tenant: Arc<Tenant>,
}

/// Cancels an evaluation when the future that waits for it is dropped.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl Tenant {
    fn permit(self: &Arc<Self>, permits: Vec<OwnedSemaphorePermit>) -> Permit {
        Permit { _permits: permits, _tenant: self.clone() }
    }

    /// Waits until the tenant may run another request.
    ///
    /// # Errors
    /// 429 if too many of its requests are waiting.
    pub(crate) async fn admit(self: &Arc<Self>) -> Result<Permit, ApiError> {
        let admitted = self.admitted.clone().try_acquire_owned().map_err(|_| too_many("monitoring queries"))?;
        let running = acquire(&self.running).await?;
        Ok(self.permit(vec![admitted, running]))
    }

    /// Waits until the tenant may start a log or event search on the nodes.
    pub(crate) async fn search(self: &Arc<Self>) -> Result<Permit, ApiError> {
        let search = acquire(&self.search).await?;
        Ok(self.permit(vec![search]))
    }

    /// Counts a log or event stream.
    ///
    /// # Errors
    /// 429 if the tenant has too many.
    pub(crate) fn stream(self: &Arc<Self>) -> Result<Permit, ApiError> {
        let stream = self.streams.clone().try_acquire_owned().map_err(|_| too_many("open log and event streams"))?;
        Ok(self.permit(vec![stream]))
    }

    /// Runs CPU-bound work on a blocking thread when it is the tenant's turn. The work's budget reports cancellation
    /// after `timeout`, or as soon as this future is dropped because the client disconnected.
    ///
    /// # Errors
    /// 504 after `timeout`.
    pub(crate) async fn evaluate<T: Send + 'static>(
        self: &Arc<Self>,
        timeout: Duration,
        work: impl FnOnce(&Budget) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        // The tenant's permit comes first, so that a request that waits for it holds none of the shared ones.
        let own = acquire(&self.evaluation).await?;
        let shared = acquire(&self.pool.evaluations).await?;
        let permit = self.permit(vec![own, shared]);

        let cancelled = Arc::new(AtomicBool::new(false));
        let _cancel = CancelOnDrop(cancelled.clone());
        let running = tokio::task::spawn_blocking(move || {
            // Held until the work has really stopped, which can be after its request has ended.
            let _permit = permit;
            work(&Budget::new(move || cancelled.load(Relaxed)))
        });

        match tokio::time::timeout(timeout, running).await {
            Ok(finished) => finished.map_err(ApiError::internal),
            Err(_) => Err(Status::timeout(&format!("the query ran for more than {timeout:?}"), 0).into()),
        }
    }

    /// Reserves buffer memory.
    ///
    /// # Errors
    /// As [`Reservation::grow`].
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Reservation, ApiError> {
        let mut reservation = Reservation { tenant: self.clone(), bytes: 0 };
        reservation.grow(bytes)?;
        Ok(reservation)
    }

    /// Charges a response body to the tenant until it is sent or its connection closes.
    ///
    /// # Errors
    /// As [`Reservation::grow`].
    pub(crate) fn buffer(self: &Arc<Self>, mut body: Vec<u8>) -> Result<Bytes, ApiError> {
        body.shrink_to_fit();
        Ok(Bytes::from_owner(Buffer { _reservation: self.reserve(body.len())?, body }))
    }
}

/// Buffer memory that is charged to a tenant until this is dropped.
pub(crate) struct Reservation {
    tenant: Arc<Tenant>,
    bytes: usize,
}

impl Reservation {
    /// Reserves more. A tenant may hold half of the memory that other tenants do not hold, so clients that stop reading
    /// always leave some for the others.
    ///
    /// # Errors
    /// 429 if the tenant's share is used up, and 422 if this reservation could never fit.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), ApiError> {
        if self.bytes + bytes > BUFFER_BYTES_MAX / 2 {
            let why = format!("the query needs more than {} MiB of data: select less", (BUFFER_BYTES_MAX / 2) >> 20);
            return Err(Status::failure(422, "Invalid", why, None).into());
        }

        let mut total = self.tenant.pool.buffered.lock();
        let tenant_bytes = self.tenant.buffered.load(Relaxed);
        if tenant_bytes + bytes > (BUFFER_BYTES_MAX - (*total - tenant_bytes)) / 2 {
            return Err(too_many("large or unread monitoring responses"));
        }

        *total += bytes;
        self.tenant.buffered.store(tenant_bytes + bytes, Relaxed);
        self.bytes += bytes;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut total = self.tenant.pool.buffered.lock();
        *total -= self.bytes;
        self.tenant.buffered.fetch_sub(self.bytes, Relaxed);
    }
}

struct Buffer {
    body: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    /// Work that runs until it is cancelled.
    fn spin(budget: &Budget) {
        while budget.poll().is_ok() {
            std::thread::yield_now();
        }
    }

    #[tokio::test]
    async fn busy_tenant_delays_only_itself_and_is_cancelled_on_disconnect() {
        let limits = Limits::default();
        let [busy, sibling, other] =
            ["system:serviceaccount:a:x", "system:serviceaccount:a:y", "jane"].map(|user| limits.tenant(user));
        let (started, has_started) = oneshot::channel();
        let work = move |budget: &Budget| started.send(()).map(|()| spin(budget));
        let request = tokio::spawn(async move { busy.evaluate(LONG, work).await });
        has_started.await.unwrap();
        let mut waiting = Box::pin(sibling.evaluate(LONG, |_| 1));
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!(other.evaluate(LONG, |_| 2).await.unwrap(), 2);
        assert!((&mut waiting).now_or_never().is_none(), "ServiceAccounts of one namespace take turns");
        request.abort();
        assert_eq!(waiting.await.unwrap(), 1);
    }

    #[tokio::test]
    async fn work_is_cancelled_at_its_deadline() {
        let tenant = Limits::default().tenant("jane");
        assert_eq!(tenant.evaluate(Duration::ZERO, spin).await.unwrap_err().code(), 504);
        assert_eq!(tenant.evaluate(LONG, |_| 1).await.unwrap(), 1, "the cancelled work released its permit");
    }

    #[test]
    fn unread_responses_leave_memory_for_other_tenants() {
        let limits = Limits::default();
        let fill = |user: &str| Vec::from_iter(std::iter::from_fn(|| limits.tenant(user).reserve(1 << 20).ok()));
        let held = ["a", "b", "c"].map(fill);
        assert_eq!(held.each_ref().map(Vec::len), [128, 64, 32]);
        assert_eq!(limits.tenant("a").buffer(vec![0]).unwrap_err().code(), 429);
        let body = limits.tenant("d").buffer(vec![0; 1000]).unwrap();
        drop(held);
        assert_eq!(*limits.pool.buffered.lock(), body.len());
        drop(body);
        assert_eq!(*limits.pool.buffered.lock(), 0);
        assert_eq!(limits.tenant("a").reserve(129 << 20).err().map(|error| error.code()), Some(422));
    }

    #[test]
    fn streams_are_counted_for_each_tenant() {
        let limits = Limits::default();
        let open = Vec::from_iter(std::iter::from_fn(|| limits.tenant("a").stream().ok()).take(1000));
        assert_eq!(open.len(), STREAMS_MAX);
        assert!(limits.tenant("b").stream().is_ok());
    }
}
