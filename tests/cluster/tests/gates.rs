//! Checks the feature gates on the API coverage page against a node. A supported gate's fields or paths must work, and
//! an unsupported gate's must be absent.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Kubectl, becomes, step};

/// A pod with a field for each gate.
const POD: &str = r#"{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {
  "hostnameOverride": "other", "hostUsers": false, "resources": {"limits": {"cpu": "1"}},
  "securityContext": {"supplementalGroupsPolicy": "Strict"},
  "volumes": [{"name": "v", "image": {"reference": "a.test/b:1"}}],
  "containers": [{"name": "c", "image": "a.test/c:1", "restartPolicy": "Never", "securityContext": {"procMount": "Unmasked"},
    "restartPolicyRules": [{"action": "Restart", "exitCodes": {"operator": "In", "values": [3]}}]}]}}"#;

const AUTOSCALER: &str = r#"{"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"},
  "spec": {"maxReplicas": 2, "scaleTargetRef": {"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"},
    "behavior": {"scaleUp": {"tolerance": "50m"}}}}"#;

const JOB: &str = r#"{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j"}, "spec": {"managedBy": "a.test/b",
  "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "a.test/c:1"}]}}}}"#;

const SERVICE: &str =
    r#"{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "1a"}, "spec": {"ports": [{"port": 80}]}}"#;

const OLD_ADDRESS: &str = r#"{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"},
  "spec": {"ports": [{"port": 80}], "externalIPs": ["010.0.0.1"]}}"#;

const CREATE: &str = "create --dry-run=server -o json -f -";

const WATCH: &str = "get --raw /api/v1/namespaces/default/configmaps?watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan\
                     &allowWatchBookmarks=true&timeoutSeconds=1";

/// The supported gates, each with a command, its input and a part of the expected output.
const WORK: &[(&str, &str, &str, &str)] = &[
    ("ContainerRestartRules", CREATE, POD, "restartPolicyRules"),
    ("HostnameOverride", CREATE, POD, "hostnameOverride"),
    ("ImageVolume", CREATE, POD, "a.test/b:1"),
    ("PodLevelResources", CREATE, POD, "\"cpu\": \"1\""),
    ("ProcMountType", CREATE, POD, "Unmasked"),
    ("SupplementalGroupsPolicy", CREATE, POD, "Strict"),
    ("UserNamespacesSupport", CREATE, POD, "\"hostUsers\": false"),
    ("HPAConfigurableTolerance", CREATE, AUTOSCALER, "tolerance"),
    ("JobManagedBy", CREATE, JOB, "managedBy"),
    ("RelaxedServiceNameValidation", CREATE, SERVICE, "\"1a\""),
    ("MutatingAdmissionPolicy", "api-resources", "", "mutatingadmissionpolicies"),
    ("StorageVersionHash", "get --raw /api/v1", "", "\"storageVersionHash\":\"xPOwRZ+Yhw8=\""),
    ("WatchList", WATCH, "", "k8s.io/initial-events-end"),
];

/// The unsupported gates and the paths they would add.
const MISSING: &[(&str, &str)] = &[("ComponentFlagz", "/flagz"), ("ComponentStatusz", "/statusz")];

/// Returns the page's supported and missing gates.
fn documented() -> Result<(String, String)> {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/internals/api-coverage.md"))?;
    let rows = page.lines().filter(|line| line.starts_with("| gates: "));
    let cells: Vec<Vec<&str>> = rows.map(|row| row.split('|').collect()).collect();
    let column = |at: usize| cells.iter().filter_map(|row| row.get(at).copied()).collect::<String>();
    ensure!(!cells.is_empty(), "the page has no feature gate row");
    Ok((column(2), column(3)))
}

fn missing(kubectl: &Kubectl) -> Result<()> {
    for (gate, path) in MISSING {
        let ended = kubectl.run(&format!("get --raw {path}"), "")?;
        ensure!(ended.code != Some(0), "{gate} is implemented: update the API coverage page");
    }
    Ok(())
}

#[test]
fn feature_gates_match_documentation() {
    let (works, lacks) = documented().unwrap();
    let cluster = Cluster::start(1).unwrap();
    let kubectl = cluster.newest(0);

    // Pods are rejected until the default ServiceAccount exists.
    becomes("get serviceaccounts", &["default"]).run(&kubectl, "").unwrap();
    for (gate, command, input, part) in WORK {
        step(gate, || {
            ensure!(works.contains(&format!("`{gate}`")), "the API coverage page does not list the gate as working");
            kubectl.prints(command, input, &[part]).map(drop)
        });
    }
    step("StrictIPCIDRValidation", || kubectl.fails_with(CREATE, OLD_ADDRESS, &["externalIPs"]).map(drop));
    step("unsupported gates", || {
        let untold = MISSING.iter().find(|(gate, _)| !lacks.contains(&format!("`{gate}`")));
        ensure!(untold.is_none(), "the API coverage page does not list {untold:?} as missing");
        missing(&kubectl).context("probing the unsupported gates")
    });
}
