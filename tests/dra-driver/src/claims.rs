//! Prepares claims by writing a CDI file for each. All calls are idempotent.
//! Spec: <https://github.com/cncf-tags/container-device-interface/blob/main/SPEC.md>.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tonic::Status;

use crate::wire::{Claim, ClaimsRequest, Device, PrepareResult, Prepared, UnprepareResult, Unprepared};
use crate::{Driver, api, note};

/// The directory of CDI files.
const CDI: &str = "/var/run/cdi";

pub(crate) async fn prepare(driver: &Driver, request: ClaimsRequest) -> Result<Prepared, Status> {
    let mut prepared = Prepared::default();
    for claim in request.claims {
        note(&format!("prepare {}/{}", claim.namespace, claim.name));
        let ready = match devices(driver, &claim).await {
            Ok(devices) => PrepareResult { devices, error: String::new() },
            Err(error) => PrepareResult { devices: Vec::new(), error: format!("{error:#}") },
        };
        prepared.claims.insert(claim.uid, ready);
    }
    Ok(prepared)
}

pub(crate) fn unprepare(driver: &Driver, request: ClaimsRequest) -> Result<Unprepared, Status> {
    let mut gone = Unprepared::default();
    for claim in request.claims {
        note(&format!("unprepare {}/{}", claim.namespace, claim.name));
        let removed = fs::remove_file(file(driver, &claim));
        let error = removed.err().filter(|error| error.kind() != std::io::ErrorKind::NotFound);
        gone.claims
            .insert(claim.uid, UnprepareResult { error: error.map(|error| error.to_string()).unwrap_or_default() });
    }
    Ok(gone)
}

fn file(driver: &Driver, claim: &Claim) -> PathBuf {
    Path::new(CDI).join(format!("{}-claim_{}.json", driver.name, claim.uid))
}

/// Writes the CDI file for a claim's devices, and returns those devices.
async fn devices(driver: &Driver, claim: &Claim) -> anyhow::Result<Vec<Device>> {
    let Claim { namespace, name, uid } = claim;
    let path = format!("/apis/resource.k8s.io/v1/namespaces/{namespace}/resourceclaims/{name}");
    let object = api::call("GET", &path, None).await?;
    anyhow::ensure!(object["metadata"]["uid"] == uid.as_str(), "the claim has another UID: {object}");
    let results = object.pointer("/status/allocation/devices/results").and_then(Value::as_array);
    let own = results.into_iter().flatten().filter(|one| one["driver"] == driver.name.as_str());
    let mut devices = Vec::new();
    let mut described = Vec::new();
    for one in own {
        let text = |field: &str| one[field].as_str().unwrap_or_default().to_owned();
        let device = text("device");
        let name = format!("{uid}-{}", text("device"));
        let variable = format!("GPU_DEVICE_{}_RESOURCE_CLAIM={uid}", device.trim_start_matches("gpu-"));
        let node = json!({ "path": format!("/dev/{device}"), "hostPath": "/dev/null" });
        let edits = json!({ "env": [variable, format!("DRA_NODE={}", driver.node)], "deviceNodes": [node] });
        described.push(json!({ "name": name, "containerEdits": edits }));
        let cdi = vec![format!("{}/gpu={name}", driver.name)];
        devices.push(Device { requests: vec![text("request")], pool: text("pool"), device, cdi });
    }
    let kind = format!("{}/gpu", driver.name);
    let text = json!({ "cdiVersion": "0.6.0", "kind": kind, "devices": described }).to_string();
    fs::create_dir_all(CDI)?;
    fs::write(file(driver, claim), text)?;
    Ok(devices)
}
