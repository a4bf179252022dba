//! Selects the backend of a proxied request: the named pod or node, or one of a Service's pods.
//!
//! A Service endpoint is used only if it is a pod in the same namespace and the address is one of that pod's. Otherwise
//! anyone who can write endpoints could make the API server call any address. Servers that an administrator configured
//! may also be external ([`of_port`]), because they authenticate with a certificate.

use std::net::IpAddr;
use std::sync::Arc;

use api::kinds::endpoint_slice::{ENDPOINT_SLICE, SERVICE_INDEX};
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::read::{items, text};
use api::kinds::service::SERVICE;
use api::status::Status;
use api_json::Value;
use rand::RngExt;
use store::{Freshness, View};

use super::dial;
use crate::node_client::kubelet::{self, PodTarget};
use crate::object;
use crate::request::route::Target;
use crate::state::ServerState;
use crate::status::ApiError;

/// A port of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Backend {
    pub(crate) destination: PodTarget,
    pub(crate) ip: IpAddr,
    pub(crate) port: u16,
    /// Whether to connect with TLS.
    pub(crate) tls: bool,
}

impl Backend {
    /// Returns `address:port` as written in a URL.
    pub(crate) fn authority(&self) -> String {
        std::net::SocketAddr::new(self.ip, self.port).to_string()
    }
}

/// `[scheme:]name[:port]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ProxyId<'a> {
    tls: bool,
    name: &'a str,
    port: &'a str,
}

impl<'a> ProxyId<'a> {
    fn of(id: &'a str) -> Option<Self> {
        let parts: Vec<&str> = id.splitn(4, ':').collect();
        let (scheme, name, port) = match parts[..] {
            [name] => ("", name, ""),
            [name, port] => ("", name, port),
            [scheme, name, port] => (scheme, name, port),
            _ => return None,
        };
        let known = matches!(scheme, "" | "http" | "https");
        (known && !name.is_empty()).then_some(Self { tls: scheme == "https", name, port })
    }
}

/// Finds the backend for a proxy request.
pub(crate) async fn find(shared: &Arc<ServerState>, target: &Target) -> Result<Backend, ApiError> {
    let view = shared.storage.read(Freshness::Linearizable).await?;
    let id = target.name.as_str();
    let what = target.kind.singular();
    let named = ProxyId::of(id).ok_or_else(|| ApiError::bad_request(format!("invalid {what} request {id:?}")))?;

    match target.kind.plural() {
        "services" => of_service(&view, &target.namespace, id, named),
        "nodes" => of_node(&view, named),
        _ => of_pod(&view, &target.namespace, named),
    }
}

/// The backend of a Service port.
#[derive(Debug)]
pub(crate) enum Server {
    /// One of the Service's pods.
    Pod(Box<Backend>),
    /// An external host and port.
    External(String, u16),
}

/// Finds the backend of a Service port, for the API server's own requests.
pub(crate) async fn of_port(shared: &ServerState, namespace: &str, name: &str, port: u16) -> Result<Server, ApiError> {
    let view = shared.storage.read(Freshness::Any).await?;
    let service = get(&view, &SERVICE, namespace, name).ok_or_else(|| ApiError::not_found(&SERVICE, name))?;
    if text(&service, "/spec/type") == "ExternalName" {
        return Ok(Server::External(text(&service, "/spec/externalName").to_owned(), port));
    }

    let named = ProxyId { tls: false, name, port: &port.to_string() };
    let slices = slices(&view, namespace, name);
    let external = external_endpoints(&slices, &service_port(&service, named)?);
    // `max(1)` keeps the range from being empty. Without external endpoints, `get` then finds nothing.
    match external.get(rand::rng().random_range(0..external.len().max(1))) {
        Some((ip, port)) => Ok(Server::External(ip.to_string(), *port)),
        None => of_service(&view, namespace, name, named).map(|pod| Server::Pod(Box::new(pod))),
    }
}

/// Returns the ready endpoints that do not reference a pod.
fn external_endpoints(slices: &[Value], port: &str) -> Vec<(IpAddr, u16)> {
    let ready = slices.iter().flat_map(|slice| endpoints(slice, port));
    let foreign = ready.filter(|(endpoint, _)| endpoint.get("targetRef").is_none());
    let dialable = foreign.flat_map(|(endpoint, port)| {
        let addresses = items(endpoint, "/addresses").iter().filter_map(|address| address.as_str()?.parse().ok());
        addresses.filter(is_dialable).map(move |ip| (ip, port))
    });
    dialable.collect()
}

fn slices(view: &View, namespace: &str, name: &str) -> Vec<Value> {
    let index = format!("{namespace}/{name}");
    let under = object::prefix(&ENDPOINT_SLICE, namespace);
    view.by_index_under(SERVICE_INDEX, &index, &under, None).map(|record| object::decode(record)).collect()
}

fn of_pod(view: &View, namespace: &str, named: ProxyId<'_>) -> Result<Backend, ApiError> {
    let pod = get(view, &POD, namespace, named.name).ok_or_else(|| ApiError::not_found(&POD, named.name))?;
    let port = pod_port(&pod, named)?;
    let ip = text(&pod, "/status/podIPs/0/ip").parse().ok().filter(is_dialable);
    let ip = ip.ok_or_else(|| ApiError::bad_request("address not allowed"))?;
    Ok(backend(&pod, ip, port, named.tls))
}

/// Returns a port of a node. The default is the kubelet API, which needs no additional TLS.
fn of_node(view: &View, named: ProxyId<'_>) -> Result<Backend, ApiError> {
    let node = get(view, &NODE, "", named.name).ok_or_else(|| ApiError::not_found(&NODE, named.name))?;
    port_of_node(&node, named)
}

/// Returns the backend for a port on the node's internal IP. In the result, port 0 stands for the kubelet API.
fn port_of_node(node: &Value, named: ProxyId<'_>) -> Result<Backend, ApiError> {
    let kubelet_port = node.pointer("/status/daemonEndpoints/kubeletEndpoint/Port").and_then(Value::as_u64);
    let internal = items(node, "/status/addresses").iter().find(|address| text(address, "/type") == "InternalIP");
    let ip = internal.and_then(|address| text(address, "/address").parse().ok());
    let ip = ip.ok_or_else(|| dial::unreachable("no preferred addresses found; known addresses: []"))?;

    let port = if named.port.is_empty() { 0 } else { parse_port(named.port)? };
    let is_kubelet = port == 0 || kubelet_port == Some(port.into());

    let destination = PodTarget { node: named.name.to_owned(), ..PodTarget::default() };
    Ok(Backend { destination, ip, port: if is_kubelet { 0 } else { port }, tls: named.tls && !is_kubelet })
}

/// Returns the given port number, or else the first container port, or else the scheme's default.
fn pod_port(pod: &Value, named: ProxyId<'_>) -> Result<u16, ApiError> {
    let first = || {
        items(pod, "/spec/containers")
            .iter()
            .find_map(|container| container.pointer("/ports/0/containerPort")?.as_u64())
    };
    let default_port = if named.tls { 443 } else { 80 };
    match named.port {
        "" => Ok(first().and_then(|port| u16::try_from(port).ok()).unwrap_or(default_port)),
        port => parse_port(port),
    }
}

fn parse_port(port: &str) -> Result<u16, ApiError> {
    let unknown = || dial::unreachable(format_args!("dial tcp: lookup tcp/{port}: unknown port"));
    port.parse().ok().filter(|port| *port > 0).ok_or_else(unknown)
}

/// Picks a random ready pod of a Service. `id` is the name as the client wrote it, for the error message.
fn of_service(view: &View, namespace: &str, id: &str, named: ProxyId<'_>) -> Result<Backend, ApiError> {
    let service =
        get(view, &SERVICE, namespace, named.name).ok_or_else(|| ApiError::not_found(&SERVICE, named.name))?;
    let port = service_port(&service, named)?;

    let no_endpoints = |name: &str| unavailable(format!("no endpoints available for service {name:?}"));
    let slices = slices(view, namespace, named.name);
    if slices.iter().all(|slice| items(slice, "/endpoints").is_empty()) {
        return Err(no_endpoints(named.name));
    }

    let candidates = candidates(&slices, namespace, &port);
    // Start at a random endpoint, and try the others in turn.
    let first = if candidates.is_empty() { 0 } else { rand::rng().random_range(0..candidates.len()) };
    let tried = candidates[first..].iter().chain(&candidates[..first]);

    let found = tried.filter_map(|candidate| {
        let pod = get(view, &POD, namespace, candidate.pod)?;
        // An EndpointSlice can name any address, so use it only if the pod really has it.
        let has_address = items(&pod, "/status/podIPs").iter().any(|ip| text(ip, "/ip") == candidate.address);
        let ip = candidate.address.parse().ok().filter(|ip| has_address && is_dialable(ip))?;
        Some(backend(&pod, ip, candidate.port, named.tls))
    });
    found.into_iter().next().ok_or_else(|| no_endpoints(id))
}

/// Returns the name of the requested Service port.
fn service_port(service: &Value, named: ProxyId<'_>) -> Result<String, ApiError> {
    let Ok(number) = named.port.parse::<i64>() else { return Ok(named.port.to_owned()) };
    let mut ports = items(service, "/spec/ports").iter();
    let port = ports.find(|port| port.get("port").and_then(Value::as_i64) == Some(number));
    let missing = || unavailable(format!("no service port {number} found for service {:?}", named.name));
    port.map(|port| text(port, "/name").to_owned()).ok_or_else(missing)
}

/// A ready endpoint that is a pod in the Service's namespace.
#[derive(Debug, PartialEq, Eq)]
struct Candidate<'a> {
    pod: &'a str,
    address: &'a str,
    port: u16,
}

fn candidates<'a>(slices: &'a [Value], namespace: &str, port: &str) -> Vec<Candidate<'a>> {
    let ready = slices.iter().flat_map(|slice| endpoints(slice, port));
    let pods = ready.filter(|(endpoint, _)| {
        text(endpoint, "/targetRef/kind") == "Pod" && text(endpoint, "/targetRef/namespace") == namespace
    });
    let found = pods.flat_map(|(endpoint, port)| {
        let pod = text(endpoint, "/targetRef/name");
        let addresses = items(endpoint, "/addresses").iter().filter_map(Value::as_str);
        addresses.map(move |address| Candidate { pod, address, port })
    });
    found.collect()
}

/// Returns the ready endpoints of a slice, each with the number of the named port.
fn endpoints<'a>(slice: &'a Value, port: &str) -> impl Iterator<Item = (&'a Value, u16)> + use<'a> {
    let numbered = items(slice, "/ports").iter().find(|entry| text(entry, "/name") == port);
    let number = numbered.and_then(|entry| entry.get("port")?.as_u64()).and_then(|port| u16::try_from(port).ok());
    let ready = |endpoint: &&Value| endpoint.pointer("/conditions/ready") != Some(&Value::Bool(false));
    let all = number.map(|port| items(slice, "/endpoints").iter().filter(ready).map(move |entry| (entry, port)));
    all.into_iter().flatten()
}

fn get(view: &View, kind: &api::kinds::Kind, namespace: &str, name: &str) -> Option<Value> {
    view.get(&object::key(kind, namespace, name)).map(|record| object::decode(record))
}

fn backend(pod: &Value, ip: IpAddr, port: u16, tls: bool) -> Backend {
    Backend { destination: PodTarget { address: ip.to_string(), ..kubelet::of_pod(pod) }, ip, port, tls }
}

/// Rejects unspecified, loopback, link-local, multicast and broadcast addresses.
fn is_dialable(ip: &IpAddr) -> bool {
    // An IPv4-mapped IPv6 address reaches the IPv4 address.
    let ip = ip.to_canonical();
    let broadcast = matches!(ip, IpAddr::V4(four) if four.is_broadcast());
    !(ip.is_unspecified() || ip.is_multicast() || broadcast || api::address::special(ip).is_some())
}

fn unavailable(message: String) -> ApiError {
    Status::service_unavailable(message).into()
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn parses_scheme_name_and_port() {
        let check = |id: &str, expect: Option<(bool, &str, &str)>| {
            assert_eq!(ProxyId::of(id), expect.map(|(tls, name, port)| ProxyId { tls, name, port }), "{id}");
        };
        check("web", Some((false, "web", "")));
        check("web:80", Some((false, "web", "80")));
        check("web:", Some((false, "web", "")));
        check("https:web:admin", Some((true, "web", "admin")));
        check("http:web:", Some((false, "web", "")));
        check(":web:80", Some((false, "web", "80")));
        check("ftp:web:80", None);
        check("https::80", None);
        check("", None);
        check("a:b:c:d", None);
    }

    fn with_code<T>(result: Result<T, ApiError>) -> Result<T, (u16, String)> {
        result.map_err(|error| (error.code(), error.to_string()))
    }

    #[test]
    fn pod_port_defaults_to_first_container_port() {
        let check = |id: &str, ports: Value, expect: Result<u16, &str>| {
            let pod = json!({ "spec": { "containers": [{}, { "ports": ports }] } });
            let found = pod_port(&pod, ProxyId::of(id).expect("a name"));
            assert_eq!(
                with_code(found),
                expect.map_err(|why| (503, format!("error trying to reach service: {why}"))),
                "{id}"
            );
        };
        let ports = json!([{ "containerPort": 8080 }, { "containerPort": 9090 }]);
        check("p", ports.clone(), Ok(8080));
        check("p:9090", ports, Ok(9090));
        check("p", json!([]), Ok(80));
        check("https:p:", json!([]), Ok(443));
        check("p:web", json!([]), Err("dial tcp: lookup tcp/web: unknown port"));
        check("p:0", json!([]), Err("dial tcp: lookup tcp/0: unknown port"));
    }

    #[test]
    fn node_port_defaults_to_kubelet_api() {
        let node = |status: Value| json!({ "metadata": { "name": "n" }, "status": status });
        let addresses =
            json!([{ "type": "Hostname", "address": "n" }, { "type": "InternalIP", "address": "10.0.0.1" }]);
        let endpoints = json!({ "kubeletEndpoint": { "Port": 10250 } });
        let known = node(json!({ "addresses": addresses, "daemonEndpoints": endpoints }));
        let check = |node: &Value, id: &str, expect: Result<(u16, bool), &str>| {
            let found = port_of_node(node, ProxyId::of(id).expect("a name"));
            assert_eq!(
                with_code(found).map(|one| (one.port, one.tls)),
                expect.map_err(|why| (503, format!("error trying to reach service: {why}"))),
                "{id}"
            );
        };
        check(&known, "n", Ok((0, false)));
        check(&known, "https:n:10250", Ok((0, false)));
        check(&known, "n:9100", Ok((9100, false)));
        check(&known, "https:n:9100", Ok((9100, true)));
        check(&known, "n:web", Err("dial tcp: lookup tcp/web: unknown port"));
        check(&node(json!({})), "n", Err("no preferred addresses found; known addresses: []"));
    }

    #[test]
    fn resolves_service_port_by_name_or_number() {
        let service = json!({ "spec": { "ports": [{ "name": "web", "port": 80 }, { "port": 81 }] } });
        let check = |id: &str, expect: Result<&str, &str>| {
            let found = service_port(&service, ProxyId::of(id).expect("a name"));
            assert_eq!(with_code(found), expect.map(str::to_owned).map_err(|why| (503, why.to_owned())), "{id}");
        };
        check("s:80", Ok("web"));
        check("s:81", Ok(""));
        check("s", Ok(""));
        check("s:web", Ok("web"));
        check("s:82", Err("no service port 82 found for service \"s\""));
    }

    #[test]
    fn only_ready_pods_in_namespace_are_candidates() {
        let pod = |name: &str, namespace: &str, ready: Value| {
            json!({ "addresses": ["10.42.0.5"], "conditions": { "ready": ready },
                "targetRef": { "kind": "Pod", "name": name, "namespace": namespace } })
        };
        let endpoints = json!([
            pod("a", "n", json!(true)),
            pod("b", "n", json!(false)),
            pod("c", "other", json!(true)),
            pod("d", "n", Value::Null),
            { "addresses": ["10.0.0.1"] },
        ]);
        let slices = [json!({ "ports": [{ "name": "web", "port": 8080 }], "endpoints": endpoints })];
        let names =
            |port: &str| candidates(&slices, "n", port).iter().map(|one| one.pod.to_owned()).collect::<Vec<_>>();
        assert_eq!(names("web"), ["a", "d"]);
        assert!(names("").is_empty());
        assert_eq!(candidates(&slices, "n", "web")[0], Candidate { pod: "a", address: "10.42.0.5", port: 8080 });
    }

    #[test]
    fn finds_external_endpoints() {
        let endpoints = json!([
            { "addresses": ["192.0.2.7"], "conditions": {} },
            { "addresses": ["192.0.2.8"], "conditions": { "ready": false } },
            { "addresses": ["127.0.0.1"] },
            { "addresses": ["10.42.0.5"], "targetRef": { "kind": "Pod", "name": "a", "namespace": "n" } },
        ]);
        let slices = [json!({ "ports": [{ "port": 8443 }], "endpoints": endpoints })];
        assert_eq!(external_endpoints(&slices, ""), [("192.0.2.7".parse().expect("an address"), 8443)]);
        assert!(external_endpoints(&slices, "web").is_empty());
    }

    #[test]
    fn rejects_local_addresses() {
        for (address, may) in [
            ("10.42.0.5", true),
            ("fd00::5", true),
            ("127.0.0.1", false),
            ("169.254.169.254", false),
            ("0.0.0.0", false),
            ("224.0.0.9", false),
            ("255.255.255.255", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
        ] {
            assert_eq!(is_dialable(&address.parse().expect("an address")), may, "{address}");
        }
    }
}
