//! Changes the surrounding cluster, and waits until its nodes have applied each change.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use cluster::eventually;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::flow::{Flow, Protocol};
use super::plan::{Pod, PodKind, Service, TARGET_PORT};
use crate::json::{items, text};
use crate::server::Server;

const NAMESPACE: &str = "/api/v1/namespaces/default";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";

/// The limit for each wait. It is generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(240);

/// A network namespace from which flows start.
pub(super) struct Client {
    pub(super) name: &'static str,
    pub(super) address: String,
    /// Whether it shares a node's loopback addresses.
    pub(super) is_on_host: bool,
    namespace: File,
}

impl Client {
    pub(super) fn outside() -> Result<Self> {
        let namespace = File::open("/proc/self/ns/net")?;
        Ok(Self { name: "outside", address: "10.250.0.254".into(), is_on_host: false, namespace })
    }

    pub(super) fn node(name: &'static str) -> Result<Self> {
        let namespace = File::open(Path::new("/run/netns").join(name))?;
        Ok(Self { name, address: String::new(), is_on_host: true, namespace })
    }

    pub(super) fn pod(name: &'static str) -> Result<Self> {
        let pod = api()?.get(&format!("{NAMESPACE}/pods/{name}"))?;
        let address = pod["status"]["podIP"].as_str().context("the pod has no address")?.to_owned();

        let namespace = File::open(format!("/proc/{}/ns/net", process_of(name)?))?;
        Ok(Self { name, address, is_on_host: pod["spec"]["hostNetwork"] == true, namespace })
    }

    /// Runs a job on a new thread in the client's namespace.
    pub(super) fn run<T: Send>(&self, job: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let enter_and_run = || {
            setns(&self.namespace, CloneFlags::CLONE_NEWNET)?;
            job()
        };
        thread::scope(|scope| scope.spawn(enter_and_run).join()).map_err(|_| anyhow!("a thread panicked"))?
    }

    fn query(&self, address: SocketAddr) -> Result<String> {
        self.run(|| Ok(Flow::open(Protocol::Tcp, address)?.query()?))
    }
}

pub(super) struct Lab {
    services: Vec<Service>,
    /// The pods that exist, each with whether its endpoint should be ready.
    pods: BTreeMap<&'static str, (Pod, bool)>,
    markers: u8,
}

impl Lab {
    pub(super) fn start(services: &[Service]) -> Result<Self> {
        eventually("both nodes to start", TIMEOUT, || {
            fs::metadata("/run/shared/started-1")?;
            fs::metadata("/run/shared/started-2")?;
            api()?.get(&format!("{NAMESPACE}/serviceaccounts/default"))
        })?;

        services.iter().try_for_each(create_service)?;
        Ok(Self { services: services.to_vec(), pods: BTreeMap::new(), markers: 0 })
    }

    pub(super) fn create(&mut self, pod: Pod) -> Result<()> {
        self.pods.insert(pod.name, (pod, pod.kind != PodKind::Unready));
        api()?.create(&format!("{NAMESPACE}/pods"), &pod.manifest())
    }

    /// Deletes a pod, which keeps serving until [`Lab::stop`].
    pub(super) fn terminate(&mut self, pod: Pod) -> Result<()> {
        self.pods.insert(pod.name, (pod, false));
        api()?.delete(&format!("{NAMESPACE}/pods/{}", pod.name))
    }

    /// Ends a terminating pod.
    pub(super) fn stop(&mut self, pod: Pod) -> Result<()> {
        self.pods.remove(pod.name);
        Ok(kill(process_of(pod.name)?, Signal::SIGKILL)?)
    }

    pub(super) fn group_size(&self, group: &str) -> usize {
        self.pods.values().filter(|(pod, _)| pod.groups.contains(&group)).count()
    }

    /// Waits until both nodes have applied all changes.
    pub(super) fn settle(&mut self) -> Result<()> {
        for name in self.pods.keys() {
            eventually(name, TIMEOUT, || Client::pod(name)?.query((Ipv4Addr::LOCALHOST, TARGET_PORT).into()))?;
        }
        eventually("the endpoints", TIMEOUT, || self.check_endpoints())?;

        // A node applies changes in order, so it is current once it serves a newer Service. It cleans up conntrack
        // after it has changed its rules, which the second Service covers.
        for _ in 0..2 {
            self.markers += 1;
            let marker = Service::marker(self.markers);
            create_service(&marker)?;

            for node in ["node-1", "node-2"] {
                eventually("a new Service", TIMEOUT, || Client::node(node)?.query(marker.cluster_address()))?;
            }
        }
        Ok(())
    }

    fn check_endpoints(&self) -> Result<()> {
        let mut api = api()?;
        let pods = api.get(&format!("{NAMESPACE}/pods"))?;
        ensure!(items(&pods["items"]).len() == self.pods.len(), "a stopped pod still exists");

        let slices = api.get(SLICES)?;
        for service in &self.services {
            let name = service.name();
            let found: BTreeMap<&str, bool> = items(&slices["items"])
                .iter()
                .filter(|slice| slice["metadata"]["labels"]["kubernetes.io/service-name"] == name)
                .flat_map(|slice| items(&slice["endpoints"]))
                .map(|endpoint| (text(&endpoint["targetRef"]["name"]), endpoint["conditions"]["ready"] == true))
                .collect();

            let selected = self.pods.values().filter(|(pod, _)| pod.groups.contains(&service.group));
            let expected: BTreeMap<&str, bool> = selected.map(|(pod, is_ready)| (pod.name, *is_ready)).collect();
            ensure!(found == expected, "{name} has {found:?}, not {expected:?}");
        }
        Ok(())
    }
}

fn api() -> Result<Server> {
    Server::connect(Path::new("/run/shared/kubeconfig"))
}

fn create_service(service: &Service) -> Result<()> {
    let mut api = api()?;
    api.create(&format!("{NAMESPACE}/services"), &service.manifest())?;
    api.patch(&format!("{NAMESPACE}/services/{}/status", service.name()), &service.status())
}

/// Finds a pod's server. This PID namespace contains only the cluster's processes.
fn process_of(pod: &str) -> Result<Pid> {
    let command = format!("/program\0{pod}\0");
    let mut processes = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());

    let is_server =
        |pid: &i32| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.starts_with(&command));
    processes.find(is_server).map(Pid::from_raw).with_context(|| format!("{pod} is not running"))
}
