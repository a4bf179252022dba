//! Tests rollback detection.

use wal::{Key, KeyId, KeyRing, MemoryDisk};

use super::*;
use crate::config::Config;
use crate::disk::media::Media;
use crate::timings::Timings;
use crate::wire;

const fn at(term: u64, index: u64) -> DurablePosition {
    DurablePosition { term, index }
}

/// Verifies node 1 at position `disk`, given the voter sets and the peers' responses.
fn check(disk: DurablePosition, voters: &[&[u64]], responses: &[(u64, DurablePosition)], expect: Option<DiskState>) {
    let voters: Vec<_> = voters.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect();
    let responses = responses.iter().map(|(id, known)| (NodeId(*id), *known)).collect();
    assert_eq!(verify(NodeId(1), disk, &voters, &responses), expect, "{disk:?} {responses:?}");
}

#[test]
fn disk_is_intact_once_quorum_knows_nothing_later() {
    let whole = Some(DiskState::Intact);
    check(at(3, 90), &[&[1, 2, 3]], &[], None);
    check(at(3, 90), &[&[1, 2, 3]], &[(2, at(3, 90))], whole);
    check(at(3, 90), &[&[1, 2, 3, 4, 5]], &[(2, at(1, 1))], None);
    check(at(3, 90), &[&[1, 2, 3, 4, 5]], &[(2, at(1, 1)), (5, at(0, 0))], whole);
    // The voters have not been read yet. A new node has none to read.
    check(at(3, 90), &[], &[], None);
    check(at(0, 0), &[], &[], whole);
    // During a voter change, a leader needs a majority of each set.
    check(at(3, 90), &[&[1, 2, 3], &[1, 4, 5]], &[(2, at(1, 1))], None);
    check(at(3, 90), &[&[1, 2, 3], &[1, 4, 5]], &[(2, at(1, 1)), (4, at(1, 1))], whole);
}

#[test]
fn later_position_from_any_peer_means_rollback() {
    let rewound = |term, index| Some(DiskState::RolledBack(at(term, index)));
    check(at(3, 90), &[&[1, 2, 3]], &[(2, at(3, 91))], rewound(3, 91));
    check(at(3, 90), &[&[1, 2, 3]], &[(2, at(3, 50)), (3, at(4, 50))], rewound(4, 50));
    check(at(3, 90), &[&[1, 2, 3, 4, 5]], &[(2, at(3, 91))], rewound(3, 91));
}

#[derive(Default)]
struct MemoryStore(Mutex<Option<Vec<u8>>>);

impl PositionStore for MemoryStore {
    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.lock().clone())
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        *self.0.lock() = Some(bytes.to_vec());
        Ok(())
    }
}

#[test]
fn peer_positions_only_advance_and_survive_restart() {
    let paper = Arc::new(MemoryStore::default());
    let tracker = PositionTracker::new(Some(paper.clone()));
    let report = |tracker: &PositionTracker, position, rewound| {
        tracker.on_report(NodeId(2), PositionReport { position, rewound })
    };
    assert_eq!(report(&tracker, at(3, 90), false), at(0, 0));
    assert_eq!(report(&tracker, at(4, 10), true), at(3, 90));
    assert!(tracker.is_rolled_back(NodeId(2)));
    tracker.on_report(NodeId(9), PositionReport { position: at(1, 1), rewound: false });
    tracker.retain(&BTreeSet::from([NodeId(2)]));
    paper.write(&tracker.record()).unwrap();
    let later = PositionTracker::new(Some(paper.clone()));
    assert_eq!(report(&later, at(0, 0), false), at(4, 90));
    assert!(!later.others.lock().contains_key(&NodeId(9)), "it is no longer a member");
    paper.write(b"nonsense").unwrap();
    assert_eq!(report(&PositionTracker::new(Some(paper)), at(0, 0), false), at(0, 0));
}

#[test]
fn startup_position_counts_until_node_may_vote() {
    let paper = Arc::new(MemoryStore::default());
    let start = |disk| {
        let tracker = PositionTracker::new(Some(paper.clone()));
        (tracker.record_startup(disk), tracker)
    };
    assert_eq!(start(at(3, 90)).0, at(3, 90));
    let (found, tracker) = start(at(4, 120)); // It accepted entries, and stopped before it was verified.
    assert_eq!(found, at(3, 90));
    tracker.set_disk_state(DiskState::RolledBack(at(4, 100)));
    paper.write(&tracker.record()).unwrap();
    let (found, tracker) = start(at(5, 200));
    assert_eq!(found, at(3, 90), "caught up, but not yet marked intact");
    tracker.set_disk_state(DiskState::Intact);
    paper.write(&tracker.record()).unwrap();
    assert_eq!(start(at(5, 200)).0, at(5, 200));
}

#[tokio::test]
async fn received_snapshot_counts_before_log_advances() {
    let media = Media::new(Arc::new(MemoryDisk::new(1)), KeyRing::new(KeyId(1), Key::new([7; 32])));
    let meta = wire::SnapshotMeta { last: Some(wire::LogId { term: 3, index: 90 }), ..Default::default() };
    let writer = media.snapshots().unwrap().begin(&codec::encode(&meta)).unwrap();
    writer.finish().unwrap();
    let (log, snapshots) = media
        .open(
            &Config::default(),
            &Timings::default(),
            &Arc::new(crate::elections::timers::Timers::new(&Config::default())),
        )
        .unwrap();
    assert_eq!(reporter::position_on_disk(&log, &snapshots).await.unwrap(), at(0, 90));
}

#[test]
fn node_without_log_votes_only_if_majority_confirms_no_promises() {
    let nothing = DurablePosition::default();
    let promised = DurablePosition { term: 2, index: 40 };
    type Reports<'a> = &'a [(u64, DurablePosition)];
    let cases: [(Reports<'_>, Option<DiskState>); 4] = [
        (&[], None),
        (&[(2, nothing)], None),
        (&[(2, nothing), (3, nothing)], Some(DiskState::Intact)),
        (&[(3, promised)], Some(DiskState::RolledBack(promised))),
    ];
    for (replies, expected) in cases {
        let responses = replies.iter().map(|(id, position)| (NodeId(*id), *position)).collect();
        assert_eq!(verify_lost_log(&[2, 3].map(NodeId).into(), &responses), expected, "{replies:?}");
    }
}

#[test]
fn only_advancing_positions_keep_the_outline() {
    let of = |record: (Option<DurablePosition>, Vec<(u64, DurablePosition)>)| outline(&codec::encode(&record));
    let stored = of((None, vec![(2, at(1, 5))]));

    assert_eq!(stored, of((None, vec![(2, at(2, 900))])));
    assert_ne!(stored, of((Some(at(1, 5)), vec![(2, at(1, 5))])));
    assert_ne!(stored, of((None, vec![(2, at(1, 0))])));
    assert_ne!(stored, of((None, vec![(3, at(1, 5))])));
    assert_ne!(stored, outline(b"nonsense"));
}
