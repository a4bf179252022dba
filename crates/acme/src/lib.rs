//! Obtains ACME certificates (RFC 8555) for the Ingresses and Gateways that request them, once an operator has enabled
//! it.
//!
//! Runs on the leader; every node serves the HTTP-01 challenges. `ingress_core::acme` decides which certificates are due.
//!
//! Retry backoff is kept in memory only. A new leader retries immediately, which stays within the CAs' rate limits.

mod account;
mod backoff;
mod order;
mod self_check;
#[cfg(test)]
mod tests;
mod transport;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use api::kinds::secret::SECRET;
use api_client::events::{self, Recorder};
use api_json::{Value, json};
use api_views::Secret;
use apiserver::{Client, object};
use auth::User;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use ingress_core::Name;
use ingress_core::acme::settings::{NAME, Settings};
use ingress_core::acme::{self, DesiredCertificate, Due};
use ingress_core::cert_manager::{self, ManagedSecrets};
use ingress_core::gateway::GatewayEvaluator;
use instant_acme::Account;
use node_base::handles::events::LeaderSink;
use node_base::handles::{LocalApi, LocalNode, Reader, RequestedCertificates, Store};
use parking_lot::Mutex;
use store::{Scope, View};
use supervisor::{Error, Next, Rules, Work};
use tokio::time::Instant;
use tracing::{info, warn};

pub use account::ACCOUNT;
use backoff::Failure;

/// Namespace of the ACME settings and the account Secret.
pub const NAMESPACE: &str = "kube-system";

/// The service account of this controller. `auth::bootstrap` defines its role.
const USER: &str = "acme-controller";

/// Field manager, the same as for the other controllers.
const MANAGER: &str = "kube-controller-manager";

/// Resync interval.
const PERIOD: Duration = Duration::from_secs(600);

/// Maximum concurrent orders. `PER_RUN` is the maximum per reconciliation.
const CONCURRENCY: usize = 4;
const PER_RUN: usize = 16;

/// Supervision settings for [`Acme`]. Each order has its own timeout.
pub fn rules() -> Rules<()> {
    Rules { name: "acme", deadline: Duration::from_secs(20 * 60), resync: Some((PERIOD, vec![()])) }
}

/// The watch scope of the settings ConfigMap.
pub fn scope() -> Scope {
    Scope { prefix: object::key(&CONFIG_MAP, NAMESPACE, NAME), index: None }
}

/// Returns the storage prefix of cert-manager's Certificates, whose Secrets are left alone.
#[must_use]
pub fn certificates_prefix() -> String {
    api::key::resource(cert_manager::GROUP, cert_manager::CERTIFICATES)
}

/// The reason why a certificate could not be issued.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct IssueError {
    message: String,
    failure: Failure,
    /// How long the CA asked to wait.
    retry_after: Option<Duration>,
}

impl IssueError {
    fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), failure: Failure::Rejected, retry_after: None }
    }
}

/// What [`Acme`] is built from.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub node: LocalNode,
    pub store: Store,
    pub api: LocalApi,
    pub requested_certificates: Reader<Arc<RequestedCertificates>>,
    pub gateway_evaluator: Reader<GatewayEvaluator>,
}

/// The ACME certificate controller.
pub struct Acme {
    handles: Handles,
    retries: Mutex<RetryState>,
    /// Created on first use.
    events: OnceLock<Recorder>,
}

/// Failed orders, remembered until the request or the settings change.
#[derive(Default)]
struct RetryState {
    settings: Settings,
    clock_steps: u64,
    failed: BTreeMap<Name, FailedOrder>,
}

impl RetryState {
    /// Forgets the failures whose cause may be gone.
    fn forget_outdated(&mut self, settings: &Settings, requested: &RequestedCertificates) {
        if self.settings != *settings {
            *self = Self { settings: settings.clone(), ..Self::default() };
        }

        // While the clock was wrong, the CA's own certificate looked invalid.
        let clock_steps = clock::timeline().step_count();
        if self.clock_steps != clock_steps {
            self.clock_steps = clock_steps;
            self.failed.retain(|_, failed| matches!(failed.failure, Failure::Busy | Failure::RateLimited));
        }

        self.failed
            .retain(|secret, failed| requested.get(secret).is_some_and(|(request, _)| *request == failed.request));
    }

    fn remaining_backoff(&self, secret: &Name) -> Duration {
        self.failed.get(secret).map_or(Duration::ZERO, |failed| failed.next.saturating_duration_since(Instant::now()))
    }
}

struct FailedOrder {
    request: DesiredCertificate,
    failure: Failure,
    /// The number of consecutive failures of that kind.
    times: u32,
    next: Instant,
}

/// A certificate to order.
struct Order {
    secret: Name,
    request: DesiredCertificate,
    /// The current Secret, if it exists.
    existing: Option<Secret>,
}

/// When the requested certificates need attention.
#[derive(Default)]
struct Schedule {
    due: Vec<Order>,
    /// The time until each of the other certificates is due.
    waits: Vec<Duration>,
}

impl Acme {
    /// Creates the actor. The supervisor calls this at the start and after each panic.
    pub fn new(handles: Handles) -> Self {
        Self { handles, retries: Mutex::default(), events: OnceLock::new() }
    }

    /// On the leader, orders the certificates that are due, and returns when the next one needs attention.
    async fn reconcile(&self) -> Result<Next, Error> {
        let Some(term) = self.handles.store.leading() else {
            *self.retries.lock() = RetryState::default();
            return Ok(Next::Done);
        };
        let Some(client) = self.handles.api.client() else { return Ok(Next::Done) };

        let view = self.handles.store.view().await?;
        let settings = self.read_settings(&view);
        if !settings.enabled {
            return Ok(Next::Done);
        }

        let Schedule { due, mut waits } = self.schedule(&view, &settings);
        if !due.is_empty() {
            let client = client.as_user(user(), MANAGER).fenced(term);
            waits.extend(self.obtain_all(&client, &view, &settings, due).await);
        }
        Ok(waits.into_iter().min().map_or(Next::Done, Next::After))
    }

    /// Reads the settings, and records an Event for each invalid one.
    fn read_settings(&self, view: &View) -> Settings {
        let config_map = view.get(&scope().prefix).map(|record| object::decode(record));
        let settings = Settings::read(config_map.as_ref());

        if let Some(config_map) = &config_map {
            for message in &settings.errors {
                self.record_event(config_map, "Warning", "InvalidSetting", message.clone());
            }
        }
        settings
    }

    /// Splits the requested certificates into those to order now, at most [`PER_RUN`], and the delays of the others.
    /// Secrets that this controller does not manage are skipped.
    fn schedule(&self, view: &View, settings: &Settings) -> Schedule {
        let requested = self.handles.requested_certificates.get();
        let mut retries = self.retries.lock();
        retries.forget_outdated(settings, &requested);

        let now = clock::now();
        let managed = read_managed_secrets(view);
        let mut schedule = Schedule::default();
        for (secret, (request, _)) in &*requested {
            if request.is_left_to_cert_manager(secret, managed.as_ref()) {
                continue;
            }

            let existing = read_secret(view, secret);
            let due = match &existing {
                Some(existing) => acme::due(existing.as_value(), &request.hosts, &settings.directory, now),
                None => Due::Now,
            };
            let wait = match due {
                Due::Foreign => continue,
                Due::At(at) => Duration::try_from(at.duration_since(now)).unwrap_or_default(),
                Due::Now => retries.remaining_backoff(secret),
            };

            if wait.is_zero() && schedule.due.len() < PER_RUN {
                schedule.due.push(Order { secret: secret.clone(), request: request.clone(), existing });
            } else {
                schedule.waits.push(wait);
            }
        }
        schedule
    }

    /// Orders the certificates, and records each outcome. Returns the delay until each of the certificates should be
    /// checked again.
    async fn obtain_all(&self, client: &Client, view: &View, settings: &Settings, orders: Vec<Order>) -> Vec<Duration> {
        let account = &match account::load_or_register(client, view, settings).await {
            Ok(account) => account,
            Err(error) => return orders.into_iter().map(|order| self.record_failure(order, &error)).collect(),
        };

        let attempts = orders.into_iter().map(|order| async move {
            match self.obtain(client, view, settings, account, &order).await {
                Ok(()) => {
                    self.record_success(&order);
                    PERIOD
                }
                Err(error) => self.record_failure(order, &error),
            }
        });
        stream::iter(attempts).buffer_unordered(CONCURRENCY).collect().await
    }

    /// Obtains and stores one certificate.
    async fn obtain(
        &self,
        client: &Client,
        view: &View,
        settings: &Settings,
        account: &Account,
        order: &Order,
    ) -> Result<(), IssueError> {
        let Order { secret, request, existing } = order;
        if let Some(problem) = request.problem() {
            return Err(IssueError::new(problem));
        }

        let excluded = self.handles.gateway_evaluator.borrow().findings.excluded_nodes.clone();
        self_check::wait_for_nodes(view, &excluded, request, account.key_thumbprint()).await?;

        let issued = order::order(account, &request.hosts).await?;
        write(client, settings, secret, existing.clone(), &issued).await?;
        self.check_not_due(settings, secret, request).await
    }

    /// Fails if a new certificate is already due. Without a backoff, a wrong clock would use up the CA's rate limit.
    async fn check_not_due(
        &self,
        settings: &Settings,
        secret: &Name,
        request: &DesiredCertificate,
    ) -> Result<(), IssueError> {
        let view = self.handles.store.view().await.map_err(|error| IssueError::new(error.to_string()))?;
        let Some(stored) = read_secret(&view, secret) else { return Ok(()) };

        if matches!(acme::due(stored.as_value(), &request.hosts, &settings.directory, clock::now()), Due::Now) {
            let node = &self.handles.node.name;
            return Err(IssueError::new(format!("the new one is already due for renewal; check the clock of {node}")));
        }
        Ok(())
    }

    fn record_success(&self, order: &Order) {
        let Order { secret, request, .. } = order;
        info!(namespace = secret.namespace, secret = secret.name, "ACME certificate issued");
        self.retries.lock().failed.remove(secret);

        let message = format!("Secret {} has a certificate for {}", secret.name, format_hosts(request));
        for requester in &request.requesters {
            self.record_event(requester, "Normal", "CertificateIssued", message.clone());
        }
    }

    /// Records a warning Event on the requesting objects and returns the exponential backoff.
    fn record_failure(&self, order: Order, error: &IssueError) -> Duration {
        let Order { secret, request, .. } = order;
        let previous = self.retries.lock().failed.remove(&secret);
        let times = previous.filter(|failed| failed.failure == error.failure).map_or(0, |failed| failed.times);
        let wait = error.failure.delay(times, error.retry_after);
        warn!(error = %error, namespace = secret.namespace, secret = secret.name, "failed to obtain a certificate; retrying in {wait:?}");

        let delay = match wait.as_secs() {
            seconds @ ..120 => format!("{seconds} s"),
            seconds => format!("{} min", seconds.div_ceil(60)),
        };
        let message = format!(
            "no certificate for {}: {error}. Retrying in {delay}; to retry now, remove and re-add the \
             annotation {}",
            format_hosts(&request),
            acme::ANNOTATION
        );
        for requester in &request.requesters {
            self.record_event(requester, "Warning", "CertificateFailed", message.clone());
        }

        let failed = FailedOrder { request, failure: error.failure, times: times + 1, next: Instant::now() + wait };
        self.retries.lock().failed.insert(secret, failed);
        wait
    }

    fn record_event(&self, about: &Value, kind: &'static str, reason: &str, message: String) {
        let recorder = self.events.get_or_init(|| {
            let Handles { store, api, .. } = self.handles.clone();
            Recorder::counted(LeaderSink { store, api, user: user(), manager: MANAGER }, "")
        });

        recorder.record(events::Event {
            involved: events::involved(about),
            component: "acme-controller",
            kind,
            reason: reason.to_owned(),
            action: "",
            message,
            at: clock::now(),
        });
    }
}

fn user() -> User {
    User::service_account(NAMESPACE, USER, "")
}

fn read_secret(view: &View, name: &Name) -> Option<Secret> {
    view.get(&object::key(&SECRET, &name.namespace, &name.name)).map(|record| object::decode(record).into())
}

/// Returns the Secrets of cert-manager's Certificates, or `None` if their CRD does not exist.
fn read_managed_secrets(view: &View) -> Option<ManagedSecrets> {
    let definition = format!("{}.{}", cert_manager::CERTIFICATES, cert_manager::GROUP);
    view.get(&object::key(&CUSTOM_RESOURCE_DEFINITION, "", &definition))?;

    let mut managed = ManagedSecrets::default();
    for record in view.range(&certificates_prefix(), None) {
        managed.add(&object::decode(record));
    }
    Some(managed)
}

/// Formats the requested hosts for a message.
fn format_hosts(request: &DesiredCertificate) -> String {
    request.hosts.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Writes a certificate to its Secret. Fails if the Secret was created or changed concurrently.
async fn write(
    client: &Client,
    settings: &Settings,
    secret: &Name,
    existing: Option<Secret>,
    issued: &order::IssuedCertificate,
) -> Result<(), IssueError> {
    let data = json!({ "tls.crt": issued.certificate, "tls.key": issued.key });
    let written = match existing {
        Some(mut existing) => {
            existing.metadata_mut().as_value_mut()["annotations"][acme::DIRECTORY] = settings.directory.as_str().into();
            existing.set_string_data(data);
            client.update(&SECRET, "", existing.as_value()).await
        }
        None => {
            let metadata = json!({ "name": secret.name, "annotations": { acme::DIRECTORY: settings.directory } });
            let new = json!({ "metadata": metadata, "type": "kubernetes.io/tls", "stringData": data });
            client.create(&SECRET, &secret.namespace, &new).await
        }
    };

    written.map(drop).map_err(|error| IssueError::new(format!("failed to write Secret {}: {error}", secret.name)))
}

impl Work for Acme {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile())
    }
}
