//! Dispatches RPCs between members other than Raft's own, such as the membership feed, leaving and the cluster key. The
//! caller table in `net` decides who may call each method.

use std::sync::Arc;

use futures::future::BoxFuture;
use membership::NodeId;
use net_cluster::calls::{
    ANNOUNCE, ANSWERS, API_UNREACHABLE, CERTIFY, CERTIFY_KUBELET, ECHO, FIND_IMAGE, GIVE_KEY, HEARTBEAT, HINTS,
    IMAGE_PART, LEAVE, MEMBERS, MEMBERS_SINCE, RECORDS, REMOVE_VOLUME, ROTATION, ROUTES, SET_ADDRESSES, SETTINGS,
    TAKE_KEY, WHOSE,
};
use net_cluster::gossip::Heard;
use net_cluster::seal::SealKey;
use net_cluster::{Caller, Channel, Method, Serve};
use tracing::{debug, info};

use crate::context::Context;
use crate::home::KeyBytes;
use crate::membership::addresses::record;
use crate::membership::settings::settle;
use crate::pki::secrets::Secrets;
use crate::{context::feed::News, membership::teller::Teller};
use crate::{
    controllers::local_volumes,
    kubelet::{images, streams},
    membership::{echo, heartbeats, liveness, removal},
    monitoring::records,
    pki::{certificate, cluster_key, rotation},
    proxy::routes,
};
use supervisor::Error;

/// The unary methods that [`Rpc::handle`] serves.
const OURS: [Method; 14] = [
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
    ANSWERS,
    GIVE_KEY,
    ROTATION,
    ECHO,
];

/// The error for a state without a cluster record.
const UNFOUNDED: &str = "this node has no cluster record";

/// Maximum request size, in bytes.
const QUESTION_LIMIT: usize = 4 << 10;

/// Serves [`net::Protocol::Rpc`], and passes unknown methods to Raft.
pub struct Rpc {
    /// The node's shared state.
    pub context: Arc<Context>,
    /// Time of the last direct contact with each member.
    pub heard: Arc<Heard>,
    /// Serves long polls of the membership feed.
    pub(crate) teller: Teller,
    /// Serves members' API requests.
    pub api: node_api::Server,
    /// Raft's RPC service.
    pub agreement: Arc<dyn Serve>,
}

impl Serve for Rpc {
    fn serve(self: Arc<Self>, caller: Caller, method: Method, channel: Channel) -> BoxFuture<'static, ()> {
        if node_api::Server::serves(method) {
            return self.api.serve(caller, method, channel);
        }
        if streams::METHODS.contains(&method.0) {
            return Box::pin(async move {
                if let Err(error) = streams::serve(&self.context.streams, method, channel).await {
                    debug!(?caller, ?method, %error, "stream failed");
                }
            });
        }
        if [FIND_IMAGE, IMAGE_PART].contains(&method) {
            return Box::pin(async move {
                if let Err(error) = images::serve(&self.context, method, channel).await {
                    debug!(?caller, ?method, %error, "failed to serve an image");
                }
            });
        }
        if method == RECORDS {
            return Box::pin(async move {
                if let Err(error) = records::serve(&self.context, channel).await {
                    debug!(?caller, %error, "failed to serve a monitoring query");
                }
            });
        }
        if let (HEARTBEAT, Caller::Member(id, _)) = (method, caller) {
            return Box::pin(async move {
                if let Err(error) = heartbeats::serve(&self.context, &self.heard, id, channel).await {
                    debug!(?caller, %error, "heartbeats ended");
                }
            });
        }
        if let (HINTS, Caller::Member(id, _)) = (method, caller) {
            return Box::pin(async move {
                if let Err(error) = net_cluster::hints::exchange::serve(&self.context.endpoint, id, channel).await {
                    debug!(?caller, %error, "failed to exchange address hints");
                }
            });
        }
        if method == API_UNREACHABLE {
            return Box::pin(async move { crate::membership::api_access::serve(&self.context, caller, channel).await });
        }
        if method == ROUTES {
            return Box::pin(async move {
                if let Err(error) = routes::serve(&self.context, caller, channel).await {
                    debug!(?caller, %error, "the route stream ended");
                }
            });
        }
        if method == REMOVE_VOLUME {
            return Box::pin(async move {
                if let Err(error) = local_volumes::serve(&self.context, channel).await {
                    debug!(?caller, %error, "failed to remove a volume");
                }
            });
        }
        if !OURS.contains(&method) {
            return self.agreement.clone().serve(caller, method, channel);
        }
        Box::pin(async move {
            if let Err(error) = self.answer(caller, method, channel).await {
                debug!(?caller, ?method, %error, "failed to handle a request");
            }
        })
    }

    fn pulse(&self, from: NodeId, _: u64) {
        self.heard.note(from);
    }
}

impl Rpc {
    async fn answer(&self, caller: Caller, method: Method, mut channel: Channel) -> Result<(), Error> {
        let question = channel.receive_within(QUESTION_LIMIT).await?.unwrap_or_default();
        let answer = match (method, caller) {
            (TAKE_KEY, _) => self.take_key(&question)?,
            (CERTIFY, Caller::Member(id, _)) => {
                serde_json::to_vec(&certificate::sign(&self.context, id, &question).await?)?
            }
            (CERTIFY_KUBELET, Caller::Member(id, _)) => {
                serde_json::to_vec(&certificate::sign_kubelet(&self.context, id, &question).await?)?
            }
            (WHOSE, _) => serde_json::to_vec(&certificate::look_up(&self.context, &question).await?)?,
            (GIVE_KEY, _) => {
                let held = self.context.cluster_key.borrow().clone().ok_or("this node has no cluster key")?;
                let key = Secrets::key_of(&self.context.view().await?, &held).ok_or("this node's cluster key is out of date")?;
                key.to_bytes().to_vec()
            }
            (ROTATION, _) => serde_json::to_vec(&rotation::Known::here(&self.context))?,
            (ANSWERS, _) => {
                let about = serde_json::from_slice(&question)?;
                serde_json::to_vec(&liveness::vouch(&self.context, about).await)?
            }
            (ECHO, _) => echo::answer(&self.context)?,
            (LEAVE, Caller::Member(id, _)) => {
                removal::forget(&self.context, id).await?;
                Vec::new()
            }
            (SETTINGS, Caller::Member(id, _)) => {
                settle(&self.context, id, serde_json::from_slice(&question)?).await?;
                Vec::new()
            }
            (ANNOUNCE, Caller::Member(id, _)) => {
                record::set_pods(&self.context, id, serde_json::from_slice(&question)?).await?;
                Vec::new()
            }
            (SET_ADDRESSES, Caller::Member(id, _)) => {
                serde_json::to_vec(&record::set(&self.context, id, serde_json::from_slice(&question)?).await?)?
            }
            (MEMBERS, _) => {
                let view = self.teller.news(&self.context, serde_json::from_slice(&question)?).await?;
                serde_json::to_vec(&self.context.feed_of(&view).ok_or(UNFOUNDED)?)?
            }
            (MEMBERS_SINCE, _) => {
                let seen = serde_json::from_slice(&question)?;
                serde_json::to_vec(&News::of(&self.teller.news(&self.context, seen).await?, seen).ok_or(UNFOUNDED)?)?
            }
            _ => return Err("unknown method".into()),
        };
        channel.send(&answer).await?;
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
        cluster_key::save(&self.context.home, &key)?;
        self.context.cluster_key.send_replace(Some(key));
        info!("received the cluster key before promotion to voter");
        Ok(Vec::new())
    }
}
