//! Gets certificates from an authority (RFC 8555) for the Ingresses and Gateways that ask for them, once an operator has agreed to it.
//! Runs on the leader; every node answers the authority. Decided by [`routing::acme`]; run here. Main type: [`Acme`].
//!
//! What failed waits in this process' memory: a new leader tries at once, which the authorities' limits have room for.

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

/// Where settings and account are.
pub(crate) const NAMESPACE: &str = "kube-system";

/// As whom; `auth::bootstrap` has its role.
const USER: &str = "acme-controller";

/// Field manager, as that of the controllers.
const MANAGER: &str = "kube-controller-manager";

/// How often all is looked at although nothing changed.
const PERIOD: Duration = Duration::from_secs(600);

/// Certificates asked for at once, and in one run.
const AT_ONCE: usize = 4;
const PER_RUN: usize = 16;

/// Wait after a first failure; doubled with each. Let's Encrypt lets five an hour fail for one host.
const PAUSE: Duration = Duration::from_secs(15 * 60);

/// Where the authority was not reached, which nobody counts.
const PAUSE_UNHEARD: Duration = Duration::from_secs(60);

/// Where it says that it was asked too often.
const PAUSE_LIMITED: Duration = Duration::from_secs(3600);

/// Longest wait.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// How the host treats [`Acme`]. Each order ends in time by itself.
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "acme", deadline: Duration::from_secs(20 * 60), resync: Some((PERIOD, vec![()])) }
}

/// The settings' place.
pub(crate) fn scope() -> Scope {
    Scope { prefix: object::key(&CONFIG_MAP, NAMESPACE, NAME), index: None }
}

/// Why there is no certificate.
#[derive(Debug, thiserror::Error)]
#[error("{words}")]
struct Trouble {
    words: String,
    /// How long to wait after the first such.
    pause: Duration,
}

impl Trouble {
    fn new(words: impl Into<String>) -> Self {
        Self { words: words.into(), pause: PAUSE }
    }
}

/// See the file's head.
pub(crate) struct Acme {
    context: Arc<Context>,
    tries: Mutex<Tries>,
    /// Begun with the first run.
    events: OnceLock<Recorder>,
}

/// What failed, for as long as it is asked for likewise.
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

/// A certificate that is to be had.
struct Order {
    secret: Name,
    wish: Wish,
    /// The Secret as it is, where it is there.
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

    /// What is to be had now, and how long until there is more.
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

    /// Has one; tells how long until it is to be looked at again.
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
                info!(namespace = secret.namespace, secret = secret.name, "an authority gave a certificate");
                self.tries.lock().failed.remove(&secret);
                let words = format!("Secret {} has a certificate for {}", secret.name, listed(&wish));
                wish.about.iter().for_each(|about| self.tell(about, "Normal", "CertificateIssued", words.clone()));
                PERIOD
            }
        }
    }

    /// Tells whoever asked, and waits ever longer.
    fn failed(&self, secret: Name, wish: Wish, trouble: &Trouble) -> Duration {
        let times = self.tries.lock().failed.get(&secret).map_or(0, |failed| failed.times);
        let wait = trouble.pause.saturating_mul(2_u32.saturating_pow(times)).min(PAUSE_MAX);
        warn!(error = %trouble, namespace = secret.namespace, secret = secret.name, "no certificate, next try in {wait:?}");
        let minutes = wait.as_secs().div_ceil(60);
        let words = format!(
            "no certificate for {}: {trouble}. Next try in {minutes} min, or once the annotation {} was taken off and put on again",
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

/// Hosts as a message has them.
fn listed(wish: &Wish) -> String {
    wish.hosts.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Puts a certificate into its Secret, unless somebody else has changed or made that meanwhile.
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
    written.map(drop).map_err(|error| Trouble::new(format!("Secret {} was not written: {error}", secret.name)))
}

impl Work for Acme {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.look())
    }
}
