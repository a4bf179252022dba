//! The ACME settings, from the ConfigMap [`NAME`] in `kube-system`.
//!
//! No CA is contacted without `accept-terms: "true"`, because CAs require a person to accept their terms. An invalid
//! setting is reported and also disables ACME, so that the wrong CA is never used.

use api::kinds::read::entries;
use api_json::Value;

/// Name of the ConfigMap, in `kube-system`.
pub const NAME: &str = "mesh-acme";

/// The default ACME directory: Let's Encrypt.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

const ACCEPT: &str = "accept-terms";
const EMAIL: &str = "email";
const DIRECTORY: &str = "directory";
const AUTHORITY: &str = "ca.crt";

/// The parsed ACME settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Whether certificates may be requested.
    pub enabled: bool,
    /// The account's contact address. May be empty.
    pub email: String,
    /// The ACME directory URL.
    pub directory: String,
    /// PEM CA certificates to trust for the directory, in addition to the system's.
    pub authority: String,
    /// A message for each invalid setting.
    pub errors: Vec<String>,
}

impl Settings {
    /// Reads the ConfigMap, if there is one.
    #[must_use]
    pub fn read(config: Option<&Value>) -> Self {
        let mut settings = Self { directory: LETS_ENCRYPT.into(), ..Self::default() };
        for (key, value) in config.into_iter().flat_map(|config| entries(config, "/data")) {
            let value = value.as_str().unwrap_or_default().trim();
            let errors = match (key, value) {
                (ACCEPT, "true") => {
                    settings.enabled = true;
                    None
                }
                (ACCEPT, "false" | "") | (DIRECTORY, "") => None,
                (ACCEPT, other) => Some(format!("{other:?} is neither \"true\" nor \"false\"")),
                (EMAIL, address) => {
                    settings.email = address.to_owned();
                    let is_invalid =
                        !address.is_empty() && (!address.contains('@') || address.contains(char::is_whitespace));
                    is_invalid.then(|| format!("{address:?} is not an email address"))
                }
                (DIRECTORY, url) => {
                    settings.directory = url.to_owned();
                    let is_invalid = !url.starts_with("https://") || url.parse::<http::Uri>().is_err();
                    is_invalid.then(|| format!("{url:?} is not an https:// URL"))
                }
                (AUTHORITY, pem) => {
                    settings.authority = pem.to_owned();
                    let is_invalid = !pem.is_empty() && !pem.contains("-----BEGIN CERTIFICATE-----");
                    is_invalid.then(|| "it contains no PEM certificate".to_owned())
                }
                _ => Some(format!("unknown setting; the settings are {ACCEPT}, {EMAIL}, {DIRECTORY} and {AUTHORITY}")),
            };
            settings.errors.extend(errors.map(|why| format!("{key}: {why}")));
        }
        settings.enabled &= settings.errors.is_empty();
        settings
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn disabled_unless_terms_accepted_and_valid() {
        for (data, enabled, errors) in [
            (json!({}), false, ""),
            (json!({ "email": "a@a.test" }), false, ""),
            (json!({ "accept-terms": "true" }), true, ""),
            (json!({ "accept-terms": "yes" }), false, "accept-terms: \"yes\" is neither"),
            (
                json!({ "accept-terms": "true", "directory": "http://a.test" }),
                false,
                "directory: \"http://a.test\" is not an https:// URL",
            ),
            (json!({ "accept-terms": "true", "ca.crt": "x" }), false, "ca.crt: it contains no PEM certificate"),
            (json!({ "accept-terms": "true", "email": "a" }), false, "email: \"a\" is no"),
            (json!({ "accept-terms": "true", "eab": "a" }), false, "eab: unknown setting"),
        ] {
            let read = Settings::read(Some(&json!({ "data": data })));
            assert_eq!(read.enabled, enabled, "{data}");
            assert!(
                read.errors.join(";").starts_with(errors) && read.errors.is_empty() == errors.is_empty(),
                "{read:?}"
            );
        }
        assert_eq!(Settings::read(None), Settings { directory: LETS_ENCRYPT.into(), ..Settings::default() });
    }
}
