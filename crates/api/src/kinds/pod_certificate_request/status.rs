//! Validation of a signer's response, with upstream's field paths and messages.

use api_json::Value;
use api_views::{Condition, PodCertificateRequest, PodCertificateRequestStatus};
use jiff::Timestamp;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use super::spec::LIFETIME_SECONDS_MIN;
use super::{DECISIONS, ISSUED, decision, key};
use crate::field::{Errors, Kind, Path};
use crate::{condition, meta, pem};

const STATUS: Path<'static> = Path::new("status");
const CHAIN: Path<'static> = STATUS.child("certificateChain");
const NOT_BEFORE: Path<'static> = STATUS.child("notBefore");
const NOT_AFTER: Path<'static> = STATUS.child("notAfter");
const BEGIN_REFRESH_AT: Path<'static> = STATUS.child("beginRefreshAt");

/// Maximum size of `status.certificateChain`.
const CHAIN_BYTES_MAX: usize = 100 * 1024;

/// The minimum distance of `beginRefreshAt` from both ends of a certificate's lifetime.
const REFRESH_MARGIN_SECONDS: i64 = 10 * 60;

/// A new certificate's `notBefore` must be closer than this to the API server's time.
const SKEW_SECONDS_MAX: i64 = 5 * 60;

/// Why a certificate chain is rejected.
#[derive(Debug, thiserror::Error)]
enum ChainError {
    #[error("issued certificate chain must contain at least one certificate")]
    Empty,
    #[error("issued certificate chain must consist entirely of CERTIFICATE PEM blocks")]
    OtherBlock,
    #[error("leaf certificate does not parse as valid X.509")]
    MalformedLeaf,
    #[error("leaf certificate was not issued to the requested public key")]
    OtherKey,
    #[error("intermediate certificate does not parse as valid X.509")]
    MalformedIntermediate,
}

/// Validates an update of the status. A signer writes it once.
pub(super) fn validate(new: &PodCertificateRequest, old: &PodCertificateRequest, errors: &mut Errors) {
    validate_condition_types(new.status().conditions(), errors);
    condition::validate(new.as_value(), errors);
    if !errors.is_empty() || new.status() == old.status() {
        return;
    }

    let why = match decision(new).map(Condition::type_) {
        _ if decision(old).is_some() => "immutable after PodCertificateRequest is issued, denied, or failed",
        Some(ISSUED) => return validate_certificate(new, errors),
        _ if has_only_conditions(new.status()) => return,
        Some(_) => "non-condition status fields must be empty when denying or failing the PodCertificateRequest",
        None => r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
    };
    errors.push(Kind::Invalid, &STATUS, None, why);
}

/// Checks that a certificate that this update issues becomes valid at about `now`.
pub fn validate_issue_time(
    new: &PodCertificateRequest,
    old: &PodCertificateRequest,
    now: Timestamp,
    errors: &mut Errors,
) {
    let not_before = new.status().not_before();
    let is_skewed = seconds(not_before).is_some_and(|start| (start - now.as_second()).abs() >= SKEW_SECONDS_MAX);
    if decision(old).is_none() && is_skewed {
        errors.invalid(&NOT_BEFORE, not_before, "must be set to within 5 minutes of kube-apiserver's current time");
    }
}

fn validate_condition_types(conditions: &[Condition], errors: &mut Errors) {
    let list = STATUS.child("conditions");
    let mut is_decided = false;

    for (index, condition) in conditions.iter().enumerate() {
        // Upstream's path has a dot before the index.
        let position = format!("[{index}]");
        let path = list.child(&position);
        if !DECISIONS.contains(&condition.type_()) {
            errors.not_supported(&path.child("type"), condition.type_(), &DECISIONS);
            continue;
        }

        if is_decided {
            let why = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            errors.invalid(&path.child("type"), condition.type_(), why);
        }
        if condition.status() != "True" {
            errors.not_supported(&path.child("status"), condition.status(), &["True"]);
        }
        is_decided = true;
    }
}

fn has_only_conditions(status: &PodCertificateRequestStatus) -> bool {
    let others = [status.certificate_chain(), status.not_before(), status.not_after(), status.begin_refresh_at()];
    others.iter().all(|field| field.is_empty())
}

fn validate_certificate(request: &PodCertificateRequest, errors: &mut Errors) {
    let chain = request.status().certificate_chain();
    if chain.len() > CHAIN_BYTES_MAX {
        return errors.too_long(&CHAIN, CHAIN_BYTES_MAX);
    }

    match parse_leaf(request, &pem::blocks(chain)) {
        Ok(leaf) => {
            validate_names(&leaf, errors);
            validate_times(request, &leaf, errors);
        }
        Err(error) => errors.invalid(&CHAIN, chain, error.to_string()),
    }
}

/// Checks a chain and returns its first certificate. No signature is verified, because the root is unknown.
fn parse_leaf<'a>(
    request: &PodCertificateRequest,
    chain: &'a [pem::Block<'_>],
) -> Result<X509Certificate<'a>, ChainError> {
    let (first, intermediates) = chain.split_first().ok_or(ChainError::Empty)?;
    if chain.iter().any(|block| block.label != pem::CERTIFICATE) {
        return Err(ChainError::OtherBlock);
    }

    let Ok(([], leaf)) = parse_x509_certificate(&first.der) else { return Err(ChainError::MalformedLeaf) };
    if !key::is_certified_by(request.spec(), &first.der) {
        return Err(ChainError::OtherKey);
    }
    if !intermediates.iter().all(|block| matches!(parse_x509_certificate(&block.der), Ok(([], _)))) {
        return Err(ChainError::MalformedIntermediate);
    }

    Ok(leaf)
}

/// Rejects the subject alternative names that TLS libraries disagree about.
fn validate_names(leaf: &X509Certificate<'_>, errors: &mut Errors) {
    let Ok(Some(names)) = leaf.subject_alternative_name() else { return };

    for name in &names.value.general_names {
        let (text, why) = match *name {
            GeneralName::DNSName("") => ("", "leaf certificate should not contain empty DNSName"),
            GeneralName::DNSName(host) if host.contains("..") => {
                (host, "leaf certificate's DNSName should not contain '..'")
            }
            GeneralName::DNSName(host) if host.starts_with('.') || host.ends_with('.') => {
                (host, "leaf certificate's DNSName should not start or end with '.'")
            }
            GeneralName::RFC822Name(address) if !is_email_address(address) => {
                (address, "leaf certificate should not contain invalid EmailAddress")
            }
            _ => continue,
        };
        errors.invalid(&CHAIN, text, why);
    }
}

/// Accepts the unquoted form of an address (RFC 5322).
fn is_email_address(address: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~".contains(letter);
    let is_dot_atom = |part: &str| part.split('.').all(|atom| !atom.is_empty() && atom.chars().all(is_allowed));

    address.split_once('@').is_some_and(|(local, domain)| is_dot_atom(local) && is_dot_atom(domain))
}

fn validate_times(request: &PodCertificateRequest, leaf: &X509Certificate<'_>, errors: &mut Errors) {
    let status = request.status();
    let start = leaf.validity().not_before.timestamp();
    let end = leaf.validity().not_after.timestamp();

    validate_copy(status.not_before(), start, "NotBefore", &NOT_BEFORE, errors);
    validate_copy(status.not_after(), end, "NotAfter", &NOT_AFTER, errors);

    let lifetime = end - start;
    let lifetime_max = request.spec().max_expiration_seconds();
    // Upstream prints a Go duration, which counts nanoseconds.
    let shown = Value::from(lifetime.saturating_mul(1_000_000_000));
    if lifetime < LIFETIME_SECONDS_MIN {
        errors.invalid(&CHAIN, shown, "leaf certificate lifetime must be >= 1 hour");
    } else if lifetime > lifetime_max {
        let why = format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({lifetime_max})");
        errors.invalid(&CHAIN, shown, why);
    }

    let refresh_at = status.begin_refresh_at();
    match seconds(refresh_at) {
        None => {
            errors.required(&BEGIN_REFRESH_AT, "must be present and in the range [notbefore+10min, notafter-10min]")
        }
        Some(at) if at < start + REFRESH_MARGIN_SECONDS => {
            errors.invalid(&BEGIN_REFRESH_AT, refresh_at, "must be at least 10 minutes after status.notBefore");
        }
        Some(at) if at > end - REFRESH_MARGIN_SECONDS => {
            errors.invalid(&BEGIN_REFRESH_AT, refresh_at, "must be at least 10 minutes before status.notAfter");
        }
        Some(_) => {}
    }
}

/// Checks a time in the status against the field `name` of the certificate.
fn validate_copy(time: &str, expected_seconds: i64, name: &str, path: &Path<'_>, errors: &mut Errors) {
    match seconds(time) {
        None => errors.required(path, "must be present and consistent with the issued certificate"),
        Some(actual) if actual == expected_seconds => {}
        Some(_) => {
            errors.invalid(path, time, format!("must be set to the {name} time encoded in the leaf certificate"))
        }
    }
}

fn seconds(time: &str) -> Option<i64> {
    meta::parse_time(time).map(Timestamp::as_second)
}
