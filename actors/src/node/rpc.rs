//! Dispatches RPCs between members other than Raft's own, such as the membership feed, leaving and the cluster key. The
//! caller table in `net-cluster` decides who may call each method.

use std::sync::Arc;

use futures::future::BoxFuture;
use membership::NodeId;
use net_cluster::calls::{
    ANNOUNCE, API_UNREACHABLE, CERTIFY, CERTIFY_KUBELET, ECHO, FIND_IMAGE, GIVE_KEY, HEARTBEAT, HINTS, IMAGE_PART,
    INDIRECT_PROBE, LEAVE, MEMBERS, MEMBERS_SINCE, PATHS, RECORDS, REMOVE_VOLUME, ROTATION, ROUTES, SET_ADDRESSES,
    SET_REACHABILITY, SETTINGS, TAKE_KEY, WHOSE,
};
use net_cluster::gossip::LastContact;
use net_cluster::hints::exchange;
use net_cluster::seal::SealKey;
use net_cluster::{Caller, Channel, Method, Serve};
use supervisor::Error;
use tracing::{debug, info};

use crate::context::Context;
use crate::context::feed::FeedUpdate;
use crate::controllers::local_volumes;
use crate::data_dir::KeyBytes;
use crate::kubelet::{images, streams};
use crate::membership::addresses::record;
use crate::membership::feed_server::MembershipFeed;
use crate::membership::settings::update_settings;
use crate::membership::{api_access, failure_detector, heartbeats, ping, reachability, removal};
use crate::monitoring::{history, network_map};
use crate::pki::secrets::Secrets;
use crate::pki::{certificate, cluster_key, rotation};
use crate::proxy::routes;

/// The unary methods that [`Rpc::handle`] serves.
const UNARY_METHODS: [Method; 15] = [
    SET_REACHABILITY,
    MEMBERS,
    MEMBERS_SINCE,
    LEAVE,
    ANNOUNCE,
    SET_ADDRESSES,
    SETTINGS,
    TAKE_KEY,
    CERTIFY,
    CERTIFY_KUBELET,
    WHOSE,
    INDIRECT_PROBE,
    GIVE_KEY,
    ROTATION,
    ECHO,
];

/// The error for a state without a cluster record.
const NO_CLUSTER: &str = "this node has no cluster record";

/// Maximum request size, in bytes.
const MAX_REQUEST_BYTES: usize = 4 << 10;

/// Serves [`net_cluster::Protocol::Rpc`], and passes unknown methods to Raft.
pub struct Rpc {
    /// The node's shared state.
    pub context: Arc<Context>,
    /// Time of the last direct contact with each member.
    pub last_contact: Arc<LastContact>,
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
            HEARTBEAT => Box::pin(async move { heartbeats::serve(&context, &self.last_contact, id, channel).await }),
            HINTS => Box::pin(async move { Ok(exchange::serve(&context.endpoint, id, channel).await?) }),
            API_UNREACHABLE => return Box::pin(async move { api_access::serve(&context, caller, channel).await }),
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
            _ if UNARY_METHODS.contains(&method) => Box::pin(async move { self.handle(caller, method, channel).await }),
            _ => return self.raft.clone().serve(caller, method, channel),
        };
        Box::pin(async move {
            if let Err(error) = handler.await {
                debug!(?caller, ?method, %error, "failed to handle a call");
            }
        })
    }

    fn on_heartbeat(&self, from: NodeId, _: u64) {
        self.last_contact.record(from);
    }
}

impl Rpc {
    async fn handle(&self, caller: Caller, method: Method, mut channel: Channel) -> Result<(), Error> {
        let request = channel.receive_within(MAX_REQUEST_BYTES).await?.unwrap_or_default();
        let response = match (method, caller) {
            (TAKE_KEY, _) => self.take_key(&request)?,
            (CERTIFY, Caller::Member(id, _)) => {
                serde_json::to_vec(&certificate::sign(&self.context, id, &request).await?)?
            }
            (CERTIFY_KUBELET, Caller::Member(id, _)) => {
                serde_json::to_vec(&certificate::sign_kubelet(&self.context, id, &request).await?)?
            }
            (WHOSE, _) => serde_json::to_vec(&certificate::authenticate_locally(&self.context, &request).await?)?,
            (GIVE_KEY, _) => {
                let held = self.context.cluster_key.borrow().clone().ok_or("this node has no cluster key")?;
                let key = Secrets::key_of(&self.context.view().await?, &held)
                    .ok_or("this node's cluster key is out of date")?;
                key.to_bytes().to_vec()
            }
            (ROTATION, _) => serde_json::to_vec(&rotation::VoterStatus::local(&self.context))?,
            (INDIRECT_PROBE, _) => {
                let about = serde_json::from_slice(&request)?;
                serde_json::to_vec(&failure_detector::probe_for_voter(&self.context, about).await)?
            }
            (ECHO, _) => ping::encode_response(&self.context)?,
            (LEAVE, Caller::Member(id, _)) => {
                removal::forget(&self.context, id).await?;
                Vec::new()
            }
            (SETTINGS, Caller::Member(id, _)) => {
                update_settings(&self.context, id, serde_json::from_slice(&request)?).await?;
                Vec::new()
            }
            (ANNOUNCE, Caller::Member(id, _)) => {
                record::set_pods(&self.context, id, serde_json::from_slice(&request)?).await?;
                Vec::new()
            }
            (SET_ADDRESSES, Caller::Member(id, _)) => {
                serde_json::to_vec(&record::set(&self.context, id, serde_json::from_slice(&request)?).await?)?
            }
            (SET_REACHABILITY, Caller::Member(id, _)) => serde_json::to_vec(
                &reachability::record::set(&self.context, id, serde_json::from_slice(&request)?).await?,
            )?,
            (MEMBERS, _) => {
                let view =
                    self.membership_feed.wait_for_change(&self.context, serde_json::from_slice(&request)?).await?;
                serde_json::to_vec(&self.context.feed_of(&view).ok_or(NO_CLUSTER)?)?
            }
            (MEMBERS_SINCE, _) => {
                let seen = serde_json::from_slice(&request)?;
                serde_json::to_vec(
                    &FeedUpdate::of(&self.membership_feed.wait_for_change(&self.context, seen).await?, seen)
                        .ok_or(NO_CLUSTER)?,
                )?
            }
            _ => return Err("unknown method".into()),
        };
        channel.send(&response).await?;
        Ok(channel.finish().await?)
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
