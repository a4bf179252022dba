//! Tests of loading kubeconfigs.

use api_json::{Value, json};
use http::{Request, header};

use super::*;

fn server(cluster: Value, user: Value) -> Result<Server, Error> {
    let config = json!({
        "current-context": "x",
        "contexts": [{ "name": "x", "context": { "cluster": "c", "user": "u" } }],
        "clusters": [{ "name": "c", "cluster": cluster }],
        "users": [{ "name": "u", "user": user }],
    });
    Server::of(&config, None)
}

#[test]
fn merges_files_in_any_encoding_and_the_first_definition_wins() {
    let directory = tempfile::tempdir().unwrap();
    let files = ["empty", "first", "second"].map(|name| directory.path().join(name));
    let first = "\u{feff}clusters: [{name: a, cluster: {server: 'https://h:1', certificate-authority: ca.pem}}]\r\n";
    let second = "current-context: x\ncontexts: [{name: x, context: {cluster: a, namespace: shop}}]\n\
                  clusters: [{name: a, cluster: {server: 'https://h:2'}}]";
    std::fs::write(&files[0], "").unwrap();
    std::fs::write(&files[1], first.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    std::fs::write(&files[2], second).unwrap();

    let config = read(&files).unwrap();
    let error = |context| Server::of(&config, context).err().unwrap().to_string();
    assert!(error(None).contains("/ca.pem: No such file"));
    assert_eq!(error(Some("y")), "the kubeconfig has no context \"y\"");

    std::fs::write(directory.path().join("ca.pem"), "").unwrap();
    let server = Server::of(&config, None).unwrap();
    assert_eq!(server.url(), "https://h:1");
    assert_eq!(server.namespace, "shop");
}

#[test]
fn rejects_unusable_fields_by_name() {
    let valid = || json!({ "server": "https://h" });
    let cases = [
        (json!({ "server": "https://h", "proxy-url": "ftp://p" }), json!({}), "proxy-url"),
        (json!({ "server": "http://h" }), json!({}), "not an https://"),
        (json!({ "server": "https://h", "insecure-skip-tls-verify": true }), json!({}), "insecure-skip-tls-verify"),
        (valid(), json!({ "as": "jane" }), "\"as\""),
        (valid(), json!({ "auth-provider": { "name": "gcp" } }), "\"auth-provider\""),
        (valid(), json!({ "auth-provider": { "name": "oidc" } }), "no id-token"),
        (valid(), json!({ "token": "a\nb" }), "control character"),
        (valid(), json!({ "client-certificate-data": "YQ==" }), "client-key: required"),
        (valid(), json!({ "exec": { "command": "/no/such" } }), "cannot run the credential plugin /no/such"),
        (valid(), json!({ "exec": { "command": "echo", "args": ["{}"] } }), "neither a token nor a certificate"),
    ];

    for (cluster, user, expected) in cases {
        let error = server(cluster, user).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn runs_a_plugin_again_only_when_its_token_has_expired() {
    let output = tempfile::NamedTempFile::new().unwrap();
    let issue = |token: &str, year: u32| {
        let status = json!({ "token": token, "expirationTimestamp": format!("{year}-01-01T00:00:00Z") });
        std::fs::write(output.path(), json!({ "status": status }).to_string()).unwrap();
    };

    issue("expired", 2000);
    let user = json!({ "exec": { "command": "cat", "args": [output.path().to_str()] } });
    let server = server(json!({ "server": "https://h/prefix/" }), user).unwrap();

    for token in ["valid", "unused"] {
        issue(token, 3000);
        let mut request = Request::get("/api?limit=1").body(()).unwrap();
        server.prepare(&mut request).unwrap();

        assert_eq!(request.uri(), "https://h/prefix/api?limit=1");
        assert_eq!(request.headers()[header::AUTHORIZATION], "Bearer valid");
    }
}

#[test]
fn reads_only_printable_kubernetes_warnings() {
    let rows = [
        (r#"299 - "user \"ann\" expires""#, Some("user \"ann\" expires")),
        (r#"299 - "\u001b[2J""#, None),
        (r#"110 cache "Response is stale""#, None),
        (r#"299 - "unterminated"#, None),
    ];
    for (header, expected) in rows {
        assert_eq!(crate::server::warning_text(&header.parse().unwrap()).as_deref(), expected, "{header}");
    }
}

#[test]
fn cluster_is_recognized_by_its_name_or_its_authority() {
    let named = |name: &str, authority: &str| {
        let config = json!({
            "current-context": "x",
            "contexts": [{ "name": "x", "context": { "cluster": name } }],
            "clusters": [{ "name": name, "cluster": { "server": "https://h", "certificate-authority-data": authority } }],
        });
        Server::of(&config, None).unwrap()
    };

    assert!(named("mesh-1", "YQ==").is_same_cluster(&named("mesh-1", "Yg==")));
    assert!(named("mesh-1", "YQ==").is_same_cluster(&named("home", "YQ==")));
    assert!(!named("mesh-1", "YQ==").is_same_cluster(&named("mesh-2", "Yg==")));
    assert!(!named("mesh-1", "").is_same_cluster(&named("mesh-2", "")));
}
