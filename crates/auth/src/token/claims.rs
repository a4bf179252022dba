//! The claims of a token, in upstream's layout because OIDC clients read them.

use serde::{Deserialize, Serialize};

use crate::User;
use crate::user::{CREDENTIAL_ID, service_account_name};

/// The claims of a ServiceAccount token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// The audiences.
    pub aud: Vec<String>,
    /// The expiry time, in Unix seconds.
    pub exp: i64,
    /// The issue time, in Unix seconds.
    pub iat: i64,
    /// The issuer.
    pub iss: String,
    /// The token ID.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub jti: String,
    /// The ServiceAccount and the bound objects.
    #[serde(rename = "kubernetes.io")]
    pub bound: Bound,
    /// The start of validity, in Unix seconds.
    pub nbf: i64,
    /// The user name.
    pub sub: String,
}

/// The ServiceAccount of a token and the objects that it is bound to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bound {
    /// Namespace of the ServiceAccount, pod and secret.
    pub namespace: String,
    /// The bound node, or the node of the bound pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Reference>,
    /// The bound pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Reference>,
    /// The bound secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Reference>,
    /// The ServiceAccount.
    pub serviceaccount: Reference,
    /// When an [extended](super::extension) token would have expired, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<i64>,
}

/// A reference by name and UID, so that a new object with the same name does not match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    /// The object's name.
    pub name: String,
    /// The object's UID. May be empty for a node that did not exist.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
}

impl Claims {
    /// Returns the user that these claims authenticate.
    #[must_use]
    pub fn user(&self) -> User {
        let bound = &self.bound;
        let account = &bound.serviceaccount;
        let mut user = User::service_account(&bound.namespace, &account.name, &account.uid);

        let mut set_extra = |key: &str, value: &str| {
            if !value.is_empty() {
                user.extra.insert(key.to_owned(), vec![value.to_owned()]);
            }
        };

        if let Some(pod) = &bound.pod {
            set_extra("authentication.kubernetes.io/pod-name", &pod.name);
            set_extra("authentication.kubernetes.io/pod-uid", &pod.uid);
        }
        if let Some(node) = &bound.node {
            set_extra("authentication.kubernetes.io/node-name", &node.name);
            set_extra("authentication.kubernetes.io/node-uid", &node.uid);
        }
        if !self.jti.is_empty() {
            set_extra(CREDENTIAL_ID, &format!("JTI={}", self.jti));
        }

        user
    }

    /// Returns whether the subject matches the ServiceAccount.
    #[must_use]
    pub(crate) fn is_consistent(&self) -> bool {
        let bound = &self.bound;
        let account = &self.bound.serviceaccount;
        !account.name.is_empty()
            && !bound.namespace.is_empty()
            && self.sub == service_account_name(&bound.namespace, &account.name)
    }
}
