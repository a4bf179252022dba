//! Signer names, such as `example.com/name`, which all kinds of certificates.k8s.io share.

use crate::field::{Errors, Path};
use crate::names;

/// Maximum length of the part before the slash.
const DOMAIN_MAX: usize = 253;

/// Maximum total length. The part after the slash has room for a namespace and an object's name.
const NAME_MAX: usize = 571;

/// Validates a signer name.
pub(crate) fn validate(name: &str, path: &Path<'_>, errors: &mut Errors) {
    if name.is_empty() {
        return errors.required(path, "");
    }

    let Some((domain, signer_path)) = name.split_once('/').filter(|(_, signer_path)| !signer_path.contains('/')) else {
        let why = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        return errors.invalid(path, name, why);
    };

    if domain.len() > DOMAIN_MAX {
        errors.too_long(path, DOMAIN_MAX);
    }
    validate_labels(domain, names::dns1123_label, path, errors);
    if !domain.contains('.') {
        errors.invalid(path, domain, "should be a domain with at least two segments separated by dots");
    }

    validate_labels(signer_path, names::dns1123_subdomain, path, errors);
    if name.len() > NAME_MAX {
        errors.too_long(path, NAME_MAX);
    }
}

/// Reports the first of the dot-separated labels that fails `check`.
fn validate_labels(text: &str, check: fn(&str) -> Vec<String>, path: &Path<'_>, errors: &mut Errors) {
    let Some(label) = text.split('.').find(|label| !check(label).is_empty()) else { return };
    for why in check(label) {
        errors.invalid(path, text, format!("validating label {label:?}: {why}"));
    }
}

/// Returns the part before the slash.
#[must_use]
pub fn domain(name: &str) -> &str {
    name.split('/').next().unwrap_or_default()
}

/// Returns the form of a signer name that can be part of an object's name or of an RBAC resource.
#[must_use]
pub fn escape(name: &str) -> String {
    name.replace('/', ":")
}
