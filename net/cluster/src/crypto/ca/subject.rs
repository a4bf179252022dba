//! Issues certificates for users with multiple groups.
//!
//! Kubernetes expects one organization (O) per group, but rcgen keeps one value per attribute. This module therefore
//! encodes the subject itself and signs the certificate again. See ITU-T X.690 (DER) and RFC 5280 §4.1.

use rcgen::{KeyPair, SigningKey};

use super::CaError;
use crate::crypto::key::parse_certificate;

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const UTF8_STRING: u8 = 0x0c;
const BIT_STRING: u8 = 0x03;

/// Set in the first byte of a length if its other bits count the bytes that hold the length.
const LONG_FORM: u8 = 0x80;

/// The attribute types CN (2.5.4.3) and O (2.5.4.10).
const COMMON_NAME: [u8; 5] = [0x06, 3, 0x55, 4, 3];
const ORGANIZATION: [u8; 5] = [0x06, 3, 0x55, 4, 10];

/// ecdsa-with-SHA256 (RFC 5758 §3.2), which all cluster CAs use.
const ALGORITHM: [u8; 12] = [SEQUENCE, 10, 0x06, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];

/// Replaces the certificate's subject with `user` and `groups`, and signs it with `key`.
pub(super) fn replace(certificate: &[u8], user: &str, groups: &[String], key: &KeyPair) -> Result<Vec<u8>, CaError> {
    let parsed = parse_certificate(certificate).ok_or(CaError::Stored)?;
    let old_body = parsed.tbs_certificate.as_ref();
    let old_subject = parsed.tbs_certificate.subject.as_raw();

    // Both slices point into the certificate's bytes.
    let subject_start = old_subject.as_ptr() as usize - old_body.as_ptr() as usize;
    let fields_before = &old_body[header_size(old_body)..subject_start];
    let fields_after = &old_body[subject_start + old_subject.len()..];
    let body = value(SEQUENCE, &[fields_before, &name(user, groups), fields_after].concat());

    let unused_bits = 0;
    let signature = value(BIT_STRING, &[&[unused_bits], key.sign(&body)?.as_slice()].concat());
    Ok(value(SEQUENCE, &[body.as_slice(), &ALGORITHM, &signature].concat()))
}

/// Encodes a distinguished name with the user as its CN and one O for each group.
fn name(user: &str, groups: &[String]) -> Vec<u8> {
    let mut attributes = attribute(&COMMON_NAME, user);
    for group in groups {
        attributes.extend(attribute(&ORGANIZATION, group));
    }
    value(SEQUENCE, &attributes)
}

fn attribute(kind: &[u8], text: &str) -> Vec<u8> {
    let text = value(UTF8_STRING, text.as_bytes());
    let pair = value(SEQUENCE, &[kind, &text].concat());
    value(SET, &pair)
}

/// Encodes a DER tag, length and value.
fn value(tag: u8, content: &[u8]) -> Vec<u8> {
    if content.len() < usize::from(LONG_FORM) {
        return [&[tag, content.len() as u8], content].concat();
    }

    let zero_bytes = content.len().leading_zeros() as usize / 8;
    let length = &content.len().to_be_bytes()[zero_bytes..];
    [&[tag, LONG_FORM | length.len() as u8], length, content].concat()
}

/// Returns the size of a DER value's tag and length.
fn header_size(value: &[u8]) -> usize {
    // The tag and the first length byte are always present.
    match value.get(1) {
        Some(first) if first & LONG_FORM != 0 => 2 + usize::from(first & !LONG_FORM),
        _ => 2,
    }
}
