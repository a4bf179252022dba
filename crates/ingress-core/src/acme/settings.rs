//! The ACME settings, from the ConfigMap [`NAME`] in `kube-system`.
//!
//! No CA is contacted without `accept-terms: "true"`, because CAs require a person to accept their terms. An invalid
//! setting is reported and also disables ACME, so that the wrong CA is never used.

use api_json::Value;
use api_views::ConfigMap;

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

/// What is wrong with a setting.
#[derive(Debug, thiserror::Error)]
enum SettingError<'a> {
    #[error("{0:?} is neither \"true\" nor \"false\"")]
    Boolean(&'a str),
    #[error("{0:?} is not an email address")]
    Email(&'a str),
    #[error("{0:?} is not an https:// URL")]
    Url(&'a str),
    #[error("it contains no PEM certificate")]
    Certificate,
    #[error("unknown setting; the settings are {ACCEPT}, {EMAIL}, {DIRECTORY} and {AUTHORITY}")]
    UnknownKey,
}

impl Settings {
    /// Reads the ConfigMap, if there is one.
    #[must_use]
    pub fn read(config: Option<&Value>) -> Self {
        let mut settings = Self { directory: LETS_ENCRYPT.into(), ..Self::default() };
        let Some(config) = config else { return settings };

        for (key, value) in ConfigMap::of(config).data() {
            if let Err(error) = settings.set(key, value.as_str().unwrap_or_default().trim()) {
                settings.errors.push(format!("{key}: {error}"));
            }
        }

        settings.enabled &= settings.errors.is_empty();
        settings
    }

    fn set<'a>(&mut self, key: &str, value: &'a str) -> Result<(), SettingError<'a>> {
        match (key, value) {
            (ACCEPT | EMAIL | DIRECTORY | AUTHORITY, "") | (ACCEPT, "false") => {}
            (ACCEPT, "true") => self.enabled = true,
            (ACCEPT, other) => return Err(SettingError::Boolean(other)),
            (EMAIL, address) => {
                self.email = address.to_owned();
                if !address.contains('@') || address.contains(char::is_whitespace) {
                    return Err(SettingError::Email(address));
                }
            }
            (DIRECTORY, url) => {
                self.directory = url.to_owned();
                if !url.starts_with("https://") || url.parse::<http::Uri>().is_err() {
                    return Err(SettingError::Url(url));
                }
            }
            (AUTHORITY, pem) => {
                self.authority = pem.to_owned();
                if !pem.contains("-----BEGIN CERTIFICATE-----") {
                    return Err(SettingError::Certificate);
                }
            }
            _ => return Err(SettingError::UnknownKey),
        }
        Ok(())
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
