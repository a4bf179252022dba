//! Reads the names and lifetime of the certificate in a TLS Secret.

use std::collections::BTreeSet;

use api::kinds::secret;
use api_json::Value;
use jiff::Timestamp;
use x509_parser::pem::Pem;
use x509_parser::prelude::GeneralName;

use crate::host::matches_pattern;

/// A host for which an object names a Secret in its own namespace.
pub(crate) struct SecretHost<'a> {
    pub(crate) secret: &'a str,
    pub(crate) host: &'a str,
}

/// The first certificate of a chain.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The DNS names, in lower case. As in browsers, the common name does not count.
    pub names: BTreeSet<String>,
    /// The start of its validity.
    pub not_before: Timestamp,
    /// The end of its validity.
    pub not_after: Timestamp,
}

impl Certificate {
    /// Returns `None` if `tls.crt` is missing or malformed.
    #[must_use]
    pub fn of_secret(secret: &Value) -> Option<Self> {
        let pem = secret::decoded(secret, "tls.crt")?;
        let first = Pem::iter_from_buffer(&pem).map_while(Result::ok).find(|block| block.label == "CERTIFICATE")?;
        let certificate = first.parse_x509().ok()?;

        let extension = certificate.subject_alternative_name().ok()?;
        let names =
            extension.iter().flat_map(|extension| &extension.value.general_names).filter_map(|name| match name {
                GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
                _ => None,
            });

        let validity = certificate.validity();
        Some(Self {
            names: names.collect(),
            not_before: Timestamp::from_second(validity.not_before.timestamp()).ok()?,
            // The date that RFC 5280 uses for "never" is just out of range.
            not_after: Timestamp::from_second(validity.not_after.timestamp()).unwrap_or(Timestamp::MAX),
        })
    }

    /// Returns whether it is valid for a host, or for some host of a pattern (see [`crate::host`]).
    #[must_use]
    pub fn covers(&self, pattern: &str) -> bool {
        pattern.is_empty()
            || self.names.iter().any(|name| matches_pattern(name, pattern) || matches_pattern(pattern, name))
    }
}
