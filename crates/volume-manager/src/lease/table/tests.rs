//! Tests the leases of one node through restarts, reboots and damaged files.

use std::fs;

use kubelet::volumes::gate::LocalVolume;
use tempfile::TempDir;

use super::*;
use crate::lease::messages::Ruling;

const HANDLE: &str = "handle";
const FILE: &str = "leases/handle.json";

/// A node with one pod and one volume, whose leases last 30 s.
struct Machine {
    dir: TempDir,
    table: LeaseTable,
}

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn rulings(verdict: Verdict) -> Rulings {
    Rulings::from([(HANDLE.into(), Ruling { verdict, seconds: 30 })])
}

impl Machine {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("pods/uid")).unwrap();
        Self { table: LeaseTable::open(dir.path(), Watchdog::new(dir.path(), None)), dir }
    }

    fn with_lease() -> Self {
        let machine = Self::new();
        machine.accept(5).unwrap();
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn watchdog(&self) -> Watchdog {
        Watchdog::new(self.dir.path(), None)
    }

    fn restart(&mut self) {
        self.table = LeaseTable::open(self.dir.path(), self.watchdog());
    }

    fn reboot(&mut self) {
        fs::remove_dir_all(self.path(watchdog::DIRECTORY)).unwrap();
        self.restart();
    }

    fn accept(&self, number: u64) -> Result<(), LeaseError> {
        let volume = VolumeRef {
            name: "pv".into(),
            handle: HANDLE.into(),
            namespace: "shop".into(),
            claim: "data".into(),
            ..VolumeRef::default()
        };
        self.table.accept(&volume, Terms { number, seconds: 30, witness: None }, BTreeMap::new(), at(0))
    }

    fn admit(&self, now: u64) -> Result<(), LeaseError> {
        let volumes = vec![LocalVolume { handle: HANDLE.into(), generation: None }];
        self.table.admit(&VolumeUser { uid: "uid".into(), cgroup: "/mesh-test/poduid".into(), volumes }, at(now))
    }

    fn renew(&self, sent: u64, verdict: Verdict) {
        self.table.apply_rulings(&self.table.leases(), at(sent), &rulings(verdict)).unwrap();
    }

    fn renew_by_witness(&self, sent: u64) {
        self.table.apply_grants(&self.table.leases(), at(sent), &[HANDLE.into()].into()).unwrap();
    }
}

#[test]
fn lease_that_misses_renewals_is_announced_before_the_fence() {
    let machine = Machine::with_lease();
    let announced = |now| machine.table.running_out(at(now));

    assert!(announced(7).is_empty());
    assert_eq!(announced(8), ["shop/data"]);
    assert_eq!(announced(29), ["shop/data"]);
    assert!(announced(30).is_empty(), "it is reported as fenced instead");

    machine.renew(29, Verdict::Granted);
    assert!(announced(30).is_empty());
}

#[test]
fn terms_cover_a_pod_that_an_earlier_process_started_until_it_is_gone() {
    let mut machine = Machine::new();
    machine.admit(0).unwrap();
    assert!(!machine.table.is_renewal_due(at(0)));

    machine.restart();
    machine.accept(5).unwrap();
    let group = &machine.watchdog().load()[HANDLE];
    assert_eq!((group.deadline, group.pods.len()), (Some(at(30)), 1));
    assert!(machine.table.check_pod("uid", at(30)).is_err());
    machine.table.check_pod("other", at(30)).unwrap();

    fs::remove_dir(machine.path("pods/uid")).unwrap();
    machine.table.maintain().unwrap();
    assert!(machine.watchdog().load()[HANDLE].pods.is_empty());
}

#[test]
fn deadline_and_override_survive_a_restart_but_no_reboot() {
    let mut machine = Machine::with_lease();
    machine.restart();
    machine.admit(29).unwrap();
    assert_eq!(machine.table.fenced(at(30)), ["shop/data"]);

    assert!(matches!(machine.table.unfence("other", "data", at(30)), Err(LeaseError::NoLease(_))));
    machine.table.unfence("shop", "data", at(30)).unwrap();
    machine.restart();
    machine.admit(1000).unwrap();

    machine.reboot();
    assert!(matches!(machine.admit(1), Err(LeaseError::Fenced(_))));
    machine.renew_by_witness(1);
    machine.admit(30).unwrap();
}

#[test]
fn lease_that_is_being_renewed_cannot_be_lifted() {
    let machine = Machine::with_lease();
    assert!(matches!(machine.table.unfence("shop", "data", at(1)), Err(LeaseError::NotFenced(_))));
    assert_eq!(machine.watchdog().load()[HANDLE].deadline, Some(at(30)));

    // The problem that announces the end of the lease advises the command, and a second run finds its work done.
    assert_eq!(machine.table.running_out(at(29)), ["shop/data"]);
    for _ in 0..2 {
        machine.table.unfence("shop", "data", at(29)).unwrap();
        machine.admit(1000).unwrap();
    }
}

#[test]
fn renewal_stays_due_until_it_is_granted() {
    let machine = Machine::with_lease();
    machine.renew(1, Verdict::Denied);
    assert!(machine.table.is_renewal_due(at(2)));

    machine.renew(2, Verdict::Granted);
    assert!(!machine.table.is_renewal_due(at(3)));
    assert!(machine.table.is_renewal_due(at(10)));
}

#[test]
fn reads_stored_terms() {
    let mut machine = Machine::with_lease();
    let stored = r#"{"version":1,"volume":{"name":"pv"},"terms":{"number":9,"seconds":25,"witness":"n2"}}"#;
    fs::write(machine.path(FILE), stored).unwrap();

    machine.reboot();
    assert_eq!(machine.table.leases()[HANDLE].terms, Terms { number: 9, seconds: 25, witness: Some("n2".into()) });
    assert!(matches!(machine.accept(8), Err(LeaseError::Superseded(9))));
}

#[test]
fn damaged_terms_fence_the_volume_until_a_voter_responds() {
    for text in ["", "{}", r#"{"version":2,"volume":{"name":"pv"},"terms":{"seconds":999}}"#] {
        let mut machine = Machine::with_lease();
        fs::write(machine.path(FILE), text).unwrap();
        machine.reboot();
        assert!(machine.admit(1).is_err(), "{text}");

        machine.renew(1, Verdict::Granted);
        machine.admit(30).unwrap();
        assert!(machine.admit(31).is_err(), "{text}");
    }
}

#[test]
fn unreadable_directory_admits_no_pod() {
    let mut machine = Machine::new();
    fs::write(machine.path("leases"), "").unwrap();
    machine.restart();
    assert!(matches!(machine.admit(0), Err(LeaseError::Unreadable(_))));
}

#[test]
fn replaced_volume_stays_fenced_until_its_directory_is_gone() {
    let machine = Machine::with_lease();
    fs::create_dir_all(machine.path("volumes/handle")).unwrap();

    machine.renew(1, Verdict::Replaced);
    machine.renew_by_witness(2);
    assert!(matches!(machine.table.unfence("shop", "data", at(30)), Err(LeaseError::Replaced(_))));
    assert_eq!(machine.watchdog().load()[HANDLE].deadline, Some(at(0)));

    fs::remove_dir(machine.path("volumes/handle")).unwrap();
    machine.renew(3, Verdict::Replaced);
    assert!(machine.table.leases().is_empty() && !machine.path(FILE).exists());
}

#[test]
fn verdict_about_earlier_terms_ends_no_lease() {
    let machine = Machine::with_lease();
    let requested = machine.table.leases();
    machine.accept(6).unwrap();

    machine.table.apply_rulings(&requested, at(1), &rulings(Verdict::Unneeded)).unwrap();
    assert!(machine.admit(30).is_err());

    machine.renew(2, Verdict::Unneeded);
    machine.admit(30).unwrap();
}

#[test]
fn only_a_stored_suspension_lifts_the_lease_and_nothing_undoes_it() {
    let machine = Machine::with_lease();
    machine.table.close();
    assert!(machine.table.apply_suspension(&rulings(Verdict::Denied)).is_err());
    assert!(machine.admit(30).is_err());

    machine.table.apply_suspension(&rulings(Verdict::Granted)).unwrap();
    machine.renew(1, Verdict::Granted);
    machine.renew_by_witness(1);
    assert!(matches!(machine.accept(6), Err(LeaseError::Stopping)));
    assert_eq!(machine.watchdog().load()[HANDLE].deadline, None);
}

#[test]
fn volume_that_a_suspension_finds_replaced_stays_fenced() {
    let machine = Machine::with_lease();
    machine.table.close();
    machine.table.apply_suspension(&rulings(Verdict::Replaced)).unwrap();

    assert!(matches!(machine.table.unfence("shop", "data", at(30)), Err(LeaseError::Replaced(_))));
    assert_eq!(machine.watchdog().load()[HANDLE].deadline, Some(at(0)));
}

#[test]
fn evicted_pod_is_killed_without_a_lease_until_it_is_gone() {
    let mut machine = Machine::new();
    machine.admit(0).unwrap();
    machine.table.evict(machine.table.users(HANDLE)).unwrap();

    machine.restart();
    machine.table.maintain().unwrap();
    assert_eq!(machine.watchdog().load()[EVICTED].deadline, Some(at(0)));
    assert!(matches!(machine.table.check_pod("uid", at(0)), Err(LeaseError::Evicted)));
    machine.table.check_pod("other", at(0)).unwrap();

    fs::remove_dir(machine.path("pods/uid")).unwrap();
    machine.table.maintain().unwrap();
    assert!(machine.watchdog().load().is_empty());
}

#[test]
fn pledge_lifts_the_fence_until_the_witness_is_back_or_the_terms_change() {
    let ends: [fn(&Machine); 2] = [|machine| machine.renew_by_witness(2), |machine| machine.accept(6).unwrap()];

    for end in ends {
        let machine = Machine::with_lease();
        machine.table.apply_pledges(&machine.table.leases(), &[HANDLE.into()].into()).unwrap();
        machine.renew(1, Verdict::Granted);
        machine.admit(1000).unwrap();

        end(&machine);
        machine.renew(3, Verdict::Granted);
        assert!(matches!(machine.admit(1000), Err(LeaseError::Fenced(_))));
    }
}
