//! Tracks revoked client certificates and, during a rotation, which users still use the old CA or key. Both can change
//! at run time. [`RequestLifetime`] ends long-running requests whose credential is no longer valid.

use std::any::Any;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use auth::certificate::{Certificate, Revoked, key_id};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::issued::AuthorityIds;
use super::presented::PresentedCredential;
use super::secrets::Secrets;

/// Maximum number of users tracked during a rotation, at about 100 bytes each. Further users are not reported.
const MAX_TRACKED_USERS: usize = 65_536;

/// How often an open watch or stream checks its session. No event announces that an external token has ended.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether a dashboard session is still valid.
pub(crate) type SessionCheck = Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// The current trust state for client certificates, and credential usage during a rotation.
#[derive(Debug, Default)]
pub struct ClientTrust {
    state: watch::Sender<TrustState>,
    usage: Mutex<HashMap<String, CredentialUsage>>,
    /// The certificates of the trusted client CAs.
    pub(crate) roots: ArcSwap<Vec<CertificateDer<'static>>>,
    /// The key identifier of the CA that will be removed together with the oldest token key.
    pub(crate) token_authority: ArcSwap<Vec<u8>>,
}

#[derive(Debug, Default)]
struct TrustState {
    revoked: Revoked,
    /// Key identifiers of the trusted client CAs.
    trusted: BTreeSet<Vec<u8>>,
    /// Key identifiers of formerly trusted CAs. A connection can outlive its CA.
    dropped: BTreeSet<Vec<u8>>,
    /// Key identifier of the CA that is being rotated out.
    retiring: Option<Vec<u8>>,
}

/// Signals that a request must end, because the server is stopping or its credential is no longer valid.
#[derive(Clone)]
pub struct RequestLifetime {
    closing: CancellationToken,
    state: watch::Receiver<TrustState>,
    credential: Option<Arc<PresentedCredential>>,
    session_check: Option<SessionCheck>,
    _held: Option<Arc<dyn Any + Send + Sync>>,
}

impl std::fmt::Debug for RequestLifetime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RequestLifetime")
    }
}

impl RequestLifetime {
    /// Also ends the request with its dashboard session.
    pub(crate) fn in_session(self, check: SessionCheck) -> Self {
        Self { session_check: Some(check), ..self }
    }

    /// Returns whether the credential has been revoked or rotated out since the request was authenticated.
    pub(crate) async fn is_withdrawn(&self) -> bool {
        if let Some(is_valid) = &self.session_check {
            return !is_valid().await;
        }
        self.credential.as_ref().is_some_and(|credential| self.state.borrow().has_withdrawn(credential))
    }

    /// Keeps `held` alive until the request ends, which for a stream is after its handler has returned.
    pub(crate) fn holding(self, held: Option<Arc<dyn Any + Send + Sync>>) -> Self {
        Self { _held: held, ..self }
    }

    /// Resolves when the request must end.
    pub async fn ended(mut self) {
        let withdrawn = async {
            match (self.credential, self.session_check) {
                (_, Some(is_valid)) => {
                    while is_valid().await {
                        tokio::time::sleep(SESSION_CHECK_INTERVAL).await;
                    }
                }
                // The channel closes when the server is dropped.
                (Some(credential), None) => drop(self.state.wait_for(|state| state.has_withdrawn(&credential)).await),
                (None, None) => std::future::pending().await,
            }
        };

        tokio::select! {
            () = self.closing.cancelled() => {}
            () = withdrawn => {}
        }
    }
}

impl TrustState {
    fn has_withdrawn(&self, credential: &PresentedCredential) -> bool {
        match credential {
            PresentedCredential::Certificate(certificate) => !self.is_valid(certificate),
            PresentedCredential::Token { authority, .. } => self.dropped.contains(authority),
            // Sessions are checked against the store.
            PresentedCredential::Session(_) => false,
        }
    }

    /// Returns whether the certificate is unrevoked and its CA has not been removed.
    fn is_valid(&self, certificate: &Certificate) -> bool {
        !self.dropped.contains(&certificate.authority_key_id) && !self.revoked.covers(certificate)
    }
}

/// When a user last authenticated with each kind of credential, in Unix seconds. 0 means never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CredentialUsage {
    /// With a credential that is being rotated out.
    pub old: i64,
    /// With a current credential.
    pub new: i64,
}

impl ClientTrust {
    /// Applies new secrets.
    pub(crate) fn set(&self, secrets: &Secrets) {
        let retiring = secrets.retiring_root.as_ref().map(|root| key_id(root));
        let trusted = secrets.client_roots.iter().map(|root| key_id(root)).filter(|id| !id.is_empty());
        self.renew(secrets.revoked.clone(), trusted.collect(), retiring);
        self.roots.store(secrets.client_roots.clone().into());
    }

    /// Notes that tokens are now verified with the keys in `secrets`.
    pub(crate) fn set_token_authority(&self, secrets: &Secrets) {
        let oldest = secrets.client_roots.first().map(|root| key_id(root));
        self.token_authority.store(oldest.unwrap_or_default().into());
    }

    pub(crate) fn authority_ids(&self) -> AuthorityIds {
        self.state.borrow().trusted.clone()
    }

    /// Replaces the trust state. A CA that is no longer trusted is remembered as dropped, so that its open requests
    /// end.
    fn renew(&self, revoked: Revoked, trusted: BTreeSet<Vec<u8>>, retiring: Option<Vec<u8>>) {
        if retiring.is_none() {
            self.usage.lock().clear();
        }
        self.state.send_modify(|state| {
            let known = state.trusted.union(&state.dropped);
            let dropped = known.filter(|id| !trusted.contains(*id)).cloned().collect();
            *state = TrustState { revoked, trusted, dropped, retiring };
        });
    }

    /// Returns whether the certificate is still valid, which TLS checks only during the handshake. Also records its
    /// use.
    pub(crate) fn accepts(&self, certificate: &Certificate, now: i64) -> bool {
        let state = self.state.borrow();
        if let Some(retiring) = &state.retiring {
            self.record_use(&certificate.user.name, certificate.authority_key_id == *retiring, now);
        }
        now <= certificate.not_after && state.is_valid(certificate)
    }

    /// Returns the lifetime of a request that was authenticated with `credential`.
    pub(crate) fn request_lifetime(
        &self,
        closing: &CancellationToken,
        credential: Option<Arc<PresentedCredential>>,
    ) -> RequestLifetime {
        let state = self.state.subscribe();
        RequestLifetime { closing: closing.clone(), state, credential, session_check: None, _held: None }
    }

    /// Records that a user authenticated with an old or a current credential.
    pub(crate) fn record_use(&self, user: &str, old: bool, now: i64) {
        if self.state.borrow().retiring.is_none() {
            return;
        }

        let mut usage = self.usage.lock();
        if usage.len() >= MAX_TRACKED_USERS && !usage.contains_key(user) {
            return;
        }

        let usage = usage.entry(user.to_owned()).or_default();
        *(if old { &mut usage.old } else { &mut usage.new }) = now;
    }

    /// Returns each user's credential usage during the current rotation.
    pub(crate) fn usage(&self) -> HashMap<String, CredentialUsage> {
        self.usage.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use auth::User;

    use super::*;

    #[test]
    fn rejects_certificate_after_expiry_or_ca_removal() {
        let user = Arc::new(User::new("ann", &[]));
        let certificate = Certificate {
            user,
            id: "a".into(),
            content_id: "b".into(),
            not_before: 0,
            not_after: 100,
            authority_key_id: vec![1],
        };
        let trust = ClientTrust::default();
        let check = |authorities: &[u8], now: i64, expect: bool| {
            let trusted = authorities.iter().map(|id| vec![*id]).collect();
            trust.renew(Revoked::default(), trusted, None);
            assert_eq!(trust.accepts(&certificate, now), expect, "{authorities:?} at {now}");
        };
        check(&[1], 100, true);
        check(&[1], 101, false);
        check(&[1, 2], 100, true);
        check(&[2], 100, false);
        check(&[2, 3], 100, false);
        check(&[1], 100, true);
    }
}
