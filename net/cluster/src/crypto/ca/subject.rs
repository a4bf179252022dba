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

/// The attribute types CN (2.5.4.3) and O (2.5.4.10).
const COMMON_NAME: [u8; 5] = [0x06, 3, 0x55, 4, 3];
const ORGANIZATION: [u8; 5] = [0x06, 3, 0x55, 4, 10];

/// ecdsa-with-SHA256 (RFC 5758 §3.2), which all cluster CAs use.
const ALGORITHM: [u8; 12] = [SEQUENCE, 10, 0x06, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];

/// Replaces the certificate's subject with `user` and `groups`, and signs it with `key`.
pub(super) fn replace(certificate: &[u8], user: &str, groups: &[String], key: &KeyPair) -> Result<Vec<u8>, CaError> {
    let parsed = parse_certificate(certificate).ok_or(CaError::Stored)?;
    let (whole, old) = (parsed.tbs_certificate.as_ref(), parsed.tbs_certificate.subject.as_raw());
    // Both slices point into the certificate's bytes.
    let at = old.as_ptr() as usize - whole.as_ptr() as usize;
    let body = [&whole[header(whole)..at], &name(user, groups), &whole[at + old.len()..]].concat();
    let body = value(SEQUENCE, &body);
    let signature = value(BIT_STRING, &[&[0], key.sign(&body)?.as_slice()].concat());
    Ok(value(SEQUENCE, &[body.as_slice(), &ALGORITHM, &signature].concat()))
}

fn name(user: &str, groups: &[String]) -> Vec<u8> {
    let attribute = |kind: [u8; 5], text: &str| {
        value(SET, &value(SEQUENCE, &[kind.as_slice(), &value(UTF8_STRING, text.as_bytes())].concat()))
    };
    let groups = groups.iter().flat_map(|group| attribute(ORGANIZATION, group));
    value(SEQUENCE, &attribute(COMMON_NAME, user).into_iter().chain(groups).collect::<Vec<_>>())
}

/// Encodes a DER tag, length and value.
fn value(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = &length[content.len().leading_zeros() as usize / 8..];
    match content.len() {
        short @ 0..0x80 => [&[tag, short as u8], content].concat(),
        _ => [&[tag, 0x80 | length.len() as u8], length, content].concat(),
    }
}

/// Returns the size of a DER value's tag and length.
fn header(value: &[u8]) -> usize {
    match value.get(1) {
        Some(long) if long & 0x80 != 0 => 2 + usize::from(long & 0x7f),
        _ => 2,
    }
}
