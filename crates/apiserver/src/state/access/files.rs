//! The files in each Secret of access settings, and the caches that last as long as one revision of it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use api::field::{Errors, Path};
use api::kinds::read::entries;
use api::kinds::secret;
use api_json::Value;
use auth::audit::Policy;
use auth::oidc::{Anonymous, AuthenticationConfig, Issuer, KeySet};
use auth::webhook::Connection;
use auth::webhook::authorization::AuthorizationConfig;
use auth::{AuthzResult, User};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Expiring, Settings};
use crate::config::Config;
use crate::credentials::secrets::FrontProxy;

const CONFIG: &str = "config.yaml";
const POLICY: &str = "policy.yaml";
const WEBHOOK: &str = "webhook.kubeconfig";
const CLIENT_ID: &str = "dashboard-client-id";

/// The keys of a Secret, read as files.
pub(crate) struct SecretFiles<'a> {
    secret: &'a Value,
    /// The keys that were looked up.
    known: RefCell<BTreeSet<String>>,
    errors: RefCell<Errors>,
}

impl<'a> SecretFiles<'a> {
    pub(super) fn new(secret: &'a Value) -> Self {
        Self { secret, known: RefCell::default(), errors: RefCell::default() }
    }

    /// Returns the content of a key, and records the key as expected.
    fn get(&self, name: &str) -> Option<Vec<u8>> {
        self.known.borrow_mut().insert(name.to_owned());
        secret::decoded(self.secret, name)
    }

    /// Records an error about a key. The file's content is left out of the error, because it can hold credentials.
    pub(super) fn error(&self, name: &str, why: impl Into<String>) {
        self.errors.borrow_mut().push(api::field::Kind::Invalid, &Path::new("data").key(name), None, why);
    }

    /// Parses the content of a key. Returns `None` if the key is absent, or if it is invalid, which is recorded as an
    /// error.
    fn parse<T>(&self, name: &str, parse: impl FnOnce(&[u8]) -> Result<T, String>) -> Option<T> {
        parse(&self.get(name)?).map_err(|why| self.error(name, why)).ok()
    }

    fn require(&self, name: &str) {
        if self.get(name).is_none() {
            self.errors.borrow_mut().required(&Path::new("data").key(name), "");
        }
    }

    pub(super) fn text(&self, name: &str) -> Option<String> {
        let text = self.parse(name, |bytes| api::encoding::decode(bytes).map(|text| text.trim().to_owned()));
        text.filter(|text| !text.is_empty())
    }

    fn webhook(&self) -> Option<Connection> {
        self.parse(WEBHOOK, |bytes| {
            let connection = Connection::parse(bytes, &|name| self.get(name))?;
            check_connection(&connection).map(|()| connection)
        })
    }

    /// Returns all errors. A key that nothing reads is one, because it is probably a misnamed file.
    pub(super) fn finish(self) -> Result<(), Errors> {
        let known = self.known.into_inner();
        let mut errors = self.errors.into_inner();

        let expected = known.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        for (name, _) in entries(self.secret, "/data").filter(|(name, _)| !known.contains(*name)) {
            errors.forbidden(&Path::new("data").key(name), format!("unknown key (expected {expected})"));
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }
}

fn check_connection(connection: &Connection) -> Result<(), String> {
    connection.url.parse::<http::Uri>().map_err(|error| format!("server: {error}"))?;
    http::HeaderValue::from_bytes(connection.authorization.as_bytes())
        .map_err(|_| "token: must be one line of text")?;
    FrontProxy::from_pem(&connection.certificate, &connection.key).map(drop)
}

/// The Secret `mesh-authentication`.
#[derive(Debug)]
pub(crate) struct Authentication {
    pub(crate) providers: Vec<Arc<Provider>>,
    pub(crate) anonymous: Anonymous,
    /// The token webhook.
    pub(crate) webhook: Option<Connection>,
    /// The token webhook's recent responses: the user and audiences, or the reason for the rejection.
    pub(crate) reviews: Expiring<Result<(User, Vec<String>), String>>,
    pub(crate) dashboard: Option<DashboardClient>,
}

/// An OpenID Connect provider.
#[derive(Debug)]
pub(crate) struct Provider {
    pub(crate) issuer: Issuer,
    /// The result of the last successful fetch.
    pub(crate) keys: Mutex<Option<Arc<IssuerKeys>>>,
    /// When the last fetch ended, and its error. Locked during a fetch.
    pub(crate) last_fetch: tokio::sync::Mutex<Option<(Instant, Option<String>)>>,
    /// The users of recently verified tokens.
    pub(crate) users: Expiring<User>,
}

/// What a provider publishes.
#[derive(Debug)]
pub(crate) struct IssuerKeys {
    /// The discovery document.
    pub(crate) metadata: Value,
    pub(crate) keys: KeySet,
    pub(crate) fetched: Instant,
}

/// The OAuth client with which the dashboard signs users in.
pub(crate) struct DashboardClient {
    pub(crate) provider: Arc<Provider>,
    pub(crate) id: String,
    pub(crate) secret: Option<String>,
    pub(crate) scopes: String,
}

impl std::fmt::Debug for DashboardClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("DashboardClient").field(&self.id).finish()
    }
}

impl Settings for Authentication {
    const NAME: &'static str = "mesh-authentication";

    fn read(files: &SecretFiles<'_>, config: &Config) -> Self {
        let parsed = files.parse(CONFIG, |bytes| AuthenticationConfig::parse(bytes, &config.service_account_issuer));
        let AuthenticationConfig { issuers, anonymous } = parsed.unwrap_or_default();
        let provider = |issuer| {
            Provider { issuer, keys: Mutex::default(), last_fetch: None.into(), users: Expiring::default() }.into()
        };
        let providers: Vec<Arc<Provider>> = issuers.into_iter().map(provider).collect();

        let secret = files.text("dashboard-client-secret");
        let scopes = files.text("dashboard-scopes");
        let dashboard = files.text(CLIENT_ID).and_then(|id| {
            let Some(provider) = providers.iter().find(|provider| provider.issuer.audiences.contains(&id)) else {
                files.error(CLIENT_ID, format!("must be one of the audiences of an issuer in {CONFIG}"));
                return None;
            };
            let scopes = scopes.unwrap_or_else(|| "openid email profile".to_owned());
            Some(DashboardClient { provider: provider.clone(), id, secret, scopes })
        });

        Self { providers, anonymous, webhook: files.webhook(), reviews: Expiring::default(), dashboard }
    }
}

/// The Secret `mesh-authorization`.
#[derive(Debug)]
pub(crate) struct Authorization {
    pub(crate) config: AuthorizationConfig,
    /// Recent decisions, by the webhook's position and the review.
    pub(crate) decisions: Expiring<AuthzResult>,
}

impl Settings for Authorization {
    const NAME: &'static str = "mesh-authorization";

    fn read(files: &SecretFiles<'_>, _: &Config) -> Self {
        files.require(CONFIG);
        let config = files.parse(CONFIG, |bytes| {
            let config = AuthorizationConfig::parse(bytes, &|name| files.get(name))?;
            for webhook in &config.webhooks {
                check_connection(&webhook.connection).map_err(|why| format!("webhook {:?}: {why}", webhook.name))?;
            }
            Ok(config)
        });
        Self { config: config.unwrap_or_default(), decisions: Expiring::default() }
    }
}

/// The Secret `mesh-audit`.
#[derive(Debug)]
pub(crate) struct Audit {
    pub(crate) policy: Policy,
    pub(crate) webhook: Option<Connection>,
}

impl Settings for Audit {
    const NAME: &'static str = "mesh-audit";

    fn hardened() -> Option<Arc<Self>> {
        Some(super::hardening::AUDIT.clone())
    }

    fn read(files: &SecretFiles<'_>, _: &Config) -> Self {
        files.require(POLICY);
        Self { policy: files.parse(POLICY, Policy::parse).unwrap_or_default(), webhook: files.webhook() }
    }
}
