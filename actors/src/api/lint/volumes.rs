//! Checks the settings of backups and local volumes.

use api::field::{Errors, Path};
use api::kinds::Kind;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::storage_class::{LOCAL, STORAGE_CLASS};
use api::meta;
use api_json::Value;
use api_views::{PersistentVolume, PersistentVolumeClaim, Secret, StorageClass};
use apiserver::object;
use store::View;
use volume_core::policy::{PREFIX, Policy, parameters};
use volume_core::settings::{NAME, NAMESPACE, Settings};
use volume_manager::requests::ignored_request;

/// Checks a claim, and returns warnings.
pub(super) fn check_claim(
    view: &View,
    new: &PersistentVolumeClaim,
    old: Option<&PersistentVolumeClaim>,
    errors: &mut Errors,
) -> Vec<String> {
    check_annotations(new.as_value(), old.map(PersistentVolumeClaim::as_value), false, errors);

    let own_settings = parameters(new.as_value());
    if old.is_some_and(|old| parameters(old.as_value()) == own_settings) {
        return Vec::new();
    }

    let get = |kind: &Kind, name: &str| view.get(&object::key(kind, "", name)).map(|record| object::decode(record));
    let class = get(&STORAGE_CLASS, new.spec().storage_class_name());
    let is_unmanaged = match get(&PERSISTENT_VOLUME, new.spec().volume_name()) {
        Some(volume) => PersistentVolume::of(&volume).spec().csi().driver() != LOCAL,
        // A missing class may still be created with Mesh's provisioner.
        None => class.as_ref().is_some_and(|class| StorageClass::of(class).provisioner() != LOCAL),
    };
    if !is_unmanaged {
        return Vec::new();
    }

    let mut settings = class.as_ref().map(parameters).unwrap_or_default();
    settings.extend(own_settings);
    Vec::from_iter(ignored_request(&settings))
}

/// Checks a StorageClass, and returns warnings.
pub(super) fn check_class(new: &StorageClass, old: Option<&StorageClass>, errors: &mut Errors) -> Vec<String> {
    let mut policy = check_annotations(new.as_value(), old.map(StorageClass::as_value), true, errors);

    if new.provisioner() != LOCAL {
        return Vec::from_iter(ignored_request(&parameters(new.as_value())));
    }

    // An update cannot change the parameters.
    if old.is_some() {
        return Vec::new();
    }

    let mut warnings = Vec::new();
    for (key, value) in new.parameters() {
        let key = key.as_str();
        let Some(value) = value.as_str() else { continue };

        if let Err(why) = policy.set(key, value, true) {
            errors.invalid(&Path::new("parameters").key(key), value, why.to_string());
        } else if !key.starts_with(PREFIX) {
            warnings.push(format!(
                "parameter {key:?} has no effect; the parameters of this provisioner start with {PREFIX}"
            ));
        }
    }
    warnings
}

/// Returns the policy that the new annotations set. A value that is already stored is left alone, so that the object
/// can be updated.
fn check_annotations(new: &Value, old: Option<&Value>, is_class: bool, errors: &mut Errors) -> Policy {
    let mut policy = Policy::default();
    for (key, value) in meta::annotations(new) {
        if old.is_some_and(|old| meta::annotation(old, key) == Some(value)) {
            continue;
        }

        if let Err(why) = policy.set(key, value, is_class) {
            errors.invalid(&Path::new("metadata").child("annotations").key(key), value, why.to_string());
        }
    }
    policy
}

/// Checks a Secret, if it has the backup settings. The values are not repeated, because some are credentials.
pub(super) fn check_secret(new: &Secret, old: Option<&Secret>, errors: &mut Errors) {
    let has_settings = new.metadata().namespace() == NAMESPACE && new.metadata().name() == NAME;
    if !has_settings || old.is_some_and(|old| old.data() == new.data()) {
        return;
    }

    let (_, invalid) = Settings::of_secret(new.as_value());
    for (key, why) in invalid {
        errors.push(api::field::Kind::Invalid, &Path::new("data").key(&key), None, why.to_string());
    }
}
