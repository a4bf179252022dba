//! Mounts each volume that is not copied in a temporary pod, on every node that may need it.

use std::collections::BTreeSet;
use std::time::Duration;

use api_json::{Value, json};
use futures::{StreamExt, TryStreamExt, stream};
use import_core::{Assessment, MountTest, Resource, Risk};
use tokio::time::Instant;

use crate::cluster::{CONCURRENT_REQUESTS, Cluster, path, text, wait};
use crate::session::Settings;
use crate::{Console, Error, pods};

/// Covers pulling a small image, and the timeout of `mount.nfs`.
const START_LIMIT: Duration = Duration::from_secs(180);

/// How long the kubelet may retry a mount. The first attempts can precede its view of a new claim.
const RETRY_LIMIT: Duration = Duration::from_secs(20);

/// A read-only export mounts like any other, and rejects only writes. This changes no data, and ignores "Permission
/// denied", because the pod does not run as the application's user.
const WRITE_SCRIPT: &str = "! touch -a /volume 2>&1 | grep Read-only";

pub(crate) struct MountTester<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) run_id: &'a str,
    pub(crate) settings: &'a Settings,
    pub(crate) console: &'a dyn Console,
}

impl MountTester<'_> {
    /// Returns a risk for each workload with a mount that failed or was waived.
    pub(crate) async fn run(&self, assessment: &Assessment) -> Result<BTreeSet<Risk>, Error> {
        let tests = assessment.mount_tests.values();
        let attempts = stream::iter(tests.clone()).map(|test| self.first_failure(test));
        let failures: Vec<_> = attempts.buffered(CONCURRENT_REQUESTS).try_collect().await?;

        let mut risks = BTreeSet::new();
        for (test, failure) in tests.zip(failures) {
            let Some(message) = failure else { continue };
            for workload in &test.workloads {
                risks.insert(Risk {
                    name: Some(test.name.clone()),
                    message: message.clone(),
                    object: workload.clone(),
                });
            }
        }

        Ok(risks)
    }

    /// Tries one node at a time, because a claim may allow only one pod.
    async fn first_failure(&self, test: &MountTest) -> Result<Option<String>, Error> {
        if self.settings.accept.contains(&test.name) {
            return Ok(Some(format!("{} is not tested", test.name)));
        }

        for node in &test.nodes {
            let place = format!("{node} in {}", self.cluster.name);
            self.console.progress(&format!("Testing {} on {place}", test.name));

            if let Some(cause) = self.failure_on(test, node).await? {
                let advice = "give that node the same access and drivers as the other cluster's";
                return Ok(Some(format!("{} failed on {place} ({cause}); {advice}", test.name)));
            }
        }

        Ok(None)
    }

    async fn failure_on(&self, test: &MountTest, node: &str) -> Result<Option<String>, Error> {
        let spec = spec(test, node, &self.settings.helper_image);
        let resource = match pods::create(self.cluster, self.run_id, &test.namespace, spec).await {
            Ok(resource) => resource,
            Err(error) => return error.rejection().map(Some).ok_or(error),
        };

        let failure = match self.wait_for_success(&resource).await {
            Ok(()) => None,
            Err(Error::PodFailed { cause, .. } | Error::TimedOut { waiting_for: cause, .. }) => Some(cause),
            Err(error) => return Err(error),
        };

        pods::delete(self.cluster, self.cluster.find(&resource).await?.as_slice()).await?;
        Ok(failure)
    }

    async fn wait_for_success(&self, resource: &Resource) -> Result<(), Error> {
        let failed = |cause: String| Err(Error::PodFailed { pod: resource.to_string(), cause });
        let mut first_failure = None;

        let obstacle = async || {
            let pod = self.cluster.get(&path(resource)).await?;
            let status = &pod["status"];
            let container = &status["containerStatuses"][0];

            if status["phase"] == "Succeeded" {
                return Ok(None);
            }
            if pods::has_finished(&pod) {
                let output = text(&container["state"]["terminated"]["message"]).trim();
                return failed(format!("{}{output}", text(&status["message"])));
            }
            if let Some(message) = pods::pull_failure(container) {
                return failed(format!("{message}; choose a BusyBox image with --helper-image"));
            }

            let warning = pods::latest_warning(self.cluster, resource).await;
            let warning = warning.unwrap_or_else(|| "the test's pod did not start".to_owned());
            if warning.contains("MountVolume") && first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_LIMIT
            {
                return failed(warning);
            }
            Ok(Some(warning))
        };
        wait(START_LIMIT, obstacle).await
    }
}

/// Returns a spec that Pod Security admits wherever it admits the volume.
fn spec(test: &MountTest, node: &str, image: &str) -> Value {
    let mut volume = test.volume.clone();
    volume["name"] = "volume".into();

    let script = if test.needs_write { WRITE_SCRIPT } else { "true" };
    let container = json!({
        "name": "mount",
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["sh", "-c", script],
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
        "volumeMounts": [{ "name": "volume", "mountPath": "/volume", "readOnly": !test.needs_write }],
    });

    json!({
        "affinity": pods::affinity(node),
        "containers": [container],
        "volumes": [volume],
        "securityContext": { "runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": { "type": "RuntimeDefault" } },
    })
}
