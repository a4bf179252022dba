//! Decides which pods may use an image that is already on the node.

use std::collections::BTreeSet;

use container_runtime::Credentials;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// Maximum entries in each set of an [`Access`]. An entry that is dropped must be verified with the registry again.
const ENTRIES_MAX: usize = 64;

/// Registry credentials, and whom they belong to.
#[derive(Clone, Debug)]
pub struct Login {
    /// The values that the registry checks.
    pub credentials: Credentials,
    /// The owner keeps its access to pulled images when the values change.
    pub owner: Owner,
}

/// The owner of credentials. Objects are identified by UID, so one that is recreated inherits nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// An image pull Secret.
    Secret(String),
    /// A ServiceAccount whose token a credential provider received.
    ServiceAccount(String),
    /// The node. Its credential provider would give the same credentials to any pod.
    Node,
}

/// The identities that have obtained an image from one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Access {
    pub(super) imported: bool,
    /// Whether it was pulled anonymously.
    pub(super) anybody: bool,
    /// Whether it was pulled with the node's credentials. Unlike with `anybody`, other nodes may not copy it.
    node_pods: bool,
    /// Hashes of credentials.
    credentials: BTreeSet<String>,
    secrets: BTreeSet<String>,
    service_accounts: BTreeSet<String>,
}

impl Access {
    /// Records a successful pull, which was anonymous if there is no login.
    pub(super) fn grant(&mut self, login: Option<&Login>) {
        let Some(login) = login else {
            self.anybody = true;
            return;
        };

        insert_bounded(&mut self.credentials, hash(&login.credentials));
        match &login.owner {
            Owner::Secret(uid) => insert_bounded(&mut self.secrets, uid.clone()),
            Owner::ServiceAccount(uid) => insert_bounded(&mut self.service_accounts, uid.clone()),
            Owner::Node => self.node_pods = true,
        }
    }

    /// Returns whether a pod with these logins may use the image without pulling it.
    pub(super) fn allows(&self, logins: &[Login]) -> bool {
        self.imported || self.anybody || self.node_pods || logins.iter().any(|login| self.knows(login))
    }

    pub(super) fn knows_owner(&self, owner: &Owner) -> bool {
        match owner {
            Owner::Secret(uid) => self.secrets.contains(uid),
            Owner::ServiceAccount(uid) => self.service_accounts.contains(uid),
            Owner::Node => self.node_pods,
        }
    }

    /// Adds the Secrets that hold known credentials, so that they too can be rotated. Returns whether any was new.
    pub(super) fn adopt_secrets(&mut self, logins: &[Login]) -> bool {
        let count = self.secrets.len();
        for login in logins {
            // Making space here would let two Secrets displace each other at every sync.
            if let Owner::Secret(uid) = &login.owner
                && self.secrets.len() < ENTRIES_MAX
                && self.knows(login)
            {
                self.secrets.insert(uid.clone());
            }
        }

        self.secrets.len() > count
    }

    /// Returns whether the image was pulled by this login's owner, or with the same credentials.
    fn knows(&self, login: &Login) -> bool {
        self.knows_owner(&login.owner) || self.credentials.contains(&hash(&login.credentials))
    }
}

fn insert_bounded(set: &mut BTreeSet<String>, entry: String) {
    if set.len() >= ENTRIES_MAX && !set.contains(&entry) {
        set.pop_first();
    }

    set.insert(entry);
}

/// Returns a hexadecimal SHA-256 fingerprint of credentials. Each part is hashed first, so that parts cannot run
/// together.
fn hash(credentials: &Credentials) -> String {
    let Credentials { username, password, identity_token } = credentials;
    let parts = [username, password, identity_token.as_ref().unwrap_or(username)];
    let joined: Vec<u8> = parts.iter().flat_map(|part| digest(&SHA256, part.as_bytes()).as_ref().to_vec()).collect();

    digest(&SHA256, &joined).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(uid: &str, password: &str) -> Login {
        Login {
            credentials: Credentials { password: password.into(), ..Credentials::default() },
            owner: Owner::Secret(uid.into()),
        }
    }

    #[test]
    fn secret_matches_by_identity_or_by_content() {
        let mut access = Access::default();
        access.grant(Some(&secret("a", "first")));

        assert!(access.allows(&[secret("a", "rotated")]));
        assert!(access.allows(&[secret("copy", "first")]));
        assert!(!access.allows(&[secret("recreated", "guess")]));
    }

    #[test]
    fn record_of_release_0_2_learns_its_secret() {
        let stored = format!(
            r#"{{"imported":false,"anybody":false,"credentials":["{}"]}}"#,
            hash(&secret("a", "first").credentials)
        );
        let mut access: Access = serde_json::from_str(&stored).unwrap();
        let logins = [secret("a", "first"), secret("b", "guess")];

        assert!(access.adopt_secrets(&logins));
        assert!(!access.adopt_secrets(&logins));
        assert!(access.allows(&[secret("a", "rotated")]) && !access.allows(&[secret("b", "guess")]));
    }

    #[test]
    fn provider_grants_access_to_the_account_or_the_node() {
        let account = |uid: &str| Owner::ServiceAccount(uid.into());
        let mut access = Access::default();

        access.grant(Some(&Login { owner: account("a"), ..secret("", "token") }));
        assert!(access.knows_owner(&account("a")) && !access.knows_owner(&account("b")) && !access.allows(&[]));

        access.grant(Some(&Login { owner: Owner::Node, ..secret("", "token") }));
        assert!(access.allows(&[]) && !access.anybody);
    }
}
