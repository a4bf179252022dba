//! Handles other nodes' calls about leases, as a voter, as a witness or as a volume's node.

use std::collections::BTreeMap;

use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api_views::PersistentVolume;
use apiserver::object;
use membership_core::member;
use net_cluster::NodeId;
use net_cluster::rpc::Handlers;
use node_base::handles::{Store, WriteRejected};
use store::{Freshness, Storage, View};
use supervisor::Error;
use volume_core::{Record, StoredRecord, lease};

use super::Leases;
use super::messages::{
    LeaseRefs, Purpose, RECORD_PLEDGES, Ruling, Rulings, VOLUME_LEASE, VoterRequest, WITNESS_LEASE, WITNESS_PLEDGE,
    WITNESS_STOPPING,
};
use crate::inventory::node_of;
use crate::records::{self, Writer};

/// How often a suspension is tried. The leader writes a record only every few seconds, so conflicts rarely repeat.
const ATTEMPTS_MAX: usize = 8;

/// Starts serving the calls about leases.
pub fn register(leases: &Leases, handlers: &Handlers) {
    let store = &leases.client.store;
    handlers.unary(VOLUME_LEASE, store.clone(), |store, caller, request| async move {
        Ok(decide(&store, caller, &request).await.map_err(|error| error.to_string()))
    });
    handlers.unary(RECORD_PLEDGES, store.clone(), |store, caller, pledges| async move {
        Ok(record_pledges(&store, caller, &pledges).await.map_err(|error| error.to_string()))
    });

    handlers.unary(WITNESS_LEASE, leases.table.clone(), |table, caller, leases| async move {
        table.witness.note_owner(caller);
        Ok(table.blocking(move |table| Ok(table.witness.grant(leases))).await?)
    });
    handlers.unary(WITNESS_PLEDGE, leases.table.clone(), |table, _, leases| async move {
        Ok(table.blocking(move |table| Ok(table.witness.pledge(leases)?)).await?)
    });

    handlers.unary(WITNESS_STOPPING, leases.clone(), |leases, caller, ()| async move {
        leases.on_witness_stopping(caller).await
    });
}

/// Records the pledges of any member, including this node. The member repeats a request that fails.
pub(super) async fn record_pledges(store: &Store, caller: NodeId, pledges: &LeaseRefs) -> Result<(), Error> {
    let view = store.raft.read(Freshness::Linearizable).await?;
    let caller = member::member(&view, caller).ok_or("the caller is not a member")?;
    let lost_names = lost_names(&view, pledges)?;

    let mut suspended = BTreeMap::new();
    for (handle, pledge) in pledges {
        let name = lost_names.get(handle).unwrap_or(&pledge.name);
        let record: Record = records::read::<StoredRecord>(&view, name)?.into();

        if let Some(record) = lease::record_pledge(&record, &caller.name, pledge.terms.number, view.revision().0) {
            suspended.insert(name.clone(), record);
        }
    }

    Writer { store, view: &view, term: None }.save(&suspended).await
}

/// Decides the request of any member, including this node.
pub(super) async fn decide(store: &Store, caller: NodeId, request: &VoterRequest) -> Result<Rulings, Error> {
    for _ in 1..ATTEMPTS_MAX {
        match decide_once(store, caller, request).await {
            Err(error) if error.is::<WriteRejected>() => {}
            result => return result,
        }
    }

    decide_once(store, caller, request).await
}

/// Decides each lease from one linearizable read, and stores the suspensions. Fails with `WriteRejected` if a record
/// has changed since the read.
async fn decide_once(store: &Store, caller: NodeId, request: &VoterRequest) -> Result<Rulings, Error> {
    let view = store.raft.read(Freshness::Linearizable).await?;
    let caller = member::member(&view, caller).ok_or("the caller is not a member")?;
    let lost_names = lost_names(&view, &request.leases)?;

    let mut rulings = Rulings::new();
    let mut suspended = BTreeMap::new();
    for (handle, held) in &request.leases {
        let name = lost_names.get(handle).unwrap_or(&held.name);
        let record: Record = records::read::<StoredRecord>(&view, name)?.into();
        let volume = persistent_volume(&view, name);
        let owner = volume.as_ref().map(node_of);

        let seconds = record.fence.as_ref().map_or(0, |fence| fence.terms.seconds);
        rulings.insert(handle.clone(), Ruling { verdict: lease::verdict(&record, owner, &caller.name), seconds });

        if request.purpose == Purpose::Suspend
            && let Some(record) = lease::suspend(&record, owner, &caller.name, view.revision().0)
        {
            suspended.insert(name.clone(), record);
        }
    }

    Writer { store, view: &view, term: None }.save(&suspended).await?;
    Ok(rulings)
}

fn persistent_volume(view: &View, name: &str) -> Option<PersistentVolume> {
    view.get(&object::key(&PERSISTENT_VOLUME, "", name)).map(|stored| object::decode(stored).into())
}

/// Returns the names of the volumes that the caller knows only by their handles.
fn lost_names(view: &View, leases: &LeaseRefs) -> Result<BTreeMap<String, String>, Error> {
    let mut names = BTreeMap::new();
    if leases.values().all(|held| !held.name.is_empty()) {
        return Ok(names);
    }

    for (name, record) in records::all(view)? {
        // The record of a deleted volume may have the same handle.
        if leases.get(&record.handle).is_some_and(|held| held.name.is_empty())
            && persistent_volume(view, &name).is_some()
        {
            names.insert(record.handle, name);
        }
    }

    Ok(names)
}
