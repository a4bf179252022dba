//! Tests that each old name means the same as its current name.

use api_json::{Value, json};
use clap::Parser;
use cli_common::legacy_json::{self as fields, with_both_names};

use crate::cli::{Cli, Command};
use crate::command::dataplane::OverlayMode;

/// The section, the old spelling and the current spelling of every renamed setting, each with a value other than the default.
const SETTINGS: &[(&str, &str, &str)] = &[
    ("", "logDir: /raft", "raftDir: /raft"),
    ("", "voterDeadSeconds: 120", "voterFailureTimeout: 2m"),
    ("api", "max_connections: 7", "maxConnections: 7"),
    ("api", "max_reads_in_flight: 7", "maxReadsInFlight: 7"),
    ("api", "max_writes_in_flight: 7", "maxWritesInFlight: 7"),
    ("api", "encoding_cache_bytes: 7", "encodingCacheBytes: 7"),
    ("api", "service_account_issuer: 'https://a'", "serviceAccountIssuer: 'https://a'"),
    ("api", "service_account_jwks_uri: 'https://a'", "serviceAccountJwksUri: 'https://a'"),
    ("api", "api_audiences: [a]", "apiAudiences: [a]"),
    ("api", "service_ranges: [10.9.0.0/16]", "serviceRanges: [10.9.0.0/16]"),
    ("api", "service_node_ports: 100-200", "serviceNodePorts: 100-200"),
    ("api", "pod_security: {defaults: {enforce: baseline}}", "podSecurity: {defaults: {enforce: baseline}}"),
    ("api", "advertise_address: 'a:1'", "advertiseAddress: 'a:1'"),
    ("api", "handshake_timeout_seconds: 90", "handshakeTimeout: 1m30s"),
    ("api", "header_timeout_seconds: 90", "headerTimeout: 1m30s"),
    ("api", "body_timeout_seconds: 90", "bodyTimeout: 1m30s"),
    ("api", "request_timeout_seconds: 90", "requestTimeout: 1m30s"),
    ("api", "watch_timeout_seconds: 90", "watchTimeout: 1m30s"),
    ("api", "bookmark_period_seconds: 90", "bookmarkInterval: 1m30s"),
    ("api", "drain_timeout_seconds: 90", "drainTimeout: 1m30s"),
    ("api", "max_token_seconds: 90", "maxTokenExpiration: 1m30s"),
    ("api", "event_ttl_seconds: 0", "eventTtl: 0"),
    ("api", "unreachable_toleration_seconds: 90", "unreachableToleration: 1m30s"),
    ("api", "replaceable_toleration_seconds: 90", "replaceableToleration: 1m30s"),
    ("consensus", "heartbeat: {secs: 1, nanos: 5000000}", "heartbeatInterval: 1005ms"),
    ("consensus", "election_timeout: [{secs: 1, nanos: 0}, {secs: 60, nanos: 0}]", "electionTimeout: [1s, 60s]"),
    ("consensus", "read_timeout: {secs: 1, nanos: 5000000}", "readTimeout: 1005ms"),
    ("consensus", "propose_timeout: {secs: 1, nanos: 5000000}", "proposeTimeout: 1005ms"),
    ("consensus", "leaderless_limit: {secs: 1, nanos: 5000000}", "leaderlessTimeout: 1005ms"),
    ("consensus", "snapshot_timeout: {secs: 1, nanos: 5000000}", "snapshotTimeout: 1005ms"),
    ("consensus", "proposals_in_flight: 7", "maxProposalsInFlight: 7"),
    ("consensus", "entries_kept: 7", "retainedEntries: 7"),
    ("consensus", "snapshot_entries: 7", "snapshotEntries: 7"),
    ("consensus", "snapshot_bytes: 7", "snapshotBytes: 7"),
    ("consensus", "state_limit_bytes: 7", "stateLimitBytes: 7"),
    ("consensus", "cache_bytes: 7", "cacheBytes: 7"),
];

fn parse(arguments: &str) -> Command {
    Cli::try_parse_from(format!("mesh {arguments}").split_whitespace()).unwrap().command
}

/// Loads the settings of `mesh up` from a file, environment variables and flags.
fn load(file: &str, variables: &[(&str, &str)], flags: &str) -> Result<Value, String> {
    let mut loaded = None;
    figment::Jail::expect_with(|jail| {
        jail.create_file("mesh.yaml", file)?;
        variables.iter().for_each(|(name, value)| jail.set_env(name, value));
        let Command::Up { node, .. } = parse(&format!("up --config mesh.yaml {flags}")) else { panic!("not `up`") };
        loaded = Some(crate::config::load(&node));
        Ok(())
    });
    loaded.unwrap().map(|config| json!(config)).map_err(|error| format!("{error:#}"))
}

#[test]
fn old_and_current_settings_are_equivalent() {
    let defaults = load("", &[], "").unwrap();
    for (section, old, new) in SETTINGS {
        let file = |settings: &str| match *section {
            "" => format!("{{{settings}}}"),
            _ => format!("{section}: {{{settings}}}"),
        };
        let expected = load(&file(new), &[], "").unwrap();
        assert_ne!(expected, defaults, "{new}");
        assert_eq!(load(&file(old), &[], "").unwrap(), expected, "{old}");
        assert_eq!(load(&file(&format!("{old}, {new}")), &[], "").unwrap(), expected, "{old}, {new}");
    }
}

#[test]
fn current_settings_are_camel_case() {
    let defaults = load("", &[], "").unwrap();
    for section in [&defaults, &defaults["api"], &defaults["consensus"], &defaults["containerd"]] {
        for name in section.as_object().unwrap().keys() {
            assert!(!name.contains('_') && !name.ends_with("Seconds"), "{name}");
        }
    }
}

#[test]
fn either_spelling_overrides_an_earlier_source() {
    let cases = [
        ("raftDir: /a", Some(("MESH_LOG_DIR", "/b")), "", "/raftDir", "/b"),
        ("logDir: /a", Some(("MESH_RAFT_DIR", "/b")), "", "/raftDir", "/b"),
        ("logDir: /a", None, "--raft-dir /b", "/raftDir", "/b"),
        ("", Some(("MESH_RAFT_DIR", "/a")), "--log-dir /b", "/raftDir", "/b"),
        ("", None, "--log-dir /b --raft-dir /b", "/raftDir", "/b"),
        ("voterFailureTimeout: 5s", Some(("MESH_VOTER_DEAD_SECONDS", "9")), "", "/voterFailureTimeout", "9s"),
        ("voterDeadSeconds: 5", Some(("MESH_VOTER_FAILURE_TIMEOUT", "9s")), "", "/voterFailureTimeout", "9s"),
        ("api: {eventTtl: 5s}", Some(("MESH_API", "{event_ttl_seconds: 9}")), "", "/api/eventTtl", "9s"),
    ];
    for (file, variable, flags, path, expected) in cases {
        let settings = load(file, variable.as_slice(), flags).unwrap();
        assert_eq!(settings.pointer(path), Some(&json!(expected)), "{file} {variable:?} {flags}");
    }
}

#[test]
fn errors_name_the_spellings_that_were_given() {
    let check = |loaded: Result<Value, String>, parts: &[&str]| {
        let error = loaded.unwrap_err();
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    };
    let files: [(&str, &[&str]); 8] = [
        ("{logDir: /a, raftDir: /b}", &["mesh.yaml", "raftDir", "logDir"]),
        ("api: {event_ttl_seconds: 5, eventTtl: 6s}", &["api.eventTtl", "api.event_ttl_seconds"]),
        ("api: {event_ttl_seconds: 5s}", &["api.event_ttl_seconds", "5s"]),
        ("api: {eventTtl: 5}", &["api.eventTtl", "such as 300ms"]),
        ("api: {eventTtl: 1500ms}", &["api.eventTtl", "whole number of seconds"]),
        ("api: {unreachableToleration: 99999d}", &["api.unreachableToleration", "too long"]),
        ("consensus: {electionTimeout: [1s]}", &["consensus.electionTimeout"]),
        ("voterDeadSeconds: 1", &["voterFailureTimeout", "1s"]),
    ];
    for (file, parts) in files {
        check(load(file, &[], ""), parts);
    }
    check(load("", &[("MESH_LOG_DIR", "/a"), ("MESH_RAFT_DIR", "/b")], ""), &["MESH_LOG_DIR", "MESH_RAFT_DIR"]);
    check(load("", &[], "--log-dir /a --raft-dir /b"), &["--log-dir", "--raft-dir"]);
}

#[test]
fn old_and_current_flags_are_equivalent() {
    for flags in ["--rotate-ca", "--new-authorities", "--rotate-ca --new-authorities"] {
        assert!(matches!(parse(&format!("restore file {flags}")), Command::Restore { new_authorities: true, .. }));
    }
    let timeouts = [
        ("", Some(300)),
        ("--limit 9s", Some(9)),
        ("--node-timeout 9s", Some(9)),
        ("--limit 9s --node-timeout 8s", None),
    ];
    for (flags, expected) in timeouts {
        let Command::Upgrade(args) = parse(&format!("upgrade --run true {flags}")) else { panic!("not `upgrade`") };
        assert_eq!(args.node_timeout().ok().map(|timeout| timeout.as_secs()), expected, "{flags}");
    }
    let modes = [
        ("", Some(None)),
        ("--packets joined --overlay-mode gso", Some(Some(OverlayMode::Joined))),
        ("--packets datagrams", Some(Some(OverlayMode::Datagrams))),
        ("--overlay-mode quic", Some(Some(OverlayMode::Datagrams))),
        ("--packets single --overlay-mode quic", None),
    ];
    for (flags, expected) in modes {
        let Command::Dataplane { packets, legacy_packets, .. } = parse(&format!("dataplane {flags}")) else {
            panic!("not `dataplane`")
        };
        assert_eq!(OverlayMode::choose(packets, legacy_packets).ok(), expected, "{flags}");
    }
}

#[test]
fn json_output_has_both_names_at_every_depth() {
    let status = json!({ "whyNotReady": null, "members": [{ "name": "heard", "heard": true }] });
    let members = json!([{ "name": "heard", "heard": true, "reachable": true }]);
    let expected = json!({ "whyNotReady": null, "notReadyReason": null, "members": members });
    assert_eq!(with_both_names(&status, fields::STATUS).unwrap(), expected);

    let trace = json!({ "ways": [{ "end": "a" }] });
    let paths = json!([{ "end": "a", "destination": "a" }]);
    assert_eq!(with_both_names(&trace, fields::INSPECT).unwrap(), json!({ "ways": paths, "paths": paths }));
}
