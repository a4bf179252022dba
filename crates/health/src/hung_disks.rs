//! Tracks which members report a hung disk. They report it through gossip, because that needs no disk (ADR 158).

use std::time::Instant;

use imbl::ordmap::DiffItem;
use net_cluster::gossip::Records;

use super::HealthList;
use super::summary::{OWN_SECTION, Summary};

/// Keeps `Liveness::hung_disks` current. While no record changes, it does nothing.
pub async fn follow(health: HealthList) {
    let published = &health.members.liveness.hung_disks;
    let mut changes = health.gossip.records();
    let mut applied = Records::new();

    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let records = changes.borrow_and_update().clone();
        let mut hung = published.borrow().clone();
        hung.retain(|id, _| records.contains_key(id));

        for change in applied.diff(&records) {
            let (DiffItem::Add(id, record) | DiffItem::Update { new: (id, record), .. }) = change else { continue };

            if record.section(OWN_SECTION).is_some_and(|summary: Summary| summary.has_hung_disk) {
                hung.entry(*id).or_insert_with(Instant::now);
            } else {
                hung.remove(id);
            }
        }

        if *published.borrow() != hung {
            published.send_replace(hung);
        }
        applied = records;
    }
}
