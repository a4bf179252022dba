//! The task that keeps one `podCertificate` source supplied with a certificate.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::pod_certificate_request::POD_CERTIFICATE_REQUEST;
use api::kinds::pod_certificate_request::key::KeyType;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api_client::Informer;
use api_common::ApiError;
use api_views::{Node, Pod, PodCertificateProjection, PodCertificateRequest, ServiceAccount};
use jiff::Timestamp;
use kubelet_core::event::PodEvent;
use kubelet_core::volume::pod_certificate::{self, CertificateState, Credential, RequestKey, Response};
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::Handles;
use super::key::{self, KeyError};
use super::saved::SavedCredential;
use crate::volumes::mounts::blocking;

/// The first delay after a failed attempt. It doubles up to [`RETRY_DELAY_MAX`].
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);

const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// How long a signer may take before a waiting pod gets an Event.
const QUIET_PERIOD: Duration = Duration::from_secs(5);

/// Spreads the renewals of pods that started together, as upstream. A signer must leave twice as long for a renewal.
const JITTER_MAX: Duration = Duration::from_secs(5 * 60);

/// How late a renewal may be before the pod gets an Event, as upstream.
const OVERDUE_AFTER: Duration = Duration::from_secs(10 * 60);

/// The pause between renewals on a node whose clock is so wrong that every new certificate is already due.
const RENEWAL_PAUSE: Duration = Duration::from_secs(60);

/// An RSA key takes seconds of CPU time, so one is generated at a time.
static RSA_GENERATION: Semaphore = Semaphore::const_new(1);

/// Why an attempt yielded no certificate.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error("unknown key type {0:?}")]
    KeyType(String),
    #[error("failed to generate a key: {0}")]
    Key(#[from] KeyError),
    #[error("failed to generate a key: {0}")]
    Interrupted(#[from] JoinError),
    #[error("failed to get the pod's service account: {0}")]
    Account(ApiError),
    #[error("the node is not registered yet")]
    NoNode,
    #[error("failed to create a PodCertificateRequest: {0}")]
    Create(ApiError),
    #[error("PodCertificateRequest {0} was deleted; creating another")]
    Deleted(String),
}

pub(super) struct Renewal {
    pub(super) handles: Arc<Handles>,
    pub(super) pod: Pod,
    pub(super) source: PodCertificateProjection,
    pub(super) saved: SavedCredential,
    pub(super) state: watch::Sender<CertificateState>,
}

impl Renewal {
    /// Replaces the certificate whenever there is none or it is due. Runs until it is cancelled.
    pub(super) async fn run(self) {
        loop {
            let state = self.state.borrow().clone();
            let credential = match state {
                CertificateState::Issued(current) => self.renew(&current).await,
                _ => self.obtain().await,
            };
            let credential = Arc::new(credential);

            // Saved first, so that a restart of this process cannot take a certificate away from the pod.
            let saved = self.saved.clone();
            let copy = credential.clone();
            if let Err(error) = blocking(move || saved.store(&copy)).await {
                warn!(%error, pod = self.pod.metadata().uid(), "cannot save a pod certificate for a restart");
            }
            self.publish(CertificateState::Issued(credential.clone()));

            if credential.is_due(clock::now()) {
                sleep(RENEWAL_PAUSE).await;
            }
        }
    }

    async fn renew(&self, current: &Credential) -> Credential {
        wait_until(current.refresh_at, |now| current.is_due(now)).await;

        tokio::select! {
            credential = self.obtain() => credential,
            never = self.warn_when_late(current) => match never {},
        }
    }

    async fn warn_when_late(&self, current: &Credential) -> Infallible {
        let overdue_at = current.refresh_at.checked_add(OVERDUE_AFTER).unwrap_or(Timestamp::MAX).min(current.not_after);
        wait_until(overdue_at, |now| now >= overdue_at).await;
        self.warn("CertificateOverdueForRefresh", "PodCertificate refresh overdue".to_owned());

        wait_until(current.not_after, |now| now >= current.not_after).await;
        self.warn("CertificateExpired", "PodCertificate expired".to_owned());

        pending().await
    }

    /// Requests a certificate for a new key until one is issued.
    async fn obtain(&self) -> Credential {
        let mut key = None;
        let mut delay = RETRY_DELAY_MIN;

        loop {
            match self.attempt(&mut key).await {
                Ok(credential) => return credential,
                Err(error) => self.report(error.to_string()),
            }

            sleep(delay).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }

    /// Files one request and waits for its certificate. `key` is generated once for all attempts.
    async fn attempt(&self, key: &mut Option<RequestKey>) -> Result<Credential, AttemptError> {
        let key = match key {
            Some(key) => key,
            None => key.insert(self.generate_key().await?),
        };

        let api = &self.handles.api;
        let namespace = self.pod.metadata().namespace();
        let account = api.get(&SERVICE_ACCOUNT, namespace, self.pod.spec().service_account_name()).await;
        let account = ServiceAccount::from(account.map_err(AttemptError::Account)?);
        let node = self.handles.node.borrow().clone().ok_or(AttemptError::NoNode)?;

        let request = pod_certificate::request(&self.pod, &self.source, &account, Node::of(&node), key);
        let created = api.create(&POD_CERTIFICATE_REQUEST, namespace, request.as_value()).await;
        self.wait_for_signer(&created.map_err(AttemptError::Create)?.into(), key).await
    }

    async fn generate_key(&self) -> Result<RequestKey, AttemptError> {
        let name = self.source.key_type();
        let key_type = KeyType::parse(name).ok_or_else(|| AttemptError::KeyType(name.to_owned()))?;
        let permit = match key_type {
            KeyType::Rsa3072 | KeyType::Rsa4096 => RSA_GENERATION.acquire().await.ok(),
            _ => None,
        };

        // The thread holds the permit, because it continues if this task is cancelled.
        let generated = spawn_blocking(move || {
            let _permit = permit;
            key::generate(key_type)
        });
        Ok(generated.await??)
    }

    /// Follows a request until it is issued or deleted. A rejection therefore lasts until the cleaner or a user deletes
    /// the request.
    async fn wait_for_signer(
        &self,
        created: &PodCertificateRequest,
        key: &RequestKey,
    ) -> Result<Credential, AttemptError> {
        let namespace = created.metadata().namespace();
        let name = created.metadata().name();
        let jitter = JITTER_MAX.mul_f64(rand::random());

        // The watch is at least as new as the request, so a missing request has been deleted.
        let selector = format!("metadata.name={name},spec.nodeName={}", created.spec().node_name());
        let revision = created.metadata().resource_version().parse().ok();
        let api = self.handles.api.clone();
        let informer =
            Informer::start_from(api, &POD_CERTIFICATE_REQUEST, namespace, &[("fieldSelector", &selector)], revision);
        let mut changes = informer.changes();
        informer.wait_synced().await;

        let mut is_reported = false;
        let mut is_rejected = false;
        loop {
            let current = informer.get(namespace, name);
            let current = current.ok_or_else(|| AttemptError::Deleted(format!("{namespace}/{name}")))?;

            match pod_certificate::response(created, PodCertificateRequest::of(&current), key, jitter) {
                Response::Issued(credential) => return Ok(credential),
                Response::Rejected { reason, message } if !is_rejected => {
                    is_rejected = true;
                    self.warn(reason, message.clone());
                    self.report(message);
                }
                Response::Rejected { .. } | Response::Pending => {}
            }

            tokio::select! {
                _ = changes.next() => {}
                () = sleep(QUIET_PERIOD), if !is_reported && !is_rejected => {
                    is_reported = true;
                    let signer = self.source.signer_name();
                    self.report(format!("waiting for signer {signer:?} to issue PodCertificateRequest {namespace}/{name}"));
                }
            }
        }
    }

    /// Records why there is no new certificate. A pod that has one keeps it.
    fn report(&self, reason: String) {
        debug!(pod = self.pod.metadata().uid(), reason, "no new pod certificate");

        let has_certificate = matches!(*self.state.borrow(), CertificateState::Issued(_));
        if !has_certificate {
            self.publish(CertificateState::Unavailable(reason));
        }
    }

    fn publish(&self, state: CertificateState) {
        self.state.send_replace(state);
        self.handles.queue.wake(self.pod.metadata().uid());
    }

    fn warn(&self, reason: &'static str, message: String) {
        self.handles.recorder.pod(&self.pod, PodEvent::warning(reason, message));
    }
}

/// Waits until `is_reached` holds for the wall clock. That is expected at `at`, or after a step of the clock.
async fn wait_until(at: Timestamp, is_reached: impl Fn(Timestamp) -> bool) {
    let mut steps = clock::steps();
    while !is_reached(clock::now()) {
        tokio::select! {
            () = sleep(crate::until(at)) => {}
            _ = steps.changed() => {}
        }
    }
}
