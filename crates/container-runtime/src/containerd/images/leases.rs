//! Leases, which protect an image's layers from containerd's garbage collection until the image has a name.
//!
//! The lease of an interrupted pull is retained while a retry can use its layers. See ADR 164.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use containerd_client::services::v1::leases_client::LeasesClient;
use containerd_client::services::v1::{CreateRequest, DeleteRequest, ListRequest};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tonic::Code;
use tracing::warn;

use super::full;
use crate::containerd::Containerd;
use crate::{PullError, RuntimeError};

/// The start of each lease's ID, in all releases.
const PREFIX: &str = "mesh-image-";

/// containerd drops a lease after this long, in case Mesh never does.
const LIFETIME: SignedDuration = SignedDuration::from_hours(24);

/// Maximum leases that are retained for retries. A pull that keeps failing adds one every five minutes.
const RETAINED_MAX: usize = 256;

/// The leases that are still needed. Any other lease with [`PREFIX`] is garbage, such as one from before a crash.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    in_use: BTreeSet<String>,
    /// Oldest first.
    retained: Vec<RetainedLease>,
    /// Whether containerd is known to have no other leases. An idle node then does not list them.
    is_clean: bool,
    /// The number of leases that this process has created.
    created: u64,
}

#[derive(Debug)]
struct RetainedLease {
    id: String,
    image: String,
}

impl Leases {
    fn is_garbage(&self, id: &str) -> bool {
        id.starts_with(PREFIX) && !self.in_use.contains(id) && self.retained.iter().all(|lease| lease.id != id)
    }

    /// Keeps only the newest `RETAINED_MAX` retained leases whose image `is_wanted`.
    fn retain(&mut self, is_wanted: impl Fn(&str) -> bool) {
        let before = self.retained.len();
        self.retained.retain(|lease| is_wanted(&lease.image));
        self.retained.drain(..self.retained.len().saturating_sub(RETAINED_MAX));

        // A lease that is no longer retained is now garbage in containerd.
        self.is_clean &= self.retained.len() == before;
    }
}

/// A lease that is in use. Once it is dropped, [`Containerd::release_leases`] can delete it.
pub(crate) struct Lease {
    id: String,
    /// The full reference of the image, if a retry can use the layers.
    image: Option<String>,
    leases: Arc<Mutex<Leases>>,
}

impl Lease {
    pub(super) fn id(&self) -> &str {
        &self.id
    }
}

impl Drop for Lease {
    /// Retains the lease if it still names an image, as after an unfinished pull. Otherwise marks it for deletion.
    fn drop(&mut self) {
        let mut leases = self.leases.lock();
        leases.in_use.remove(&self.id);

        match self.image.take() {
            Some(image) => leases.retained.push(RetainedLease { id: self.id.clone(), image }),
            None => leases.is_clean = false,
        }
    }
}

impl Containerd {
    /// Creates a lease. `image` is the full reference if the lease is for a pull.
    pub(crate) async fn lease(&self, image: Option<&str>) -> Result<Lease, RuntimeError> {
        // containerd expires leases by the host's wall clock.
        let clock_error = |error: jiff::Error| RuntimeError::host("read the clock")(io::Error::other(error));
        let now = Timestamp::try_from(clock::machine()).map_err(clock_error)?;
        let expires = now.saturating_add(LIFETIME).map_err(clock_error)?;

        // The lease is registered before it exists, so that it never looks like garbage.
        let lease = self.register_lease(now, image);

        // containerd parses only whole seconds.
        let labels = HashMap::from([("containerd.io/gc.expire".to_owned(), format!("{expires:.0}"))]);
        let request = self.request(CreateRequest { id: lease.id.clone(), labels });
        LeasesClient::new(self.channel()).create(request).await.map_err(self.call_error("create a lease"))?;

        Ok(lease)
    }

    /// Picks a unique ID for a new lease and marks it as in use. containerd is not called.
    fn register_lease(&self, now: Timestamp, image: Option<&str>) -> Lease {
        let mut leases = self.shared.leases.lock();
        leases.created += 1;

        let id = format!("{PREFIX}{}-{}", now.as_nanosecond(), leases.created);
        leases.in_use.insert(id.clone());
        Lease { id, image: image.map(str::to_owned), leases: self.shared.leases.clone() }
    }

    /// Ends the lease of a pull, unless the source failed. A retry then needs only the remaining layers.
    pub(super) async fn end_pull(&self, lease: Lease, error: Option<&PullError>) {
        if matches!(error, None | Some(PullError::Runtime { .. })) {
            self.end_lease(lease, error.is_some()).await;
        }
    }

    /// Deletes a lease, and gives up those retained from earlier pulls of the same image. If `has_failed`, waits until
    /// its content is deleted.
    pub(super) async fn end_lease(&self, mut lease: Lease, has_failed: bool) {
        if let Some(image) = lease.image.take() {
            self.shared.leases.lock().retain(|other| other != image);
        }

        if let Err(error) = self.delete_lease(&lease.id, has_failed).await {
            warn!(%error, "failed to release an image's layers; retrying later");
        }
    }

    /// Deletes the leases that are not in use, except those for `wanted` images. Returns whether there were any.
    pub(crate) async fn release_leases(&self, wanted: &BTreeSet<String>) -> Result<bool, RuntimeError> {
        {
            let mut leases = self.shared.leases.lock();
            leases.retain(|image| wanted.iter().any(|reference| full(reference).is_ok_and(|name| name == image)));
            if leases.is_clean {
                return Ok(false);
            }
        }

        // If the caller were dropped halfway, `is_clean` would hide the remaining leases.
        self.run_to_completion(PREFIX, |this| async move {
            // Set the flag before the listing, so that a lease that is dropped meanwhile clears it again.
            this.shared.leases.lock().is_clean = true;
            this.delete_garbage_leases().await.inspect_err(|_| this.shared.leases.lock().is_clean = false)
        })
        .await
    }

    /// Deletes the leases that are no longer needed. Returns whether there were any.
    async fn delete_garbage_leases(&self) -> Result<bool, RuntimeError> {
        let mut garbage = self.lease_ids().await?;
        garbage.retain(|id| self.shared.leases.lock().is_garbage(id));

        for id in &garbage {
            // Only the last deletion waits for the garbage collection, which then covers all of them.
            self.delete_lease(id, Some(id) == garbage.last()).await?;
        }

        Ok(!garbage.is_empty())
    }

    /// Runs containerd's garbage collection, and waits for it. The API offers that only as part of a deletion.
    pub(crate) async fn collect_garbage(&self) -> Result<(), RuntimeError> {
        let lease = self.lease(None).await?;
        self.delete_lease(&lease.id, true).await
    }

    pub(crate) async fn lease_ids(&self) -> Result<Vec<String>, RuntimeError> {
        let request = self.request(ListRequest::default());
        let listed = LeasesClient::new(self.channel()).list(request).await.map_err(self.call_error("list leases"))?;
        Ok(listed.into_inner().leases.into_iter().map(|lease| lease.id).collect())
    }

    /// Deletes a lease. With `sync`, also collects garbage, which can take minutes on a slow disk.
    pub(crate) async fn delete_lease(&self, id: &str, sync: bool) -> Result<(), RuntimeError> {
        let delete = DeleteRequest { id: id.to_owned(), sync };
        let request = if sync { self.request_without_timeout(delete) } else { self.request(delete) };

        match LeasesClient::new(self.channel()).delete(request).await {
            Err(status) if status.code() != Code::NotFound => Err(self.call_error("delete a lease")(status)),
            _ => Ok(()),
        }
    }
}
