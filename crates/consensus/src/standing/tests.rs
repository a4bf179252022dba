//! Disks as others remember them.

use wal::{Key, KeyId, KeyRing, MemoryDisk};

use super::*;
use crate::{config::Config, media::Media, timings::Timings, wire};

const fn at(term: u64, index: u64) -> Standing {
    Standing { term, index }
}

/// Node 1 of these voters stands here; the others answer this.
fn check(disk: Standing, voters: &[&[u64]], answers: &[(u64, Standing)], expect: Option<Memory>) {
    let voters: Vec<_> = voters.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect();
    let answers = answers.iter().map(|(id, known)| (NodeId(*id), *known)).collect();
    assert_eq!(judge(NodeId(1), disk, &voters, &answers), expect, "{disk:?} {answers:?}");
}

#[test]
fn a_disk_is_whole_once_enough_have_heard_of_nothing_more() {
    let whole = Some(Memory::Whole);
    check(at(3, 90), &[&[1, 2, 3]], &[], None);
    check(at(3, 90), &[&[1, 2, 3]], &[(2, at(3, 90))], whole);
    check(at(3, 90), &[&[1, 2, 3, 4, 5]], &[(2, at(1, 1))], None);
    check(at(3, 90), &[&[1, 2, 3, 4, 5]], &[(2, at(1, 1)), (5, at(0, 0))], whole);
    // Who votes is not read yet; a new node has nothing to read.
    check(at(3, 90), &[], &[], None);
    check(at(0, 0), &[], &[], whole);
    // While the voters change, a leader needs a majority of each set.
    check(at(3, 90), &[&[1, 2, 3], &[1, 4, 5]], &[(2, at(1, 1))], None);
    check(at(3, 90), &[&[1, 2, 3], &[1, 4, 5]], &[(2, at(1, 1)), (4, at(1, 1))], whole);
}

#[test]
fn one_that_was_further_or_voted_later_is_rewound_whoever_says_so() {
    let rewound = |term, index| Some(Memory::Rewound(at(term, index)));
    check(at(3, 90), &[&[1, 2, 3]], &[(2, at(3, 91))], rewound(3, 91));
    check(at(3, 90), &[&[1, 2, 3]], &[(2, at(3, 50)), (3, at(4, 50))], rewound(4, 50));
    check(at(3, 90), &[&[1, 2, 3, 4, 5]], &[(2, at(3, 91))], rewound(3, 91));
}

#[derive(Default)]
struct Paper(Mutex<Option<Vec<u8>>>);

impl Notes for Paper {
    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.lock().clone())
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        *self.0.lock() = Some(bytes.to_vec());
        Ok(())
    }
}

#[test]
fn what_was_heard_only_grows_and_outlives_a_restart() {
    let paper = Arc::new(Paper::default());
    let standings = Standings::new(Some(paper.clone()));
    let say =
        |standings: &Standings, standing, rewound| standings.hear(NodeId(2), StandingRequest { standing, rewound });
    assert_eq!(say(&standings, at(3, 90), false), at(0, 0));
    assert_eq!(say(&standings, at(4, 10), true), at(3, 90));
    assert!(standings.is_rewound(NodeId(2)));
    standings.hear(NodeId(9), StandingRequest { standing: at(1, 1), rewound: false });
    standings.retain(&BTreeSet::from([NodeId(2)]));
    paper.write(&standings.record()).unwrap();
    let later = Standings::new(Some(paper.clone()));
    assert_eq!(say(&later, at(0, 0), false), at(4, 90));
    assert!(!later.others.lock().contains_key(&NodeId(9)), "it is no member any more");
    paper.write(b"nonsense").unwrap();
    assert_eq!(say(&Standings::new(Some(paper)), at(0, 0), false), at(0, 0));
}

#[test]
fn a_disk_is_judged_as_it_was_found_until_its_node_may_vote() {
    let paper = Arc::new(Paper::default());
    let start = |disk| {
        let standings = Standings::new(Some(paper.clone()));
        (standings.doubt(disk), standings)
    };
    assert_eq!(start(at(3, 90)).0, at(3, 90));
    let (found, standings) = start(at(4, 120)); // it took entries, and ended before anybody vouched for it
    assert_eq!(found, at(3, 90));
    standings.set_own(Memory::Rewound(at(4, 100)));
    paper.write(&standings.record()).unwrap();
    let (found, standings) = start(at(5, 200));
    assert_eq!(found, at(3, 90), "up to date, and yet not forgiven");
    standings.set_own(Memory::Whole);
    paper.write(&standings.record()).unwrap();
    assert_eq!(start(at(5, 200)).0, at(5, 200));
}

#[tokio::test]
async fn a_received_snapshot_counts_before_the_log_has_moved_on_to_its_end() {
    let media = Media::new(Arc::new(MemoryDisk::new(1)), KeyRing::new(KeyId(1), Key::new([7; 32])));
    let meta = wire::SnapshotMeta { last: Some(wire::LogId { term: 3, index: 90 }), ..Default::default() };
    let writer = media.snapshots().unwrap().begin(&codec::encode(&meta)).unwrap();
    writer.finish().unwrap();
    let (log, snapshots) = media
        .open(&Config::default(), &Timings::default(), &Arc::new(crate::timers::Timers::new(&Config::default())))
        .unwrap();
    assert_eq!(keep::found(&log, &snapshots).await.unwrap(), at(0, 90));
}

#[test]
fn a_node_that_lost_its_log_votes_only_if_most_peers_confirm_that_it_promised_nothing() {
    let (nothing, promised) = (Standing::default(), Standing { term: 2, index: 40 });
    type Reports<'a> = &'a [(u64, Standing)];
    let cases: [(Reports<'_>, Option<Memory>); 4] = [
        (&[], None),
        (&[(2, nothing)], None),
        (&[(2, nothing), (3, nothing)], Some(Memory::Whole)),
        (&[(3, promised)], Some(Memory::Rewound(promised))),
    ];
    for (replies, expected) in cases {
        let answers = replies.iter().map(|(id, standing)| (NodeId(*id), *standing)).collect();
        assert_eq!(judge_lost_log(&[2, 3].map(NodeId).into(), &answers), expected, "{replies:?}");
    }
}
