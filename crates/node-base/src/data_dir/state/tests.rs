//! Each layout of a data directory against each command that starts a node.

use super::Transition::{ArchiveAndJoin, Create, Join, Resume};
use super::*;

/// The transitions of `mesh up`, `mesh join` and `mesh join --replace`.
type Transitions = [Option<Transition>; 3];

const ANY: Transitions = [Some(Create), Some(Join), Some(Join)];
const ONLY_JOIN: Transitions = [None, Some(Join), Some(Join)];
const ONLY_REPLACE: Transitions = [None, None, Some(ArchiveAndJoin)];
const RESUME: Transitions = [Some(Resume); 3];
const NOTHING: Transitions = [None; 3];

/// A marker of release 0.3.0, which has no field `left`.
const MEMBER: Option<&str> = Some(r#"{"node": "n1", "cluster": "c"}"#);
const LEFT: Option<&str> = Some(r#"{"node": "n1", "cluster": "c", "left": true}"#);

const ROWS: &[(&str, Option<&str>, &str, Transitions)] = &[
    ("", None, "new", ANY),
    ("lost+found seccomp/profile", None, "new", ANY),
    ("volumes/lost+found backups logs", None, "new", ANY),
    ("volumes/pvc-1", None, "orphaned-data", ONLY_JOIN),
    ("photos", None, "foreign", NOTHING),
    ("identity raft", None, "foreign", NOTHING),
    // A creation, interrupted after each step.
    ("identity", None, "new", ANY),
    ("identity begun", None, "creating", ANY),
    ("identity begun cluster.key disk.key raft member.json.new", None, "creating", ANY),
    ("identity begun cluster.key disk.key raft member.json", None, "member", RESUME),
    // A join, interrupted after each step.
    ("joining", None, "joining", ONLY_JOIN),
    ("joining identity", None, "joining", ONLY_JOIN),
    ("joining identity begun joined-network.json member.json.new", None, "joining", ONLY_JOIN),
    ("joining identity begun member.json", None, "member", RESUME),
    ("identity member.json", MEMBER, "member", RESUME),
    // A disk that is not mounted.
    ("", MEMBER, "data-missing", ONLY_JOIN),
    ("", Some("damaged"), "data-missing", ONLY_JOIN),
    ("volumes/pvc-1", MEMBER, "data-missing", ONLY_JOIN),
    ("joining identity begun", MEMBER, "data-missing", ONLY_JOIN),
    // A rejoin, interrupted after each step.
    ("identity raft disk.key", MEMBER, "former-member", ONLY_REPLACE),
    ("former/1/raft disk.key", MEMBER, "former-member", ONLY_REPLACE),
    ("former/1/raft", MEMBER, "data-missing", ONLY_JOIN),
    ("former/1/raft joining identity begun", MEMBER, "joining", ONLY_JOIN),
    // A leave, interrupted after each step, and the next join.
    ("raft disk.key", LEFT, "former-member", ONLY_REPLACE),
    ("begun volumes/pvc-1", LEFT, "left", ONLY_JOIN),
    ("", LEFT, "left", ONLY_JOIN),
    ("joining", LEFT, "joining", ONLY_JOIN),
    ("begun volumes/pvc-1 recovery.key", None, "uninstalled", ANY),
    ("restoring identity disk.key", None, "restoring", ONLY_REPLACE),
];

#[test]
fn each_layout_has_one_state_and_its_transitions() {
    for (entries, marker, name, expected) in ROWS {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("data");
        for entry in entries.split_whitespace() {
            fs::create_dir_all(data_dir.join(entry)).unwrap();
        }
        if let Some(text) = marker {
            fs::write(root.path().join("data.node"), text).unwrap();
        }

        let state = MachineState::read(&data_dir).unwrap();
        let commands = [StartCommand::Up, StartCommand::Join, StartCommand::Replace];
        let transitions = commands.map(|command| state.transition(command, &data_dir).ok());

        assert_eq!((state.name(), &transitions), (*name, expected), "{entries:?} with {marker:?}");
    }
}

#[test]
fn join_token_does_not_bring_back_a_machine_that_has_had_a_node() {
    let last = LastNode { name: "n1".into(), cluster: "c".into(), marker: PathBuf::new() };
    let cases = [
        (MachineState::New, Some(Join)),
        (MachineState::Joining, Some(Join)),
        (MachineState::Member, Some(Resume)),
        (MachineState::Left(last.clone()), None),
        (MachineState::DataMissing(last), None),
        (MachineState::FormerMember, None),
    ];

    for (state, expected) in cases {
        assert_eq!(state.transition(StartCommand::UpWithToken, Path::new("/")).ok(), expected, "{state:?}");
    }
}
