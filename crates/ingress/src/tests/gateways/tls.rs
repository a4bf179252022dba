//! Tests client certificates, BackendTLSPolicies and TLSRoutes that terminate TLS.

use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use rustls::server::WebPkiClientVerifier;

use super::*;

const SPIFFE_ID: &str = "spiffe://test/web";

struct Ca(CertifiedIssuer<'static, KeyPair>);

/// A certificate for `web.test` and [`SPIFFE_ID`].
struct Leaf {
    certificate: Certificate,
    key: KeyPair,
}

impl Ca {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn issue(&self) -> Leaf {
        let mut params = CertificateParams::new(["web.test".to_owned()]).unwrap();
        params.subject_alt_names.push(SanType::URI(SPIFFE_ID.try_into().unwrap()));

        let key = KeyPair::generate().unwrap();
        Leaf { certificate: params.signed_by(&key, &self.0).unwrap(), key }
    }

    fn config_map(&self) -> Objects {
        Objects(vec![("configmaps", "ca", Arc::new(json!({ "data": { "ca.crt": self.0.pem() } })))])
    }

    /// Starts a backend that requires a client certificate from this CA.
    async fn start_backend(&self) -> SocketAddr {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        let clients =
            WebPkiClientVerifier::builder_with_provider(roots.into(), tls_compat::provider()).build().unwrap();

        let Leaf { certificate, key } = self.issue();
        let builder = rustls::ServerConfig::builder_with_provider(tls_compat::provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_client_cert_verifier(clients);
        let config = builder.with_single_cert(vec![certificate.der().clone()], key.serialize_der().try_into().unwrap());
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = acceptor.accept(stream).await else { continue };
                tokio::spawn(async move {
                    let serve = service_fn(|request| backend("web", request));
                    drop(auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), serve).await);
                });
            }
        });
        address
    }
}

fn ca_refs() -> Value {
    json!([{ "kind": "ConfigMap", "name": "ca" }])
}

fn to_web() -> Value {
    json!({ "rules": [{ "backendRefs": [{ "name": "web", "port": 80 }] }] })
}

fn terminating(protocol: &str, port: u16, host: &str) -> Value {
    let tls = json!({ "mode": "Terminate", "certificateRefs": [{ "name": "tls" }] });
    json!({ "name": host, "port": port, "protocol": protocol, "hostname": host, "tls": tls })
}

/// Requests `a.test` on a connection for `server_name`. The response is empty if the handshake fails.
async fn get_secure(port: u16, server_name: &'static str, identity: Option<Leaf>) -> String {
    let builder = tls_compat::insecure::builder();
    let config = match identity {
        Some(Leaf { certificate, key }) => builder
            .with_client_auth_cert(vec![certificate.der().clone()], key.serialize_der().try_into().unwrap())
            .unwrap(),
        None => builder.with_no_client_auth(),
    };

    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let mut stream = connector.connect(server_name.try_into().unwrap(), stream).await.unwrap();

    // In TLS 1.3, a client learns only after its handshake that the server rejects it.
    let mut response = String::new();
    let request = b"GET / HTTP/1.1\r\nhost: a.test\r\nssl-client-verify: forged\r\nconnection: close\r\n\r\n";
    let _ = stream.write_all(request).await;
    let _ = stream.read_to_string(&mut response).await;
    response
}

#[tokio::test]
async fn a_listener_validates_client_certificates() {
    let web = start("web").await;
    let own = Ca::new();
    let other = Ca::new();

    for (mode, issuer, server_name, expected) in [
        ("AllowValidOnly", Some(&own), "a.test", Some("ssl-client-verify: SUCCESS")),
        ("AllowValidOnly", Some(&other), "a.test", None),
        ("AllowValidOnly", None, "a.test", None),
        ("AllowValidOnly", None, "b.test", Some("HTTP/1.1 421")),
        ("AllowInsecureFallback", Some(&own), "a.test", Some("ssl-client-verify: SUCCESS")),
        ("AllowInsecureFallback", Some(&other), "a.test", Some("ssl-client-verify: FAILED")),
        ("AllowInsecureFallback", None, "a.test", Some("ssl-client-verify: NONE")),
    ] {
        let port = free().await;
        let frontend = json!({ "default": { "validation": { "caCertificateRefs": ca_refs(), "mode": mode } } });
        let gateway = json!({ "listeners": [terminating("HTTPS", port, "a.test")], "tls": { "frontend": frontend } });
        let _proxy = serve_with(own.config_map(), gateway, "HTTPRoute", to_web(), &[("web", &[web])]).await;

        let response = get_secure(port, server_name, issuer.map(Ca::issue)).await;
        match expected {
            Some(part) => assert!(response.contains(part) && !response.contains("forged"), "{mode}: {response}"),
            None => assert_eq!(response, "", "{mode}"),
        }
    }
}

#[tokio::test]
async fn a_policy_authenticates_the_backend_and_the_proxy() {
    let own = Ca::new();
    let other = Ca::new();
    let web = own.start_backend().await;
    let uri = |uri: &str| json!([{ "type": "URI", "uri": uri }]);
    let host = |host: &str| json!([{ "type": "Hostname", "hostname": host }]);

    for (trusted, hostname, alt_names, client, succeeds) in [
        (&own, "web.test", json!([]), &own, true),
        (&own, "web.test", json!([]), &other, false),
        (&own, "other.test", json!([]), &own, false),
        (&other, "web.test", json!([]), &own, false),
        (&own, "other.test", host("web.test"), &own, true),
        (&own, "other.test", uri(SPIFFE_ID), &own, true),
        (&own, "web.test", host("other.test"), &own, false),
        (&own, "web.test", uri("spiffe://test/other"), &own, false),
        (&other, "web.test", uri(SPIFFE_ID), &own, false),
    ] {
        let validation = json!({ "hostname": hostname, "subjectAltNames": alt_names, "caCertificateRefs": ca_refs() });
        let policy = json!({ "targetRefs": [{ "kind": "Service", "name": "web" }], "validation": validation });

        // A GRPCRoute uses HTTP/2, which has its own connections.
        for kind in ["HTTPRoute", "GRPCRoute"] {
            let mut objects = trusted.config_map();
            objects.0.push(("backendtlspolicies", "web", object("BackendTLSPolicy", "web", policy.clone())));

            let port = free().await;
            let gateway = json!({
                "listeners": [{ "name": "a", "port": port, "protocol": "HTTP" }],
                "tls": { "backend": { "clientCertificateRef": { "name": "tls" } } },
            });
            let proxy = serve_with(objects, gateway, kind, to_web(), &[("web", &[web])]).await;

            let Leaf { certificate, key } = client.issue();
            let mut known = Certificates::default();
            known.put(Name::new("d", "tls"), certificate.pem().as_bytes(), key.serialize_pem().as_bytes()).unwrap();
            proxy.set_certificates(known);

            let (status, _, body) = send_request(port, get("/")).await;
            assert_eq!(body.starts_with("web GET"), succeeds, "{kind} {validation}: {status} {body}");
        }
    }
}

#[tokio::test]
async fn a_tls_route_passes_on_the_decrypted_stream() {
    let port = free().await;
    let listeners = json!([terminating("TLS", port, "a.test")]);
    let _proxy = serve(listeners, "TLSRoute", to_web(), &[("web", &[start("web").await])]).await;

    let response = get_secure(port, "a.test", None).await;
    assert!(response.contains("web GET /") && !response.contains("x-forwarded-for"), "{response}");
}
