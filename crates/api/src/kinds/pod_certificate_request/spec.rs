//! Validation of a request's spec, with upstream's field paths and messages.

use api_json::Map;
use api_views::PodCertificateRequestSpec;

use super::key;
use crate::field::{Errors, Path};
use crate::kinds::signer_name;
use crate::names;
use crate::object_meta::ANNOTATIONS_MAX;

const SPEC: Path<'static> = Path::new("spec");

const UID_BYTES_MAX: usize = 128;

/// The shortest lifetime of a certificate.
pub(in crate::kinds) const LIFETIME_SECONDS_MIN: i64 = 3600;

/// Returns the longest lifetime that can be requested from a signer.
pub(in crate::kinds) fn lifetime_seconds_max(signer: &str) -> i64 {
    const DAY: i64 = 24 * 3600;

    let domain = signer_name::domain(signer);
    if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") { DAY } else { 91 * DAY }
}

pub(super) fn validate(spec: &PodCertificateRequestSpec, errors: &mut Errors) {
    signer_name::validate(spec.signer_name(), &SPEC.child("signerName"), errors);
    validate_user_annotations(spec.unverified_user_annotations(), &SPEC.child("unverifiedUserAnnotations"), errors);

    validate_name(spec.pod_name(), &SPEC.child("podName"), errors);
    validate_uid(spec.pod_uid(), &SPEC.child("podUID"), errors);
    validate_name(spec.service_account_name(), &SPEC.child("serviceAccountName"), errors);
    validate_uid(spec.service_account_uid(), &SPEC.child("serviceAccountUID"), errors);
    validate_name(spec.node_name(), &SPEC.child("nodeName"), errors);
    validate_uid(spec.node_uid(), &SPEC.child("nodeUID"), errors);

    let seconds = spec.max_expiration_seconds();
    let seconds_max = lifetime_seconds_max(spec.signer_name());
    if !(LIFETIME_SECONDS_MIN..=seconds_max).contains(&seconds) {
        let why = format!("must be in the range [{LIFETIME_SECONDS_MIN}, {seconds_max}]");
        errors.invalid(&SPEC.child("maxExpirationSeconds"), seconds, why);
    }

    key::validate_request(spec, &SPEC.child("stubPKCS10Request"), errors);
}

pub(super) fn validate_update(new: &PodCertificateRequestSpec, old: &PodCertificateRequestSpec, errors: &mut Errors) {
    if new != old {
        errors.invalid(&SPEC, new.to_value(), "field is immutable");
    }
}

/// Validates the annotations that a pod's author passes to a signer.
pub(in crate::kinds) fn validate_user_annotations(annotations: &Map, path: &Path<'_>, errors: &mut Errors) {
    let mut bytes = 0;
    for (key, value) in annotations {
        bytes += key.len() + value.as_str().map_or(0, str::len);

        let key = key.to_lowercase();
        let mut problems = names::qualified_name(&key);
        if problems.is_empty() && !key.contains('/') {
            problems.push(r#"must be a domain-prefixed key (such as "acme.io/foo")"#.to_owned());
        }
        for why in problems {
            errors.invalid(path, key.as_str(), why);
        }
    }

    if bytes > ANNOTATIONS_MAX {
        errors.too_long(path, ANNOTATIONS_MAX);
    }
}

fn validate_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    for why in names::dns1123_subdomain(name) {
        errors.invalid(path, name, why);
    }
}

fn validate_uid(uid: &str, path: &Path<'_>, errors: &mut Errors) {
    if uid.is_empty() {
        errors.invalid(path, uid, "must not be empty");
    }
    if uid.len() > UID_BYTES_MAX {
        errors.too_long(path, UID_BYTES_MAX);
    }
}
