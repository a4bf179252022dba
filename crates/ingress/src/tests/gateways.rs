//! Tests Gateway API routes from their JSON to the backend: gRPC, mirroring and TLS passthrough.

use api_json::{Value, json};
use ingress_core::gateway::{CONTROLLER, GatewayEvaluator, GatewayObjects, Key};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;

use super::*;

mod filters;
mod tls;

/// Objects by plural and name, all in the namespace `d`.
struct Objects(Vec<(&'static str, &'static str, Arc<Value>)>);

impl GatewayObjects for Objects {
    fn get(&self, plural: &str, name: &Name) -> Option<Arc<Value>> {
        self.0.iter().find(|(of, known, _)| (*of, *known) == (plural, &name.name)).map(|(.., object)| object.clone())
    }
    fn grants(&self, _: &str) -> Vec<Arc<Value>> {
        Vec::new()
    }
}

fn object(kind: &str, name: &str, spec: Value) -> Arc<Value> {
    let namespace = if kind == "GatewayClass" { "" } else { "d" };
    Arc::new(json!({ "kind": kind, "metadata": { "namespace": namespace, "name": name }, "spec": spec }))
}

/// Starts a proxy that serves one Gateway with these listeners and one route of this kind.
async fn serve(listeners: Value, kind: &str, spec: Value, endpoints: &[(&'static str, &[SocketAddr])]) -> Proxy {
    serve_with(Objects(Vec::new()), json!({ "listeners": listeners }), kind, spec, endpoints).await
}

/// Like [`serve`], with further objects and the Gateway's whole spec.
async fn serve_with(
    mut objects: Objects,
    mut gateway: Value,
    kind: &str,
    mut route: Value,
    endpoints: &[(&'static str, &[SocketAddr])],
) -> Proxy {
    let plural = Key::new(&format!("{}s", kind.to_ascii_lowercase()), "d", "route").unwrap().plural;
    gateway["gatewayClassName"] = "mesh".into();
    route["parentRefs"] = json!([{ "name": "gw" }]);

    let pem = "LS0tLS1CRUdJTiBD";
    let secret = json!({ "kind": "Secret", "data": { "tls.crt": pem, "tls.key": pem } });
    objects.0.extend([
        ("gatewayclasses", "mesh", object("GatewayClass", "mesh", json!({ "controllerName": CONTROLLER }))),
        ("gateways", "gw", object("Gateway", "gw", gateway)),
        (plural, "route", object(kind, "route", route)),
        ("secrets", "tls", Arc::new(secret)),
    ]);
    objects.0.extend(endpoints.iter().map(|(name, _)| ("services", *name, object("Service", name, json!({})))));

    let mut evaluator = GatewayEvaluator::default();
    evaluator.update(&objects, objects.0.iter().filter_map(|(plural, name, _)| Key::new(plural, "d", name)));
    let keys = [Key::new("gateways", "d", "gw").unwrap(), Key::new(plural, "d", "route").unwrap()];
    let sources: Vec<Source> = keys.iter().map(|key| evaluator.source(key).expect("it is served")).collect();

    let proxy = Proxy::default();
    let table = Table::new(sources.iter().map(|source| ("one", source)));
    assert!(proxy.set_table(table, &none()).await.is_empty());
    proxy.set_endpoints(endpoint_map(endpoints), &[]);
    proxy
}

/// Starts a backend that reports each request's line, one header and body.
async fn recorder() -> (SocketAddr, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (reports, requests) = mpsc::channel(8);
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let reports = reports.clone();
            let serve = service_fn(move |request: Request<Incoming>| {
                let reports = reports.clone();
                async move {
                    let (head, body) = request.into_parts();
                    let body = String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap();
                    let set = head.headers.get("x-set").and_then(|value| value.to_str().ok()).unwrap_or_default();
                    reports.send(format!("{} {} {set} {body}", head.method, head.uri)).await.unwrap();
                    Ok::<_, Infallible>(Response::new(empty()))
                }
            });
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), serve));
        }
    });
    (address, requests)
}

#[tokio::test]
async fn grpc_route_matches_method_and_header() {
    let one = start("one").await;
    let two = start("two").await;
    let port = free().await;
    let method = |method: &str| json!({ "method": { "service": "shop.Cart", "method": method } });
    let rule = |matches: Value, to: &str| json!({ "matches": [matches], "backendRefs": [{ "name": to, "port": 80 }] });
    let header = json!({ "headers": [{ "name": "Version", "value": "two" }] });
    let rules = json!([rule(method("Add"), "one"), rule(method("Drop"), "two"), rule(header, "two")]);
    let listeners = json!([{ "name": "a", "port": port, "protocol": "HTTP" }]);
    let _proxy = serve(listeners, "GRPCRoute", json!({ "rules": rules }), &[("one", &[one]), ("two", &[two])]).await;
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let (sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    for (path, version, expect) in [
        ("/shop.Cart/Add", "one", Some("one")),
        ("/shop.Cart/Drop", "one", Some("two")),
        ("/other.Thing/Do", "two", Some("two")),
        // gRPC clients treat 404 as "unimplemented".
        ("/other.Thing/Do", "one", None),
    ] {
        // One gRPC message frame (<https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>).
        let message = Full::new(Bytes::from_static(b"\0\0\0\0\x02hi"));
        let request = Request::post(format!("http://a.test{path}")).header("content-type", "application/grpc");
        let request = request.header("te", "trailers").header("version", version).body(message).unwrap();
        let response = sender.clone().send_request(request).await.unwrap();
        assert_eq!(response.status() == 200, expect.is_some(), "{path} {version}");
        let Some(name) = expect else { continue };
        let response = response.into_body().collect().await.unwrap();
        assert_eq!(response.trailers().unwrap()["grpc-message"], name, "{path} {version}");
        assert_eq!(response.to_bytes(), &b"\0\0\0\0\x02hi"[..]);
    }
}

#[tokio::test]
async fn mirror_gets_copy_and_backend_filter_redirects() {
    let web = start("web").await;
    let port = free().await;
    let (copy, mut copies) = recorder().await;
    let (other, mut others) = recorder().await;
    let mirror =
        |to: &str| json!({ "type": "RequestMirror", "requestMirror": { "backendRef": { "name": to, "port": 80 } } });
    let set = json!({ "type": "RequestHeaderModifier", "requestHeaderModifier": { "set": [{ "name": "X-Set", "value": "s" }] } });
    let redirect = json!({ "type": "RequestRedirect", "requestRedirect": { "path": { "type": "ReplaceFullPath", "replaceFullPath": "/new" } } });
    let rules = json!([
        { "filters": [set, mirror("copy"), mirror("other")], "backendRefs": [{ "name": "web", "port": 80 }] },
        {
            "matches": [{ "path": { "type": "PathPrefix", "value": "/old" } }],
            "backendRefs": [{ "name": "web", "port": 80, "filters": [redirect] }],
        },
    ]);
    let listeners = json!([{ "name": "a", "port": port, "protocol": "HTTP" }]);
    let endpoints: &[(&str, &[SocketAddr])] = &[("web", &[web]), ("copy", &[copy]), ("other", &[other])];
    let _proxy = serve(listeners, "HTTPRoute", json!({ "rules": rules }), endpoints).await;
    let request = Request::post("/echo?x=1").header("host", "a.test").body(Full::from("hello")).unwrap();
    assert_eq!(send_request(port, request).await.2, "hello");
    for copies in [&mut copies, &mut others] {
        assert_eq!(copies.recv().await.unwrap(), "POST /echo?x=1 s hello");
    }

    let chunked = Request::get("/echo").header("host", "a.test").header("transfer-encoding", "chunked");
    assert_eq!(send_request(port, chunked.body(Full::from("query")).unwrap()).await.2, "query");
    for copies in [&mut copies, &mut others] {
        assert_eq!(copies.recv().await.unwrap(), "GET /echo s query");
    }

    let (status, headers, _) = send_request(port, get("/old/x")).await;
    assert_eq!((status.as_u16(), headers["location"].to_str().unwrap()), (302, &*format!("http://a.test:{port}/new")));
    assert!(copies.try_recv().is_err(), "the other rule has no mirror");
}

/// Starts a TLS backend that sends its name and closes.
async fn secure(name: &'static str) -> (SocketAddr, rustls_pki_types::CertificateDer<'static>) {
    let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let key = rustls_pki_types::PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(tls_compat::ring_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_no_client_auth().with_single_cert(vec![made.cert.der().clone()], key).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = acceptor.accept(stream).await.unwrap();
            stream.write_all(name.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
        }
    });
    (address, made.cert.der().clone())
}

#[tokio::test]
async fn passthrough_and_termination_share_a_port() {
    let (address, shown) = secure("a.pass.test").await;
    let port = free().await;
    let listeners = json!([
        { "name": "passes", "port": port, "protocol": "TLS", "hostname": "*.pass.test", "tls": { "mode": "Passthrough" } },
        { "name": "ends", "port": port, "protocol": "HTTPS", "tls": { "certificateRefs": [{ "name": "tls" }] } },
    ]);
    let spec = json!({ "hostnames": ["a.pass.test"], "rules": [{ "backendRefs": [{ "name": "own", "port": 80 }] }] });
    let _proxy = serve(listeners, "TLSRoute", spec, &[("own", &[address])]).await;
    let connect = async |name: &'static str| {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let stream = pool::tls::connect_to(name.try_into().unwrap(), stream).await.unwrap();
        let certificate = stream.get_ref().1.peer_certificates().unwrap()[0].clone();
        (stream, certificate)
    };
    let (mut stream, certificate) = connect("a.pass.test").await;
    let mut received_text = String::new();
    stream.read_to_string(&mut received_text).await.unwrap();
    assert_eq!((received_text.as_str(), certificate == shown), ("a.pass.test", true));
    let (mut stream, certificate) = connect("b.test").await;
    assert_ne!(certificate, shown, "TLS is terminated by the proxy");
    stream.write_all(b"GET / HTTP/1.1\r\nhost: b.test\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut response = String::new();
    // Some servers close without a TLS close_notify.
    let _ = stream.read_to_string(&mut response).await;
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
}

#[tokio::test]
async fn passthrough_only_port_closes_for_other_hosts() {
    let (address, _) = secure("a.test").await;
    let port = free().await;
    let listeners = json!([{ "name": "a", "port": port, "protocol": "TLS", "tls": { "mode": "Passthrough" } }]);
    let spec = json!({ "hostnames": ["a.test"], "rules": [{ "backendRefs": [{ "name": "own", "port": 80 }] }] });
    let _proxy = serve(listeners, "TLSRoute", spec, &[("own", &[address])]).await;
    for (name, expect) in [("a.test", true), ("b.test", false)] {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        assert_eq!(pool::tls::connect_to(name.try_into().unwrap(), stream).await.is_ok(), expect, "{name}");
    }
}
