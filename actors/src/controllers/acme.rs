//! Obtains ACME certificates (RFC 8555) for the Ingresses and Gateways that request them, once an operator has enabled
//! it.
//!
//! Runs on the leader; every node serves the HTTP-01 challenges. `ingress_routes::acme` decides which certificates are due.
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

pub(crate) use account::ACCOUNT;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::secret::SECRET;
use api_client::events::{self, Recorder};
use api_json::{Value, json};
use apiserver::{Client, object};
use auth::User;
use backoff::Failure;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use ingress_routes::Name;
use ingress_routes::acme::settings::{NAME, Settings};
use ingress_routes::acme::{self, DesiredCertificate, Due};
use instant_acme::Account;
use parking_lot::Mutex;
use store::{Scope, View};
use supervisor::{Error, Next, Rules, Work};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::context::Context;
use crate::context::events::LeaderSink;

/// Namespace of the ACME settings and the account Secret.
pub(crate) const NAMESPACE: &str = "kube-system";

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
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "acme", deadline: Duration::from_secs(20 * 60), resync: Some((PERIOD, vec![()])) }
}

/// The watch scope of the settings ConfigMap.
pub(crate) fn scope() -> Scope {
    Scope { prefix: object::key(&CONFIG_MAP, NAMESPACE, NAME), index: None }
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

/// The ACME certificate controller.
pub(crate) struct Acme {
    context: Arc<Context>,
    tries: Mutex<RetryState>,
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
    existing: Option<Value>,
}

impl Acme {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, tries: Mutex::default(), events: OnceLock::new() }
    }

    async fn reconcile(&self) -> Result<Next, Error> {
        let Some(term) = self.context.leading() else {
            *self.tries.lock() = RetryState::default();
            return Ok(Next::Done);
        };
        let Some(serving) = self.context.api.borrow().clone() else { return Ok(Next::Done) };
        let view = self.context.view().await?;
        let config = view.get(&scope().prefix).map(|record| object::decode(record));
        let settings = Settings::read(config.as_ref());
        for (config, message) in
            config.iter().flat_map(|config| settings.errors.iter().map(move |message| (config, message)))
        {
            self.record_event(config, "Warning", "InvalidSetting", message.clone());
        }
        if !settings.enabled {
            return Ok(Next::Done);
        }
        let (orders, mut next) = self.due(&view, &settings);
        if orders.is_empty() {
            return Ok(next.map_or(Next::Done, Next::After));
        }
        let client = serving.server.client().as_user(self.user(), MANAGER).fenced(term);
        match account::load_or_register(&client, &view, &settings).await {
            Ok(account) => {
                let issued = orders.into_iter().map(|order| self.obtain(&client, &view, &settings, &account, order));
                let waits: Vec<Duration> = stream::iter(issued).buffer_unordered(CONCURRENCY).collect().await;
                next = waits.into_iter().chain(next).min();
            }
            Err(error) => {
                for order in orders {
                    next = next.into_iter().chain([self.record_failure(order.secret, order.request, &error)]).min();
                }
            }
        }
        Ok(next.map_or(Next::Done, Next::After))
    }

    /// Returns the orders that are due now, and the time until the next one is due.
    fn due(&self, view: &View, settings: &Settings) -> (Vec<Order>, Option<Duration>) {
        let requested = self.context.requested_certificates.borrow().clone();
        let mut tries = self.tries.lock();
        if tries.settings != *settings {
            *tries = RetryState { settings: settings.clone(), ..RetryState::default() };
        }

        // While the clock was wrong, the CA's own certificate looked invalid.
        let clock_steps = clock::timeline().step_count();
        if std::mem::replace(&mut tries.clock_steps, clock_steps) != clock_steps {
            tries.failed.retain(|_, failed| matches!(failed.failure, Failure::Busy | Failure::RateLimited));
        }

        tries
            .failed
            .retain(|secret, failed| requested.get(secret).is_some_and(|(request, _)| *request == failed.request));
        let (now, mut orders, mut next) = (clock::now(), Vec::new(), None::<Duration>);
        for (secret, (request, _)) in &*requested {
            let record = view.get(&object::key(&SECRET, &secret.namespace, &secret.name));
            let known = record.map(|record| object::decode(record));
            let due =
                known.as_ref().map_or(Due::Now, |known| acme::due(known, &request.hosts, &settings.directory, now));
            let failed = tries.failed.get(secret).map(|failed| failed.next.saturating_duration_since(Instant::now()));
            let wait = match due {
                Due::Foreign => continue,
                Due::At(at) => Duration::try_from(at.duration_since(now)).unwrap_or_default(),
                Due::Now => failed.unwrap_or_default(),
            };
            match wait.is_zero() && orders.len() < PER_RUN {
                true => orders.push(Order { secret: secret.clone(), request: request.clone(), existing: known }),
                false => next = next.into_iter().chain([wait]).min(),
            }
        }
        (orders, next)
    }

    /// Obtains and stores one certificate. Returns the delay until it should be checked again.
    async fn obtain(
        &self,
        client: &Client,
        view: &View,
        settings: &Settings,
        account: &Account,
        order: Order,
    ) -> Duration {
        let Order { secret, request, existing: known } = order;
        let issued = async {
            request.problem().map_or(Ok(()), |fault| Err(IssueError::new(fault)))?;
            let excluded = self.context.gateway_evaluator.borrow().findings.excluded_nodes.clone();
            self_check::wait_for_nodes(view, &excluded, &request, account.key_thumbprint()).await?;
            let issued = order::order(account, &request.hosts).await?;
            write(client, settings, &secret, known, &issued).await?;
            self.check_not_due(settings, &secret, &request).await
        };
        match issued.await {
            Err(error) => self.record_failure(secret, request, &error),
            Ok(()) => {
                info!(namespace = secret.namespace, secret = secret.name, "ACME certificate issued");
                self.tries.lock().failed.remove(&secret);
                let message = format!("Secret {} has a certificate for {}", secret.name, format_hosts(&request));
                request
                    .requesters
                    .iter()
                    .for_each(|about| self.record_event(about, "Normal", "CertificateIssued", message.clone()));
                PERIOD
            }
        }
    }

    /// Fails if a new certificate is already due. Without a backoff, a wrong clock would use up the CA's rate limit.
    async fn check_not_due(
        &self,
        settings: &Settings,
        secret: &Name,
        request: &DesiredCertificate,
    ) -> Result<(), IssueError> {
        let view = self.context.view().await.map_err(|error| IssueError::new(error.to_string()))?;
        let Some(record) = view.get(&object::key(&SECRET, &secret.namespace, &secret.name)) else { return Ok(()) };

        if matches!(acme::due(&object::decode(record), &request.hosts, &settings.directory, clock::now()), Due::Now) {
            let node = &self.context.name;
            return Err(IssueError::new(format!("the new one is already due for renewal; check the clock of {node}")));
        }
        Ok(())
    }

    /// Records a warning Event on the requesting objects and returns the exponential backoff.
    fn record_failure(&self, secret: Name, request: DesiredCertificate, error: &IssueError) -> Duration {
        let previous = self.tries.lock().failed.remove(&secret);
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
        request
            .requesters
            .iter()
            .for_each(|about| self.record_event(about, "Warning", "CertificateFailed", message.clone()));

        let failed = FailedOrder { request, failure: error.failure, times: times + 1, next: Instant::now() + wait };
        self.tries.lock().failed.insert(secret, failed);
        wait
    }

    fn user(&self) -> User {
        User::service_account(NAMESPACE, USER, "")
    }

    fn record_event(&self, about: &Value, kind: &'static str, reason: &str, message: String) {
        let sink = || LeaderSink { context: self.context.clone(), user: self.user(), manager: MANAGER };
        let recorder = self.events.get_or_init(|| Recorder::counted(sink(), ""));
        let (involved, reason, at) = (events::involved(about), reason.to_owned(), clock::now());
        recorder.record(events::Event {
            involved,
            component: "acme-controller",
            kind,
            reason,
            action: "",
            message,
            at,
        });
    }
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
    known: Option<Value>,
    issued: &order::IssuedCertificate,
) -> Result<(), IssueError> {
    let data = json!({ "tls.crt": issued.certificate, "tls.key": issued.key });
    let written = match known {
        Some(mut known) => {
            known["metadata"]["annotations"][acme::DIRECTORY] = settings.directory.as_str().into();
            known["stringData"] = data;
            client.update(&SECRET, "", &known).await
        }
        None => {
            let metadata = json!({ "name": secret.name, "annotations": { acme::DIRECTORY: settings.directory } });
            let made = json!({ "metadata": metadata, "type": "kubernetes.io/tls", "stringData": data });
            client.create(&SECRET, &secret.namespace, &made).await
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
