//! Tests Traefik's Middlewares and Service annotations.

use super::*;

const CLASS: &str = "kubernetes.io/ingress.class=traefik";

fn specs() -> Value {
    let reflect = "http://auth.d.svc/reflect";
    let page = json!({ "name": "next", "port": 80 });

    json!({
        "password": { "basicAuth": { "secret": "users", "removeHeader": true, "headerField": "X-User" } },
        "typed": { "basicAuth": { "secret": "login" } },
        "inside": { "ipAllowList": { "sourceRange": ["127.0.0.1"] } },
        "outside": { "ipAllowList": { "sourceRange": ["::2"], "rejectStatusCode": 404 } },
        "deep": { "ipAllowList": { "sourceRange": ["192.0.2.7"], "ipStrategy": { "depth": 2 } } },
        "https": { "redirectScheme": { "scheme": "https" } },
        "moved": { "redirectRegex": { "regex": "/old/(.*)", "replacement": "/new/$1", "permanent": true } },
        "swap": { "replacePathRegex": { "regex": "^/a(.*)", "replacement": "/b/$1" } },
        "version": { "stripPrefixRegex": { "regex": ["/v[0-9]+"] } },
        "escapes": { "encodedCharacters": { "allowEncodedHash": true } },
        "reflect": { "forwardAuth": { "address": reflect, "authResponseHeaders": ["X-Seen", "X-User"] } },
        "narrow": { "forwardAuth": {
            "address": reflect,
            "authRequestHeaders": ["Cookie"],
            "authResponseHeadersRegex": "^X-S",
            "addAuthCookiesToResponse": ["fresh"],
        } },
        "terse": { "forwardAuth": { "address": reflect, "maxResponseBodySize": 1 } },
        "page": { "errors": { "status": ["401-403"], "service": page, "query": "/{status}" } },
        "sso": { "chain": { "middlewares": [{ "name": "page" }, { "name": "d-forward@kubernetescrd" }] } },
        "cors": { "headers": { "accessControlAllowOriginList": ["https://b.test"] } },
        "custom": { "headers": { "customRequestHeaders": { "X-User": "$host" }, "frameDeny": true, "stsSeconds": 9 } },
        "hosts": { "headers": { "allowedHosts": ["b.test"] } },
        "keyed": { "rateLimit": { "average": 1, "period": "1h", "sourceCriterion": { "requestHeaderName": "Key" } } },
    })
}

impl Site {
    async fn with_middlewares() -> Self {
        let data = json!({ "username": STANDARD.encode("ann"), "password": STANDARD.encode("secret") });
        let mut objects = json!({ "login": { "type": "kubernetes.io/basic-auth", "data": data } });
        for (name, spec) in specs().as_object().unwrap() {
            objects[name.as_str()] = json!({ "spec": spec });
        }

        Self { objects, ..Self::new().await }
    }

    async fn serve_middlewares(&self, names: &str, annotations: &str) {
        let references: Vec<String> = names.split(' ').map(|name| format!("d-{name}@kubernetescrd")).collect();
        self.serve(&[("web", "/", &format!("{CLASS}|{annotations}|{MIDDLEWARES}={}", references.join(",")))]).await;
    }
}

#[tokio::test]
async fn middlewares_run_in_their_order() {
    let site = Site::with_middlewares().await;
    let with_password = &*format!("/|{CREDENTIALS}|x_user: root");
    let preflight = "OPTIONS /|origin: https://b.test|access-control-request-method: PUT";

    for (names, request, expect) in [
        ("https password", "/a?b", "1.1 302|location: https://a.test/a?b"),
        ("https", "POST /", "1.1 307"),
        ("password https", "/", "1.1 401"),
        ("inside outside", "/", "1.1 404"),
        ("typed password", with_password, "1.1 200|x-user: ann|!root|!authorization"),
        ("password typed", with_password, "1.1 401"),
        ("password", &format!("{with_password}|connection: authorization"), "1.1 401"),
        ("password custom", with_password, "x-user: $host|!ann|x-frame-options: DENY|!strict-transport"),
        ("custom password", "/", "1.1 401|x-frame-options"),
        ("password custom", "/", "1.1 401|!x-frame-options"),
        ("cors password", preflight, "1.1 200|allow-origin: https://b.test|!web-"),
        ("password cors", preflight, "1.1 401"),
        ("strip reflect", "/app/a", "[x-forwarded-uri=/a]|[x-forwarded-prefix=/app]"),
        ("reflect strip", "/app/a", "[x-forwarded-uri=/app/a]|GET /a\n"),
        ("reflect", "/|x-user: root|x-original-url: /forged", "1.1 200|!x-user: root|![x-original|![x-auth|!fresh"),
        ("narrow", "/|cookie: a|other: b|x_secret: forged", "[cookie=a]|![other|!forged|set-cookie: fresh"),
        ("terse", "/", "1.1 401"),
        ("sso", "/", "1.1 401|next GET /401"),
        ("add strip", "/app/a", "GET /v1/app/a\n"),
        ("strip add", "/app", "GET /v1\n"),
        ("version", "/v12/a", "GET /a\n|x-forwarded-prefix: /v12"),
        ("swap", "/ax", "GET /b/x\n|x-replaced-path: /ax"),
        ("swap", "/a../x", "1.1 400"),
        ("moved", "/old/a?b", "1.1 301|location: http://a.test/new/a?b"),
        ("escapes", "/a%23", "1.1 200"),
        ("escapes", "/a%3b", "1.1 400"),
        ("hosts", "/", "1.1 500"),
        ("keyed", "/|key: 1", "1.1 200"),
        ("keyed", "/|key: 1", "1.1 429"),
        ("keyed", "/|key: 2", "1.1 200"),
    ] {
        site.serve_middlewares(names, "").await;
        site.check(request, expect).await;
    }
}

#[tokio::test]
async fn satisfy_does_not_weaken_middlewares() {
    let site = Site::with_middlewares().await;
    site.serve_middlewares("inside password", "satisfy=any").await;

    site.check("/", "1.1 401").await;
}

#[tokio::test]
async fn an_address_strategy_believes_only_trusted_proxies() {
    let mut site = Site::with_middlewares().await;

    for (trusted, expect) in [("127.0.0.0/8", "1.1 200"), ("::2/128", "1.1 403")] {
        site.settings.trusted_proxies = vec![trusted.parse().unwrap()];
        site.serve_middlewares("deep", "").await;

        site.check("/|x-forwarded-for: 192.0.2.7|x-forwarded-for: 192.0.2.8", expect).await;
        site.check("/|x-original-forwarded-for: 192.0.2.7|x-forwarded-for: 192.0.2.7", "1.1 403").await;
    }
}

/// Starts an HTTPS backend, and returns its address and its certificate for `name`.
async fn start_tls(name: &str) -> (SocketAddr, String) {
    let identity = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let key = identity.signing_key.serialize_der().try_into().unwrap();
    let config = rustls::ServerConfig::builder_with_provider(tls_compat::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = config.with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let Ok(stream) = acceptor.accept(listener.accept().await.unwrap().0).await else { continue };
            let service = service_fn(|request| backend("tls", request));
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    (address, identity.cert.pem())
}

#[tokio::test]
async fn servers_are_verified_as_configured() {
    let (address, ca) = start_tls("nas.d.svc").await;
    let mut site = Site { ca, ..Site::with_middlewares().await };
    site.proxy.set_endpoints(endpoint_map(&[("nas", &[address]), ("web", &site.web)]), &[]);

    let annotations = json!({
        "traefik.ingress.kubernetes.io/service.serverstransport": "d-transport@kubernetescrd",
        "traefik.ingress.kubernetes.io/service.passhostheader": "false",
    });
    let ports = json!([{ "name": "https", "port": 80 }]);
    site.objects["nas"] = json!({ "metadata": { "annotations": annotations }, "spec": { "ports": ports } });

    // The first case leaves an unverified connection in the pool.
    for (spec, expect) in [
        (json!({ "insecureSkipVerify": true }), "tls GET|\nhost: 127.0.0.1:"),
        (json!({ "serverName": "other.test", "rootCAsSecrets": ["ca"] }), "1.1 500"),
        (json!({ "serverName": "nas.d.svc", "rootCAs": [{ "secret": "ca" }] }), "tls GET"),
    ] {
        site.objects["transport"] = json!({ "spec": spec });
        site.serve(&[("nas", "/", CLASS)]).await;
        site.check("/", expect).await;
    }

    for (tls, expect) in [(json!({ "caSecret": "ca" }), "1.1 200"), (json!({}), "1.1 500|certificate")] {
        site.objects["secure"] =
            json!({ "spec": { "forwardAuth": { "address": "https://nas.d.svc:80", "tls": tls } } });
        site.serve_middlewares("secure", "").await;
        site.check("/", expect).await;
    }
}

#[tokio::test]
async fn middlewares_are_as_strict_in_the_class_of_mesh() {
    let site = Site::with_middlewares().await;

    site.serve(&[("web", "/", &format!("{MIDDLEWARES}=d-password@kubernetescrd"))]).await;
    site.check(&format!("/|{}", CREDENTIALS.replace("Basic", "Basic ")), "1.1 401").await;

    site.serve(&[("web", "/", ""), ("next", "/v1", &format!("{MIDDLEWARES}=d-escapes@kubernetescrd"))]).await;
    site.check("/v1%5C", "1.1 400").await;
}
