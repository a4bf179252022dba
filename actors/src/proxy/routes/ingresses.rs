//! Translates the Ingresses that Mesh serves, and tracks the objects that each depends on.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::INGRESS_CLASS;
use api_json::Value;
use apiserver::object;
use ingress_routes::ingress::{self, ParsedIngress};
use ingress_routes::settings::Settings;
use ingress_routes::{Name, claims};
use store::View;
use tracing::warn;

use crate::controllers::acme::NAMESPACE;

/// The settings, and the dependencies of the served Ingresses.
#[derive(Debug, Default)]
pub(super) struct Ingresses {
    pub(super) settings: Settings,
    classes: BTreeSet<String>,
    /// The storage keys that each Ingress looked up. `dependents` is the reverse index.
    dependencies: BTreeMap<Name, BTreeSet<String>>,
    dependents: BTreeSet<(String, Name)>,
}

/// Returns the key of the ConfigMap with the settings and shared hosts.
pub(crate) fn settings_key() -> store::Key {
    object::key(&CONFIG_MAP, NAMESPACE, claims::CONFIG_MAP)
}

/// Returns the settings, their errors, and the classes that Mesh serves.
pub(crate) fn read_settings(view: &View) -> (Settings, Vec<(String, String)>, BTreeSet<String>) {
    let (settings, errors) = Settings::read(&lookup(view, &settings_key()).unwrap_or_default());
    let prefix = object::prefix(&INGRESS_CLASS, "");
    let classes: Vec<Value> = view.range(&prefix, None).map(|record| object::decode(record)).collect();
    let served = settings.served_classes(&classes);
    (settings, errors, served)
}

/// Returns the object with a storage key.
pub(crate) fn lookup(view: &View, key: &str) -> Option<Value> {
    view.get(key).map(|record| object::decode(record))
}

impl Ingresses {
    /// Rereads the settings and IngressClasses. Returns whether every Ingress must be read again.
    pub(super) fn read_settings(&mut self, view: &View) -> bool {
        let (settings, errors, classes) = read_settings(view);
        for (key, error) in errors {
            warn!(key, error, "ignoring an invalid setting in ConfigMap kube-system/mesh-ingress");
        }
        let is_changed = (&self.settings, &self.classes) != (&settings, &classes);
        (self.settings, self.classes) = (settings, classes);
        is_changed
    }

    /// Returns the Ingresses that depend on an object.
    pub(super) fn dependents<'a>(&'a self, key: &'a str) -> impl Iterator<Item = Name> + 'a {
        let from = self.dependents.range((key.to_owned(), Name::default())..);
        from.take_while(move |(own, _)| own == key).map(|(_, ingress)| ingress.clone())
    }

    /// Returns an Ingress and its translation, or `None` if Mesh does not serve it.
    pub(super) fn read(&mut self, view: &View, name: &Name) -> Option<(Value, ParsedIngress)> {
        for key in self.dependencies.remove(name).unwrap_or_default() {
            self.dependents.remove(&(key, name.clone()));
        }
        let object = lookup(view, &object::key(&INGRESS, &name.namespace, &name.name));
        let object = object.filter(|object| self.classes.contains(ingress::class(object)))?;
        let keys = RefCell::new(BTreeSet::new());
        let parsed = ingress::read_in(&object, &self.settings, &|key| {
            keys.borrow_mut().insert(key.to_owned());
            lookup(view, key)
        });
        self.dependents.extend(keys.borrow().iter().map(|key| (key.clone(), name.clone())));
        self.dependencies.insert(name.clone(), keys.into_inner());
        Some((object, parsed))
    }
}
