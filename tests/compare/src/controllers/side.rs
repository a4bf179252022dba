//! One cluster, and a copy of its objects that watches keep current.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cluster::{Connection, eventually};
use parking_lot::Mutex;
use serde_json::Value;

use super::kinds::{KINDS, Kind};
use crate::files::read_yaml;
use crate::json::{remove, text};
use crate::process::Process;
use crate::server::Server;
use crate::test_server::TestServer;

const REFERENCE_KUBECONFIG: &str = "/run/reference/kubeconfig";

/// `kubelet.rs` binds the pods, and the reference has no load balancer.
const MESH_CONTROLLERS: &str = "*,-scheduler,-service-lb-controller";

const CONTROLLER_MANAGER_FLAGS: &[&str] = &[
    "--leader-elect=false",
    "--secure-port=0",
    "--kube-api-qps=500",
    "--kube-api-burst=1000",
    "--root-ca-file=/run/reference/ca.crt",
    "--service-account-private-key-file=/run/reference/admin.key",
    // This controller annotates Nodes for the caches of upstream's kubelet.
    "--controllers=*,-ttl-controller",
    // The fake nodes send no heartbeats.
    "--node-monitor-grace-period=24h",
    // These controllers notice some changes only in a resync.
    "--pvclaimbinder-sync-period=1s",
    "--resource-quota-sync-period=5s",
];

/// The gates that affect the scenarios, and that are on in 1.36 but off in 1.34.
const FEATURE_GATES: &str =
    "--feature-gates=DeploymentReplicaSetTerminatingReplicas=true,PodTopologyLabelsAdmission=true";

const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Longer than any run.
const WATCH_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

/// A case's objects, by `KIND/NAME`.
pub(super) type Objects = BTreeMap<String, Arc<Value>>;

#[derive(Clone, Debug, Default)]
pub(super) struct CaseState {
    pub(super) objects: Objects,
    pub(super) changed_at: Option<Instant>,
    /// The `KIND/NAME` of the object that changed last.
    pub(super) last_changed: String,
}

#[derive(Debug, Default)]
struct Cache {
    cases: BTreeMap<String, CaseState>,
    /// Why a watch ended.
    failure: Option<String>,
}

pub(super) struct Side {
    kubeconfig: PathBuf,
    cache: Arc<Mutex<Cache>>,
    processes: Vec<Process>,
    _mesh: Option<TestServer>,
}

impl Side {
    pub(super) fn mesh(data: &Path, logs: &Path) -> Result<Self> {
        let server = TestServer::start(MESH_CONTROLLERS, File::create(logs.join("mesh.log"))?.into())?;
        let kubeconfig = server.directory().join("kubeconfig");

        let side = Self { kubeconfig, cache: Arc::default(), processes: Vec::new(), _mesh: Some(server) };
        side.prepare(data)?;
        Ok(side)
    }

    pub(super) fn reference(data: &Path, logs: &Path) -> Result<Self> {
        let mut command = Command::new("unshare");
        command.args(["--pid", "--kill-child", "sh"]).arg(data.join("reference.sh")).arg(logs).arg(FEATURE_GATES);
        let mut servers = Process(command.stdout(Stdio::piped()).spawn().context("cannot run unshare")?);
        let output = servers.0.stdout.take().context("reference.sh has no output")?;
        ensure!(std::io::read_to_string(std::io::Read::take(output, 5))? == "ready", "kube-apiserver did not start");

        let kubeconfig = REFERENCE_KUBECONFIG.into();
        let mut side = Self { kubeconfig, cache: Arc::default(), processes: vec![servers], _mesh: None };
        side.prepare(data)?;

        // It starts after the CRD exists, because it looks for new kinds only every 30 seconds.
        let mut command = Command::new("kube-controller-manager");
        command.args(["--kubeconfig", REFERENCE_KUBECONFIG, FEATURE_GATES]).args(CONTROLLER_MANAGER_FLAGS);
        side.processes.push(Process::start(&mut command, &logs.join("kube-controller-manager.log"))?);

        let mut server = side.connect()?;
        let account = "/api/v1/namespaces/default/serviceaccounts/default";
        eventually("the start of kube-controller-manager", START_TIMEOUT, || server.get(account))?;
        Ok(side)
    }

    /// Creates the objects that all cases share, and starts the watches.
    fn prepare(&self, data: &Path) -> Result<()> {
        let mut server = self.connect()?;
        let shared: BTreeMap<String, Vec<Value>> = read_yaml(&data.join("shared.yaml"))?;
        for (collection, objects) in &shared {
            objects.iter().try_for_each(|object| server.create(collection, object))?;
        }

        for kind in KINDS {
            let collection = kind.collection("");
            let path = format!("{collection}?watch=true&resourceVersion=0&timeoutSeconds={}", WATCH_TIMEOUT.as_secs());

            // A server rejects the watch until it serves the kind and has filled its cache.
            let watch = eventually(&path, START_TIMEOUT, || {
                let mut watch = server.open(WATCH_TIMEOUT)?;
                let code = watch.follow(&path)?.code;
                ensure!(code == 200, "status {code}");
                Ok(watch)
            })?;

            let cache = Arc::clone(&self.cache);
            thread::spawn(move || {
                let Err(error) = follow(kind, watch, &cache);
                cache.lock().failure = Some(format!("the watch of {collection} ended: {error:#}"));
            });
        }
        Ok(())
    }

    pub(super) fn connect(&self) -> Result<Server> {
        Server::connect(&self.kubeconfig)
    }

    /// Returns a case's objects. Fails if a watch has ended, because they may then be out of date.
    pub(super) fn state(&self, case: &str) -> Result<CaseState> {
        let cache = self.cache.lock();
        match &cache.failure {
            Some(failure) => bail!("{failure}"),
            None => Ok(cache.cases.get(case).cloned().unwrap_or_default()),
        }
    }
}

/// Copies a watch's events into the cache until the server stops.
fn follow(kind: &Kind, mut watch: Connection, cache: &Mutex<Cache>) -> Result<std::convert::Infallible> {
    loop {
        let mut event: Value = serde_json::from_slice(&watch.line()?.context("the server closed it")?)?;
        let mut object = event["object"].take();
        ensure!(event["type"] != "ERROR", "{}", object["message"]);
        remove(&mut object["metadata"], &["managedFields"]);

        let key = format!("{}/{}", kind.name, text(&object["metadata"]["name"]));
        let mut cache = cache.lock();
        let state = cache.cases.entry(case_of(&object)).or_default();
        state.changed_at = Some(Instant::now());
        state.last_changed.clone_from(&key);
        if event["type"] == "DELETED" {
            state.objects.remove(&key);
        } else {
            state.objects.insert(key, Arc::new(object));
        }
    }
}

/// Returns the name of the case that an object belongs to.
fn case_of(object: &Value) -> String {
    let namespace = object["metadata"]["namespace"].as_str().or(object["spec"]["parentRef"]["namespace"].as_str());
    let name = namespace.unwrap_or(text(&object["metadata"]["name"]));
    name.split('-').take(2).collect::<Vec<_>>().join("-")
}
