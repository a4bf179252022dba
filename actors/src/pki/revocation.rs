//! Revokes client certificates. Every API server rejects them from the next request on, and closes their open watches
//! and shells.
//!
//! A user's revoked certificates are distinguished from newer ones by [`Certificate::not_before`].

use auth::certificate::Certificate;
use membership::trust::{RevokedCertificate, RevokedUser};
use membership::{features, keys, member};
use store::{Op, View};
use supervisor::Error;
use tracing::info;

use crate::context::{Context, unix_now};
use crate::pki::secrets::CERTIFICATE_VALIDITY;

/// How far certificates are backdated, in seconds.
pub(super) const BACKDATED: i64 = net_cluster::ca::BACKDATE.as_secs() as i64;

/// How long a revocation outlives its certificates. A clock that is ahead must not delete one that is still needed.
const RETENTION: std::time::Duration = std::time::Duration::from_secs(30 * 86_400);

/// Revokes all certificates issued to a user so far.
///
/// # Errors
/// Fails if this node's clock is in doubt, or the revocation cannot be written.
pub async fn user(context: &Context, name: &str) -> Result<(), Error> {
    if clock::timeline().is_in_doubt() {
        let why = "this node's clock may be wrong, so the revocation could miss certificates: set the clock, run the \
                   command on another voter, or revoke one certificate with --file";
        return Err(why.into());
    }

    let view = view_if_supported(context).await?;
    let key = format!("{}{name}", keys::REVOKED_USERS);
    let mut ops = delete_expired(&view);
    ops.push(member::put(key.into(), &RevokedUser { before: unix_now() - BACKDATED + 1 }));
    context.write(Vec::new(), ops).await?;
    info!(user = name, "revoked all certificates of a user");
    Ok(())
}

/// Revokes one certificate, given in DER, and returns its user.
///
/// # Errors
/// Fails if it is not a client certificate or the revocation cannot be written.
pub async fn certificate(context: &Context, der: &[u8]) -> Result<String, Error> {
    let view = view_if_supported(context).await?;
    let read = Certificate::read(der)?;
    let user = read.user.name.clone();
    let record = RevokedCertificate { user: user.clone(), expires: read.not_after };
    let mut ops = delete_expired(&view);
    ops.push(member::put(format!("{}{}", keys::REVOKED_CERTIFICATES, read.id).into(), &record));
    context.write(Vec::new(), ops).await?;
    info!(user, id = read.id, "revoked a certificate");
    Ok(user)
}

/// Returns the issue time for a user's new certificate. This is `now`, except within the second of a revocation, when
/// it is moved forward so that the new certificate is not revoked too.
pub fn valid_from(view: &View, user: &str, now: std::time::SystemTime) -> std::time::SystemTime {
    let before = membership::trust::revoked_users(view).get(user).copied();
    let earliest = before.and_then(|before| u64::try_from(before + BACKDATED).ok());
    let earliest = earliest.map(|second| std::time::UNIX_EPOCH + std::time::Duration::from_secs(second));
    earliest.map_or(now, |earliest| earliest.max(now))
}

async fn view_if_supported(context: &Context) -> Result<View, Error> {
    let view = context.view().await?;
    match features::level(&view) >= features::TRUST {
        true => Ok(view),
        false => {
            Err("not all members support certificate revocation: upgrade each of them to this release first".into())
        }
    }
}

/// Returns the operations that delete revocation records of expired certificates.
fn delete_expired(view: &View) -> Vec<Op> {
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
        let (ca, request) =
            (Ca::create(CaKind::Api, "c", now).unwrap(), csr(&KeyPairP256::generate().unwrap()).unwrap());
        for groups in [Vec::new(), vec!["a".into(), "b".into()]] {
            let profile = Profile::Client { user: "ann".into(), groups };
            for issue in [Ca::issue_from_csr, Ca::issue_short_lived] {
                let certificate = issue(&ca, &profile, &request, now, Duration::from_secs(600)).unwrap();
                assert_eq!(Certificate::read(&certificate).unwrap().not_before, ISSUED - BACKDATED);
            }
        }
    }
}
