//! Dispatches RPCs between members other than Raft's own, such as the membership feed, leaving and the cluster key. The
//! caller table in `net-cluster` decides who may call each method.

use std::sync::Arc;

use apiserver::AuditAction;
use auth::User;
use futures::future::BoxFuture;
use net_cluster::calls::{
    ANNOUNCE, API_UNREACHABLE, CERTIFY, CERTIFY_KUBELET, ECHO, FIND_IMAGE, GIVE_KEY, GOSSIP, HINTS, IMAGE_PART,
    INDIRECT_PROBE, LEAVE, MEMBERS, MEMBERS_SINCE, PATHS, POD_REFERENCES, RECORDS, REMOVE_VOLUME, ROTATION, ROUTES,
    SET_ADDRESSES, SET_REACHABILITY, SETTINGS, SITE, TAKE_KEY, UNREACHABLE_MEMBERS, WHOSE,
};
use net_cluster::gossip::Link;
use net_cluster::hints::legacy_exchange;
use net_cluster::seal::SealKey;
use net_cluster::{Caller, Channel, Method, Serve};
use supervisor::Error;
use tracing::{debug, info};

use crate::context::Context;
use crate::context::feed::FeedUpdate;
use crate::controllers::local_volumes;
use crate::data_dir::KeyBytes;
use crate::dataplane::address_survey;
use crate::kubelet::{images, streams};
use crate::membership::addresses::record;
use crate::membership::feed_server::MembershipFeed;
use crate::membership::settings::update_settings;
use crate::membership::{api_access, failure_detector, ping, reachability, removal};
use crate::monitoring::{history, network_map};
use crate::pki::secrets::Secrets;
use crate::pki::{certificate, cluster_key, rotation};
use crate::proxy::routes;

/// Whether the audit log records a call. It must if the call hands out credentials or changes the membership.
#[derive(Clone, Copy)]
enum Audit {
    Skip,
    Record { verb: &'static str, resource: &'static str },
}

/// The unary methods that [`Rpc::handle`] serves.
const UNARY_METHODS: &[(Method, Audit)] = &[
    (SET_REACHABILITY, Audit::Skip),
    (SITE, Audit::Skip),
    (MEMBERS, Audit::Skip),
    (MEMBERS_SINCE, Audit::Skip),
    (LEAVE, Audit::Record { verb: "leave", resource: "members" }),
    (ANNOUNCE, Audit::Skip),
    (SET_ADDRESSES, Audit::Skip),
    (SETTINGS, Audit::Skip),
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

/// Serves [`net_cluster::Protocol::Rpc`], and passes unknown methods to Raft.
pub struct Rpc {
    /// The node's shared state.
    pub context: Arc<Context>,
    /// Serves long polls of the membership feed.
    pub(crate) membership_feed: MembershipFeed,
    /// Serves members' API requests.
    pub api: api_client::Server,
    /// Raft's RPC service.
    pub raft: Arc<dyn Serve>,
}

impl Serve for Rpc {
    fn serve(self: Arc<Self>, caller: Caller, method: Method, channel: Channel) -> BoxFuture<'static, ()> {
        if api_client::Server::serves(method) {
            return self.api.serve(caller, method, channel);
        }
        // The caller table admits only members to this protocol.
        let Caller::Member(id, _) = caller else { return Box::pin(async {}) };
        let context = self.context.clone();
        // Each handler is boxed separately, so that a call allocates only its own state.
        let handler: BoxFuture<'static, Result<(), Error>> = match method {
            FIND_IMAGE | IMAGE_PART => Box::pin(async move { images::serve(&context, method, channel).await }),
            PATHS => Box::pin(async move { network_map::serve(&context, channel).await }),
            RECORDS => Box::pin(async move { history::serve(&context, channel).await }),
            UNREACHABLE_MEMBERS => Box::pin(async move { failure_detector::reports::serve(&context, channel).await }),
            GOSSIP => Box::pin(async move { Ok(Link::serve(context.gossip.clone(), id, channel).await?) }),
            HINTS => Box::pin(async move { Ok(legacy_exchange::serve(&context.endpoint, id, channel).await?) }),
            API_UNREACHABLE => return Box::pin(async move { api_access::serve(&context, caller, channel).await }),
            POD_REFERENCES => Box::pin(async move { address_survey::serve(&context, id, channel).await }),
            ROUTES => Box::pin(async move { routes::serve(&context, caller, channel).await }),
            REMOVE_VOLUME => Box::pin(async move { local_volumes::serve(&context, channel).await }),
            _ if streams::METHODS.contains(&method.0) => {
                Box::pin(async move { streams::serve(&context.streams, method, channel).await })
            }
            _ if crate::images::METHODS.contains(&method) => {
                Box::pin(async move { crate::images::serve(&context, id, method, channel).await })
            }
            _ if crate::volumes::METHODS.contains(&method) => {
                Box::pin(crate::volumes::serve(context, id, method, channel))
            }
            _ => match UNARY_METHODS.iter().find(|(unary, _)| *unary == method) {
                Some(&(_, audit)) => Box::pin(async move { self.handle(caller, method, audit, channel).await }),
                None => return self.raft.clone().serve(caller, method, channel),
            },
        };
        Box::pin(async move {
            if let Err(error) = handler.await {
                debug!(?caller, ?method, %error, "failed to handle a call");
            }
        })
    }
}

impl Rpc {
    async fn handle(&self, caller: Caller, method: Method, audit: Audit, mut channel: Channel) -> Result<(), Error> {
        let request = channel.receive_within(MAX_REQUEST_BYTES).await?.unwrap_or_default();

        // The caller's name is unknown once it has left.
        let action = self.audit_action(caller, audit);
        let response = self.respond(caller, method, &request).await;
        if let Some(action) = action {
            Box::pin(crate::audit::record(&self.context, action.with_success(response.is_ok()))).await;
        }

        channel.send(&response?).await?;
        Ok(channel.finish().await?)
    }

    fn audit_action(&self, caller: Caller, audit: Audit) -> Option<AuditAction> {
        let Audit::Record { verb, resource } = audit else { return None };
        let Caller::Member(id, _) = caller else { return None };

        let peers = self.context.peers.load();
        let name = peers.iter().find(|peer| peer.id == id).map_or_else(|| id.to_string(), |peer| peer.name.clone());
        Some(AuditAction::new(verb, resource, &name).by(User::node(&name)))
    }

    async fn respond(&self, caller: Caller, method: Method, request: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(match (method, caller) {
            (TAKE_KEY, _) => self.take_key(request)?,
            (CERTIFY, Caller::Member(id, _)) => {
                serde_json::to_vec(&certificate::sign(&self.context, id, request).await?)?
            }
            (CERTIFY_KUBELET, Caller::Member(id, _)) => {
                serde_json::to_vec(&certificate::sign_kubelet(&self.context, id, request).await?)?
            }
            (WHOSE, _) => serde_json::to_vec(&certificate::authenticate_locally(&self.context, request).await?)?,
            (GIVE_KEY, _) => {
                let held = self.context.cluster_key.borrow().clone().ok_or("this node has no cluster key")?;
                let key = Secrets::key_of(&self.context.view().await?, &held)
                    .ok_or("this node's cluster key is out of date")?;
                key.to_bytes().to_vec()
            }
            (ROTATION, _) => serde_json::to_vec(&rotation::VoterStatus::local(&self.context))?,
            (INDIRECT_PROBE, _) => {
                let about = serde_json::from_slice(request)?;
                serde_json::to_vec(&failure_detector::responds(&self.context, about).await)?
            }
            (ECHO, _) => ping::encode_response(&self.context)?,
            (LEAVE, Caller::Member(id, _)) => {
                removal::forget(&self.context, id).await?;
                Vec::new()
            }
            (SETTINGS, Caller::Member(id, _)) => {
                update_settings(&self.context, id, serde_json::from_slice(request)?).await?;
                Vec::new()
            }
            (ANNOUNCE, Caller::Member(id, _)) => {
                record::set_pods(&self.context, id, serde_json::from_slice(request)?).await?;
                Vec::new()
            }
            (SET_ADDRESSES, Caller::Member(id, _)) => {
                serde_json::to_vec(&record::set(&self.context, id, serde_json::from_slice(request)?).await?)?
            }
            (SITE, _) => serde_json::to_vec(&reachability::site::current_record(&self.context))?,
            (SET_REACHABILITY, Caller::Member(id, _)) => serde_json::to_vec(
                &reachability::record::set(&self.context, id, serde_json::from_slice(request)?).await?,
            )?,
            (MEMBERS, Caller::Member(id, _)) => {
                let view =
                    self.membership_feed.wait_for_change(&self.context, id, serde_json::from_slice(request)?).await?;
                serde_json::to_vec(&self.context.feed_of(&view).ok_or(NO_CLUSTER)?)?
            }
            (MEMBERS_SINCE, Caller::Member(id, _)) => {
                let seen = serde_json::from_slice(request)?;
                serde_json::to_vec(
                    &FeedUpdate::of(&self.membership_feed.wait_for_change(&self.context, id, seen).await?, seen)
                        .ok_or(NO_CLUSTER)?,
                )?
            }
            _ => return Err("unknown method".into()),
        })
    }

    fn take_key(&self, key: &[u8]) -> Result<Vec<u8>, Error> {
        let key: KeyBytes = key.try_into()?;
        let ours = self.context.cluster_key.borrow().as_ref().map(SealKey::to_bytes);
        if ours == Some(key) {
            return Ok(Vec::new());
        }
        // A key from an earlier time as a voter may have been rotated since, or the caller's may be about to be. Save
        // both; whichever decrypts the secrets is kept later.
        let key = SealKey::from_bytes(key).succeeded_by(ours);
        cluster_key::save(&self.context.data_dir, &key)?;
        self.context.cluster_key.send_replace(Some(key));
        info!("received the cluster key before promotion to voter");
        Ok(Vec::new())
    }
}
