//! Runs one case on a node: creates the pod, makes the changes, deletes the pod, and records each stage.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use cluster::eventually;
use compare::{Facts, Order};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::api::Api;
use super::journal::Journal;
use super::settle::{Progress, progress};
use super::{Node, facts};
use crate::json::{merge, text};
use crate::kubelet::case::{Case, Change, HOST_ROOT, POD, Role, containers};
use crate::kubelet::results::Observation;

/// How long nothing new must happen to a settled pod, so that unexpected steps are seen.
const SETTLED_TIME: Duration = Duration::from_secs(2);

/// The same for a pod with an error. It covers one of the kubelet's retries.
const BLOCKED_TIME: Duration = Duration::from_secs(15);

/// How long the next step may take on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// How long a stage may take, even if the pod never stops changing.
const STAGE_TIMEOUT: Duration = Duration::from_secs(240);

/// No case restarts a container this often, so the pod is in a loop.
const RUNS_MAX: usize = 6;

const POLL_INTERVAL: Duration = Duration::from_millis(400);

struct Trial<'a> {
    node: &'a Node,
    case: &'a Case,
    journal: Arc<Mutex<Journal>>,
    observation: Observation,
}

pub(super) fn run(node: &Node, case: &Case) -> Observation {
    let journal = Arc::new(Mutex::new(Journal::new(case)));
    node.journals.lock().insert(case.name.clone(), journal.clone());

    let mut trial = Trial { node, case, journal, observation: Observation::default() };
    let outcome = trial.run();
    node.journals.lock().remove(&case.name);

    let journal = trial.journal.lock();
    let warnings = journal.events.iter().filter(|(event, _)| event.starts_with("Warning"));
    trial.observation.warnings = warnings.map(|(event, message)| format!("{event}: {message}")).collect();
    trial.observation.error = outcome.err().map(|error| format!("{error:#}"));
    trial.observation
}

impl Trial<'_> {
    fn run(&mut self) -> Result<()> {
        self.create()?;

        if let Some(millis) = self.case.delete_after_millis {
            pause(Duration::from_millis(millis));
            return self.delete();
        }

        let case = self.case;
        let outcome =
            self.observe("started").and_then(|()| case.changes.iter().try_for_each(|change| self.apply(change)));
        let deletion = self.delete();
        outcome.and(deletion)?;

        let deleted = jiff::Timestamp::now();
        eventually("the events", STAGE_TIMEOUT, || {
            ensure!(self.node.event_lag.lock().has_reached(deleted), "the node is still sending older ones");
            Ok(())
        })?;
        self.record("deleted")
    }

    fn path(&self, path: &str) -> String {
        format!("namespaces/{}/{path}", self.case.name)
    }

    fn create(&self) -> Result<()> {
        let namespace = &self.case.name;
        self.node.host.create_files(self.case)?;
        for (name, image) in &self.case.images {
            self.node.registry.add(&format!("{namespace}/{name}"), image);
        }

        let mut api = Api::connect()?;
        api.create("", json!({"kind": "Namespace", "metadata": {"name": namespace}}))?;
        for object in &self.case.objects {
            if object["kind"] == "PersistentVolume" {
                self.create_bound_claim(&mut api, object)?;
            } else {
                api.create(namespace, object.clone())?;
            }
        }

        for path in ["serviceaccounts/default", "configmaps/kube-root-ca.crt"] {
            eventually(path, STEP_TIMEOUT, || api.get(&self.path(path)))?;
        }
        api.create(namespace, self.case.pod.clone()).map(drop)
    }

    /// Completes a PersistentVolume as a local volume on the host file of its name, and binds a claim of that name.
    fn create_bound_claim(&self, api: &mut Api, outline: &Value) -> Result<()> {
        let namespace = &self.case.name;
        let name = text(&outline["metadata"]["name"]);
        let volume_name = format!("{namespace}-{name}");

        let mut claim = outline.clone();
        merge(&mut claim["spec"], json!({"storageClassName": "", "accessModes": ["ReadWriteOnce"]}));

        let mut volume = claim.clone();
        let any_node = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]});
        let spec = json!({
            "capacity": {"storage": "1Mi"},
            "claimRef": {"namespace": namespace, "name": name},
            "local": {"path": format!("{HOST_ROOT}/{namespace}/{name}")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
        });
        merge(&mut volume, json!({"metadata": {"name": volume_name}, "spec": spec}));
        api.create("", volume)?;

        let spec = json!({"volumeName": volume_name, "resources": {"requests": {"storage": "1Mi"}}});
        merge(&mut claim, json!({"kind": "PersistentVolumeClaim", "spec": spec}));
        api.create(namespace, claim)?;

        eventually("the claim", STEP_TIMEOUT, || {
            let claim = api.get(&self.path(&format!("persistentvolumeclaims/{name}")))?;
            ensure!(claim["status"]["phase"] == "Bound", "it is not bound");
            Ok(())
        })
    }

    /// Makes a change. One that needs a container in another state does nothing, and the last stage shows that state.
    fn apply(&mut self, change: &Change) -> Result<()> {
        match change {
            Change::Create(object) => drop(Api::connect()?.create(&self.case.name, object.clone())?),
            Change::Patch(path, patch) => Api::connect()?.patch(&self.path(path), patch)?,
            Change::Delete(path) => Api::connect()?.delete(&self.path(path))?,
            Change::Exit(container, code) => self.journal.lock().exit(container, *code),
            Change::ExitAll(code) => {
                for app in containers(&self.case.pod).iter().filter(|container| container.role == Role::App) {
                    self.journal.lock().exit(app.name, *code);
                }
            }
            Change::Kill(name) => self.container_id(name, "running").map_or(Ok(()), |id| self.node.host.kill(&id))?,
            Change::Prune(name) => {
                self.container_id(name, "terminated").map_or(Ok(()), |id| self.node.host.prune(&id))?
            }
            Change::FailProbe(name, probe) => self.journal.lock().inside(name).failing_probe = Some(probe.clone()),
            Change::RegistryDown => self.node.registry.take_down(&self.case.name),
            Change::Wait(seconds) => pause(Duration::from_secs(*seconds)),
            Change::Observe(stage) => self.observe(stage)?,
        }

        Ok(())
    }

    fn container_id(&self, name: &str, state: &str) -> Option<String> {
        let journal = self.journal.lock();
        let status = containers(&journal.pod).into_iter().find(|container| container.name == name)?.status;

        status["state"].get(state)?;
        text(&status["containerID"]).strip_prefix("containerd://").map(str::to_owned)
    }

    fn delete(&self) -> Result<()> {
        Api::connect()?.delete(&self.path(&format!("pods/{POD}")))?;

        eventually("the deletion", STAGE_TIMEOUT, || {
            let journal = self.journal.lock();
            ensure!(journal.is_deleted, "the pod still exists");
            ensure!(!journal.has_processes(), "a container still runs");
            Ok(())
        })
    }

    /// Records a stage even if the pod does not settle, because its state explains why.
    fn observe(&mut self, stage: &str) -> Result<()> {
        let settled = self.settle(stage);
        self.record(stage)?;
        settled
    }

    fn settle(&self, stage: &str) -> Result<()> {
        let start = Instant::now();
        let mut last = Progress::Settled;
        let mut changed = start;

        while start.elapsed() < STAGE_TIMEOUT {
            pause(POLL_INTERVAL);
            let journal = self.journal.lock();
            let reason = text(&journal.pod["status"]["reason"]);
            ensure!(!["OutOfcpu", "OutOfmemory", "OutOfpods"].contains(&reason), "the node is full: lower --parallel");
            ensure!(journal.containers.values().all(|inside| inside.runs < RUNS_MAX), "a container keeps restarting");

            let current = progress(&journal);
            if current != last {
                last = current;
                changed = Instant::now();
            }

            let quiet = changed.max(journal.progressed).elapsed();
            match &last {
                Progress::Settled if quiet > SETTLED_TIME => return Ok(()),
                Progress::Blocked if quiet > BLOCKED_TIME => return Ok(()),
                Progress::Awaiting(step) if quiet > STEP_TIMEOUT => bail!("stage {stage} timed out waiting for {step}"),
                _ => {}
            }
        }

        bail!("stage {stage} did not settle: {last:?}")
    }

    fn record(&mut self, stage: &str) -> Result<()> {
        for inside in self.journal.lock().containers.values_mut() {
            inside.awaits_view = inside.process.is_some();
            inside.order(&Order::Describe);
        }
        eventually("the containers' views", STEP_TIMEOUT, || {
            ensure!(!self.journal.lock().containers.values().any(|inside| inside.awaits_view), "one did not respond");
            Ok(())
        })?;

        // A pod without processes is being set up or torn down. What is left in the end is compared for the whole node.
        let journal = self.journal.lock();
        let uid = text(&journal.pod["metadata"]["uid"]);
        let host = if journal.has_processes() { self.node.host.describe(uid) } else { Facts::new() };

        self.observation.push(stage, facts::collect(&journal, host, self.node.host.loop_device));
        Ok(())
    }
}

fn pause(time: Duration) {
    // awaited: that nothing more happens, for which there is no event
    std::thread::sleep(time);
}
