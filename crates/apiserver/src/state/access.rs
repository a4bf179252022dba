//! The cluster's authentication, authorization and audit settings, which are Secrets in `kube-system` (ADR 106).
//!
//! A request looks them up in the local store, so every voter applies a change at the same revision, and none serves a
//! request before it has loaded them. Each revision is parsed once.

mod expiring;
mod files;
pub(crate) mod hardening;

use std::sync::Arc;

use api::field::Errors;
use api::kinds::secret::SECRET;
use api_json::Value;
use arc_swap::ArcSwap;
use store::{Freshness, Key, Revision};
use tracing::{error, info};

pub(crate) use self::expiring::Expiring;
use self::files::SecretFiles;
pub(crate) use self::files::{Audit, Authentication, Authorization, DashboardClient, IssuerKeys, Provider};
use self::hardening::{EventRate, Hardening};
use super::ServerState;
use crate::config::Config;
use crate::object;

/// The namespace of the Secrets.
pub(crate) const NAMESPACE: &str = "kube-system";

/// Settings that are stored in one Secret.
pub(crate) trait Settings: Sized {
    /// The Secret's name.
    const NAME: &'static str;

    /// Parses the Secret. The result is not used if an error is recorded in `files`.
    fn read(files: &SecretFiles<'_>, config: &Config) -> Self;

    /// Returns the settings that the hardened profile uses if the Secret does not exist.
    fn hardened() -> Option<Arc<Self>> {
        None
    }

    /// Parses and validates the Secret.
    fn parse(secret: &Value, config: &Config) -> Result<Self, Errors> {
        let files = SecretFiles::new(secret);
        let settings = Self::read(&files, config);
        files.finish().map(|()| settings)
    }
}

/// All access settings.
#[derive(Debug, Default)]
pub(crate) struct Access {
    pub(crate) authentication: Stored<Authentication>,
    pub(crate) authorization: Stored<Authorization>,
    pub(crate) audit: Stored<Audit>,
    pub(crate) event_rate: EventRate,
}

/// Returns whether a Secret in [`NAMESPACE`] holds access settings.
pub(crate) fn is_settings(name: &str) -> bool {
    [Authentication::NAME, Authorization::NAME, Audit::NAME, Hardening::NAME].contains(&name)
}

/// Returns the errors in a Secret that holds access settings.
pub(crate) fn validate(secret: &Value, config: &Config) -> Errors {
    match api::meta::name(secret) {
        Authentication::NAME => Authentication::parse(secret, config).err(),
        Authorization::NAME => Authorization::parse(secret, config).err(),
        Audit::NAME => Audit::parse(secret, config).err(),
        Hardening::NAME => Hardening::parse(secret, config).err(),
        _ => None,
    }
    .unwrap_or_default()
}

/// The parsed form of one Secret.
#[derive(Debug)]
pub(crate) struct Stored<T> {
    key: Key,
    loaded: ArcSwap<Loaded<T>>,
    /// Held while a new revision is parsed.
    loading: parking_lot::Mutex<()>,
}

#[derive(Debug)]
struct Loaded<T> {
    /// The revision of the view that it was read from.
    read_at: Revision,
    /// The Secret's revision, or `None` if it does not exist.
    modified: Option<Revision>,
    settings: Option<Arc<T>>,
}

impl<T: Settings> Default for Stored<T> {
    fn default() -> Self {
        Self {
            key: object::key(&SECRET, NAMESPACE, T::NAME),
            loaded: ArcSwap::from_pointee(Loaded { read_at: Revision(0), modified: None, settings: None }),
            loading: parking_lot::Mutex::default(),
        }
    }
}

impl<T: Settings> Stored<T> {
    /// Returns the current settings, or `None` if the Secret does not exist.
    pub(crate) async fn get(&self, shared: &ServerState) -> Option<Arc<T>> {
        if let Ok(view) = shared.storage.read(Freshness::Any).await {
            let record = view.get(&self.key);
            if record.is_none() && hardening::is_on(&view) {
                return T::hardened();
            }

            let modified = record.map(|record| record.modified);
            // A concurrent request may hold an older view.
            let is_stale = |loaded: &Loaded<T>| loaded.modified != modified && loaded.read_at < view.revision();
            if is_stale(&self.loaded.load()) {
                let _loading = self.loading.lock();
                // Check again, because another request may have loaded the settings while this one waited for the lock.
                if is_stale(&self.loaded.load()) {
                    let settings = record.and_then(|record| self.parse(&object::decode(record), &shared.config));
                    self.loaded.store(Arc::new(Loaded { read_at: view.revision(), modified, settings }));
                }
            }
        }

        self.loaded.load().settings.clone()
    }

    /// Parses the Secret. If it is invalid, logs that and returns the previous settings. Admission rejects invalid
    /// settings, so only a voter of an older release can have stored them.
    fn parse(&self, secret: &Value, config: &Config) -> Option<Arc<T>> {
        match T::parse(secret, config) {
            Ok(settings) => {
                info!(secret = T::NAME, "loaded access settings");
                Some(Arc::new(settings))
            }
            Err(errors) => {
                error!(secret = T::NAME, %errors, "ignoring invalid access settings; the previous ones stay in force");
                self.loaded.load().settings.clone()
            }
        }
    }
}
