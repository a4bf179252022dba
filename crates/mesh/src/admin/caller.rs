//! The sender of an admin request.

use std::net::IpAddr;
use std::sync::Arc;

use apiserver::AuditAction;
use apiserver::credentials::issued::Issuer;
use apiserver::credentials::presented::PresentedCredential;
use auth::User;
use membership_core::Member;

/// The user of a request, and how the request arrived.
#[derive(Debug, Default)]
pub(super) struct Caller {
    pub(super) user: User,
    /// The credential of an API client.
    pub(super) credential: Option<Arc<PresentedCredential>>,
    /// The user that an API client acts as.
    pub(super) impersonated: Option<User>,
    /// The address of an API client.
    pub(super) address: Option<IpAddr>,
    /// The member that forwarded the request from its own socket.
    pub(super) forwarder: Option<Member>,
}

impl Caller {
    /// Returns the issuer of the credentials that this caller obtains. Impersonation does not change it.
    pub(super) fn issuer(&self) -> Issuer {
        match &self.credential {
            Some(credential) => credential.issuer(&self.user),
            None => Issuer::of(&self.user),
        }
    }

    /// Attributes an action to this caller.
    pub(super) fn attribute(&self, action: AuditAction) -> AuditAction {
        let action = action.by(self.user.clone()).impersonating(self.impersonated.clone()).with_address(self.address);

        match &self.forwarder {
            Some(member) => action.with("forwarded-by", &member.name),
            None => action,
        }
    }
}
