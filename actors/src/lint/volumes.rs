//! Checks the settings of backups and local volumes.

use api::field::{Errors, Path};
use api::kinds::read::{entries, text};
use api::kinds::storage_class::LOCAL;
use api::meta;
use api_json::Value;
use volume_plan::policy::{PREFIX, Policy};
use volume_plan::settings::{NAME, NAMESPACE, Settings};

/// Checks a StorageClass or a claim. A value that is already stored is left alone, so that the object can be updated.
pub(super) fn policy(is_class: bool, new: &Value, old: Option<&Value>, errors: &mut Errors) -> Vec<String> {
    let (metadata, mut policy) = (Path::new("metadata"), Policy::default());
    for (key, value) in
        meta::annotations(new).filter(|(key, value)| old.is_none_or(|old| meta::annotation(old, key) != Some(value)))
    {
        if let Err(why) = policy.set(key, value, is_class) {
            errors.invalid(&metadata.child("annotations").key(key), value, why);
        }
    }
    if !is_class || old.is_some() || text(new, "/provisioner") != LOCAL {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    for (key, value) in entries(new, "/parameters").filter_map(|(key, value)| Some((key, value.as_str()?))) {
        if let Err(why) = policy.set(key, value, true) {
            errors.invalid(&Path::new("parameters").key(key), value, why);
        } else if !key.starts_with(PREFIX) {
            warnings.push(format!(
                "parameter {key:?} has no effect; the parameters of this provisioner start with {PREFIX}"
            ));
        }
    }
    warnings
}

/// Checks a Secret, if it has the backup settings. The values are not repeated, because some are credentials.
pub(super) fn settings(new: &Value, old: Option<&Value>, errors: &mut Errors) -> Vec<String> {
    if (meta::namespace(new), meta::name(new)) == (NAMESPACE, NAME) && old.is_none_or(|old| old["data"] != new["data"])
    {
        for (key, why) in Settings::of_secret(new).1 {
            errors.push(api::field::Kind::Invalid, &Path::new("data").key(&key), None, why);
        }
    }
    Vec::new()
}
