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
use api::kinds::storage_class::STORAGE_CLASS;
use api::meta;
use api_json::Value;
use api_views::{Ingress, IngressClass};
use apiserver::object;
use ingress_routes::ingress;
use ingress_routes::settings::Settings;
use store::View;

use crate::proxy::routes::custom_dns::{self, CustomDns};
use crate::proxy::routes::ingresses;

/// The [`apiserver::state::Linter`]. An invalid value that was already stored gets only a warning, so that the object
/// can still be updated.
pub fn lint(view: &View, kind: &Kind, new: &Value, old: Option<&Value>, errors: &mut Errors) -> Vec<String> {
    if std::ptr::eq(kind, &INGRESS) {
        return lint_ingress(view, new, old, errors);
    }
    if std::ptr::eq(kind, &INGRESS_CLASS) {
        ingress_classes::check_class(IngressClass::of(new), old, errors);
    }
    if let Some(warning) = ingress_classes::route_warning(view, kind) {
        return vec![warning];
    }
    if std::ptr::eq(kind, &STORAGE_CLASS) || std::ptr::eq(kind, &PERSISTENT_VOLUME_CLAIM) {
        return volumes::policy(std::ptr::eq(kind, &STORAGE_CLASS), new, old, errors);
    }
    if std::ptr::eq(kind, &SECRET) {
        return volumes::settings(new, old, errors);
    }
    if !std::ptr::eq(kind, &CONFIG_MAP) || old.is_some_and(|old| old["data"] == new["data"]) {
        return Vec::new();
    }
    let key = object::key(kind, meta::namespace(new), meta::name(new));
    let mut reject =
        |key: &str, why: String| errors.push(api::field::Kind::Invalid, &Path::new("data").key(key), None, why);
    if key == ingresses::settings_key() {
        let (settings, invalid) = Settings::read(new);
        invalid.into_iter().for_each(|(key, why)| reject(&key, why));
        return Vec::from_iter(ingress_classes::adoption_warning(&settings));
    } else if key == custom_dns::key() {
        match dns::Custom::parse(&CustomDns::of(new).corefiles) {
            Ok((_, warnings)) => return warnings,
            Err((key, why)) => reject(&key, why),
        }
    } else if key == object::key(kind, "kube-system", "coredns") {
        return vec![
            "Mesh's DNS server does not read this ConfigMap; put your changes in kube-system/coredns-custom".into(),
        ];
    }
    Vec::new()
}

fn lint_ingress(view: &View, new: &Value, old: Option<&Value>, errors: &mut Errors) -> Vec<String> {
    let (settings, _) = ingresses::read_settings(view);
    if !settings.classes.serves(ingress::class(new)) {
        return Vec::from_iter(settings.classes.missing_controller(Ingress::of(new)));
    }

    let mut report = ingress::read_in(new, &settings, &|key| ingresses::lookup(view, key)).report;
    report.problems.retain(|problem| {
        let value = meta::annotation(new, &problem.annotation);
        let is_rejected =
            problem.is_invalid && old.is_none_or(|old| meta::annotation(old, &problem.annotation) != value);
        if is_rejected {
            let (metadata, value) = (Path::new("metadata"), value.unwrap_or_default());
            errors.invalid(&metadata.child("annotations").key(&problem.annotation), value, &problem.why);
        }
        !is_rejected
    });
    report.messages().into_iter().map(|(_, message)| message).collect()
}
