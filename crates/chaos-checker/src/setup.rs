//! Deploys the test applications, and removes them again.

mod api;
mod api_address;
mod cleanup;
mod image;
mod objects;
mod pool;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use api_json::{Value, json};

pub(crate) use self::api::{Api, MERGE_PATCH};
pub(crate) use self::cleanup::clean_up;
use self::objects::Workloads;
use crate::{Backend, Error, Settings};

/// The name of the namespace, the StorageClass and the IngressClass.
pub(crate) const NAME: &str = "mesh-chaos";

/// The application with a pod on every node. The clients use these pods' network namespaces.
pub(crate) const EVERYWHERE: &str = "everywhere";

/// The Deployment whose only pod can run on any node.
pub(crate) const MOVABLE: &str = "movable";

/// The application with the volume, and its claim.
pub(crate) const LEDGER: &str = "ledger";

/// A volume fails over only if a quorum outlives its node.
const FAILOVER_NODES_MIN: usize = 3;

/// The label that marks the checker's objects outside its namespace.
const OWNER_LABEL: &str = "mesh.dev/chaos";

const API_PORT: u16 = 6443;

const SYSTEM_CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const NAMESPACES: &str = "/api/v1/namespaces";
const STORAGE_CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
const INGRESS_CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";

const CORE: &str = "/api/v1/namespaces/mesh-chaos";
const APPS: &str = "/apis/apps/v1/namespaces/mesh-chaos";
const NETWORKING: &str = "/apis/networking.k8s.io/v1/namespaces/mesh-chaos";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/mesh-chaos";

/// The addresses and properties of the deployed applications.
pub(crate) struct Deployed {
    /// Distinguishes this run's processes from those in other clusters on the machine.
    pub(crate) run: String,
    pub(crate) api_ip: Ipv4Addr,
    pub(crate) cluster_ips: BTreeMap<String, Ipv4Addr>,
    pub(crate) pool_address: Option<Ipv4Addr>,
    pub(crate) api_address: Option<SocketAddrV4>,
    /// The credential of the API client outside the cluster. A pod's token would share the faults of its node.
    pub(crate) outside_token: String,
    /// Why the volume is an ordinary local volume, if it is.
    pub(crate) why_no_failover: Option<&'static str>,
}

impl Deployed {
    pub(crate) fn service(&self, app: &str, port: u16) -> SocketAddr {
        (self.cluster_ips[app], port).into()
    }
}

pub(crate) fn app_of(backend: &Backend) -> String {
    match backend {
        Backend::Everywhere => EVERYWHERE.into(),
        Backend::On(node) => format!("on-{node}"),
    }
}

/// Returns the host of an application's Ingress.
pub(crate) fn host_of(app: &str) -> String {
    format!("{app}.{NAME}.test")
}

/// Returns the path of the ConfigMap to which a node's API client writes.
pub(crate) fn writes_path(node: &str) -> String {
    format!("{CORE}/configmaps/{node}")
}

/// Creates all objects, without waiting for the pods.
pub(crate) fn deploy(api: &Api, settings: &Settings) -> Result<Deployed, Error> {
    let why_no_failover = (settings.nodes.len() < FAILOVER_NODES_MIN).then_some("it needs three nodes");
    create_shared(api, NAMESPACES, json!({}))?;
    create_shared(api, STORAGE_CLASSES, objects::storage_class(why_no_failover.is_none()))?;
    create_shared(api, INGRESS_CLASSES, json!({ "spec": { "controller": "mesh.dev/ingress" } }))?;
    image::import(settings)?;

    api.create(&format!("{RBAC}/roles"), &objects::role())?;
    api.create(&format!("{RBAC}/rolebindings"), &objects::role_binding())?;
    for node in &settings.nodes {
        api.create(&format!("{CORE}/configmaps"), &json!({ "metadata": { "name": node } }))?;
    }

    let run = format!("{:x}", rand::random::<u64>());
    let workloads = Workloads { run: &run, priority_class: settings.priority_class };
    api.create(&format!("{CORE}/persistentvolumeclaims"), &objects::claim())?;
    api.create(&format!("{APPS}/statefulsets"), &workloads.ledger())?;
    api.create(&format!("{APPS}/deployments"), &workloads.movable())?;

    let mut apps = vec![LEDGER.to_owned()];
    for backend in settings.nodes.iter().cloned().map(Backend::On).chain([Backend::Everywhere]) {
        api.create(&format!("{APPS}/daemonsets"), &workloads.daemon_set(&backend))?;
        apps.push(app_of(&backend));
    }

    let mut cluster_ips = BTreeMap::new();
    for app in apps {
        let service = api.create(&format!("{CORE}/services"), &objects::service(&app))?;
        if app != LEDGER {
            api.create(&format!("{NETWORKING}/ingresses"), &objects::ingress(&app))?;
        }
        cluster_ips.insert(app, cluster_ip(&service)?);
    }

    let api_ip = cluster_ip(&api.get("/api/v1/namespaces/default/services/kubernetes")?.unwrap_or_default())?;
    let pool_address = pool::add(api, settings)?;
    let api_address = api_address::add(api, settings)?;
    let outside_token = create_outside_account(api)?;
    Ok(Deployed { run, api_ip, cluster_ips, pool_address, api_address, outside_token, why_no_failover })
}

/// Returns the token of a new ServiceAccount. It ends with the namespace.
fn create_outside_account(api: &Api) -> Result<String, Error> {
    /// Longer than any run.
    const LIFETIME_SECONDS: u32 = 30 * 24 * 3600;

    let accounts = format!("{CORE}/serviceaccounts");
    api.create(&accounts, &json!({ "metadata": { "name": objects::OUTSIDE_ACCOUNT } }))?;

    let request = json!({ "spec": { "expirationSeconds": LIFETIME_SECONDS } });
    let issued = api.create(&format!("{accounts}/{}/token", objects::OUTSIDE_ACCOUNT), &request)?;
    Ok(issued["status"]["token"].as_str().unwrap_or_default().to_owned())
}

/// Recreates the movable pod, if possible on this node.
pub(crate) fn prefer_node(api: &Api, node: &str) -> Result<(), Error> {
    api.patch(&format!("{APPS}/deployments/{MOVABLE}"), &objects::node_preference(node)).map(drop)
}

/// Creates an object that has no namespace.
fn create_shared(api: &Api, collection: &str, mut object: Value) -> Result<(), Error> {
    let path = format!("{collection}/{NAME}");
    if api.get(&path)?.is_some() {
        return Err(Error::NameTaken(path));
    }

    object["metadata"] = owned_metadata(NAME);
    api.create(collection, &object).map(drop)
}

fn owned_metadata(name: &str) -> Value {
    json!({ "name": name, "labels": BTreeMap::from([(OWNER_LABEL, "true")]) })
}

fn is_owned(object: &Value) -> bool {
    object["metadata"]["labels"][OWNER_LABEL] == "true"
}

fn cluster_ip(service: &Value) -> io::Result<Ipv4Addr> {
    let address = service["spec"]["clusterIP"].as_str().and_then(|text| text.parse().ok());
    address.ok_or_else(|| io::Error::other("the checker needs a cluster whose first Service range is IPv4"))
}
