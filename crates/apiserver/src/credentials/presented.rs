//! The credential that authenticated a cluster command.

use auth::User;
use auth::certificate::Certificate;
use store::View;

use super::issued::{self, AuthorityIds, Credential, CredentialKind, Issuer, SessionOwner};
use super::session_token::SessionToken;

/// What an API client presented.
#[derive(Clone)]
pub enum PresentedCredential {
    /// A client certificate.
    Certificate(Certificate),
    /// The token of a dashboard session.
    Session(SessionToken),
    /// Any other bearer token. It is empty for an anonymous client.
    Token {
        /// The token.
        text: String,
        /// The oldest API CA at the time. A rotation removes it together with the oldest token key.
        authority: Vec<u8>,
    },
}

impl std::fmt::Debug for PresentedCredential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PresentedCredential")
    }
}

impl PresentedCredential {
    /// Returns the issuer of what `user` obtains with this credential.
    #[must_use]
    pub fn issuer(&self, user: &User) -> Issuer {
        match self {
            Self::Certificate(certificate) => Issuer { user: user.name.clone(), hashes: certificate.ids() },
            Self::Session(_) | Self::Token { .. } => Issuer::of(user),
        }
    }

    /// Returns whether no revocation or rotation in `view` has ended it. API servers apply those a moment later.
    #[must_use]
    pub fn is_valid(&self, view: &View, trusted: &AuthorityIds, now: i64) -> bool {
        let record = match self {
            Self::Certificate(certificate) => Some(Credential::of_certificate(certificate, Issuer::default())),
            Self::Session(token) => issued::get(view, &token.id()),
            Self::Token { authority, .. } => return trusted.contains(authority),
        };
        record.is_some_and(|record| record.is_valid(view, trusted, now))
    }

    /// Makes a new session end with this credential. Returns `None` for another session, which could otherwise prolong
    /// itself.
    #[must_use]
    pub fn bind(&self, session: Credential, token: &SessionToken) -> Option<Credential> {
        match self {
            Self::Certificate(certificate) => Some(Credential {
                not_before: certificate.not_before,
                expires: session.expires.min(certificate.not_after),
                authority: certificate.authority_key_id.clone(),
                ..session
            }),
            Self::Token { text, authority } => Some(Credential {
                kind: CredentialKind::Session(SessionOwner::SealedToken(token.seal(text)?)),
                authority: authority.clone(),
                ..session
            }),
            Self::Session(_) => None,
        }
    }
}
