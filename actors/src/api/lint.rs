//! Checks an object, when it is written, for settings that Mesh's own components cannot honour.

pub(crate) mod ingress_classes;
mod volumes;

use api::field::{Errors, Path};
use api::kinds::Kind;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::INGRESS_CLASS;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::secret::SECRET;
use api::kinds::service::SERVICE;
use api::kinds::storage_class::STORAGE_CLASS;
use api::kinds::webhook_configuration::VALIDATING;
use api::meta;
use api_json::Value;
use api_views::{ConfigMap, Ingress, IngressClass, PersistentVolumeClaim, Secret, Service, StorageClass};
use apiserver::object;
use controllers::api_address::settings::ApiSettings;
use controllers::{api_address, load_balancer};
use dataplane::objects::custom_dns::{self, CustomDns};
use ingress_core::ingress;
use ingress_core::settings::Settings;
use store::View;

use crate::proxy::routes::ingresses;

/// The [`apiserver::state::Linter`]: adds invalid values to `errors`, and returns warnings. An invalid value that was
/// already stored gets only a warning, so that the object can still be updated.
pub fn lint(view: &View, kind: &Kind, new: &Value, old: Option<&Value>, errors: &mut Errors) -> Vec<String> {
    let is = |other: &Kind| kind.is(other);

    if is(&INGRESS) {
        return lint_ingress(view, Ingress::of(new), old.map(Ingress::of), errors);
    }
    if is(&STORAGE_CLASS) {
        return volumes::check_class(StorageClass::of(new), old.map(StorageClass::of), errors);
    }
    if is(&SERVICE) {
        return lint_service(view, Service::of(new), old.map(Service::of));
    }
    if is(&CONFIG_MAP) {
        return lint_config_map(ConfigMap::of(new), old.map(ConfigMap::of), errors);
    }

    if is(&INGRESS_CLASS) {
        ingress_classes::check_class(IngressClass::of(new), old.map(IngressClass::of), errors);
    } else if is(&PERSISTENT_VOLUME_CLAIM) {
        return volumes::check_claim(view, PersistentVolumeClaim::of(new), old.map(PersistentVolumeClaim::of), errors);
    } else if is(&SECRET) {
        volumes::check_secret(Secret::of(new), old.map(Secret::of), errors);
    }

    Vec::from_iter(ingress_classes::route_warning(view, kind))
}

/// Returns warnings about settings that were written for another load balancer.
fn lint_service(view: &View, new: &Service, old: Option<&Service>) -> Vec<String> {
    // With MetalLB installed, its annotations and its class do what their author expects.
    if view.get(&object::key(&VALIDATING, "", load_balancer::metallb::WEBHOOKS)).is_some() {
        return Vec::new();
    }

    let key = object::key(&CONFIG_MAP, "kube-system", load_balancer::settings::NAME);
    let config = view.get(&key).map(|record| object::decode(record));

    load_balancer::annotations::warnings(new, old, &load_balancer::settings::Settings::read(config.as_ref()))
}

/// Checks the ConfigMaps that configure Mesh, if their data has changed. Returns warnings.
fn lint_config_map(new: &ConfigMap, old: Option<&ConfigMap>, errors: &mut Errors) -> Vec<String> {
    if old.is_some_and(|old| old.data() == new.data()) {
        return Vec::new();
    }

    let store_key = object::key(&CONFIG_MAP, new.metadata().namespace(), new.metadata().name());
    let mut reject =
        |key: &str, why: String| errors.push(api::field::Kind::Invalid, &Path::new("data").key(key), None, why);

    if store_key == ingresses::settings_key() {
        let (settings, invalid) = Settings::read(new.as_value());
        for (key, why) in invalid {
            reject(&key, why.to_string());
        }
        return Vec::from_iter(ingress_classes::adoption_warning(&settings));
    }

    if store_key == custom_dns::key() {
        match dns::Custom::parse(&CustomDns::of(new).corefiles) {
            Ok((_, warnings)) => return warnings,
            Err((key, why)) => reject(&key, why),
        }
    }

    // An invalid address would withdraw the one that the user needs to correct the mistake.
    if store_key == object::key(&CONFIG_MAP, api_address::NAMESPACE, api_address::NAME) {
        let stored = old.map(ApiSettings::read).unwrap_or_default().errors;
        for message in ApiSettings::read(new).errors.into_iter().filter(|message| !stored.contains(message)) {
            errors.push(api::field::Kind::Invalid, &Path::new("data"), None, message);
        }
    }

    if store_key == object::key(&CONFIG_MAP, "kube-system", "kubevip") {
        let name = load_balancer::settings::NAME;
        return vec![format!("Mesh's load balancer does not read this ConfigMap; put its pools in kube-system/{name}")];
    }

    if store_key == object::key(&CONFIG_MAP, "kube-system", "coredns") {
        return vec![
            "Mesh's DNS server does not read this ConfigMap; put your changes in kube-system/coredns-custom".into(),
        ];
    }
    Vec::new()
}

/// Rejects the invalid annotations that this write adds or changes, and returns all other problems as warnings.
fn lint_ingress(view: &View, new: &Ingress, old: Option<&Ingress>, errors: &mut Errors) -> Vec<String> {
    let (settings, _) = ingresses::read_settings(view);
    if !settings.classes.serves(ingress::class(new.as_value())) {
        return Vec::from_iter(settings.classes.missing_controller(new));
    }

    let mut report = ingress::read_in(new.as_value(), &settings, &|key| ingresses::lookup(view, key)).report;
    for problem in std::mem::take(&mut report.problems) {
        let value = meta::annotation(new.as_value(), &problem.annotation);
        let is_new = old.is_none_or(|old| meta::annotation(old.as_value(), &problem.annotation) != value);

        if problem.is_invalid && is_new {
            let metadata = Path::new("metadata");
            errors.invalid(
                &metadata.child("annotations").key(&problem.annotation),
                value.unwrap_or_default(),
                &problem.why,
            );
        } else {
            report.problems.push(problem);
        }
    }

    report.messages().into_iter().map(|(_, message)| message).collect()
}
