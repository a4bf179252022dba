//! Requests that are proxied to a pod's port.

use std::convert::Infallible;
use std::sync::Arc;

use api_json::{Value, json};
use apiserver::streams::{Command, Duplex, Kubelets, Log, LogOptions, PodTarget, Process, StreamError};
use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsAcceptor;

use crate::cluster::{ClientIdentity, Cluster};
use crate::wire::{BOTH, Protocol, check, http_request};

const NAMESPACE: &str = "/api/v1/namespaces/default";

/// Fake nodes whose pods echo each request and report whether the client had a trusted certificate.
struct Pods(Arc<RootCertStore>);

#[async_trait]
impl Kubelets for Pods {
    async fn logs(&self, _: &PodTarget, _: &LogOptions) -> Result<Log, StreamError> {
        Err(StreamError::NotStarted)
    }

    async fn exec(&self, target: &PodTarget, _: &Command) -> Result<Process, StreamError> {
        Err(StreamError::NoContainer(target.container.clone()))
    }

    async fn attach(&self, target: &PodTarget, _: &Command) -> Result<Process, StreamError> {
        Err(StreamError::NoContainer(target.container.clone()))
    }

    async fn port_forward(&self, target: &PodTarget, port: u16) -> Result<Box<dyn Duplex>, StreamError> {
        let address = format!("{}:{port}", target.address);
        if port == 9 {
            return Err(StreamError::Failed(format!("dial tcp {address}: connect: connection refused")));
        }
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let at = format!("{}/{} {address}", target.node, target.pod);
        let acceptor = self_signed(self.0.clone());
        tokio::spawn(async move {
            let server = http1::Builder::new();
            if port != 443 {
                let service = service_fn(move |request| pod(at.clone(), request));
                return server.serve_connection(TokioIo::new(theirs), service).with_upgrades().await;
            }
            let stream = acceptor.accept(theirs).await.unwrap();
            let known = if stream.get_ref().1.peer_certificates().is_some() { " known" } else { "" };
            let service = service_fn(move |request| pod(format!("{at}{known}"), request));
            server.serve_connection(TokioIo::new(stream), service).await
        });
        Ok(Box::new(ours))
    }
}

/// Returns a TLS acceptor with a self-signed certificate.
fn self_signed(clients: Arc<RootCertStore>) -> TlsAcceptor {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec!["pod".to_owned()]).unwrap().self_signed(&key).unwrap();
    let provider = Arc::new(tls_compat::ring_provider());
    let clients = WebPkiClientVerifier::builder_with_provider(clients, provider.clone()).allow_unauthenticated();
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let config = builder.with_client_cert_verifier(clients.build().unwrap());
    let config = config.with_single_cert(vec![certificate.der().clone()], key).unwrap();
    TlsAcceptor::from(Arc::new(config))
}

/// Echoes the request, or behaves as its path specifies.
async fn pod(at: String, mut request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let mut response = Response::new(Full::default());
    let headers = response.headers_mut();
    match request.uri().path() {
        "/away" | "/apis/example.com/v1/away" => {
            headers.insert(header::LOCATION, "/home?x=1".parse().unwrap());
            *response.status_mut() = StatusCode::FOUND;
        }
        "/apis/example.com/v1" => {
            let widgets = json!({ "name": "widgets", "singularName": "widget", "namespaced": true, "kind": "Widget",
                "verbs": ["get", "list"], "shortNames": ["wi"] });
            let notes = json!({ "name": "notes", "singularName": "note", "namespaced": true, "kind": "Note",
                "verbs": ["list", "delete", "deletecollection"] });
            let list = json!({ "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "example.com/v1",
                "resources": [widgets, notes] });
            *response.body_mut() = Full::from(list.to_string());
        }
        "/apis/example.com/v1/namespaces/team/notes" => {
            *response.body_mut() = Full::from(json!({ "items": [{ "metadata": { "name": "stuck" } }] }).to_string());
        }
        "/denied" | "/apis/example.com/v1/denied" => *response.status_mut() = StatusCode::FORBIDDEN,
        "/page" => {
            headers.insert(header::CONTENT_TYPE, "text/html".parse().unwrap());
            *response.body_mut() =
                Full::from("<a href=/x>/x</a><img src='http://10.42.0.5:8080/y'><a href=//example.com/>");
        }
        "/echo" => {
            headers.insert(header::CONNECTION, "upgrade".parse().unwrap());
            headers.insert(header::UPGRADE, "echo".parse().unwrap());
            *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                tokio::io::copy(&mut from, &mut to).await.unwrap();
                to.shutdown().await.unwrap();
            });
        }
        _ => {
            let (parts, body) = request.into_parts();
            let length = body.collect().await.unwrap().to_bytes().len();
            let echoed: Value =
                parts.headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
            let echoed = json!({ "at": at, "asked": format!("{} {}", parts.method, parts.uri), "length": length, "headers": echoed });
            *response.body_mut() = Full::from(echoed.to_string());
        }
    }
    Ok(response)
}

/// Starts a server with a pod `p` on a node `n`, a Service `s` for it, and a Service `tls` for its TLS port.
pub(crate) async fn cluster() -> Cluster {
    let cluster = Cluster::new().await;
    cluster.server.set_kubelets(Arc::new(Pods(cluster.authority.roots())));
    let mut admin = cluster.admin(Protocol::H1).await;
    let container = json!({ "name": "c", "image": "i", "ports": [{ "containerPort": 8080 }] });
    let spec = json!({ "nodeName": "n", "containers": [container], "automountServiceAccountToken": false });
    let pod = json!({ "metadata": { "name": "p" }, "spec": spec });
    let status = json!({ "status": { "podIP": "10.42.0.5", "podIPs": [{ "ip": "10.42.0.5" }] } });
    let service = |name: &str, port: u16| json!({ "metadata": { "name": name }, "spec": { "ports": [{ "name": "web", "port": port }] } });
    let endpoint = |address: &str, pod: &str| {
        json!({ "addresses": [address], "conditions": { "ready": true },
            "targetRef": { "kind": "Pod", "namespace": "default", "name": pod } })
    };
    let slice = |name: &str, port: u16| {
        json!({ "metadata": { "name": name, "labels": { "kubernetes.io/service-name": name } },
        "addressType": "IPv4", "ports": [{ "name": "web", "port": port }],
        "endpoints": [endpoint("10.42.0.5", "p"), endpoint("10.42.0.6", "p"), endpoint("10.0.0.1", "none")] })
    };
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let addresses = json!([{ "type": "InternalIP", "address": "10.0.0.1" }]);
    let node = json!({ "metadata": { "name": "n" }, "status": { "addresses": addresses } });
    for (path, object) in [
        ("/api/v1/nodes".to_owned(), node),
        (format!("{NAMESPACE}/pods"), pod),
        (format!("{NAMESPACE}/services"), service("s", 80)),
        (format!("{NAMESPACE}/services"), service("empty", 80)),
        (format!("{NAMESPACE}/services"), service("tls", 443)),
        (slices.to_owned(), slice("s", 8080)),
        (slices.to_owned(), slice("tls", 443)),
    ] {
        check(&mut admin, http_request(&format!("POST {path}")).json(&object), 201, "").await;
    }
    let patch =
        http_request(&format!("PATCH {NAMESPACE}/pods/p/status")).with("content-type", "application/merge-patch+json");
    check(&mut admin, patch.bytes(status.to_string()), 200, "10.42.0.5").await;
    cluster
}

#[tokio::test]
async fn forwards_request_to_pod() {
    let cluster = cluster().await;
    for protocol in BOTH {
        let mut admin = cluster.admin(protocol).await;
        for (line, at, sent) in [
            ("GET /pods/p/proxy/", "n/p 10.42.0.5:8080", "GET /"),
            ("GET /pods/p:9090/proxy/a/../b/?x=%20&watch=1", "n/p 10.42.0.5:9090", "GET /b/?x=%20&watch=1"),
            ("DELETE /services/s:80/proxy/x", "n/p 10.42.0.5:8080", "DELETE /x"),
            ("PUT /services/s:web/proxy/x", "n/p 10.42.0.5:8080", "PUT /x"),
            ("POST /services/http:s:web/proxy", "n/p 10.42.0.5:8080", "POST /"),
            ("PATCH /pods/http:p:/proxy/", "n/p 10.42.0.5:8080", "PATCH /"),
            ("GET /pods/https:p:443/proxy/x", "n/p 10.42.0.5:443", "GET /x"),
        ] {
            let (method, path) = line.split_once(' ').unwrap();
            let proxy_request =
                http_request(&format!("{method} {NAMESPACE}{path}")).with("authorization", "Bearer secret");
            let body = stream::repeat(Bytes::from(vec![b'x'; 1 << 16])).take(if method == "GET" { 0 } else { 64 });
            let reply = check(&mut admin, proxy_request.with("x-mine", "1").chunks(body), 200, sent).await;
            let echoed = reply.json();
            assert_eq!((&echoed["at"], &echoed["asked"]), (&json!(at), &json!(sent)), "{line}");
            assert_eq!(echoed["length"], if method == "GET" { 0 } else { 64 << 16 }, "{line}: larger than any object");
            assert_eq!((&echoed["headers"]["x-mine"], &echoed["headers"]["host"]), (&json!("1"), &json!("localhost")));
            assert_eq!(echoed["headers"]["authorization"], Value::Null, "{line}");
        }
        let reply = check(&mut admin, http_request(&format!("GET {NAMESPACE}/pods/p/proxy?a=b")), 301, "").await;
        assert_eq!(reply.header("location"), format!("{NAMESPACE}/pods/p/proxy/?a=b"));
        let target = format!("{NAMESPACE}/pods/p/proxy");
        let page = format!("<a href={target}/x>/x</a><img src='{target}/y'><a href=//example.com/>");
        let reply = check(&mut admin, http_request(&format!("GET {target}/page")), 200, &page).await;
        assert_eq!(reply.text(), page);
        let reply =
            check(&mut admin, http_request(&format!("GET {NAMESPACE}/services/s:80/proxy/away")), 302, "").await;
        assert_eq!(reply.header("location"), format!("{NAMESPACE}/services/s:80/proxy/home?x=1"));
    }
}

#[tokio::test]
async fn reports_why_backend_is_unreachable() {
    let cluster = cluster().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    for (path, code, why) in [
        ("pods/none/proxy/", 404, "pods \"none\" not found"),
        ("pods/ftp:p:80/proxy/", 400, "invalid pod request"),
        ("pods/p:9/proxy/", 503, "error trying to reach service: dial tcp 10.42.0.5:9: connect: connection refused"),
        ("services/none:80/proxy/", 404, "services \"none\" not found"),
        ("services/s:81/proxy/", 503, "no service port 81 found for service"),
        ("services/s:other/proxy/", 503, "no endpoints available for service \\\"s:other\\\""),
        ("services/empty:80/proxy/", 503, "no endpoints available for service \\\"empty\\\""),
    ] {
        let why = if why.contains('\\') { why.to_owned() } else { why.replace('"', "\\\"") };
        check(&mut admin, http_request(&format!("GET {NAMESPACE}/{path}")), code, &why).await;
    }
    let mut anonymous = cluster.connect(&ClientIdentity::Anonymous, Protocol::H1).await;
    let refused = "cannot create resource \\\"services/proxy\\\" in API group";
    check(&mut anonymous, http_request(&format!("POST {NAMESPACE}/services/s:80/proxy/x")), 403, refused).await;
}

#[tokio::test]
async fn joins_upgraded_connection_to_pod() {
    let cluster = cluster().await;
    let mut tls = cluster.tls(&ClientIdentity::Admin, Protocol::H1).await;
    let sent = format!(
        "GET {NAMESPACE}/pods/p/proxy/echo HTTP/1.1\r\nhost: localhost\r\nconnection: Upgrade\r\nupgrade: echo\r\n\r\n"
    );
    tls.write_all(sent.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(tls.read_u8().await.unwrap());
    }
    let head = String::from_utf8(head).unwrap().to_ascii_lowercase();
    assert!(head.starts_with("http/1.1 101 ") && head.contains("upgrade: echo"), "{head}");
    tls.write_all(b"hello").await.unwrap();
    let mut received = [0; 5];
    tls.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"hello");
}
