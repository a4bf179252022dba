//! Tests of the projected sources `clusterTrustBundle` and `podCertificate`.

use std::sync::Arc;
use std::time::Duration;

use api::pem;
use api_views::PodCertificateRequest;
use jiff::Timestamp;

use super::*;
use crate::volume::pod_certificate::{CertificateState, Credential, RequestKey, Response, SourceId};

/// Plans a volume with one source, and returns its files as `path=contents`.
fn files(source: Value, references: &References) -> Result<Vec<String>, String> {
    let spec = json!({ "volumes": [{ "name": "v", "projected": { "sources": [source] } }] });
    let describe = |file: File| match file.content {
        Content::Bytes(bytes) => format!("{}={}", file.path, String::from_utf8(bytes).unwrap()),
        Content::Token(_) => panic!("a token"),
    };

    plan_with(spec, references, &BTreeMap::new()).map(|volume| files_of(volume).into_iter().map(describe).collect())
}

fn anchors(contents: &str) -> String {
    contents.bytes().map(|byte| pem::encode(pem::CERTIFICATE, &[byte])).collect()
}

fn credential() -> Credential {
    let at = |second| Timestamp::from_second(second).unwrap();
    Credential { key: "K".into(), chain: "C".into(), not_before: at(1000), refresh_at: at(2000), not_after: at(5000) }
}

#[test]
fn trust_bundles_are_selected_and_merged() {
    let bundle = |name: &str, signer: &str, state: &str, contents: &str| {
        let spec = json!({ "signerName": signer, "trustBundle": format!("comment\n{}", anchors(contents)) });
        Arc::new(json!({ "metadata": { "name": name, "labels": { "state": state } }, "spec": spec }))
    };
    let bundles = vec![bundle("a", "s", "live", "21"), bundle("b", "s", "old", "23"), bundle("c", "t", "live", "4")];
    let references = References { trust_bundles: Some(bundles), ..References::default() };
    let no_match = "combination of signerName and labelSelector matched zero ClusterTrustBundles";

    for (mut source, expected) in [
        (json!({ "name": "c" }), Ok("4")),
        (json!({ "name": "d" }), Err(r#"clustertrustbundle "d" not found"#)),
        (json!({ "name": "d", "optional": true }), Ok("")),
        (json!({ "signerName": "s", "labelSelector": {} }), Ok("123")),
        (json!({ "signerName": "s", "labelSelector": { "matchLabels": { "state": "live" } } }), Ok("12")),
        (json!({ "signerName": "s" }), Err(no_match)),
        (json!({ "signerName": "s", "optional": true }), Ok("")),
    ] {
        source["path"] = "ca".into();
        let source = json!({ "clusterTrustBundle": source });
        let expected = expected.map(|contents| vec![format!("ca={}", anchors(contents))]).map_err(str::to_owned);

        assert_eq!(files(source.clone(), &references), expected, "{source}");
        assert_eq!(files(source, &References::default()), Err("waiting for clustertrustbundles".to_owned()));
    }
}

#[test]
fn volume_needs_its_certificate() {
    let source =
        json!({ "podCertificate": { "credentialBundlePath": "b", "keyPath": "k", "certificateChainPath": "c" } });
    let with = |state| {
        let certificates = [(SourceId { volume: "v".into(), index: 0 }, state)].into();
        files(source.clone(), &References { certificates, ..References::default() })
    };

    assert_eq!(with(CertificateState::Issued(Arc::new(credential()))).unwrap(), ["b=KC", "c=C", "k=K"]);
    assert_eq!(with(CertificateState::Pending).unwrap_err(), "waiting for a certificate");
    assert_eq!(
        with(CertificateState::Unavailable("no".into())).unwrap_err(),
        "credential bundle is not issued yet: no"
    );
    assert!(files(source.clone(), &References::default()).is_err());
}

#[test]
fn certificate_is_due_at_its_refresh_time_and_long_before_its_start() {
    for (second, is_due) in [(399, true), (400, false), (1999, false), (2000, true), (9000, true)] {
        assert_eq!(credential().is_due(Timestamp::from_second(second).unwrap()), is_due, "{second}");
    }
}

#[test]
fn only_a_certificate_for_the_key_is_accepted() {
    let key = RequestKey { pem: String::new(), stub_request: Vec::new() };
    let rejected =
        |reason, what: &str| Response::Rejected { reason, message: format!("PodCertificateRequest n/r {what}") };

    for (decision, expected) in [
        ("", Response::Pending),
        ("Denied", rejected("Denied", r#"was denied, reason="R", message="m""#)),
        ("Failed", rejected("Failed", r#"failed, reason="R", message="m""#)),
        ("Issued", rejected("Failed", "has no certificate for the pod's key")),
    ] {
        let time = "2026-01-01T00:00:00Z";
        let request = PodCertificateRequest::from(json!({
            "metadata": { "namespace": "n", "name": "r" },
            "status": {
                "conditions": [{ "type": decision, "reason": "R", "message": "m" }],
                "certificateChain": anchors("1"), "notBefore": time, "beginRefreshAt": time, "notAfter": time,
            },
        }));
        assert_eq!(pod_certificate::response(&request, &request, &key, Duration::ZERO), expected);
    }
}
