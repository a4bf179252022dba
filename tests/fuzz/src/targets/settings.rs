//! Values in configuration files.

use auth::audit::Policy;
use auth::oidc::{AuthenticationConfig, Jwt, KeySet};
use auth::webhook::Connection;
use auth::webhook::authorization::AuthorizationConfig;
use clock::duration;
use volume_core::settings::S3;

use super::{text, texts};
use crate::Target;

/// Durations such as `1h30m`.
pub(super) const DURATION: Target = Target {
    name: "duration setting",
    run: |bytes| {
        if let Some(parsed) = duration::parse(&text(bytes)) {
            assert_eq!(duration::parse(&duration::format(parsed)), Some(parsed), "a duration round-trips");
        }
    },
    seeds: || texts(&["0", "300ms", "1h30m", "365d", "18446744073709551615s999999999ns"]),
};

/// Durations in Kubernetes objects and requests.
pub(super) const GO_DURATION: Target = Target {
    name: "Go duration",
    run: |bytes| {
        use go_compat::duration::{format, parse_nanos};

        if let Ok(nanos @ 0..) = parse_nanos(&text(bytes)) {
            let formatted = format(std::time::Duration::from_nanos(nanos.unsigned_abs()));
            assert_eq!(parse_nanos(&formatted), Ok(nanos), "a duration round-trips");
        }
    },
    seeds: || texts(&["0", "-1.5s", "1h30m.25µs", "9223372036854775807ns"]),
};

const AUTHENTICATION: &str = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\njwt:\n\
    - issuer: {url: 'https://a.test', audiences: [a]}\n  claimMappings: {username: {expression: claims.sub}}\n";

/// The files that configure authentication, authorization and auditing.
pub(super) const ACCESS: Target = Target {
    name: "access settings",
    run: |bytes| {
        let accepted = [
            AuthenticationConfig::parse(bytes, "").is_ok(),
            AuthorizationConfig::parse(bytes, &|_| Some(bytes.to_vec())).is_ok(),
            Policy::parse(bytes).is_ok(),
        ];
        assert!(accepted.into_iter().filter(|ok| *ok).count() <= 1, "a file is of one kind");
        let _ = Connection::parse(bytes, &|_| None);
    },
    seeds: || {
        texts(&[
            AUTHENTICATION,
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthorizationConfiguration\nauthorizers: [{type: RBAC, name: a}]",
            "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Request, resources: [{resources: [pods/*]}]}]",
            "clusters: [{name: a, cluster: {server: 'https://a.test'}}]\nusers: [{name: a, user: {token: t}}]",
        ])
    },
};

/// An identity provider's tokens and keys.
pub(super) const ID_TOKEN: Target = Target {
    name: "ID token",
    run: |bytes| {
        const KEYS: &[u8] =
            br#"{"keys":[{"kty":"RSA","n":"AQAB","e":"AQAB"},{"kty":"EC","crv":"P-256","x":"AQ","y":"AQ"}]}"#;
        let _ = KeySet::parse(bytes);
        if let (Some(token), Ok(keys)) = (Jwt::parse(&text(bytes)), KeySet::parse(KEYS)) {
            assert!(keys.verify(&token).is_err(), "no token is signed with these keys");
        }
    },
    seeds: || {
        texts(&[
            "eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJodHRwczovL2EudGVzdCJ9.AQAB",
            r#"{"keys":[{"kty":"RSA","kid":"a","n":"AAEB","e":"AQAB"}]}"#,
        ])
    },
};

/// The fragments of `coredns-custom`.
pub(super) const COREFILE: Target = Target {
    name: "Corefile",
    run: |bytes| {
        for key in ["a.server", "a.override"] {
            if let Err((_, why)) = dns::Custom::parse(&[(key.to_owned(), text(bytes))].into()) {
                assert!(why.starts_with("line "), "an error names its line: {why}");
            }
        }
    },
    seeds: || {
        texts(&[
            "a.test:53 10.0.0.0/8 {\n hosts {\n ::1 b.a.test\n }\n forward . 192.0.2.1 {\n except c.a.test\n }\n}",
            "rewrite stop name regex (.*)a {1}b\ntemplate IN A a.test {\n answer \"{{ .Name }} 60 IN A 192.0.2.1\"\n}",
        ])
    },
};

pub(super) const BACKUP: Target = Target {
    name: "backup settings",
    run: |bytes| {
        let text = text(bytes);
        let (key, value) = text.split_once('=').unwrap_or_default();
        let _ = volume_core::policy::Policy::default().set(&format!("local.mesh.dev/{key}"), value, true);

        for style in [None, Some(false), Some(true)] {
            if let Ok(s3) = S3::parse_with_style(value, style) {
                assert_eq!(S3::parse_with_style(&s3.url(), style), Ok(s3), "a URL survives being printed");
            }
        }

        if let Ok(by_path) = S3::parse_with_style(value, Some(false)) {
            assert_eq!(S3::parse(value).map(|s3| s3.url()), Ok(by_path.url()), "stored URLs do not change");
        }
    },
    seeds: || {
        texts(&[
            "backup=peer, s3",
            "backup-interval=1h30m",
            "restore-after=7d",
            "backup-path=a/b",
            "=s3:https://h:9000/b/c",
            "=https://a.b.s3.eu-west-1.amazonaws.com/c",
        ])
    },
};

/// Files with recovery keys.
pub(super) const RECOVERY_KEY: Target = Target {
    name: "recovery key",
    run: |bytes| {
        for key in volume_data::key::RecoveryKey::find_all(bytes) {
            let is_plain = key.cluster().bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            assert!(is_plain, "the cluster ID is safe as a directory name");
        }
    },
    seeds: || texts(&[&format!("# a note\r\n\"mesh-recovery-a-1-{0}\n{0}\"", "0f".repeat(16))]),
};

/// An entry of the setting `taints`.
pub(super) const TAINT: Target = Target {
    name: "taint",
    run: |bytes| {
        if let Ok(taint) = auth::node::registration::Taint::parse(&text(bytes)) {
            assert_ne!(taint.to_value()["key"].as_str(), Some(""), "a taint has a key");
        }
    },
    seeds: || texts(&["example.com/dedicated=db:NoSchedule", "spot:PreferNoSchedule", "a=:NoExecute", "=:"]),
};
