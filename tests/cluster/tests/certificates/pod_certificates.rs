//! The projected source `podCertificate`.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster::{Direction, Kubectl, Program, Sandbox, eventually, step};
use jiff::SignedDuration;
use jiff::civil::DateTime;
use serde_json::{Value, json};
use testkit::image::Image;
use testkit::system;

use super::signer::{self, PATH_ANNOTATION, Signer, decision, openssl};
use super::{LIMIT, create, get, pod, read, wait_for_event, wait_until_blocked};

const OPENSSL: &str = "mesh.test/openssl:1";

/// Where the pods have their key and certificate.
const CREDENTIAL: &str = "/v0/credential";

#[test]
fn pods_get_certificates() -> Result<()> {
    let sandbox = Sandbox::start("pod-certificates", 1)?;
    let kubectl = &sandbox.newest("node-1");
    kubectl.becomes("get clustertrustbundles", &[], LIMIT)?;
    let signer = &Signer::install(kubectl)?;
    let certificate_of = |name: &str, fields: Value| {
        create(kubectl, &[pod_with(name, fields)])?;
        wait_for_credential(kubectl, signer, name, "")
    };

    step("the default lifetime is 24 hours", || check_lifetime(&certificate_of("default", json!({}))?, 24));
    step("maxExpirationSeconds sets the lifetime", || {
        check_lifetime(&certificate_of("hour", json!({ "maxExpirationSeconds": 3600 }))?, 1)
    });

    step("a lifetime above 91 days is rejected", || {
        let pod = pod_with("long", json!({ "maxExpirationSeconds": 91 * 86_400 + 1 }));
        kubectl.fails_with("create -f -", &pod.to_string(), &["if provided, maxExpirationSeconds must be <= 7862400"])
    });
    step("a lifetime below one hour is rejected", || {
        let pod = pod_with("short", json!({ "maxExpirationSeconds": 3599 }));
        kubectl.fails_with("create -f -", &pod.to_string(), &["if provided, maxExpirationSeconds must be >= 3600"])
    });

    step("user annotations reach the signer", || {
        let credential = certificate_of("annotated", json!({ "userAnnotations": { PATH_ANNOTATION: "custom" } }))?;
        let names = openssl("x509 -noout -ext subjectAltName", credential)?;
        ensure!(names.contains("URI:spiffe://cluster.local/custom"), "{names}");
        Ok(())
    });

    step("two pods establish mutual TLS", || mutual_tls(&sandbox, kubectl, signer));
    step("every key type yields a valid key and its certificate", || key_types(kubectl, signer));
    step("a denial blocks the pod until the request is deleted", || rejection(kubectl, signer, "Denied"));
    step("a failure blocks the pod until the request is deleted", || rejection(kubectl, signer, "Failed"));
    Ok(())
}

#[test]
fn certificates_outlast_faults() -> Result<()> {
    // The pods run on node-2, which does not serve the API itself.
    let sandbox = &Sandbox::with_disks("certificate-faults", 2)?;
    let kubectl = &sandbox.newest("node-1");
    kubectl.becomes("get clustertrustbundles", &[], LIMIT)?;
    kubectl.prints("cordon node-1", "", &[])?;
    let mut signer = Signer::install(kubectl)?;

    let first = step("a pod waits for its signer, which cannot certify another key", || {
        let mut app = pod_with("app", json!({ "maxExpirationSeconds": 3600 }));
        app["spec"]["containers"][0]["command"] = json!(["sh", "-c", "cat /v0/credential /v0/ca; sleep 99999"]);
        create(kubectl, &[app, pod_with("other", json!({}))])?;
        wait_until_blocked(kubectl, "app", r#"waiting for signer "example.com/test""#)?;

        let mut other = wait_for_request(kubectl, &signer, "other")?;
        other["spec"]["maxExpirationSeconds"] = 3600.into();
        let response = signer.respond(kubectl, &wait_for_request(kubectl, &signer, "app")?, &signer.issue(&other)?);
        ensure!(response.is_err_and(|error| error.to_string().contains("not issued to the requested public key")));

        wait_for_credential(kubectl, &signer, "app", "")
    });
    let uid = kubectl.prints("get pod app -o jsonpath={.metadata.uid}", "", &[])?;

    step("a deleted pod takes its request along", || {
        kubectl.prints("delete pod other", "", &[])?;
        eventually("the request is gone", LIMIT, || {
            ensure!(signer.pending(kubectl, "spec.podName=other")?.is_empty(), "it still exists");
            Ok(())
        })
    });

    step("the key is on the disk only where the pod has logged it", || {
        let line = first.lines().nth(2).context("no key")?;
        // `-xdev` leaves out the volumes, which are in memory.
        let search = format!("{}/ -xdev -type f -exec grep -lF -e", sandbox.node_dir("node-2").display());
        let found = Program::new(Path::new("find"), &search).arg(line).arg("{}").arg("+").run()?;
        ensure!(found.stdout.lines().count() == 1 && found.stdout.ends_with("/c/0.log\n"), "{found}");
        Ok(())
    });

    step("the pod keeps its certificate when the kubelet restarts", || {
        sandbox.control_kill("node-2")?;
        sandbox.dev("start node-2")?;
        wait_for_restarts(kubectl, 0, &first)
    });

    step("after a power cut, the pod starts with the same files and without the API", || {
        let anchors = read(kubectl, "app", "/v0/ca")?;
        sandbox.cut("node-2", &["node-1".to_owned()], Direction::Both)?;
        sandbox.chaos("power-cut node-2")?;
        sandbox.chaos("heal node-2")?;

        let logs = sandbox.data_dir("node-2").join(format!("logs/pods/default_app_{uid}/c"));
        eventually("the pod logs its files again", LIMIT, || {
            let log = fs::read_to_string(logs.join("1.log"))?;
            ensure!(first.lines().chain(anchors.lines()).all(|line| log.contains(line)), "{log}");
            Ok(())
        })?;

        sandbox.heal()?;
        wait_for_restarts(kubectl, 1, &first)?;
        ensure!(signer.pending(kubectl, "spec.podName=app")?.is_empty(), "the kubelet filed another request");
        Ok(())
    });

    step("a late or denied renewal leaves the certificate in place", || {
        advance_clocks(sandbox, &mut signer, 30)?;
        wait_for_event(kubectl, "app", &["CertificateOverdueForRefresh"])?;

        signer.respond(kubectl, &wait_for_request(kubectl, &signer, "app")?, &decision("Denied", "not now"))?;
        wait_for_event(kubectl, "app", &["not now"])?;
        wait_for_restarts(kubectl, 1, &first)
    });

    let second = step("a renewal replaces the key and the certificate in the running pod", || {
        kubectl.prints("delete podcertificaterequests --all", "", &[])?;
        let second = wait_for_credential(kubectl, &signer, "app", &first)?;
        let [old_key, new_key] = [&first, &second].map(|credential| openssl("pkey -pubout", credential.clone()));
        ensure!(old_key? != new_key?, "the key is the same");

        wait_for_restarts(kubectl, 1, &second)?;
        Ok(second)
    });

    step("an expired certificate is reported, and stays in the running pod", || {
        advance_clocks(sandbox, &mut signer, 100)?;
        wait_for_event(kubectl, "app", &["CertificateExpired"])?;
        wait_for_restarts(kubectl, 1, &second)
    });
    Ok(())
}

/// Sets the clocks of the nodes and the signer this far ahead of the real time.
fn advance_clocks(sandbox: &Sandbox, signer: &mut Signer, minutes: i64) -> Result<()> {
    signer.clock_offset = SignedDuration::from_mins(minutes);
    sandbox.names().iter().try_for_each(|node| sandbox.chaos(&format!("clock {node} --by {minutes}m")).map(drop))
}

fn source(mut fields: Value) -> Value {
    fields["signerName"] = signer::NAME.into();
    if fields["keyType"].is_null() {
        fields["keyType"] = "ECDSAP256".into();
        fields["credentialBundlePath"] = "credential".into();
    }
    json!({ "podCertificate": fields })
}

/// Returns a pod with a credential and its signer's trust bundle.
fn pod_with(name: &str, fields: Value) -> Value {
    let anchors = json!({ "clusterTrustBundle": { "signerName": signer::NAME, "labelSelector": {}, "path": "ca" } });
    pod(name, &[json!([source(fields), anchors])])
}

fn wait_for_request(kubectl: &Kubectl, signer: &Signer, pod: &str) -> Result<Value> {
    eventually("a request", LIMIT, || signer.pending(kubectl, &format!("spec.podName={pod}"))?.pop().context("none"))
}

/// Signs a pod's requests until its credential differs from `previous`.
fn wait_for_credential(kubectl: &Kubectl, signer: &Signer, pod: &str, previous: &str) -> Result<String> {
    eventually(&format!("{pod} has a new certificate"), LIMIT, || {
        signer.sign(kubectl, pod)?;
        let credential = read(kubectl, pod, CREDENTIAL)?;
        ensure!(credential != previous, "it is unchanged");
        Ok(credential)
    })
}

/// Waits until the pod `app` runs with this restart count and credential.
fn wait_for_restarts(kubectl: &Kubectl, restarts: u64, credential: &str) -> Result<()> {
    eventually("the pod runs", LIMIT, || {
        let status = &get(kubectl, "pod app")?["status"];
        ensure!(status["containerStatuses"][0]["restartCount"] == restarts, "{status}");
        ensure!(read(kubectl, "app", CREDENTIAL)? == credential, "it has another credential");
        Ok(())
    })
}

fn check_lifetime(credential: &str, hours: i64) -> Result<()> {
    let date = |flag: &str| -> Result<DateTime> {
        let line = openssl(&format!("x509 -noout -dateopt iso_8601 {flag}"), credential)?;
        Ok(line.trim().trim_end_matches('Z').split_once('=').context("no date")?.1.parse()?)
    };

    let lifetime = date("-enddate")?.duration_since(date("-startdate")?);
    ensure!(lifetime == SignedDuration::from_hours(hours), "the lifetime is {lifetime}");
    Ok(())
}

fn mutual_tls(sandbox: &Sandbox, kubectl: &Kubectl, signer: &Signer) -> Result<()> {
    sandbox
        .import("openssl", Image::program(OPENSSL, &system::find("openssl").context("openssl is not installed")?)?)?;
    let start = |name: &str, command: &str| {
        let arguments = format!("{command} -cert {CREDENTIAL} -CAfile /v0/ca -verify_return_error");
        let mut pod = pod_with(name, json!({}));
        let container = &mut pod["spec"]["containers"][0];
        container["image"] = OPENSSL.into();
        container["command"] = Value::Null;
        container["args"] = arguments.split(' ').collect();
        container["stdin"] = true.into();
        create(kubectl, &[pod])
    };
    let wait_for_log = |name: &str, parts: &[&str]| {
        eventually(&format!("{name} logs {parts:?}"), LIMIT, || {
            signer.sign(kubectl, name)?;
            kubectl.prints(&format!("logs {name}"), "", parts)
        })
    };

    start("server", "s_server -accept 8443 -Verify 1")?;
    wait_for_log("server", &["ACCEPT"])?;
    let address = eventually("the server has an address", LIMIT, || {
        Ok(get(kubectl, "pod server")?["status"]["podIP"].as_str().context("it has none")?.to_owned())
    })?;

    start("client", &format!("s_client -connect {address}:8443 -verify_hostname server"))?;
    wait_for_log("client", &["Verified peername: server"])?;
    wait_for_log("server", &["Client certificate", "= client"]).map(drop)
}

fn key_types(kubectl: &Kubectl, signer: &Signer) -> Result<()> {
    let cases = [
        ("RSA3072", "(3072 bit, 2 primes)"),
        ("RSA4096", "(4096 bit, 2 primes)"),
        ("ECDSAP256", "P-256"),
        ("ECDSAP384", "P-384"),
        ("ECDSAP521", "P-521"),
        ("ED25519", "ED25519 Private-Key"),
    ];
    let sources = cases.map(|(name, _)| {
        source(
            json!({ "keyType": name, "keyPath": format!("{name}.key"), "certificateChainPath": format!("{name}.crt") }),
        )
    });
    let mut pod = pod("keys", &[json!([source(json!({}))]), json!(sources)]);
    pod["spec"]["securityContext"] = json!({ "runAsUser": 65_534 });
    create(kubectl, &[pod])?;

    wait_for_credential(kubectl, signer, "keys", "")?;
    kubectl.prints("exec keys -- ls -lL /v1/ED25519.key", "", &["-rw-------", "nobody"])?;
    for (name, description) in cases {
        let key = read(kubectl, "keys", &format!("/v1/{name}.key"))?;
        let checked = openssl("pkey -check -text -noout", key.clone())?;
        ensure!(checked.contains("Key is valid") && checked.contains(description), "{name}: {checked}");

        let certified = openssl("x509 -noout -pubkey", read(kubectl, "keys", &format!("/v1/{name}.crt"))?)?;
        ensure!(certified == openssl("pkey -pubout", key)?, "{name}: the certificate is for another key");
    }
    Ok(())
}

fn rejection(kubectl: &Kubectl, signer: &Signer, kind: &str) -> Result<()> {
    let name = &kind.to_lowercase();
    create(kubectl, &[pod_with(name, json!({}))])?;
    signer.respond(kubectl, &wait_for_request(kubectl, signer, name)?, &decision(kind, "try later"))?;

    wait_for_event(kubectl, &format!("{name},reason={kind}"), &["try later"])?;
    wait_until_blocked(kubectl, name, "try later")?;
    kubectl.prints(
        &format!("get podcertificaterequests --field-selector spec.podName={name}"),
        "",
        &["STATE", kind],
    )?;

    kubectl.prints(&format!("delete podcertificaterequests --field-selector spec.podName={name}"), "", &[])?;
    wait_for_credential(kubectl, signer, name, "").map(drop)
}
