//! One scheduler and its API server.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster::eventually;
use serde_json::{Value, json};

use super::manifests::{self, BUDGETS, NODES, PODS, Write};
use crate::json::{items, text};
use crate::process::Process;
use crate::server::{JSON, Request, STRATEGIC_PATCH, Server};
use crate::test_server::TestServer;

/// The `schedulerName` of the reference.
const REFERENCE: &str = "reference";

/// Enough for several schedulers to start at once on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// What a scheduler has done with a pod. The strings are node names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PodState {
    /// No attempt has been reported.
    New,
    Waiting,
    Nominated(String),
    Bound(String),
    Preempted(String),
}

/// The unfinished pods, by name.
pub(super) type PodStates = BTreeMap<String, PodState>;

impl PodState {
    fn of(pod: &Value) -> Self {
        let is_terminating = pod["metadata"]["deletionTimestamp"].is_string();
        match (text(&pod["spec"]["nodeName"]), text(&pod["status"]["nominatedNodeName"])) {
            ("", "") if items(&pod["status"]["conditions"]).is_empty() => Self::New,
            ("", "") => Self::Waiting,
            ("", node) => Self::Nominated(node.to_owned()),
            (node, _) if is_terminating => Self::Preempted(node.to_owned()),
            (node, _) => Self::Bound(node.to_owned()),
        }
    }
}

/// A `mesh test` server without controllers. The fields are in the order in which they must stop.
pub(super) struct Side {
    /// The kube-scheduler binary, or `None` to use Mesh's scheduler.
    program: Option<PathBuf>,
    scheduler: Option<Process>,
    api: Server,
    server: TestServer,
}

impl Side {
    pub(super) fn start(program: Option<&Path>) -> Result<Self> {
        let server = TestServer::start("scheduler", Stdio::inherit())?;
        let api = server.connect()?;

        let mut side = Self { program: program.map(Path::to_owned), scheduler: None, api, server };
        side.apply(&manifests::shared_objects())?;
        side.restart_scheduler()?;
        Ok(side)
    }

    /// Starts a new kube-scheduler, and waits until it has tried every pending pod.
    pub(super) fn restart_scheduler(&mut self) -> Result<()> {
        let Some(program) = &self.program else { return Ok(()) };
        self.scheduler = None;

        let directory = self.server.directory();
        let config = json!({
            "apiVersion": "kubescheduler.config.k8s.io/v1",
            "kind": "KubeSchedulerConfiguration",
            "clientConnection": { "kubeconfig": directory.join("kubeconfig") },
            "leaderElection": { "leaderElect": false },
            "podMaxBackoffSeconds": 1,
            "profiles": [{ "schedulerName": REFERENCE }],
        });
        fs::write(directory.join("scheduler.json"), config.to_string())?;

        let mut command = Command::new(program);
        command.args(["--secure-port=0", "--config"]).arg(directory.join("scheduler.json"));
        command.stderr(File::create(directory.join("scheduler.log"))?);
        self.scheduler = Some(Process(command.spawn().with_context(|| format!("cannot run {}", program.display()))?));

        self.apply(&[manifests::unschedulable_pod("probe")])?;
        eventually("kube-scheduler's first attempt", START_TIMEOUT, || {
            let pods = self.pods();
            ensure!(!pods.as_ref().is_ok_and(|pods| pods.get("probe") == Some(&PodState::New)), "no pod was tried");
            Ok(pods)
        })??;
        self.apply(&[Write::Delete(format!("{PODS}/probe"))])
    }

    pub(super) fn apply(&mut self, writes: &[Write]) -> Result<()> {
        for write in writes {
            let request = match write {
                Write::Create(collection, object) => {
                    let mut object = object.clone();
                    if *collection == PODS && self.program.is_some() {
                        object["spec"]["schedulerName"] = REFERENCE.into();
                    }
                    Request::write("POST", collection, JSON, &object)
                }
                Write::Patch(path, patch) => Request::write("PATCH", path, STRATEGIC_PATCH, patch),
                Write::Delete(path) => Request::write("DELETE", path, JSON, &json!({ "gracePeriodSeconds": 0 })),
            };
            self.api.require(&request)?;
        }
        Ok(())
    }

    /// Lists the pods. Fails if the kube-scheduler has exited.
    pub(super) fn pods(&mut self) -> Result<PodStates> {
        if let Some(Process(scheduler)) = &mut self.scheduler
            && let Some(status) = scheduler.try_wait()?
        {
            let log = fs::read_to_string(self.server.directory().join("scheduler.log"))?;
            bail!("kube-scheduler exited ({status}):\n{log}");
        }

        let list = self.api.require(&Request::get(PODS))?;
        let unfinished = items(&list["items"]).iter().filter(|pod| pod["status"]["phase"] != "Succeeded");
        Ok(unfinished.map(|pod| (text(&pod["metadata"]["name"]).to_owned(), PodState::of(pod))).collect())
    }

    /// Deletes a scenario's objects.
    pub(super) fn clear(&mut self) -> Result<()> {
        self.apply(&[NODES, PODS, BUDGETS].map(|collection| Write::Delete(collection.to_owned())))
    }
}
