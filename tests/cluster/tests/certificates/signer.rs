//! A signer of pod certificates. It acts only when a test calls it, so it is away at all other times.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster::{Kubectl, Program};
use jiff::{SignedDuration, Timestamp};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{bundle, get};

pub(super) const NAME: &str = "example.com/test";

/// The annotation that replaces the path of a pod's SPIFFE ID.
pub(super) const PATH_ANNOTATION: &str = "example.com/spiffe-path";

const RBAC: &str = include_str!("signer.yaml");

/// Makes kubectl act with only the signer's permissions.
const AS_SIGNER: &str = "--as signer";

pub(super) struct Signer {
    dir: TempDir,
    /// How far the cluster's clocks are ahead of this machine's.
    pub(super) clock_offset: SignedDuration,
}

/// Returns a new CA's certificate and key, in PEM.
pub(super) fn new_ca(name: &str) -> Result<(String, String)> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);

    let key = KeyPair::generate()?;
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

pub(super) fn openssl(arguments: &str, input: impl Into<Vec<u8>>) -> Result<String> {
    Program::new(Path::new("openssl"), arguments).input(input).run()?.prints(&[])
}

/// Returns a status without a certificate.
pub(super) fn decision(kind: &str, message: &str) -> Value {
    let now = format!("{:.0}", Timestamp::now());
    let condition =
        json!({ "type": kind, "status": "True", "reason": "Test", "message": message, "lastTransitionTime": now });
    json!({ "conditions": [condition] })
}

impl Signer {
    /// Creates the CA, grants the signer's permissions and publishes its trust bundle.
    pub(super) fn install(kubectl: &Kubectl) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let (certificate, key) = new_ca(NAME)?;
        fs::write(dir.path().join("ca.pem"), format!("{certificate}{key}"))?;
        fs::write(dir.path().join("index"), "")?;

        kubectl.prints("create -f -", RBAC, &[])?;
        let bundle = bundle("example.com:test:ca", NAME, "live", &certificate);
        kubectl.prints(&format!("{AS_SIGNER} create -f -"), &bundle.to_string(), &[])?;
        Ok(Self { dir, clock_offset: SignedDuration::ZERO })
    }

    /// Returns the requests that have no decision. `selector` is a further field selector.
    pub(super) fn pending(&self, kubectl: &Kubectl, selector: &str) -> Result<Vec<Value>> {
        let list = get(
            kubectl,
            &format!("podcertificaterequests {AS_SIGNER} --field-selector spec.signerName={NAME},{selector}"),
        )?;
        let requests = list["items"].as_array().context("no list")?.iter();
        Ok(requests.filter(|request| request["status"]["conditions"].is_null()).cloned().collect())
    }

    /// Issues a certificate for each pending request of a pod.
    pub(super) fn sign(&self, kubectl: &Kubectl, pod: &str) -> Result<()> {
        for request in self.pending(kubectl, &format!("spec.podName={pod}"))? {
            self.respond(kubectl, &request, &self.issue(&request)?)?;
        }
        Ok(())
    }

    pub(super) fn respond(&self, kubectl: &Kubectl, request: &Value, status: &Value) -> Result<()> {
        let name = request["metadata"]["name"].as_str().context("no name")?;
        let patch = format!("{AS_SIGNER} patch podcertificaterequest {name} --subresource=status --type=merge -p");
        kubectl.program(&patch).arg(json!({ "status": status }).to_string()).run()?.prints(&[]).map(drop)
    }

    /// Returns the status that issues a certificate with the longest lifetime and the earliest renewal allowed.
    pub(super) fn issue(&self, request: &Value) -> Result<Value> {
        let spec = &request["spec"];
        let lifetime = SignedDuration::from_secs(spec["maxExpirationSeconds"].as_i64().context("no lifetime")?);
        let start =
            Timestamp::from_second(Timestamp::now().as_second())? + self.clock_offset - SignedDuration::from_mins(1);
        let end = start + lifetime;

        let pod = spec["podName"].as_str().context("no pod")?;
        let path = spec["unverifiedUserAnnotations"][PATH_ANNOTATION].as_str().unwrap_or(pod);
        let dir = self.dir.path().display();
        let config = format!(
            "[test]\ndatabase = {dir}/index\nnew_certs_dir = {dir}\n\
             rand_serial = yes\nunique_subject = no\npolicy = policy\n\
             [policy]\ncommonName = supplied\n\
             [leaf]\nsubjectAltName = DNS:{pod}, URI:spiffe://cluster.local/{path}\n"
        );
        fs::write(self.dir.path().join("config"), config)?;
        fs::write(
            self.dir.path().join("request"),
            STANDARD.decode(spec["stubPKCS10Request"].as_str().context("no key")?)?,
        )?;

        let format = "%y%m%d%H%M%SZ";
        let command = format!(
            "ca -batch -notext -md sha256 -config {dir}/config -name test -extensions leaf -subj /CN={pod} \
             -cert {dir}/ca.pem -keyfile {dir}/ca.pem -in {dir}/request -inform DER -startdate {} -enddate {}",
            start.strftime(format),
            end.strftime(format),
        );

        let mut status = decision("Issued", "");
        status["certificateChain"] = openssl(&command, "")?.into();
        status["notBefore"] = start.to_string().into();
        status["beginRefreshAt"] = (start + SignedDuration::from_mins(10)).to_string().into();
        status["notAfter"] = end.to_string().into();
        Ok(status)
    }
}
