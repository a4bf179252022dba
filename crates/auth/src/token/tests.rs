//! Tests of issuing and verifying tokens, and of every rejection.

use api_json::json;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

use super::*;
use crate::user::{AUTHENTICATED, CREDENTIAL_ID};

const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
const NOW: i64 = 1_800_000_000;

/// Generated with OpenSSL, because stored keys and the tokens in pods may predate this release.
const OLD_KEY: &str = "-----BEGIN PRIVATE KEY-----\n\
     MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgCN6+CXV4FQ17fKYk\n\
     K35kwxAz0y79pqvgWvIZzdtntYGhRANCAAQV4gyjTZZ27QJkdn3EUhpGNoAf8len\n\
     wMA0fDgP5fOAbsMFxOxFP48TCLUk8NX3WNhjFUuxFewUkYf7zuyznxUv\n\
     -----END PRIVATE KEY-----\n";

const OLD_TOKEN: &str = "eyJhbGciOiJFUzI1NiIsImtpZCI6Ii15X0UxbWZZcVF1a1BpQnNPSGxfaFRRY1ZMZnhsZFNxRVp1dGRoUTd5LVEifQ.eyJhdWQiO\
    lsiYXBpIl0sImV4cCI6MTgwMDAwMzYwMCwiaWF0IjoxODAwMDAwMDAwLCJuYmYiOjE4MDAwMDAwMDAsImlzcyI6Imh0dHBzOi8va\
    3ViZXJuZXRlcy5kZWZhdWx0LnN2Yy5jbHVzdGVyLmxvY2FsIiwianRpIjoiaWQtMSIsInN1YiI6InN5c3RlbTpzZXJ2aWNlYWNjb\
    3VudDpuczpzYSIsImt1YmVybmV0ZXMuaW8iOnsibmFtZXNwYWNlIjoibnMiLCJzZXJ2aWNlYWNjb3VudCI6eyJuYW1lIjoic2EiL\
    CJ1aWQiOiJzdSJ9fX0.tBpHgIpzh8HIw8pPZ7P1_pS3zw2JGDm-OJzHj7eeAOW1K5pQTHowhypo1dhTQkCXcClxGD57reLArew5_\
    ZKYUA";

fn signer() -> Signer {
    let pem = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
    Signer::from_pem(&pem, ISSUER).unwrap()
}

fn named(name: &str, uid: &str) -> Reference {
    Reference { name: name.to_owned(), uid: uid.to_owned() }
}

fn claims() -> Claims {
    let request =
        json!({ "spec": { "boundObjectRef": { "apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "pu" } } });
    let spec = read_request(&request, &["api".to_owned()]);
    spec.claims("ns", named("sa", "su"), Some(named("n1", "nu")), "id-1", NOW)
}

#[test]
fn token_authenticates_its_service_account() {
    let signer = signer();
    let verifier = signer.verifier(&[], &["api"]).unwrap();
    let token = signer.mint(&claims()).unwrap();
    let user = verifier.verify(&token, &[], NOW + 10).unwrap().user();
    assert_eq!(user.name, "system:serviceaccount:ns:sa");
    assert_eq!(user.uid, "su");
    assert_eq!(user.groups, ["system:serviceaccounts", "system:serviceaccounts:ns", AUTHENTICATED]);
    assert_eq!(user.extra["authentication.kubernetes.io/pod-uid"], ["pu"]);
    assert_eq!(user.extra["authentication.kubernetes.io/node-name"], ["n1"]);
    assert_eq!(user.extra[CREDENTIAL_ID], ["JTI=id-1"]);
}

#[test]
fn rejects_tokens_with_a_reason() {
    let other = signer();
    let signer = signer();
    let verifier = signer.verifier(&[], &["api"]).unwrap();
    let check = |token: &str, now: i64, expect: VerifyError| {
        assert_eq!(verifier.verify(token, &[], now).unwrap_err(), expect);
    };
    let good = signer.mint(&claims()).unwrap();
    check(&good, NOW + 3600 + 61, VerifyError::Expired);
    check(&good, NOW - 120, VerifyError::NotYet);
    check("abc", NOW, VerifyError::Other);
    check("a.b.c", NOW, VerifyError::Other);
    check(&other.mint(&claims()).unwrap(), NOW, VerifyError::Invalid);
    let mut forged = good.clone();
    forged.pop();
    forged.push(if good.ends_with('A') { 'Q' } else { 'A' });
    check(&forged, NOW, VerifyError::Invalid);
    let elsewhere = Claims { aud: vec!["vault".to_owned()], ..claims() };
    let expect = VerifyError::Audience { got: vec!["vault".to_owned()], wanted: vec!["api".to_owned()] };
    check(&signer.mint(&elsewhere).unwrap(), NOW, expect);
    let liar = Claims { sub: "system:serviceaccount:kube-system:root".to_owned(), ..claims() };
    check(&signer.mint(&liar).unwrap(), NOW, VerifyError::Invalid);
}

#[test]
fn older_key_still_verifies() {
    let old = signer();
    let new = signer();
    let verifier = new.verifier(&[&old], &["api"]).unwrap();
    assert!(verifier.verify(&old.mint(&claims()).unwrap(), &[], NOW).is_ok());
    assert_eq!(verifier.jwks()["keys"].as_array().unwrap().len(), 2);
    assert_eq!(verifier.jwks()["keys"][0]["crv"], "P-256");
}

#[test]
fn stored_key_keeps_its_id_and_tokens() {
    let signer = Signer::from_pem(OLD_KEY, ISSUER).unwrap();
    let verifier = signer.verifier(&[], &["api"]).unwrap();
    assert_eq!(verifier.verify(OLD_TOKEN, &[], NOW).unwrap().sub, "system:serviceaccount:ns:sa");
    assert_eq!(verifier.jwks()["keys"][0]["kid"], "-y_E1mfYqQukPiBsOHl_hTQcVLfxldSqEZutdhQ7y-Q");
}

#[test]
fn cache_rechecks_times() {
    let signer = signer();
    let verifier = signer.verifier(&[], &["api"]).unwrap();
    let token = signer.mint(&claims()).unwrap();
    let mut cache = TokenCache::default();
    let first = cache.verify(&verifier, &token, &[], NOW).unwrap();
    let second = cache.verify(&verifier, &token, &[], NOW).unwrap();
    assert!(std::sync::Arc::ptr_eq(&first, &second));
    assert_eq!(cache.verify(&verifier, &token, &[], NOW + 9999).unwrap_err(), VerifyError::Expired);
}

struct FakeLookup(Vec<(&'static str, &'static str)>);

impl Lookup for FakeLookup {
    fn uid(&self, plural: &str, namespace: &str, name: &str) -> Option<String> {
        let key = format!("{plural}/{namespace}/{name}");
        self.0.iter().find(|(own, _)| *own == key).map(|(_, uid)| (*uid).to_owned())
    }
}

#[test]
fn token_is_invalid_without_bound_object() {
    let check = |world: &[(&'static str, &'static str)], expect: Option<&str>| {
        let got = check_bound(&claims(), &FakeLookup(world.to_vec())).err().map(|error| error.to_string());
        assert_eq!(got.as_deref(), expect);
    };
    let account = ("serviceaccounts/ns/sa", "su");
    check(&[account, ("pods/ns/p", "pu")], None);
    check(&[account], Some(r#"pod "p" that the token is bound to was not found"#));
    check(&[], Some(r#"service account "sa" that the token is bound to was not found"#));
    let replaced = r#"pod "p" is not the one that the token is bound to: its UID (x) does not match the claim (pu)"#;
    check(&[account, ("pods/ns/p", "x")], Some(replaced));
}

#[test]
fn token_requests_are_bounded() {
    let check = |spec: api_json::Value, expect: usize| {
        let mut errors = api::field::Errors::new();
        validate_request(&json!({ "spec": spec }), &mut errors);
        assert_eq!(errors.0.len(), expect, "{spec}");
    };
    check(json!({}), 0);
    check(json!({ "expirationSeconds": 599 }), 1);
    check(json!({ "expirationSeconds": 1_i64 << 33 }), 1);
    check(json!({ "boundObjectRef": { "apiVersion": "v1", "kind": "Node", "name": "n" } }), 0);
    check(json!({ "boundObjectRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": "n" } }), 1);
}

#[test]
fn legacy_token_is_valid_while_in_secret() {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    let signer = signer();
    let verifier = signer.verifier(&[], &["api"]).unwrap();
    let annotations = json!({ "kubernetes.io/service-account.name": "sa", "kubernetes.io/service-account.uid": "su" });
    let mut secret = json!({ "metadata": { "namespace": "ns", "name": "t", "annotations": annotations } });
    let token = signer.mint_for(&secret).unwrap();
    let claims = verifier.verify(&token, &[], NOW * 2).unwrap();
    assert_eq!((claims.user().name.as_str(), claims.legacy_secret_name()), ("system:serviceaccount:ns:sa", Some("t")));
    assert!(verifier.verify(&token, &["vault".to_owned()], NOW).is_err(), "valid only for the API's audiences");
    let account = json!({ "metadata": { "uid": "su" } });
    let check = |secret: &api_json::Value, account: Option<&api_json::Value>, expect: &str| {
        let found = check_secret(&claims, &token, Some(secret), account);
        assert_eq!(found.err().map(|error| error.to_string()).unwrap_or_default().split('.').next(), Some(expect));
    };
    check(&secret, Some(&account), "Token does not match server's copy");
    secret["data"] = json!({ "token": STANDARD.encode(&token) });
    check(&secret, Some(&account), "");
    check(&secret, None, "ServiceAccount ns/sa has been deleted");
    let other = json!({ "metadata": { "uid": "x" } });
    check(&secret, Some(&other), "ServiceAccount UID (x) does not match claim (su)");
    secret["metadata"]["labels"] = json!({ "kubernetes.io/legacy-token-invalid-since": "2026-01-01" });
    check(&secret, Some(&account), "the token in secret ns/t for service account ns/sa has been marked invalid");
    assert_eq!(check_secret(&claims, &token, None, None), Err(SecretError::Gone));
}

#[test]
fn last_use_is_recorded_once_a_day() {
    let now = "2026-12-31T10:00:00Z".parse().unwrap();
    let check = |noted: &str, expect: Option<&str>| {
        let secret = json!({ "metadata": { "labels": { secret::LAST_USED: noted } } });
        assert_eq!(secret::last_used_update(&secret, now).as_deref(), expect, "{noted}");
    };
    check("2026-12-30", Some("2026-12-31"));
    check("2026-12-31", None);
    check("2027-01-01", None);
    assert_eq!(secret::last_used_update(&json!({}), now).as_deref(), Some("2026-12-31"));
}

#[test]
fn only_the_default_token_of_a_pod_outlives_its_hour() {
    let signer = signer();
    let verifier = signer.verifier(&[], &["api"]).unwrap();
    let api_audiences = ["api".to_owned(), "alias".to_owned()];

    let cases: [(&str, i64, &[&str], bool); 7] = [
        ("Pod", 3607, &[], true),
        ("Pod", 3607, &["api"], true),
        ("Pod", 3607, &["api", "vault"], false),
        ("Pod", 3600, &[], false),
        ("Pod", 3608, &[], false),
        ("Secret", 3607, &[], false),
        ("Node", 3607, &[], false),
    ];
    for (kind, seconds, audiences, is_extended) in cases {
        let bound = json!({ "kind": kind, "name": "a" });
        let request =
            json!({ "spec": { "audiences": audiences, "expirationSeconds": seconds, "boundObjectRef": bound } });
        let mut claims = read_request(&request, &api_audiences).claims("ns", named("sa", "su"), None, "", NOW);
        claims.extend_if_pod_default(&api_audiences);

        let token = signer.mint(&claims).unwrap();
        let staleness =
            |age| verifier.verify(&token, &[], NOW + age).ok().map(|claims| claims.seconds_stale(NOW + age));
        assert_eq!(staleness(3000), Some(None), "{request}");
        assert_eq!(staleness(7200), is_extended.then_some(Some(3593)), "{request}");
        assert_eq!(staleness(366 * 24 * 3600), None, "{request}");
    }
}
