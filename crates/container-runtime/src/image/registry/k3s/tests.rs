//! Tests which hosts a `registries.yaml` selects, and what it reports.

use std::fs;

use tempfile::TempDir;

use super::*;
use crate::RegistrySources;

const HUB: &str = "https://registry-1.docker.io/v2";

fn node_with(file: impl AsRef<[u8]>) -> (TempDir, RegistrySources) {
    let dir = tempfile::tempdir().unwrap();
    let files = vec![dir.path().join("absent.yaml"), dir.path().join("registries.yaml")];
    fs::write(&files[1], file).unwrap();

    let sources = RegistrySources { dirs: vec![dir.path().to_owned()], files };
    (dir, sources)
}

/// Describes each host by its URL, its rewritten repository, its credentials and whether it is verified.
fn describe_hosts(sources: &RegistrySources, image: &str) -> Vec<String> {
    let describe = |host: RegistryHost| {
        let mut parts = vec![host.base];
        parts.extend(host.repository);
        if let Some(Credentials { username, password, identity_token }) = host.credentials {
            parts.push(identity_token.unwrap_or(format!("{username}:{password}")));
        }
        parts.extend(host.trust.skip_verify.then(|| "unverified".to_owned()));
        parts.join(" ")
    };

    sources.hosts(&image_format::reference::parse(image).unwrap()).unwrap().into_iter().map(describe).collect()
}

fn check(file: &str, image: &str, expected: &[&str]) {
    let (_dir, sources) = node_with(file);
    assert_eq!(describe_hosts(&sources, image), expected, "{image} with {file}");
}

#[test]
fn completes_endpoints() {
    let cases = [
        ("m.test", "https://m.test/v2"),
        ("http://m.test:5000/", "http://m.test:5000/v2"),
        ("m.test/v2/cache/", "https://m.test/v2/cache"),
        ("localhost:5000", "http://localhost:5000/v2"),
        ("localhost:443", "https://localhost:443/v2"),
        ("'[fd00::1]:5000'", "https://[fd00::1]:5000/v2"),
        ("m.test, https://m.test/v2, docker.io", "https://m.test/v2"),
    ];

    for (endpoints, base) in cases {
        check(&format!("mirrors: {{docker.io: {{endpoint: [{endpoints}]}}}}"), "app", &[base, HUB]);
    }
}

#[test]
fn rewrites_once_and_only_for_mirrors() {
    let file = "mirrors: {docker.io: {endpoint: [m.test], rewrite: {'^library/(.*)': 'team/$1', '^team/': ''}}}";

    check(file, "app:1", &["https://m.test/v2 team/app", HUB]);
    check(file, "team/app", &["https://m.test/v2 app", HUB]);
    check(file, "other/app", &["https://m.test/v2", HUB]);
}

#[test]
fn wildcards_apply_without_a_specific_entry() {
    let file = "
        mirrors:
          '*': {endpoint: [all.test]}
          own.test: {endpoint: [m.test]}
        configs:
          '*': {tls: {insecure_skip_verify: true}, auth: {username: u, password: p}}
          docker.io:
          m.test:
          private.test: {auth: {username: u, password: p}}";

    check(file, "app", &["https://all.test/v2 unverified", HUB]);
    check(file, "own.test/app", &["https://m.test/v2", "https://own.test/v2 unverified"]);
    check(file, "private.test/app", &["https://private.test/v2 u:p"]);
}

#[test]
fn a_boolean_may_be_quoted() {
    let rows = [("true", " unverified"), ("'true'", " unverified"), ("yes", " unverified"), ("'false'", ""), ("~", "")];
    for (value, suffix) in rows {
        let file = format!("configs: {{own.test: {{tls: {{insecure_skip_verify: {value}}}}}}}");
        check(&file, "own.test/app", &[&format!("https://own.test/v2{suffix}")]);
    }
}

#[test]
fn reads_each_form_of_credentials() {
    let cases = [
        ("docker.io", "username: 007, password: 1.50", " 007:1.50"),
        ("registry-1.docker.io", "auth: dTpwOnE=", " u:p:q"),
        (HUB, "identity_token: token", " token"),
        ("docker.io", "username: , password: ''", ""),
        ("docker.io:5000", "username: u, password: p", ""),
    ];

    for (key, auth, expected) in cases {
        check(&format!("configs: {{'{key}': {{auth: {{{auth}}}}}}}"), "app", &[&format!("{HUB}{expected}")]);
    }
}

#[test]
fn reads_files_as_editors_save_them() {
    for empty in ["", "# nothing\n", "---\n", "mirrors:\nconfigs:\n", "mirrors:\n  '*':\n"] {
        check(empty, "app", &[HUB]);
    }

    let text = "\u{feff}mirrors:\r\n  a.test: &a\r\n    endpoint:\r\n    - m.test\r\n  docker.io:\r\n    <<: *a\r\n";
    for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        let (_dir, sources) = node_with(bytes);
        assert_eq!(describe_hosts(&sources, "app"), ["https://m.test/v2", HUB]);
    }
}

#[test]
fn directory_overrides_mirrors_but_not_credentials() {
    let file = "{mirrors: {a.test: {endpoint: [m.test]}}, configs: {a.test: {auth: {username: u, password: p}}}}";
    let (dir, sources) = node_with(file);
    fs::create_dir(dir.path().join("a.test")).unwrap();

    assert_eq!(describe_hosts(&sources, "a.test/app"), ["https://a.test/v2 u:p"]);
    assert!(sources.check().unwrap()[0].ends_with("/a.test takes precedence"));
}

#[test]
fn warns_of_entries_that_do_not_work() {
    let cases = [
        ("auths: {a.test: {password: secret}}", "ignoring auths:"),
        ("mirrors: {a.test: {endpoints: [m.test]}}", "ignoring mirrors.a.test.endpoints:"),
        ("mirrors: {'*.test': {endpoint: [m.test]}}", "expected HOST"),
        ("mirrors: {a.test: {endpoint: [a.test], rewrite: {a: b}}}", "ignoring mirrors.a.test.rewrite:"),
        ("configs: {'*': {auth: {password: secret}}}", "ignoring configs.*.auth:"),
        ("configs: {a.test: {auth: {password:secret}}}", "ignoring configs.a.test.auth.password:"),
        ("configs: {a.test: {tls: {key_file: a.key}}}", "cert_file is missing"),
        ("configs: {a.test: {tls: {ca_file: absent.crt}}}", "/absent.crt:"),
    ];

    for (file, expected) in cases {
        let (_dir, sources) = node_with(file);
        let warnings = sources.check().unwrap().concat();
        assert!(warnings.contains(expected) && !warnings.contains("secret"), "{file}: {warnings}");
    }
}

#[test]
fn errors_name_the_cause_and_no_secret() {
    let oversized = "#".repeat(parse::FILE_BYTES_MAX + 1);
    let cases = [
        ("configs:\n  a.test:\n    auth: secret\n", "registries.yaml: line 3:"),
        ("mirrors:\n  a.test:\n    endpoint: m.test\n", "line 3:"),
        ("mirrors: {a.test: {endpoint: ['https://u:secret@m.test']}}", "mirrors.a.test.endpoint:"),
        ("mirrors: {a.test: {endpoint: ['ftp://m.test']}}", "mirrors.a.test.endpoint:"),
        ("mirrors: {a.test: {rewrite: {'(': a}}}", "not a valid regular expression"),
        ("configs: {a.test: {auth: {auth: secret}}}", "in base64"),
        (&oversized, "larger than"),
    ];

    for (file, expected) in cases {
        let (_dir, sources) = node_with(file);
        let error = sources.check().unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("secret"), "{expected}: {error}");
    }
}
