//! Translates the Ingresses that Mesh serves, and tracks the objects that each depends on.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use acme::NAMESPACE;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::INGRESS_CLASS;
use api::kinds::network_policy::NETWORK_POLICY;
use api_json::Value;
use api_views::IngressClass;
use apiserver::object;
use ingress_core::classes::{self, ClassOwner};
use ingress_core::ingress::{self, ParsedIngress};
use ingress_core::settings::{SettingError, Settings};
use ingress_core::{Name, claims};
use store::View;
use tracing::warn;

/// The settings, and the dependencies of the served Ingresses.
#[derive(Debug, Default)]
pub(super) struct Ingresses {
    pub(super) settings: Settings,
    /// The storage keys that each Ingress looked up. `dependents` is the reverse index.
    dependencies: BTreeMap<Name, BTreeSet<String>>,
    dependents: BTreeSet<(String, Name)>,
}

/// Returns the key of the ConfigMap with the settings and shared hosts.
pub(crate) fn settings_key() -> store::Key {
    object::key(&CONFIG_MAP, NAMESPACE, claims::CONFIG_MAP)
}

/// Returns the settings with the cluster's classes, and each invalid key with the reason.
pub(crate) fn read_settings(view: &View) -> (Settings, Vec<(String, SettingError)>) {
    let (settings, errors) = Settings::read(&lookup(view, &settings_key()).unwrap_or_default());

    let prefix = object::prefix(&INGRESS_CLASS, "");
    let classes: Vec<IngressClass> = view.range(&prefix, None).map(|record| object::decode(record).into()).collect();
    (settings.with_classes(&classes), errors)
}

/// Returns the object with a storage key, or an array of NetworkPolicies or TLSOptions for their key prefix.
pub(crate) fn lookup(view: &View, key: &str) -> Option<Value> {
    let is_policies = key.ends_with('/') && key.starts_with(&*object::prefix(&NETWORK_POLICY, ""));
    if is_policies || tls_options_prefix(key) == Some(key) {
        return Some(view.range(key, None).map(|record| object::decode(record)).collect());
    }

    view.get(key).map(|record| object::decode(record))
}

/// Returns the prefix of all TLSOptions, if the key starts with it.
fn tls_options_prefix(key: &str) -> Option<&str> {
    let (_, rest) = key.split_once('/')?;
    key.strip_suffix(rest.strip_prefix("tlsoptions/")?)
}

impl Ingresses {
    /// Rereads the settings and IngressClasses. Returns whether every Ingress must be read again.
    pub(super) fn read_settings(&mut self, view: &View) -> bool {
        let (settings, errors) = read_settings(view);
        for (key, error) in errors {
            warn!(key, %error, "ignoring an invalid setting in ConfigMap kube-system/mesh-ingress");
        }

        let is_changed = self.settings != settings;
        self.settings = settings;
        is_changed
    }

    /// Returns the Ingresses that depend on an object.
    pub(super) fn dependents<'a>(&'a self, key: &'a str) -> impl Iterator<Item = Name> + 'a {
        tls_options_prefix(key).into_iter().chain([key]).flat_map(|key| {
            let from = self.dependents.range((key.to_owned(), Name::default())..);
            from.take_while(move |(dependency, _)| dependency == key).map(|(_, ingress)| ingress.clone())
        })
    }

    /// Returns an Ingress and its translation, or `None` if Mesh does not serve it.
    pub(super) fn read(&mut self, view: &View, name: &Name) -> Option<(Value, ParsedIngress)> {
        for key in self.dependencies.remove(name).unwrap_or_default() {
            self.dependents.remove(&(key, name.clone()));
        }

        let object = lookup(view, &object::key(&INGRESS, &name.namespace, &name.name));
        let object = object.filter(|object| self.settings.classes.serves(ingress::class(object)))?;

        let keys = RefCell::new(BTreeSet::new());
        let mut parsed = ingress::read_in(&object, &self.settings, &|key| {
            keys.borrow_mut().insert(key.to_owned());
            lookup(view, key)
        });
        self.dependents.extend(keys.borrow().iter().map(|key| (key.clone(), name.clone())));
        self.dependencies.insert(name.clone(), keys.into_inner());

        let class = ingress::class(&object);
        if self.settings.classes.owner(class) == Some(ClassOwner::Dedicated) {
            classes::dedicate(&mut parsed.source, class);
        }

        Some((object, parsed))
    }
}
