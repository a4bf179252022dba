//! Drives the planner and the tasks through random operator actions, crashes and broken disks, on real directories.
//!
//! After each step, no data is gone without an order, and every backup that is shown as "ok" restores to content that
//! the application really had. A volume has one writer, and a failover loses a bounded period and says so.
//! Kubernetes, the network and restic's encoding are modelled.
//!
//! `MODEL_SEEDS=0..10000` selects the seeds. A failure prints the steps that led to it.

#![cfg(test)]

mod actions;
mod checks;
mod faults;
mod host;
mod leader;
mod leases;
mod outages;
mod pods;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;

use world::World;

const DEFAULT_SEEDS: Range<u64> = 0..100;

/// Steps with faults, and steps in which the cluster must then settle.
const STEPS: usize = 120;
const SETTLING_STEPS: usize = 100;

/// What a run must have reached, or it proves little.
const EXPECTED: &[&str] = &[
    "VolumeFailedOver",
    "RemoveReplica",
    "bounded loss",
    "witnessed",
    "pledged",
    "failover from a broken disk",
    "unblocked",
    "replica left a full disk",
    "killed for a move",
    "fenced",
    "outdated disk",
    "uninstall",
    "VolumeMoved",
    "VolumeRestored",
    "VolumeAdopted",
    "VolumeMoveFailed",
    "BackupVanished",
    "Forget",
    "Destroy",
    "HandOver",
    "InstallDump",
    "left",
    "drill",
    "ok",
];

fn seeds() -> Vec<u64> {
    let Ok(text) = std::env::var("MODEL_SEEDS") else { return DEFAULT_SEEDS.collect() };
    let (start, end) = text.split_once("..").expect("MODEL_SEEDS is START..END");
    (start.parse().unwrap()..end.parse().unwrap()).collect()
}

#[test]
fn no_action_loses_data_and_ok_backups_restore() {
    let mut reached: BTreeMap<String, usize> = BTreeMap::new();

    for seed in seeds() {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.act();
            world.step();
        }

        world.heal();
        let has_settled = (0..SETTLING_STEPS).any(|_| {
            world.step();
            world.is_settled()
        });
        assert!(has_settled, "the cluster did not settle");
        world.check_placement();

        for (what, count) in &world.reached {
            *reached.entry(what.clone()).or_default() += count;
        }
    }

    println!("{reached:?}");
    for what in EXPECTED {
        assert!(reached.contains_key(*what), "no seed reached {what}");
    }
}
