//! Audits the node's actions that are not API requests (ADR 133).

pub mod spool;

use apiserver::AuditAction;
use auth::User;
use membership_core::NodeId;
use nix::unistd::Uid;

use crate::handles::{ClusterKey, LocalApi, LocalNode, Members};

/// The value of `/proc/PID/loginuid` for a process outside a login session.
const NO_LOGIN: u32 = u32::MAX;

/// Precedes the account in the name of a user who runs a command on a member.
pub const LOCAL_USER_PREFIX: &str = "mesh:local:";

/// The handle for recording actions in the audit log.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Auditor {
    pub node: LocalNode,
    pub api: LocalApi,
    pub cluster_key: ClusterKey,
}

impl Auditor {
    /// Records an action if auditing is on. It never fails the action.
    pub async fn record(&self, action: AuditAction) {
        // A voter acts even while its API server starts or stops. Other nodes have no audit log, and they need a voter
        // for everything that concerns the cluster.
        let has_cluster_key = self.cluster_key.borrow().is_some();
        self.record_or_spool(action, has_cluster_key).await;
    }

    /// Records an action that concerns the cluster, but needs no voter. A node without an audit log keeps the event in
    /// its [`spool`].
    pub async fn record_on_any_node(&self, action: AuditAction) {
        self.record_or_spool(action, true).await;
    }

    async fn record_or_spool(&self, action: AuditAction, may_spool: bool) {
        let action = action.with("node", &self.node.name);

        let serving = self.api.get().filter(|serving| !serving.is_draining());
        if let Some(serving) = serving {
            return serving.server.audit(action).await;
        }

        if may_spool && !action.is_anonymous() {
            let data_dir = self.node.config.data_dir.clone();
            let _ = tokio::task::spawn_blocking(move || spool::append(&data_dir, action)).await;
        }
    }

    /// Records something that this node did of its own accord.
    pub async fn record_own(&self, action: AuditAction) {
        self.record(action.by(User::node(&self.node.name))).await;
    }
}

/// Audits the calls of other members that hand out credentials or change the membership.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct CallAuditor {
    pub auditor: Auditor,
    pub members: Members,
}

impl CallAuditor {
    /// Runs a call's handler, and records the outcome before the caller receives it.
    pub async fn record<T, E>(
        &self,
        caller: NodeId,
        verb: &'static str,
        resource: &'static str,
        handler: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        // The caller's name is unknown once it has left.
        let name = self.members.peers.load().get(caller).map_or_else(|| caller.to_string(), |peer| peer.name.clone());
        let action = AuditAction::new(verb, resource, &name).by(User::node(&name));

        let outcome = handler.await;
        self.auditor.record(action.with_success(outcome.is_ok())).await;
        outcome
    }
}

/// Returns the user for a process on this machine. It is named after the account that logged in, which sudo and su do
/// not change. Blocks.
#[must_use]
pub fn local_user(uid: u32, pid: Option<i32>) -> User {
    let account = pid.and_then(login_uid).unwrap_or(uid);

    let entry = nix::unistd::User::from_uid(Uid::from_raw(account)).ok().flatten();
    let name = entry.map_or_else(|| account.to_string(), |entry| entry.name);

    User { name: format!("{LOCAL_USER_PREFIX}{name}"), uid: uid.to_string(), ..User::default() }
}

fn login_uid(pid: i32) -> Option<u32> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/loginuid")).ok()?;
    text.trim().parse().ok().filter(|uid| *uid != NO_LOGIN)
}

/// Returns the user who started this process. Blocks.
pub fn current_user() -> User {
    local_user(Uid::effective().as_raw(), Some(std::process::id().cast_signed()))
}
