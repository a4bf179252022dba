//! The replicated records of who issued each credential (ADR 168). They contain no usable secret.

use std::collections::{BTreeSet, HashMap, HashSet};

use auth::User;
use auth::certificate::Certificate;
use auth::user::CREDENTIAL_ID;
use membership_core::token::TokenRecord;
use membership_core::trust::RevokedUser;
use membership_core::{keys, member};
use serde::{Deserialize, Serialize};
use store::{Key, View};

/// The key identifiers of API CAs.
pub type AuthorityIds = BTreeSet<Vec<u8>>;

/// A credential that the cluster has issued. **Stable stored format.**
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Credential {
    /// The first of `hashes`, the ID of a join token, or the UID of a CertificateSigningRequest.
    pub id: String,
    /// The IDs under which it is revoked. A join token has none, because it is deleted instead.
    pub hashes: Vec<String>,
    /// What its holder presents.
    pub kind: CredentialKind,
    /// The user that it authenticates. Empty for a join token.
    pub user: String,
    /// Who requested it.
    pub issuer: Issuer,
    /// The time that a revocation of `user` is compared with, like [`Certificate::not_before`].
    pub not_before: i64,
    /// The end of its validity, in Unix seconds.
    pub expires: i64,
    /// The key identifier of the API CA whose removal ends it.
    pub authority: Vec<u8>,
}

/// The kinds of recorded credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CredentialKind {
    /// A client certificate.
    Certificate,
    /// A join token.
    JoinToken,
    /// A dashboard session.
    Session(SessionOwner),
}

/// Whom a dashboard session acts as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SessionOwner {
    /// The user of a certificate, or an account on a node.
    User(User),
    /// The user of a bearer token, which is encrypted with the session's secret.
    SealedToken(String),
}

/// The user who requested a credential.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Issuer {
    /// The user name.
    pub user: String,
    /// The IDs of the credential that the user presented.
    pub hashes: Vec<String>,
}

impl Issuer {
    /// Identifies an authenticated user's credential by its credential ID.
    #[must_use]
    pub fn of(user: &User) -> Self {
        let ids = user.extra.get(CREDENTIAL_ID).into_iter().flatten();
        let hashes = ids.filter_map(|id| id.split_once('=')).map(|(_, hash)| hash.to_owned());
        Self { user: user.name.clone(), hashes: hashes.collect() }
    }
}

impl Credential {
    /// Describes a client certificate.
    #[must_use]
    pub fn of_certificate(certificate: &Certificate, issuer: Issuer) -> Self {
        Self {
            id: certificate.id.clone(),
            hashes: certificate.ids(),
            kind: CredentialKind::Certificate,
            user: certificate.user.name.clone(),
            issuer,
            not_before: certificate.not_before,
            expires: certificate.not_after,
            authority: certificate.authority_key_id.clone(),
        }
    }

    /// Returns whether it gives access at `now`, in Unix seconds.
    #[must_use]
    pub fn is_valid(&self, view: &View, trusted: &AuthorityIds, now: i64) -> bool {
        now <= self.expires && trusted.contains(&self.authority) && !self.is_revoked(view)
    }

    /// Returns whether it is revoked, or for a single-use join token, used.
    #[must_use]
    pub fn is_revoked(&self, view: &View) -> bool {
        let is_listed = |hash: &String| view.get(&format!("{}{hash}", keys::REVOKED_CERTIFICATES)).is_some();

        match self.kind {
            CredentialKind::JoinToken => {
                let token = view.get(&keys::token(&self.id)).and_then(|record| member::decode::<TokenRecord>(record));
                token.is_none_or(|token| token.used_by.is_some())
            }
            CredentialKind::Certificate => self.is_user_revoked(view) || self.hashes.iter().any(is_listed),
            CredentialKind::Session(_) => {
                self.is_user_revoked(view) || self.hashes.iter().chain(&self.issuer.hashes).any(is_listed)
            }
        }
    }

    fn is_user_revoked(&self, view: &View) -> bool {
        let record = view.get(&format!("{}{}", keys::REVOKED_USERS, self.user));
        let revocation = record.and_then(|record| member::decode::<RevokedUser>(record));
        revocation.is_some_and(|revocation| self.not_before < revocation.before)
    }
}

/// Returns the store key of a credential's record.
#[must_use]
pub fn key(id: &str) -> Key {
    format!("{}{id}", keys::ISSUED).into()
}

/// Returns one record.
#[must_use]
pub fn get(view: &View, id: &str) -> Option<Credential> {
    member::decode(view.get(&key(id))?)
}

/// Returns all records, including those of credentials that are no longer valid.
#[must_use]
pub fn all(view: &View) -> Vec<Credential> {
    view.range(keys::ISSUED, None).filter_map(|record| member::decode(record)).collect()
}

/// Returns the credentials of the matching issuers, followed by everything that was obtained with those credentials.
pub fn descendants(all: &[Credential], is_origin: impl Fn(&Issuer) -> bool) -> Vec<&Credential> {
    let mut children: HashMap<&String, Vec<&Credential>> = HashMap::new();
    for credential in all {
        for hash in &credential.issuer.hashes {
            children.entry(hash).or_default().push(credential);
        }
    }

    let mut found: Vec<_> = all.iter().filter(|credential| is_origin(&credential.issuer)).collect();
    let mut found_ids: HashSet<_> = found.iter().map(|credential| &credential.id).collect();
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        let issued = parent.hashes.iter().filter_map(|hash| children.get(hash)).flatten();
        found.extend(issued.filter(|child| found_ids.insert(&child.id)));
        next += 1;
    }
    found
}

/// Returns the records that expired before `cutoff` or lost their CA, except those that link another to its origin.
#[must_use]
pub fn obsolete<'a>(all: &'a [Credential], trusted: &AuthorityIds, cutoff: i64) -> Vec<&'a Credential> {
    let parents: HashSet<_> = all.iter().flat_map(|credential| &credential.issuer.hashes).collect();

    let ended = all.iter().filter(|credential| credential.expires < cutoff || !trusted.contains(&credential.authority));
    ended.filter(|credential| !credential.hashes.iter().any(|hash| parents.contains(hash))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ann issued `bob-1`, with which Bob issued `eve`, and so on. Root issued `bob-2`.
    fn records() -> Vec<Credential> {
        let rows = [
            ("ci", "eve", "eve", 100),
            ("eve", "bob", "bob-1", 100),
            ("bob-1", "ann", "unrecorded", 10),
            ("bob-2", "root", "", 100),
            ("dan", "bob", "bob-2", 10),
        ];
        let records = rows.map(|(id, issuer, presented, expires)| Credential {
            id: id.into(),
            hashes: vec![id.into()],
            kind: CredentialKind::Certificate,
            user: id.into(),
            issuer: Issuer { user: issuer.into(), hashes: vec![presented.into()] },
            not_before: 0,
            expires,
            authority: vec![1],
        });
        records.into()
    }

    fn ids(credentials: &[&Credential]) -> String {
        credentials.iter().map(|credential| credential.id.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn descendants_follow_credentials_and_not_names() {
        for (user, expected) in [("ann", "bob-1 eve ci"), ("bob", "eve dan ci"), ("root", "bob-2 dan"), ("anne", "")] {
            assert_eq!(ids(&descendants(&records(), |issuer| issuer.user == user)), expected, "{user}");
        }
        assert_eq!(descendants(&records(), |_| true).len(), records().len(), "each is listed once");
    }

    #[test]
    fn expired_record_stays_while_it_links_others() {
        for (authority, cutoff, expected) in [(1, 10, ""), (1, 11, "dan"), (2, 0, "ci dan")] {
            assert_eq!(ids(&obsolete(&records(), &[vec![authority]].into(), cutoff)), expected);
        }
    }

    #[test]
    fn stored_samples_decode() {
        for kind in [
            r#""certificate""#,
            r#""joinToken""#,
            r#"{"session":{"sealedToken":"AA"}}"#,
            r#"{"session":{"user":{"name":"ann","uid":"","groups":["dev"],"extra":{}}}}"#,
        ] {
            let rest =
                r#""user":"ann","issuer":{"user":"bob","hashes":["b"]},"notBefore":1,"expires":2,"authority":[3]"#;
            let sample = format!(r#"{{"id":"a","hashes":["a"],"kind":{kind},{rest}}}"#);

            let credential: Credential = serde_json::from_str(&sample).unwrap();
            assert_eq!(serde_json::to_string(&credential).unwrap(), sample);
        }
    }
}
