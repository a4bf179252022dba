//! Revokes credentials. Every API server rejects them from the next request on, and closes their open watches and
//! shells.
//!
//! A user's revoked certificates are distinguished from newer ones by [`Certificate::not_before`].

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::kinds::service_account::SERVICE_ACCOUNT;
use api_json::Value;
use apiserver::credentials::issued::{Credential, CredentialKind, Issuer};
use apiserver::object;
use auth::User;
use auth::certificate::Certificate;
use auth::user::MASTERS;
use membership_core::trust::{RevokedCertificate, RevokedUser};
use membership_core::{features, keys, member};
use node_base::handles::{LocalApi, Store, unix_now};
use store::{Op, View};
use supervisor::Error;
use tracing::info;

use crate::Unavailable;
use crate::issuance::BATCH_MAX;
use node_base::secrets::CERTIFICATE_VALIDITY;

/// How far certificates are backdated, in seconds.
pub(crate) const BACKDATED: i64 = net_cluster::ca::BACKDATE.as_secs() as i64;

/// How long a revocation outlives its certificates. A clock that is ahead must not delete one that is still needed.
const RETENTION: Duration = Duration::from_secs(30 * 86_400);

/// Why this node cannot revoke certificates now.
#[derive(Debug, thiserror::Error)]
enum RevocationError {
    #[error(
        "this node's clock may be wrong, so the revocation could miss certificates: set the clock, run the command on \
         another voter, or revoke one certificate with --file"
    )]
    ClockInDoubt,
    #[error("not all members support certificate revocation: upgrade each of them to this release first")]
    Unsupported,
}

/// Revokes all certificates issued to a user so far.
///
/// # Errors
/// Fails if this node's clock is in doubt, or the revocation cannot be written.
pub async fn user(store: &Store, name: &str) -> Result<(), Error> {
    if clock::timeline().is_in_doubt() {
        return Err(RevocationError::ClockInDoubt.into());
    }

    let view = view_if_supported(store).await?;
    let key = format!("{}{name}", keys::REVOKED_USERS);
    let mut ops = delete_expired(&view);

    // `not_before` is backdated and in whole seconds. The extra second covers a certificate that was issued just now.
    ops.push(member::put(key.into(), &RevokedUser { before: unix_now() - BACKDATED + 1 }));
    store.write(Vec::new(), ops).await?;

    info!(user = name, "revoked all certificates of a user");
    Ok(())
}

/// Revokes one certificate.
///
/// # Errors
/// Fails if the revocation cannot be written.
pub async fn certificate(store: &Store, certificate: &Certificate) -> Result<(), Error> {
    credentials(store, &[Credential::of_certificate(certificate, Issuer::default())]).await
}

/// Revokes each of these credentials.
///
/// # Errors
/// Fails if a revocation cannot be written.
pub async fn credentials(store: &Store, credentials: &[Credential]) -> Result<(), Error> {
    for batch in credentials.chunks(BATCH_MAX) {
        let mut ops = delete_expired(&view_if_supported(store).await?);
        ops.extend(batch.iter().flat_map(revoke));
        store.write(Vec::new(), ops).await?;

        for credential in batch {
            info!(user = credential.user, id = credential.id, "revoked a credential");
        }
    }
    Ok(())
}

/// Returns the operations that revoke a credential. A join token is deleted, and any other is listed by its hashes.
fn revoke(credential: &Credential) -> Vec<Op> {
    if credential.kind == CredentialKind::JoinToken {
        return vec![Op::Delete(keys::token(&credential.id))];
    }

    let record = RevokedCertificate { user: credential.user.clone(), expires: credential.expires };
    let put = |hash| member::put(format!("{}{hash}", keys::REVOKED_CERTIFICATES).into(), &record);
    credential.hashes.iter().map(put).collect()
}

/// Deletes the ServiceAccount that all dashboard sessions shared until 0.3.0. Returns whether it existed.
///
/// # Errors
/// Fails if it cannot be deleted.
pub async fn shared_sessions(api: &LocalApi, view: &View) -> Result<bool, Error> {
    const NAMESPACE: &str = "kube-system";
    const NAME: &str = "mesh-ui";

    if view.get(&object::key(&SERVICE_ACCOUNT, NAMESPACE, NAME)).is_none() {
        return Ok(false);
    }

    let client = api.client().ok_or(Unavailable::ApiServer)?.as_user(User::new("mesh:ui", &[MASTERS]), "mesh");
    match client.delete(&SERVICE_ACCOUNT, NAMESPACE, NAME, &Value::Null).await {
        Err(error) if error.code() != 404 => Err(error.into()),
        _ => Ok(true),
    }
}

/// Returns the [`Credential::not_before`] of a user's new session, which earlier revocations do not cover.
pub fn session_start(view: &View, user: &str) -> i64 {
    let revoked_before = membership_core::trust::revoked_users(view).get(user).copied();
    (unix_now() - BACKDATED).max(revoked_before.unwrap_or(i64::MIN))
}

/// Returns the issue time for a user's new certificate. This is `now`, except within the second of a revocation, when
/// it is moved forward so that the new certificate is not revoked too.
pub fn valid_from(view: &View, user: &str, now: SystemTime) -> SystemTime {
    let Some(revoked_before) = membership_core::trust::revoked_users(view).get(user).copied() else { return now };
    let Ok(earliest_second) = u64::try_from(revoked_before + BACKDATED) else { return now };

    now.max(UNIX_EPOCH + Duration::from_secs(earliest_second))
}

async fn view_if_supported(store: &Store) -> Result<View, Error> {
    let view = store.view().await?;
    if features::level(&view) < features::TRUST {
        return Err(RevocationError::Unsupported.into());
    }
    Ok(view)
}

/// Returns the operations that delete revocation records of expired certificates.
pub(crate) fn delete_expired(view: &View) -> Vec<Op> {
    let timeline = clock::timeline();
    let cutoff = timeline.ago(timeline.safe_age(RETENTION)).as_second();

    let validity = CERTIFICATE_VALIDITY.as_secs() as i64;
    let users = view.range(keys::REVOKED_USERS, None);
    let users = users.filter(|record| {
        member::decode::<RevokedUser>(record).is_some_and(|user| user.before + BACKDATED + validity < cutoff)
    });

    let certificates = view.range(keys::REVOKED_CERTIFICATES, None);
    let certificates = certificates
        .filter(|record| member::decode::<RevokedCertificate>(record).is_some_and(|revoked| revoked.expires < cutoff));

    users.chain(certificates).map(|record| Op::Delete(record.key.clone())).collect()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use net_cluster::KeyPairP256;
    use net_cluster::ca::{Ca, CaKind, Profile, csr};

    use super::*;

    #[test]
    fn backdating_does_not_change_which_certificates_are_revoked() {
        const ISSUED: i64 = 1_800_000_000;
        let now = UNIX_EPOCH + Duration::from_secs(ISSUED.unsigned_abs());
        let ca = Ca::create(CaKind::Api, "c", now).unwrap();
        let request = csr(&KeyPairP256::generate().unwrap()).unwrap();
        for groups in [Vec::new(), vec!["a".into(), "b".into()]] {
            let profile = Profile::Client { user: "ann".into(), groups };
            for issue in [Ca::issue_from_csr, Ca::issue_short_lived] {
                let certificate = issue(&ca, &profile, &request, now, Duration::from_secs(600)).unwrap();
                assert_eq!(Certificate::read(&certificate).unwrap().not_before, ISSUED - BACKDATED);
            }
        }
    }
}
