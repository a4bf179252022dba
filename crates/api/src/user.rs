//! User identities. Certificates must already have been verified by TLS.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/authentication/>.

use std::collections::BTreeMap;

use api_json::{Value, json};
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

/// The group of all authenticated users.
pub const AUTHENTICATED: &str = "system:authenticated";

/// The group of unauthenticated users.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";

/// The user name of unauthenticated users.
pub const ANONYMOUS: &str = "system:anonymous";

/// The group that is allowed to do everything.
pub const MASTERS: &str = "system:masters";

/// The group of kubelets.
pub const NODES: &str = "system:nodes";

/// The prefix of a kubelet's user name.
pub const NODE_PREFIX: &str = "system:node:";

/// The prefix of a ServiceAccount's user name. `<namespace>:<name>` follows it.
pub const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// The group of all ServiceAccounts. With the suffix `:<namespace>`, the group of those in one namespace.
pub const SERVICE_ACCOUNTS: &str = "system:serviceaccounts";

/// The extra key that identifies the credential used.
pub const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// The user of a request, as determined by authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The user name, unique in the cluster.
    pub name: String,
    /// Distinguishes users who had the same name at different times. May be empty.
    pub uid: String,
    /// The user's groups, in their original order.
    pub groups: Vec<String>,
    /// Additional information from the authenticator.
    pub extra: BTreeMap<String, Vec<String>>,
}

/// The reason that a certificate does not identify a user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// It is not a valid X.509 certificate.
    #[error("client certificate is malformed: {0}")]
    Malformed(String),
    /// Its subject has no common name.
    #[error("client certificate has no common name in its subject: issue one with CN=<user name>")]
    NoCommonName,
}

impl User {
    /// Creates a user with this name and these groups.
    #[must_use]
    pub fn new(name: &str, groups: &[&str]) -> Self {
        let groups = groups.iter().map(|group| (*group).to_owned()).collect();
        Self { name: name.to_owned(), groups, ..Self::default() }
    }

    /// Returns the anonymous user.
    #[must_use]
    pub fn anonymous() -> Self {
        Self::new(ANONYMOUS, &[UNAUTHENTICATED])
    }

    /// Returns the user of a node's kubelet.
    #[must_use]
    pub fn node(node: &str) -> Self {
        Self::new(&format!("{NODE_PREFIX}{node}"), &[NODES, AUTHENTICATED])
    }

    /// Returns the user of a ServiceAccount, without the extras from its token.
    #[must_use]
    pub fn service_account(namespace: &str, name: &str, uid: &str) -> Self {
        let namespace_group = format!("{SERVICE_ACCOUNTS}:{namespace}");
        let user =
            Self::new(&service_account_name(namespace, name), &[SERVICE_ACCOUNTS, &namespace_group, AUTHENTICATED]);
        Self { uid: uid.to_owned(), ..user }
    }

    /// Returns the user of a **verified** DER client certificate. The CN is the user name, and each O is a group.
    ///
    /// # Errors
    /// [`CertificateError`] if it does not identify a user.
    pub fn from_certificate(der: &[u8], credential_id: &str) -> Result<Self, CertificateError> {
        let (_, certificate) =
            X509Certificate::from_der(der).map_err(|error| CertificateError::Malformed(error.to_string()))?;
        let subject = certificate.subject();

        // If there are several common names, the last one counts, as in Go.
        let name = texts(subject, X509Name::iter_common_name).pop().filter(|name| !name.is_empty());
        let mut user = Self { name: name.ok_or(CertificateError::NoCommonName)?, ..Self::default() };
        user.groups = texts(subject, X509Name::iter_organization);

        if !credential_id.is_empty() {
            user.extra.insert(CREDENTIAL_ID.to_owned(), vec![format!("X509SHA256={credential_id}")]);
        }
        user.authenticated();
        Ok(user)
    }

    /// Adds the `system:authenticated` group, unless it is present or the user is anonymous.
    pub fn authenticated(&mut self) {
        if self.name != ANONYMOUS && !self.is_in(AUTHENTICATED) && !self.is_in(UNAUTHENTICATED) {
            self.groups.push(AUTHENTICATED.to_owned());
        }
    }

    /// Returns whether the user is in `group`.
    #[must_use]
    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|own| own == group)
    }

    /// Returns the node name if the user is a kubelet.
    #[must_use]
    pub fn node_name(&self) -> Option<&str> {
        self.name.strip_prefix(NODE_PREFIX).filter(|name| !name.is_empty() && self.is_in(NODES))
    }

    /// Returns the user as a review's `userInfo`.
    #[must_use]
    pub fn to_value(&self) -> Value {
        let mut value = json!({});
        let mut set = |key: &str, present: bool, field: Value| {
            if present {
                value[key] = field;
            }
        };
        set("username", !self.name.is_empty(), json!(self.name));
        set("uid", !self.uid.is_empty(), json!(self.uid));
        set("groups", !self.groups.is_empty(), json!(self.groups));
        set("extra", !self.extra.is_empty(), json!(self.extra));
        value
    }
}

/// Returns the user name of a ServiceAccount.
#[must_use]
pub fn service_account_name(namespace: &str, name: &str) -> String {
    format!("{SERVICE_ACCOUNT_PREFIX}{namespace}:{name}")
}

/// Splits a ServiceAccount's user name into its namespace and name.
#[must_use]
pub fn split_service_account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix(SERVICE_ACCOUNT_PREFIX)?.split_once(':')?;
    (!namespace.is_empty() && !name.is_empty() && !name.contains(':')).then_some((namespace, name))
}

fn texts<'a, I>(subject: &'a X509Name<'a>, part: impl FnOnce(&'a X509Name<'a>) -> I) -> Vec<String>
where
    I: Iterator<Item = &'a x509_parser::prelude::AttributeTypeAndValue<'a>>,
{
    part(subject).filter_map(|entry| entry.as_str().ok()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    fn certificate(entries: &[(DnType, &str)]) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, text) in entries {
            params.distinguished_name.push(kind.clone(), *text);
        }
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn certificate_gives_user_and_groups() {
        let der = certificate(&[(DnType::CommonName, "system:node:n1"), (DnType::OrganizationName, NODES)]);
        let user = User::from_certificate(&der, "ab").unwrap();
        assert_eq!(user.groups, [NODES, AUTHENTICATED]);
        assert_eq!(user.node_name(), Some("n1"));
        assert_eq!(user.extra[CREDENTIAL_ID], ["X509SHA256=ab"]);
    }

    #[test]
    fn rejects_certificate_without_common_name() {
        let der = certificate(&[(DnType::OrganizationName, MASTERS)]);
        assert_eq!(User::from_certificate(&der, ""), Err(CertificateError::NoCommonName));
        assert!(matches!(User::from_certificate(b"x", ""), Err(CertificateError::Malformed(_))));
    }

    #[test]
    fn splits_only_valid_service_account_names() {
        let check =
            |name: &str, expect: Option<(&str, &str)>| assert_eq!(split_service_account(name), expect, "{name}");
        check("system:serviceaccount:a:b", Some(("a", "b")));
        check("system:serviceaccount:a:", None);
        check("system:serviceaccount::b", None);
        check("system:serviceaccount:a:b:c", None);
        check("a:b", None);
    }
}
