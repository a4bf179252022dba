//! Reads password files and CA bundles from Secrets.

use api::kinds::secret::{SECRET, decoded};
use api_views::Secret;

use super::Environment;
use crate::source::Name;

/// The prefixes of the password hashes that the proxy verifies: bcrypt, Apache's MD5 and SHA-1.
const HASHES: [&str; 6] = ["$2y$", "$2a$", "$2b$", "$apr1$", "$1$", "{SHA}"];

/// The highest bcrypt cost. It takes about a second, and anyone can make the proxy compute it.
const MAX_BCRYPT_COST: u32 = 14;

/// Maximum size of a password file or CA bundle in bytes. Every node stores a copy for each Ingress.
const MAX_FILE_BYTES: usize = 128 << 10;

/// Why a Secret cannot be used. No message quotes a hash.
#[derive(Debug, thiserror::Error)]
pub(super) enum SecretError {
    #[error("Secret {}/{} does not exist", .0.namespace, .0.name)]
    Missing(Name),
    #[error("the Secret must be in namespace {0}")]
    OtherNamespace(String),
    #[error("the Secret must be written with its namespace, as {0}/NAME")]
    Unqualified(String),
    #[error("Secret {secret} has no key {key}")]
    MissingKey { secret: String, key: String },
    #[error("the Secret has more than {MAX_FILE_BYTES} bytes")]
    TooLarge,
    #[error("the key {0} is not text")]
    NotText(String),
    #[error("the key {0} must be in PEM format")]
    NotPem(&'static str),
    #[error("the Secret must have one key, with the output of `htpasswd -nB USER`")]
    NotOneKey,
    #[error("the Secret has no users (create one with `htpasswd -nB USER`)")]
    NoUsers,
    #[error("each line must be USER:HASH (create it with `htpasswd -nB USER`)")]
    MalformedLine,
    #[error("the password of {0:?} is not a bcrypt, MD5 or SHA-1 hash (create it with `htpasswd -nB`)")]
    UnknownHash(String),
    #[error("the bcrypt cost of {0:?} must be at most {MAX_BCRYPT_COST}")]
    CostTooHigh(String),
}

/// Looks up `name` or `namespace/name`. As in ingress-nginx, it must be in the referring object's namespace.
pub(super) fn get(environment: &Environment<'_>, reference: &str) -> Result<Secret, SecretError> {
    let (namespace, name) = reference.split_once('/').unwrap_or((environment.namespace, reference));
    if namespace != environment.namespace {
        return Err(SecretError::OtherNamespace(environment.namespace.to_owned()));
    }

    let name = Name::new(namespace, name);
    environment.get(SECRET.group(), SECRET.plural(), &name).map(Secret::from).ok_or(SecretError::Missing(name))
}

/// Returns the text under one key.
pub(super) fn file(secret: &Secret, key: &str) -> Result<String, SecretError> {
    let missing = || SecretError::MissingKey { secret: secret.metadata().name().to_owned(), key: key.to_owned() };
    let bytes = decoded(secret.as_value(), key).ok_or_else(missing)?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(SecretError::TooLarge);
    }

    let text = api::encoding::decode(&bytes).map_err(|_| SecretError::NotText(key.to_owned()))?;
    Ok(text.into_owned())
}

/// Returns the text under one key, which must have a PEM block with this label.
pub(super) fn pem(secret: &Secret, key: &'static str, label: &str) -> Result<String, SecretError> {
    let text = file(secret, key)?;
    if text.contains(&format!("-----BEGIN {label}-----")) { Ok(text) } else { Err(SecretError::NotPem(key)) }
}

/// Returns the CA bundle of a Secret that one of Traefik's objects names.
pub(super) fn traefik_ca(environment: &Environment<'_>, name: &str) -> Result<String, SecretError> {
    let secret = get(environment, name)?;
    let key = if secret.data().contains_key("tls.ca") { "tls.ca" } else { "ca.crt" };

    pem(&secret, key, "CERTIFICATE")
}

/// Returns the users and hashes of an `htpasswd` file, in order.
pub(super) fn password_file(text: &str) -> Result<Vec<(String, String)>, SecretError> {
    if text.len() > MAX_FILE_BYTES {
        return Err(SecretError::TooLarge);
    }

    let entries = text.split(['\r', '\n']).map(str::trim).filter(|entry| !entry.is_empty() && !entry.starts_with('#'));
    let users = entries.map(password_entry).collect::<Result<Vec<_>, _>>()?;

    if users.is_empty() { Err(SecretError::NoUsers) } else { Ok(users) }
}

/// Parses a line of an `htpasswd` file into the user and the password hash.
fn password_entry(entry: &str) -> Result<(String, String), SecretError> {
    let (user, rest) = entry.split_once(':').ok_or(SecretError::MalformedLine)?;
    let hash = rest.split(':').next().unwrap_or_default();
    if !HASHES.iter().any(|prefix| hash.starts_with(prefix)) {
        return Err(SecretError::UnknownHash(user.to_owned()));
    }

    // A bcrypt hash has the form `$2y$COST$...`.
    let cost = hash.split('$').nth(2).and_then(|cost| cost.parse::<u32>().ok());
    if hash.starts_with("$2") && cost.is_none_or(|cost| cost > MAX_BCRYPT_COST) {
        return Err(SecretError::CostTooHigh(user.to_owned()));
    }

    Ok((user.to_owned(), hash.to_owned()))
}
