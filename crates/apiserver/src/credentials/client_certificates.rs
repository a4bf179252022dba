//! Tracks revoked client certificates and, during a rotation, which users still use the old CA or key. Both can change
//! at run time. [`RequestLifetime`] ends long-running requests whose certificate is no longer valid.

use std::any::Any;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use auth::certificate::{Certificate, Revoked, key_id};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::secrets::Secrets;

/// Maximum number of users tracked during a rotation, at about 100 bytes each. Further users are not reported.
const MAX_TRACKED_USERS: usize = 65_536;

/// The current trust state for client certificates, and credential usage during a rotation.
#[derive(Debug, Default)]
pub struct ClientTrust {
    state: watch::Sender<TrustState>,
    usage: Mutex<HashMap<String, CredentialUsage>>,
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

/// Signals that a request must end, because the server is stopping or the client certificate is no longer valid.
#[derive(Clone, Debug)]
pub struct RequestLifetime {
    closing: CancellationToken,
    state: watch::Receiver<TrustState>,
    certificate: Option<Certificate>,
    _held: Option<Arc<dyn Any + Send + Sync>>,
}

impl RequestLifetime {
    /// Keeps `held` alive until the request ends, which for a stream is after its handler has returned.
    pub(crate) fn holding(self, held: Option<Arc<dyn Any + Send + Sync>>) -> Self {
        Self { _held: held, ..self }
    }

    /// Resolves when the request must end.
    pub async fn ended(mut self) {
        let withdrawn = async {
            match self.certificate {
                // The channel closes when the server is dropped.
                Some(certificate) => drop(self.state.wait_for(|state| !state.is_valid(&certificate)).await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.closing.cancelled() => {}
            () = withdrawn => {}
        }
    }
}

impl TrustState {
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
    }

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

    /// Returns the lifetime of a request on a connection with this certificate. An already invalid certificate is
    /// ignored, because the request may use a token instead.
    pub(crate) fn request_lifetime(
        &self,
        closing: &CancellationToken,
        certificate: Option<&Certificate>,
    ) -> RequestLifetime {
        let state = self.state.subscribe();
        let certificate = certificate.filter(|one| state.borrow().is_valid(one)).cloned();
        RequestLifetime { closing: closing.clone(), state, certificate, _held: None }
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
        let certificate =
            Certificate { user, id: "a".into(), not_before: 0, not_after: 100, authority_key_id: vec![1] };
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
