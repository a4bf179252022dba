//! Obtains ACME certificates (RFC 8555) for the Ingresses and Gateways that request them, once an operator has enabled
//! it.
//!
//! Runs on the leader; every node serves the HTTP-01 challenges. `routing::acme` decides which certificates are due.
//!
//! Retry backoff is kept in memory only. A new leader retries immediately, which stays within the CAs' rate limits.

mod account;
mod order;
mod reach;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::kinds::{config_map::CONFIG_MAP, secret::SECRET};
use apiserver::{Client, object};
use auth::User;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use instant_acme::Account;
use node_api::events::{self, Recorder};
use parking_lot::Mutex;
use routing::Name;
use routing::acme::settings::{NAME, Settings};
use routing::acme::{self, Due, Wish};
use serde_json::{Value, json};
use store::{Scope, View};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::context::Context;
use crate::context::events::Leader;
use supervisor::{Error, Next, Rules, Work};

pub(crate) use account::ACCOUNT;

/// Namespace of the ACME settings and the account Secret.
pub(crate) const NAMESPACE: &str = "kube-system";

/// The service account of this controller. `auth::bootstrap` defines its role.
const USER: &str = "acme-controller";

/// Field manager, the same as for the other controllers.
const MANAGER: &str = "kube-controller-manager";

/// Resync interval.
const PERIOD: Duration = Duration::from_secs(600);

/// Maximum concurrent orders. `PER_RUN` is the maximum per reconciliation.
const AT_ONCE: usize = 4;
const PER_RUN: usize = 16;

/// Initial backoff, doubled after each failure. Let's Encrypt allows five failures per host and hour.
const PAUSE: Duration = Duration::from_secs(15 * 60);

/// Initial backoff if the CA was not reached, which does not count against its rate limits.
const PAUSE_UNHEARD: Duration = Duration::from_secs(60);

/// Initial backoff after a rate limit error.
const PAUSE_LIMITED: Duration = Duration::from_secs(3600);

/// Maximum backoff.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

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
#[error("{words}")]
struct Trouble {
    words: String,
    /// Backoff after the first failure of this kind.
    pause: Duration,
}

impl Trouble {
    fn new(words: impl Into<String>) -> Self {
        Self { words: words.into(), pause: PAUSE }
    }
}

/// The ACME certificate controller.
pub(crate) struct Acme {
    context: Arc<Context>,
    tries: Mutex<Tries>,
    /// Created on first use.
    events: OnceLock<Recorder>,
}

/// Failed orders, remembered until the request or the settings change.
#[derive(Default)]
struct Tries {
    settings: Settings,
    failed: BTreeMap<Name, Failed>,
}

struct Failed {
    wish: Wish,
    times: u32,
    next: Instant,
}

/// A certificate to order.
struct Order {
    secret: Name,
    wish: Wish,
    /// The current Secret, if it exists.
    known: Option<Value>,
}

impl Acme {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, tries: Mutex::default(), events: OnceLock::new() }
    }

    async fn look(&self) -> Result<Next, Error> {
        let Some(term) = self.context.leading() else {
            *self.tries.lock() = Tries::default();
            return Ok(Next::Done);
        };
        let Some(serving) = self.context.api.borrow().clone() else { return Ok(Next::Done) };
        let view = self.context.view().await?;
        let config = view.get(&scope().prefix).map(|record| object::decode(record));
        let settings = Settings::read(config.as_ref());
        for (config, words) in config.iter().flat_map(|config| settings.wrong.iter().map(move |words| (config, words)))
        {
            self.tell(config, "Warning", "InvalidSetting", words.clone());
        }
        if !settings.enabled {
            return Ok(Next::Done);
        }
        let (orders, mut next) = self.due(&view, &settings);
        if orders.is_empty() {
            return Ok(next.map_or(Next::Done, Next::After));
        }
        let client = serving.server.client().of(self.user(), MANAGER).fenced(term);
        match account::ready(&client, &view, &settings).await {
            Ok(account) => {
                let had = orders.into_iter().map(|order| self.have(&client, &view, &settings, &account, order));
                let waits: Vec<Duration> = stream::iter(had).buffer_unordered(AT_ONCE).collect().await;
                next = waits.into_iter().chain(next).min();
            }
            Err(trouble) => {
                for order in orders {
                    next = next.into_iter().chain([self.failed(order.secret, order.wish, &trouble)]).min();
                }
            }
        }
        Ok(next.map_or(Next::Done, Next::After))
    }

    /// Returns the orders that are due now, and the time until the next one is due.
    fn due(&self, view: &View, settings: &Settings) -> (Vec<Order>, Option<Duration>) {
        let wanted = self.context.wanted.borrow().clone();
        let mut tries = self.tries.lock();
        if tries.settings != *settings {
            *tries = Tries { settings: settings.clone(), failed: BTreeMap::new() };
        }
        tries.failed.retain(|secret, failed| wanted.get(secret).is_some_and(|(wish, _)| *wish == failed.wish));
        let (now, mut orders, mut next) = (clock::now(), Vec::new(), None::<Duration>);
        for (secret, (wish, _)) in &*wanted {
            let record = view.get(&object::key(&SECRET, &secret.namespace, &secret.name));
            let known = record.map(|record| object::decode(record));
            let due = known.as_ref().map_or(Due::Now, |known| acme::due(known, &wish.hosts, &settings.directory, now));
            let failed = tries.failed.get(secret).map(|failed| failed.next.saturating_duration_since(Instant::now()));
            let wait = match due {
                Due::Foreign => continue,
                Due::At(at) => Duration::try_from(at.duration_since(now)).unwrap_or_default(),
                Due::Now => failed.unwrap_or_default(),
            };
            match wait.is_zero() && orders.len() < PER_RUN {
                true => orders.push(Order { secret: secret.clone(), wish: wish.clone(), known }),
                false => next = next.into_iter().chain([wait]).min(),
            }
        }
        (orders, next)
    }

    /// Obtains and stores one certificate. Returns the delay until it should be checked again.
    async fn have(
        &self,
        client: &Client,
        view: &View,
        settings: &Settings,
        account: &Account,
        order: Order,
    ) -> Duration {
        let Order { secret, wish, known } = order;
        let had = async {
            wish.fault().map_or(Ok(()), |fault| Err(Trouble::new(fault)))?;
            let excluded = self.context.judge.borrow().findings.excluded_nodes.clone();
            reach::answered(view, &excluded, &wish, account.key_thumbprint()).await?;
            let had = order::order(account, &wish.hosts).await?;
            write(client, settings, &secret, known, &had).await
        };
        match had.await {
            Err(trouble) => self.failed(secret, wish, &trouble),
            Ok(()) => {
                info!(namespace = secret.namespace, secret = secret.name, "ACME certificate issued");
                self.tries.lock().failed.remove(&secret);
                let words = format!("Secret {} has a certificate for {}", secret.name, listed(&wish));
                wish.about.iter().for_each(|about| self.tell(about, "Normal", "CertificateIssued", words.clone()));
                PERIOD
            }
        }
    }

    /// Records a warning Event on the requesting objects and returns the exponential backoff.
    fn failed(&self, secret: Name, wish: Wish, trouble: &Trouble) -> Duration {
        let times = self.tries.lock().failed.get(&secret).map_or(0, |failed| failed.times);
        let wait = trouble.pause.saturating_mul(2_u32.saturating_pow(times)).min(PAUSE_MAX);
        warn!(error = %trouble, namespace = secret.namespace, secret = secret.name, "failed to obtain a certificate; retrying in {wait:?}");
        let minutes = wait.as_secs().div_ceil(60);
        let words = format!(
            "no certificate for {}: {trouble}. Retrying in {minutes} min; to retry now, remove and re-add the \
             annotation {}",
            listed(&wish),
            acme::ANNOTATION
        );
        wish.about.iter().for_each(|about| self.tell(about, "Warning", "CertificateFailed", words.clone()));
        self.tries.lock().failed.insert(secret, Failed { wish, times: times + 1, next: Instant::now() + wait });
        wait
    }

    fn user(&self) -> User {
        User::service_account(NAMESPACE, USER, "")
    }

    fn tell(&self, about: &Value, kind: &'static str, reason: &str, message: String) {
        let sink = || Leader { context: self.context.clone(), user: self.user(), manager: MANAGER };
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
fn listed(wish: &Wish) -> String {
    wish.hosts.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Writes a certificate to its Secret. Fails if the Secret was created or changed concurrently.
async fn write(
    client: &Client,
    settings: &Settings,
    secret: &Name,
    known: Option<Value>,
    had: &order::Had,
) -> Result<(), Trouble> {
    let data = json!({ "tls.crt": had.certificate, "tls.key": had.key });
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
    written.map(drop).map_err(|error| Trouble::new(format!("failed to write Secret {}: {error}", secret.name)))
}

impl Work for Acme {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.look())
    }
}
