//! Tests the precedence of settings, and the message for each kind of mistake.

use super::*;

fn load_with(file: &str, args: NodeArgs) -> Result<Config> {
    let mut loaded = None;
    // The jail's lock keeps out other tests that set `MESH_*` variables.
    figment::Jail::expect_with(|jail| {
        jail.create_file("mesh.yaml", file)?;
        loaded = Some(load(&NodeArgs { config: Some("mesh.yaml".into()), ..args }));
        Ok(())
    });
    loaded.unwrap()
}

/// Returns the error for a file, after the file's name.
fn error_of(file: &str) -> String {
    let args = NodeArgs { data_dir: Some("data".into()), ..NodeArgs::default() };
    let error = format!("{:#}", load_with(file, args).expect_err(file));
    error.strip_prefix("configuration file mesh.yaml").expect(&error).trim_start_matches([',', ':', ' ']).to_owned()
}

/// Checks that each file's error starts with the text beside it.
fn check_errors(cases: &[(&str, &str)]) {
    let errors = cases.iter().map(|(file, expected)| (error_of(file), expected));
    let wrong: Vec<_> = errors.filter(|(error, expected)| !error.starts_with(**expected)).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn flags_override_file_and_file_overrides_defaults() {
    let args = NodeArgs { name: Some("flag".into()), ..NodeArgs::default() };
    let config = load_with("name: file\nzone: z1\nconsensus:\n  cache_bytes: 1024\n", args).unwrap();
    assert_eq!((config.name.as_str(), config.zone.as_str(), config.consensus.cache_bytes), ("flag", "z1", 1024));
    assert_eq!(config.api_listen.port(), 6443);
}

#[test]
fn comments_set_nothing() {
    let defaults = api_json::to_value(Config::default()).unwrap();
    let sections = "labels:\n  # disk: ssd\ntlsSans:\n  # - a.test\ncontainerd:\n  registriesFiles:\n";

    for file in ["", "# name: n1", "\u{feff}# name: n1\r\n\r\n", "---\n# name: n1\n", sections] {
        let config = load_with(file, NodeArgs::default()).expect(file);
        assert_eq!(api_json::to_value(config).unwrap(), defaults, "{file:?}");
    }
}

#[test]
fn default_file_is_optional_unless_it_is_a_dangling_link() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("config.yaml");
    assert_eq!(find_default(&path), None);

    std::os::unix::fs::symlink("unmounted", &path).unwrap();
    assert_eq!(find_default(&path), Some(&*path));
}

#[test]
fn one_value_stands_for_a_list() {
    let single = "tlsSans: a.test\nadvertise: 10.0.0.1\ntaints: a:NoSchedule\ncontainerd: {registries: /a}";
    let lists = "tlsSans: [a.test]\nadvertise: [10.0.0.1]\ntaints: ['a:NoSchedule']\ncontainerd: {registries: [/a]}";

    let settings = |file| api_json::to_value(load_with(file, NodeArgs::default()).unwrap()).unwrap();
    assert_eq!(settings(single), settings(lists));
}

#[test]
fn wrong_type_is_explained() {
    check_errors(&[
        ("name: a\nmaxVoters: three", r#"line 2: maxVoters: "three" is not usable: use a whole number of 0 or more"#),
        ("nodePrefix: 300", "line 1: nodePrefix: 300 is not usable: use a whole number from 0 to 255"),
        ("pods: 'false'", r#"line 1: pods: "false" is not usable: use true or false, without quotes"#),
        ("zone:", r#"line 1: zone has no value: use text, or "" for none"#),
        ("labels:\n  a.test/v: 1.10", r#"line 2: labels.a.test/v: 1.10 is not usable: put it in quotes, as "1.10""#),
        ("labels: [a=b]", r#"line 1: labels: ["a=b"] is not usable: use `key: value` pairs"#),
        ("listen: 7443", "line 1: listen: 7443 is not usable: use an IP address and a port"),
        ("listen: ':7443'", r#"line 1: listen: ":7443" is not usable: use an IP address and a port"#),
        ("advertise:\n- 10.0.0.1\n- a.test", r#"line 3: advertise: "a.test" is not usable: use an IP address such"#),
        ("podRanges: 10.0.0.0", r#"line 1: podRanges: "10.0.0.0" is not usable: use a CIDR"#),
        ("voter: false", "line 1: voter: false is not usable: use one of auto, prefer, never"),
        ("voter: Never", r#"line 1: voter: "Never" is not usable: use one of auto, prefer, never"#),
        ("relay: [1]", "line 1: relay: [1] is not usable: this is a section"),
        ("relay: false", "line 1: relay: false is not usable: this is a section"),
        ("api:\n  eventTtl: 5", "line 2: api.eventTtl: 5 is not usable: use a duration such as 300ms"),
        ("api:\n  max_connections: x", r#"line 2: api.maxConnections: "x" is not usable: use a whole number"#),
        ("\nvoterDeadSeconds: 5s", r#"line 2: voterDeadSeconds: "5s" is not usable: use a whole number of seconds"#),
        ("consensus: {electionTimeout: 1s}", r#"line 1: consensus.electionTimeout: ["1s"] is not usable: use two"#),
        ("- a", "not a mapping of settings"),
        ("name=a", "not a mapping of settings"),
        ("a: [\n", "invalid YAML: "),
    ]);
}

#[test]
fn syntax_error_names_a_hidden_cause() {
    for (file, expected) in [
        ("name:\u{a0}a\nzone: b", "replace the no-break space in line 1 with a space"),
        ("name: a\nlisten: [::]:7443", "put the IPv6 address in line 2 in quotes"),
        ("name: a\nname: b", "at line 2, column 1"),
    ] {
        let error = error_of(file);
        assert!(error.ends_with(expected), "{error}");
    }
}

#[test]
fn unknown_key_gets_a_suggestion() {
    check_errors(&[
        ("zone: a\nnmae: n1", "line 2: unknown field `nmae`: did you mean `name`?"),
        ("data-dir: /a", "line 1: unknown field `data-dir`: did you mean `dataDir`?"),
        ("api:\n  eventTTL: 1h", "line 2: unknown field `api.eventTTL`: did you mean `eventTtl`?"),
        ("snapshotter: native", "line 1: unknown field `snapshotter`: did you mean `snapshotter` under `containerd`?"),
        ("api:\n  zone: a", "line 2: unknown field `api.zone`: `zone` belongs at the top level"),
        ("relay.enabled: false", "line 1: unknown field `relay.enabled`: write it as `enabled` under `relay`"),
        ("node-label: [a=b]", "line 1: unknown field `node-label`: this is a k3s setting; use `labels`"),
        ("tls-san+: [a]", "line 1: unknown field `tls-san+`: this is a k3s setting; use `tlsSans`"),
        ("cluster-init: true", "line 1: unknown field `cluster-init`: this is a k3s setting; remove it"),
        ("colour: red", "line 1: unknown field `colour`: docs/reference/configuration.md lists the settings"),
    ]);
}

#[test]
fn k3s_keys_lead_to_existing_settings() {
    let settings = unknown::all_settings(&api_json::to_value(Config::default()).unwrap());
    for (_, setting) in unknown::K3S_SETTINGS {
        assert!(settings.iter().any(|path| path == setting), "{setting}");
    }
}

#[test]
fn unusable_value_is_explained() {
    check_errors(&[
        ("\nmaxVoters: 4", "line 2: maxVoters: 4 is not usable: use 1, 3 or 5"),
        ("labels:\n  a: b\n  room: a b", r#"line 3: labels: "room=a b" is not usable: a value has up to 63"#),
        ("labels: {a b: c}", r#"line 1: labels: "a b=c" is not usable: a key has up to 63"#),
        ("labels: {k8s.io/a: b}", r#"line 1: labels: "k8s.io/a=b" is not usable: a node may not give itself"#),
        ("zone: eu west", r#"line 1: zone: "eu west" is not usable: a value has up to 63"#),
        ("taints: a=b", r#"line 1: taints: "a=b" is not usable: write KEY=VALUE:EFFECT"#),
        ("taints:\n- a:NoExecute\n- a=b:NoExecute", r#"line 3: taints: "a=b:NoExecute" is not usable: an earlier"#),
        ("advertise: 0.0.0.0", "line 1: advertise: 0.0.0.0 is not usable: use an address at which other nodes"),
        ("advertise: 224.0.0.1", "line 1: advertise: 224.0.0.1 is not usable"),
        ("advertise: 255.255.255.255", "line 1: advertise: 255.255.255.255 is not usable"),
        ("advertise: fe80::1", "line 1: advertise: fe80::1 is not usable"),
        ("advertise:\n- 10.0.0.1\n- 10.0.0.1", "line 3: advertise: 10.0.0.1 is not usable: list each address once"),
        ("api:\n  maxConnections: 0", "line 2: api.maxConnections: 0 is not usable: must be at least 1"),
    ]);
}

#[test]
fn member_starts_with_settings_that_an_earlier_release_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let file = "labels: {room: a b}\nzone: a b\nadvertise: [0.0.0.0]\napi: {maxConnections: 0}";
    let load = || load_with(file, NodeArgs { data_dir: Some(dir.path().into()), ..NodeArgs::default() });
    assert!(load().is_err());

    std::fs::write(dir.path().join("member.json"), "{}").unwrap();
    assert_eq!(registration::problems(&load().unwrap()).len(), 4);
}

#[test]
fn a_missing_token_stops_a_new_machine_but_not_a_member() {
    let files =
        ["joinAddresses: [a, b]", "joinToken: REDACTED\njoinAddresses: [a, b]", "joinToken: ''\njoinAddresses: []"];
    for file in files {
        let dir = tempfile::tempdir().unwrap();
        let load = || load_with(file, NodeArgs { data_dir: Some(dir.path().into()), ..NodeArgs::default() });
        assert!(load().unwrap_err().to_string().contains("joinToken"), "{file}");

        std::fs::write(dir.path().join("member.json"), "{}").unwrap();
        let config = load().unwrap();
        assert!(config.parse_join_token().unwrap().is_none() && config.join_addresses.is_empty(), "{file}");
    }
}

/// Gives every setting every kind of value, so that a new setting cannot bring back the names of Rust types.
#[test]
fn every_error_has_a_line_and_no_jargon() {
    const VALUES: [&str; 10] = ["x", "''", "-1", "1.5", "99999999999", "true", "~", "[[]]", "[1, 2, 3]", "{x: []}"];
    const JARGON: [&str; 10] =
        ["usize", "u8", "u32", "u64", "struct", "enum", "variant", "sequence", "invalid type", "syntax"];

    let mut wrong = Vec::new();
    for setting in unknown::all_settings(&api_json::to_value(Config::default()).unwrap()) {
        for value in VALUES {
            let file = setting.rsplit('.').fold(value.to_owned(), |inner, key| format!("{{{key}: {inner}}}"));
            let args = NodeArgs { data_dir: Some("data".into()), ..NodeArgs::default() };
            let Err(error) = load_with(&file, args) else { continue };

            let error = format!("{error:#}");
            // `joinAddresses` requires a token, whose absence has no line.
            let is_located = error.contains("mesh.yaml, line 1: ") || error.starts_with("joinToken: ");
            if !is_located || JARGON.iter().any(|word| error.contains(word)) {
                wrong.push(format!("{file}: {error}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn errors_do_not_quote_a_token() {
    for file in ["tokn: mesh1.secret", "name: [meshboot1.secret]", "{a:mesh1.secret}", "a: mesh1.secret\n\tb: ["] {
        assert!(!error_of(file).contains("secret"), "{file}");
    }
}

#[test]
fn errors_name_their_source() {
    let error =
        |args: NodeArgs| format!("{:#}", load(&NodeArgs { data_dir: Some("data".into()), ..args }).unwrap_err());

    figment::Jail::expect_with(|jail| {
        let missing = error(NodeArgs { config: Some("none.yaml".into()), ..NodeArgs::default() });
        assert!(missing.starts_with("configuration file none.yaml: No such file"), "{missing}");

        let flag = error(NodeArgs { zone: Some("a b".into()), ..NodeArgs::default() });
        assert!(flag.starts_with(r#"command line: zone: "a b" is not usable"#), "{flag}");

        jail.set_env("MESH_MAX_VOTERS", "many");
        let variable = error(NodeArgs::default());
        assert!(variable.starts_with(r#"MESH_MAX_VOTERS: maxVoters: "many" is not usable"#), "{variable}");
        Ok(())
    });
}

#[test]
fn reads_settings_from_variables_and_ignores_unrelated_ones() {
    figment::Jail::expect_with(|jail| {
        jail.set_env("MESH_DATA_DIR", "/somewhere");
        jail.set_env("MESH_SERVICE_HOST", "10.43.0.9");
        jail.set_env("MESH_POD_RANGES", "[10.9.0.0/16]");
        let config = load(&NodeArgs::default()).expect("valid settings");
        assert_eq!((config.data_dir.as_path(), config.pod_ranges.len()), (Path::new("/somewhere"), 1));
        assert_eq!(config.pod_ranges[0].to_string(), "10.9.0.0/16");
        Ok(())
    });
}
