//! Serves the calls about membership, certificates and keys, which have one request and one response.

use apiserver::AuditAction;
use auth::User;
use net_cluster::calls::{
    ADD_TLS_SAN, ANNOUNCE, CERTIFY, CERTIFY_KUBELET, ECHO, GIVE_KEY, INDIRECT_PROBE, LEAVE, MEMBERS, MEMBERS_SINCE,
    ROTATION, SET_ADDRESSES, SET_REACHABILITY, SETTINGS, SITE, TAKE_KEY, WHOSE,
};
use net_cluster::{Channel, Method, NodeId};
use serde_json::{from_slice, to_vec};
use supervisor::{Error, Mailbox};

use crate::api::tls_sans;
use crate::audit::Auditor;
use crate::handles::feed::FeedUpdate;
use crate::handles::{ClusterKey, LocalApi};
use crate::membership::feed_server::MembershipFeed;
use crate::membership::settings::update_settings;
use crate::membership::{addresses, failure_detector, member_record, ping, reachability, removal};
use crate::pki::certificate::Certificates;
use crate::pki::{cluster_key, rotation};

/// Whether the audit log records a call. It must if the call hands out credentials or changes the membership.
#[derive(Clone, Copy)]
pub(super) enum Audit {
    Skip,
    Record { verb: &'static str, resource: &'static str },
}

/// The unary methods that [`UnaryCalls`] serves.
const UNARY_METHODS: &[(Method, Audit)] = &[
    (SET_REACHABILITY, Audit::Skip),
    (SITE, Audit::Skip),
    (MEMBERS, Audit::Skip),
    (MEMBERS_SINCE, Audit::Skip),
    (LEAVE, Audit::Record { verb: "leave", resource: "members" }),
    (ANNOUNCE, Audit::Skip),
    (SET_ADDRESSES, Audit::Skip),
    (SETTINGS, Audit::Skip),
    // The API server records the write to the ConfigMap.
    (ADD_TLS_SAN, Audit::Skip),
    // The leader records the promotion that the key is for.
    (TAKE_KEY, Audit::Skip),
    (CERTIFY, Audit::Record { verb: "create", resource: "nodecertificates" }),
    (CERTIFY_KUBELET, Audit::Record { verb: "create", resource: "kubeletcertificates" }),
    (WHOSE, Audit::Skip),
    (INDIRECT_PROBE, Audit::Skip),
    (GIVE_KEY, Audit::Record { verb: "get", resource: "clusterkeys" }),
    (ROTATION, Audit::Skip),
    (ECHO, Audit::Skip),
];

/// The error for a state without a cluster record.
const NO_CLUSTER: &str = "this node has no cluster record";

/// Maximum request size, in bytes.
const MAX_REQUEST_BYTES: usize = 4 << 10;

/// Returns how a unary method is audited, or `None` for any other method.
pub(super) fn audit_of(method: Method) -> Option<Audit> {
    let (_, audit) = UNARY_METHODS.iter().find(|(unary, _)| *unary == method)?;
    Some(*audit)
}

pub(super) struct UnaryCalls {
    pub(super) records: member_record::Handles,
    pub(super) membership_feed: MembershipFeed,
    pub(super) certificates: Certificates,
    pub(super) api: LocalApi,
    pub(super) cluster_key: ClusterKey,
    pub(super) key_keeper: Mailbox<cluster_key::Keeper>,
    pub(super) auditor: Auditor,
}

impl UnaryCalls {
    pub(super) async fn serve(
        &self,
        caller: NodeId,
        method: Method,
        audit: Audit,
        mut channel: Channel,
    ) -> Result<(), Error> {
        let request = channel.receive_within(MAX_REQUEST_BYTES).await?.unwrap_or_default();

        // The caller's name is unknown once it has left.
        let action = self.audit_action(caller, audit);
        let response = self.respond(caller, method, &request).await;
        if let Some(action) = action {
            Box::pin(self.auditor.record(action.with_success(response.is_ok()))).await;
        }

        channel.send(&response?).await?;
        Ok(channel.finish().await?)
    }

    fn audit_action(&self, caller: NodeId, audit: Audit) -> Option<AuditAction> {
        let Audit::Record { verb, resource } = audit else { return None };

        let peers = self.records.members.peers.load();
        let name = peers.get(caller).map_or_else(|| caller.to_string(), |peer| peer.name.clone());
        Some(AuditAction::new(verb, resource, &name).by(User::node(&name)))
    }

    async fn respond(&self, caller: NodeId, method: Method, request: &[u8]) -> Result<Vec<u8>, Error> {
        let member_record::Handles { node, store, members, endpoint } = &self.records;

        Ok(match method {
            TAKE_KEY => {
                cluster_key::take_key(&self.key_keeper, request).await?;
                Vec::new()
            }
            GIVE_KEY => cluster_key::give_key(store, &self.cluster_key).await?,
            ROTATION => to_vec(&rotation::VoterStatus::local(&self.api, &self.cluster_key))?,
            CERTIFY => to_vec(&self.certificates.sign(caller, request).await?)?,
            CERTIFY_KUBELET => to_vec(&self.certificates.sign_kubelet(caller, request).await?)?,
            ADD_TLS_SAN => to_vec(&Box::pin(tls_sans::record(store, &self.api, caller, from_slice(request)?)).await?)?,
            WHOSE => to_vec(&self.certificates.authenticate_locally(request).await?)?,

            INDIRECT_PROBE => to_vec(&failure_detector::responds(endpoint, from_slice(request)?).await)?,
            ECHO => ping::encode_response(store)?,
            SITE => to_vec(&reachability::site::current_record(node, members))?,

            LEAVE => {
                removal::forget(store, caller).await?;
                Vec::new()
            }
            SETTINGS => {
                update_settings(store, caller, from_slice(request)?).await?;
                Vec::new()
            }
            ANNOUNCE => {
                addresses::record::set_pods(&self.records, caller, from_slice(request)?).await?;
                Vec::new()
            }
            SET_ADDRESSES => to_vec(&addresses::record::set(&self.records, caller, from_slice(request)?).await?)?,
            SET_REACHABILITY => to_vec(&reachability::record::set(&self.records, caller, from_slice(request)?).await?)?,

            MEMBERS => {
                let view = self.membership_feed.wait_for_change(caller, from_slice(request)?).await?;
                to_vec(&members.feed_of(&view).ok_or(NO_CLUSTER)?)?
            }
            MEMBERS_SINCE => {
                let seen = from_slice(request)?;
                let view = self.membership_feed.wait_for_change(caller, seen).await?;
                to_vec(&FeedUpdate::of(&view, seen).ok_or(NO_CLUSTER)?)?
            }
            _ => return Err("unknown method".into()),
        })
    }
}
