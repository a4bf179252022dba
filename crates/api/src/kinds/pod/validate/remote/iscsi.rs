//! Validation of iSCSI volume sources. See <https://www.rfc-editor.org/rfc/rfc3721>.

use api_json::Value;

use super::super::super::super::read::{is_true, text};
use super::super::primitives::within;
use super::super::required;
use super::{UNITS, number, secret};
use crate::field::{Errors, Path};

/// Maximum length of `<volume name>:<targetPortal>` if `initiatorName` is set.
const PORTAL_MAX: usize = 64;

/// `iscsi` of a pod.
pub(in super::super) fn of_pod(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    portal(source, " starting with iqn, eui, or naa", path, errors);
}

/// `iscsi` of a PersistentVolume.
pub(in crate::kinds) fn of_volume(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    portal(source, "", path, errors);
    secret(source, &["name"], path, errors);
}

/// Returns the error message if the volume name and portal exceed that limit.
pub(in crate::kinds) fn portal_too_long(source: &Value, volume: &str) -> Option<&'static str> {
    const WHY: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.";
    let length = volume.len() + 1 + text(source, "/targetPortal").len();
    (source.get("initiatorName").is_some() && length > PORTAL_MAX).then_some(WHY)
}

/// Validates an iSCSI source. `prefix_hint` is appended to the message for a name of an unknown format.
fn portal(source: &Value, prefix_hint: &str, path: &Path<'_>, errors: &mut Errors) {
    required(source, &["targetPortal", "iqn"], path, errors);
    if !text(source, "/iqn").is_empty() {
        qualified(text(source, "/iqn"), prefix_hint, &path.child("iqn"), errors);
    }

    within(number(source, "lun"), UNITS, &path.child("lun"), errors);

    let uses_chap = ["/chapAuthDiscovery", "/chapAuthSession"].iter().any(|field| is_true(source, field));
    if uses_chap && source.get("secretRef").is_none() {
        errors.required(&path.child("secretRef"), "");
    }

    if let Some(name) = source.get("initiatorName").and_then(Value::as_str) {
        qualified(name, prefix_hint, &path.child("initiatorname"), errors);
    }
}

/// Validates an iSCSI name in `iqn`, `eui` or `naa` format.
fn qualified(name: &str, prefix_hint: &str, path: &Path<'_>, errors: &mut Errors) {
    let known = ["iqn", "eui", "naa"].into_iter().find(|form| name.starts_with(form));
    let is_valid = match known {
        Some("iqn") => is_iqn(name),
        Some("eui") => is_hardware(name, 16),
        Some(_) => is_hardware(name, 32),
        None => return errors.invalid(path, name, format!("must be valid format{prefix_hint}")),
    };

    if !is_valid {
        errors.invalid(path, name, "must be valid format");
    }
}

/// Returns whether a name has the form `iqn.2001-04.com.example:storage`.
fn is_iqn(name: &str) -> bool {
    let Some((authority, unique_name)) = name.strip_prefix("iqn.").and_then(|rest| rest.split_once(':')) else {
        return false;
    };
    let Some((date, domain)) = authority.split_once('.') else { return false };

    let digits = |text: &str, count: usize| text.len() == count && text.bytes().all(|byte| byte.is_ascii_digit());
    let dated = date.split_once('-').is_some_and(|(year, month)| digits(year, 4) && digits(month, 2));
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    let is_forbidden = |c: char| ",;*&$|".contains(c) || c.is_ascii_whitespace();
    dated
        && !domain.is_empty()
        && domain.chars().all(plain)
        && !unique_name.is_empty()
        && !unique_name.contains(is_forbidden)
}

/// Returns whether an `eui.` or `naa.` name has `count` alphanumeric characters after its prefix.
fn is_hardware(name: &str, count: usize) -> bool {
    let mut rest = name.chars().skip(3);
    rest.next().is_some() && rest.clone().count() == count && rest.all(|c| c.is_ascii_alphanumeric())
}
