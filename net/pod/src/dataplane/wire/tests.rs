//! Tests decoding of stored samples of each version, and of invalid input.

use membership_core::fitness::Faults;

use super::*;

const UNFIT: Fitness = Fitness { failing: Faults(4), recent: Faults(5) };

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn node() -> DataplaneNode {
    DataplaneNode {
        id: NodeId(0xab),
        name: "n1".into(),
        zone: "z".into(),
        pod_ranges: vec!["10.42.0.0/24".parse().unwrap()],
        all_pod_ranges: vec!["10.42.0.0/16".parse().unwrap()],
        service_ranges: vec!["10.43.0.0/16".parse().unwrap(), "fd00::/112".parse().unwrap()],
        dns: vec!["10.43.0.10".parse().unwrap()],
        domain: "cluster.local".into(),
        listen: "0.0.0.0:7444".parse().unwrap(),
        mtu: 1280,
    }
}

fn peer() -> DataplanePeer {
    DataplanePeer {
        id: NodeId(1),
        name: "n2".into(),
        key: KeyFingerprint([7; 32]),
        addresses: vec!["192.0.2.2:7444".parse().unwrap()],
        pod_ranges: vec!["10.42.1.0/24".parse().unwrap()],
    }
}

#[test]
fn decodes_v1_commands() {
    let of = |kind| DataplaneCommand::Object {
        object: ObjectRef { kind, namespace: "a".into(), name: "b".into() },
        json: None,
    };
    let object = ObjectRef { kind: ObjectKind::EndpointSlice, namespace: "a".into(), name: "b".into() };
    for (order, sample) in [
        (DataplaneCommand::Hello { wire: WIRE, build: "x".into() }, "000001010178"),
        (DataplaneCommand::Node(node()), NODE_V1),
        (DataplaneCommand::Peers(vec![peer()]), PEERS_V1),
        (DataplaneCommand::Begin, "0003"),
        (DataplaneCommand::Object { object: object.clone(), json: Some(b"{}".to_vec()) }, "00040101610162010 27b7d"),
        (DataplaneCommand::Object { object, json: None }, "000401016101620 0"),
        (of(ObjectKind::Pod), "00040201610162 00"),
        (of(ObjectKind::Pools), "00040301610162 00"),
        (of(ObjectKind::Excluded), "00040401610162 00"),
        (of(ObjectKind::PodRules), "00040501610162 00"),
        (of(ObjectKind::PolicyMember), "00040601610162 00"),
        (of(ObjectKind::Route), "00040701610162 00"),
        (of(ObjectKind::Certificate), "00040801610162 00"),
        (DataplaneCommand::Synced, "0005"),
        (DataplaneCommand::Observe, "0006"),
        (DataplaneCommand::Stop { remove: true }, "000701"),
        (DataplaneCommand::BeginOf(ObjectKind::POLICIES.to_vec()), "0008020506"),
        (DataplaneCommand::SomePeers(Vec::new()), "000900"),
        (DataplaneCommand::Fitness(UNFIT), "00120405"),
    ] {
        let sample = sample.replace(' ', "");
        assert_eq!(hex(&order.clone().encode()), sample, "{order:?}");
        assert_eq!(DataplaneCommand::decode(&order.clone().encode()).unwrap(), order);
    }
}

#[test]
fn decodes_v1_reports() {
    let status = Status {
        pid: 1,
        uptime_seconds: 2,
        fed: true,
        peers: 3,
        peers_reached: 4,
        services: 5,
        elements: 6,
        errors: vec!["t".into()],
    };
    for (report, sample) in [
        (Report::Welcome { wire: WIRE, build: "x".into(), pid: 5 }, "00000101017805"),
        (Report::Paths(vec![(NodeId(1), true)]), "0001010101"),
        (Report::Status(status), "00020102010304050601 0174"),
        (Report::Stopping, "0003"),
        (Report::Ports(vec![(80, "x".into())]), "000401500178"),
        (Report::Fitness([(NodeId(7), UNFIT)].into()), "000b01070405"),
    ] {
        let sample = sample.replace(' ', "");
        assert_eq!(hex(&report.clone().encode()), sample, "{report:?}");
        assert_eq!(Report::decode(&report.clone().encode()).unwrap(), report);
    }
}

#[test]
fn rejects_garbage() {
    for bytes in [&b""[..], b"\x01", b"\x00\x09", b"\x00\x03\x00", b"\x00\x04\x01\xfc\xff\xff\xff\xff"] {
        assert!(DataplaneCommand::decode(bytes).is_err(), "{bytes:?}");
        assert!(Report::decode(bytes).is_err(), "{bytes:?}");
    }
}

const NODE_V1: &str = "0001ab026e31017a01000a2a00001801000a2a00001002000a2b00001001fd0000000000000000000000000000007001000a2b000a0d\
                       636c75737465722e6c6f63616c0000000000fb141dfb0005";
const PEERS_V1: &str =
    "00020101026e3207070707070707070707070707070707070707070707070707070707070707070100c0000202fb141d01000a2a010018";

#[test]
fn state_of_an_earlier_release_keeps_its_overlay_mode() {
    let mode = |json| serde_json::from_str::<Network>(json).unwrap().default_mode();

    assert_eq!(Network::default().default_mode(), TransportMode::Joined);
    assert_eq!(mode(r#"{"remote":[]}"#), TransportMode::Joined);
    assert_eq!(mode(r#"{"quicOverlay":true}"#), TransportMode::Quic);
}
