//! Ends client certificates before their time. Main functions: [`user`], [`certificate`]. Every API server refuses them from its
//! next request on; a watch or a shell that is open ends by itself. Certificates are issued valid from an hour ago on
//! ([`net::ca`]), by which the old ones of a user are told from new ones.

use auth::certificate::Certificate;
use membership::trust::{RevokedCertificate, RevokedUser};
use membership::{features, keys, member};
use store::{Op, View};
use tracing::info;

use crate::context::{Context, unix_now};
use crate::pki::secrets::CERTIFICATE_VALIDITY;
use supervisor::Error;

/// How far our certificates reach into the past, in seconds.
const BACKDATED: i64 = net_cluster::ca::BACKDATE.as_secs() as i64;

/// Ends all certificates that this user has until now.
///
/// # Errors
/// Where it cannot be written.
pub async fn user(context: &Context, name: &str) -> Result<(), Error> {
    let view = level(context).await?;
    let key = format!("{}{name}", keys::REVOKED_USERS);
    let mut ops = passed(&view, unix_now());
    ops.push(member::put(key.into(), &RevokedUser { before: unix_now() - BACKDATED + 1 }));
    context.write(Vec::new(), ops).await?;
    info!(user = name, "all certificates of a user are revoked");
    Ok(())
}

/// Ends one certificate, in DER; returns whose it is.
///
/// # Errors
/// Where it is none that names a user, or it cannot be written.
pub async fn certificate(context: &Context, der: &[u8]) -> Result<String, Error> {
    let view = level(context).await?;
    let read = Certificate::read(der)?;
    let user = read.user.name.clone();
    let record = RevokedCertificate { user: user.clone(), expires: read.until };
    let mut ops = passed(&view, unix_now());
    ops.push(member::put(format!("{}{}", keys::REVOKED_CERTIFICATES, read.id).into(), &record));
    context.write(Vec::new(), ops).await?;
    info!(user, id = read.id, "a certificate is revoked");
    Ok(user)
}

/// From which time on a new certificate of this user is to be valid, so that none of his old ones is: now, but in the second of a
/// revocation.
pub fn valid_from(view: &View, user: &str, now: std::time::SystemTime) -> std::time::SystemTime {
    let before = membership::trust::revoked_users(view).get(user).copied();
    let earliest = before.and_then(|before| u64::try_from(before + BACKDATED).ok());
    let earliest = earliest.map(|second| std::time::UNIX_EPOCH + std::time::Duration::from_secs(second));
    earliest.map_or(now, |earliest| earliest.max(now))
}

async fn level(context: &Context) -> Result<View, Error> {
    let view = context.view().await?;
    match features::level(&view) >= features::TRUST {
        true => Ok(view),
        false => Err("not all members know of revoked certificates: run this release on each of them first".into()),
    }
}

/// Takes away records of certificates that have ended by themselves.
fn passed(view: &View, now: i64) -> Vec<Op> {
    let validity = CERTIFICATE_VALIDITY.as_secs() as i64;
    let users = view.range(keys::REVOKED_USERS, None);
    let users = users.filter(|record| {
        member::decode::<RevokedUser>(record).is_some_and(|user| user.before + BACKDATED + validity < now)
    });
    let certificates = view.range(keys::REVOKED_CERTIFICATES, None);
    let certificates =
        certificates.filter(|record| member::decode::<RevokedCertificate>(record).is_some_and(|one| one.expires < now));
    users.chain(certificates).map(|record| Op::Delete(record.key.clone())).collect()
}
