//! Tests Ingress annotations, from the objects to the proxy's response.

mod middlewares;
mod nextcloud;
mod nginx;
mod uploads;

use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ingress_core::settings::{ProxySettings, Settings};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::*;

/// `ann:secret`.
const CREDENTIALS: &str = "authorization: Basic YW5uOnNlY3JldA==";
const BASIC: &str = "auth-type=basic|auth-secret=users";
const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";

/// A proxy with the Services `web` (two endpoints), `next` and `auth`.
struct Site {
    proxy: Proxy,
    port: u16,
    web: [SocketAddr; 2],
    protocol: Protocol,
    settings: ProxySettings,
    ca: String,
    /// Further objects of any kind, by name.
    objects: Value,
}

impl Site {
    async fn new() -> Self {
        let proxy = Proxy::default();
        let web = [start("web-1").await, start("web-2").await];
        proxy.set_endpoints(
            endpoint_map(&[("web", &web), ("next", &[start("next").await]), ("auth", &[start("auth").await])]),
            &[],
        );
        Self {
            proxy,
            port: free().await,
            web,
            protocol: Protocol::Http,
            settings: ProxySettings::default(),
            ca: String::new(),
            objects: Value::Null,
        }
    }

    fn lookup(&self, key: &str) -> Option<Value> {
        Some(match key.rsplit('/').next()? {
            "users" => json!({ "data": { "auth": STANDARD.encode("ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=") } }),
            "ca" => json!({ "data": { "ca.crt": STANDARD.encode(&self.ca) } }),
            "forward" => json!({ "spec": { "forwardAuth": { "address": "http://auth.d.svc/auth" } } }),
            "strip" => json!({ "spec": { "stripPrefix": { "prefixes": ["/app"] } } }),
            "add" => json!({ "spec": { "addPrefix": { "prefix": "/v1" } } }),
            "local" => {
                json!({ "spec": { "type": "ExternalName", "externalName": "127.0.0.1", "ports": [{ "port": 80, "targetPort": self.web[0].port() }] } })
            }
            name => self.objects.get(name)?.clone(),
        })
    }

    /// Serves Ingresses for `a.test`, each given as its Service, path and annotations.
    async fn serve(&self, ingresses: &[(&str, &str, &str)]) {
        let mut objects = Vec::new();
        for (service, path, annotations) in ingresses {
            let backend = json!({ "service": { "name": service, "port": { "number": 80 } } });
            let rules = json!([{ "host": "a.test", "http": { "paths": [{ "path": path, "backend": backend }] } }]);
            let mut object = json!({ "metadata": { "name": service, "annotations": {} }, "spec": { "rules": rules } });
            for (name, value) in annotations.split('|').filter_map(|pair| pair.split_once('=')) {
                let name =
                    if name.contains('/') { name.to_owned() } else { format!("nginx.ingress.kubernetes.io/{name}") };
                object["metadata"]["annotations"][&*name] = value.into();
            }
            objects.push(object);
        }
        self.serve_objects(objects).await;
    }

    async fn serve_objects(&self, ingresses: Vec<Value>) {
        let mut sources = vec![(String::new(), Source { settings: Some(self.settings.clone()), ..Source::default() })];
        for mut object in ingresses {
            object["metadata"]["namespace"] = "d".into();
            let settings = Settings { proxy: self.settings.clone(), ..Settings::default() };
            let parsed = ingress_core::ingress::read_in(&object, &settings, &|key| self.lookup(key));
            assert!(parsed.report.messages().is_empty(), "{:?}", parsed.report);
            let mut source = Source::decode(&serde_json::to_vec(&parsed.source).unwrap()).unwrap();
            source.listeners = vec![Listener { port: self.port, protocol: self.protocol, ..Listener::default() }];
            source.routes.iter_mut().for_each(|route| route.ports = vec![self.port]);
            sources.push((format!("d/ingresses/{}", object["metadata"]["name"].as_str().unwrap()), source));
        }
        let table = Table::new(sources.iter().map(|(name, source)| (name.as_str(), source)));
        assert!(self.proxy.set_table(table, &none()).await.is_empty());
    }

    /// Sends `path|header|header`, and returns the raw response. A method can precede the path.
    async fn get(&self, request: &str) -> String {
        exchange(self.connect().await, request).await
    }

    async fn get_with_tls(&self, request: &str) -> String {
        let stream = pool::tls::connect_to("a.test".try_into().unwrap(), self.connect().await).await.unwrap();
        exchange(stream, request).await
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(("127.0.0.1", self.port)).await.unwrap()
    }

    /// Checks that the response has each part of `expect`, and none that starts with `!`.
    async fn check(&self, request: &str, expect: &str) {
        assert_parts(&self.get(request).await, expect);
    }
}

fn assert_parts(response: &str, expect: &str) {
    for part in expect.split('|') {
        assert_eq!(response.contains(part.trim_start_matches('!')), !part.starts_with('!'), "{part}: {response}");
    }
}

async fn exchange(mut stream: impl AsyncReadExt + AsyncWriteExt + Unpin, request: &str) -> String {
    let mut parts = request.split('|');
    let line = parts.next().unwrap();
    let (method, path) = line.split_once(' ').unwrap_or(("GET", line));
    let headers: String = parts.map(|header| format!("{header}\r\n")).collect();

    let head = format!("{method} {path} HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();

    let mut response = String::new();
    // A rejected connection is reset.
    let _ = stream.read_to_string(&mut response).await;
    response
}

#[tokio::test]
async fn a_backend_gets_the_normal_form_after_the_checks_of_all_competing_rules() {
    let site = Site::new().await;
    let wide = format!("use-regex=true|{BASIC}");
    site.serve(&[("web", "/(.*)", &wide), ("next", "/v1", "allowlist-source-range=127.0.0.1")]).await;

    site.check("/v1", "1.1 401").await;
    site.check(&format!("/x/..//%761|{CREDENTIALS}"), "1.1 200|next|GET /v1").await;
    site.check(&format!("/x/..%2fv1|{CREDENTIALS}"), "1.1 400").await;
    site.check(&format!("/v1|{CREDENTIALS}|{CREDENTIALS}"), "1.1 400").await;
}

#[tokio::test]
async fn annotations_shape_the_response() {
    let site = Site::new().await;
    let external = "auth-url=http://auth.d.svc/auth|auth-response-headers=X-User, X-Role";
    let forged = "/|cookie: ann|x-user: root|x_role: admin|connection: x-user";
    for (annotations, request, expect) in [
        (BASIC, "/", "1.1 401|www-authenticate: Basic|!web-"),
        (BASIC, "/|authorization: Basic YW5uOg==", "1.1 401"),
        (BASIC, &format!("/|{CREDENTIALS}"), "1.1 200|!authorization|x-request-id: "),
        (&format!("{BASIC}|allowlist-source-range=::2"), &format!("/|{CREDENTIALS}"), "1.1 403"),
        (&format!("{BASIC}|allowlist-source-range=::2|satisfy=any"), &format!("/|{CREDENTIALS}"), "1.1 200"),
        (&format!("{BASIC}|allowlist-source-range=127.0.0.1|satisfy=any"), "/", "1.1 200"),
        (&format!("{BASIC}|satisfy=any"), "/", "1.1 401"),
        ("allowlist-source-range=::2|satisfy=any", "/", "1.1 403"),
        (external, "/", "1.1 401|!sign in"),
        (external, forged, "1.1 200|x-user: ann|!root|!admin|set-cookie: fresh=1"),
        (&format!("{external}|{BASIC}"), forged, "1.1 401"),
        (&format!("{external}|{BASIC}|satisfy=any"), forged, "1.1 200"),
        (
            &format!("{external}|auth-signin=https://b.test/in"),
            "/x?a=1&b",
            "1.1 302|in?rd=http://a.test%2Fx%3Fa%3D1%26b",
        ),
        ("auth-url=http://absent.d.svc/auth", "/", "1.1 500"),
        // Only the protected application serves this URL.
        ("auth-url=https://$host/oauth2/auth", "/", "1.1 500"),
        (&format!("{MIDDLEWARES}=d-forward@kubernetescrd"), "/", "1.1 401|sign in"),
        (
            &format!("{MIDDLEWARES}=d-strip@kubernetescrd,d-add@kubernetescrd"),
            "/app/a%2Fb",
            "GET /v1/a%2Fb|x-forwarded-prefix: /app",
        ),
        (&format!("{MIDDLEWARES}=d-strip@kubernetescrd,d-add@kubernetescrd"), "/app/../x", "GET /v1/x"),
        (&format!("{MIDDLEWARES}=d-strip@kubernetescrd,d-add@kubernetescrd"), "/app../x", "1.1 400"),
        ("enable-cors=true", "/|origin: https://b.test", "allow-origin: https://b.test|!allow-credentials"),
        ("permanent-redirect=https://b.test/büro", "/", "1.1 301|location: https://b.test/büro"),
        ("permanent-redirect=https://b.test$request_uri", "/x?y", "1.1 301|location: https://b.test/x?y"),
        ("app-root=/app", "/", "1.1 302|/app\r"),
        (
            "configuration-snippet=proxy_set_header X-A $arg_a; add_header X-B c;",
            "/?a=1|x-a: 2",
            "x-a: 1|!x-a: 2|x-b: c",
        ),
    ] {
        site.serve(&[("web", "/", annotations)]).await;
        site.check(request, expect).await;
    }
    site.serve(&[("web", "/", "auth-url=https://$host/auth"), ("auth", "/auth", "")]).await;
    site.check("/|cookie: ann", "1.1 200").await;
    site.check("/", "1.1 401").await;
    site.serve(&[("local", "/", "")]).await;
    site.check("/", "1.1 503").await;
}

#[tokio::test]
async fn sessions_stay_on_one_endpoint_until_it_is_gone() {
    let site = Site::new().await;
    let served_by = |response: &str| if response.contains("web-1") { 0 } else { 1 };
    site.serve(&[("web", "/", "upstream-hash-by=$request_uri")]).await;
    let mut used = BTreeSet::new();
    for path in (0..40).map(|number| format!("/{number}")) {
        let first = served_by(&site.get(&path).await);
        assert_eq!(served_by(&site.get(&path).await), first);
        used.insert(first);
    }
    assert_eq!(used.len(), 2);

    site.serve(&[("web", "/", "affinity=cookie")]).await;
    let first = site.get("/").await;
    let cookie = first.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap();
    let request = format!("/|cookie: a=b; {cookie}");
    let index = served_by(&first);
    for _ in 0..4 {
        site.check(&request, &format!("web-{}|!set-cookie", index + 1)).await;
    }
    site.proxy.set_endpoints(endpoint_map(&[("web", &[site.web[1 - index]])]), &[]);
    site.check(&request, "1.1 200|set-cookie: INGRESSCOOKIE=").await;
}

#[tokio::test]
async fn canary_takes_a_share_behind_the_primarys_authentication() {
    let site = Site::new().await;
    for (canary, header, expect) in [
        ("canary-weight=100", "a: b", "next GET"),
        ("canary-weight=0", "a: b", "web-"),
        ("canary-weight=100|canary-by-header=try", "try: never", "web-"),
        ("canary-by-header=try|canary-by-header-value=1", "try: 1", "next GET"),
        ("canary-by-header=try|canary-by-cookie=try", "cookie: try=always", "next GET"),
    ] {
        site.serve(&[("next", "/", &format!("canary=true|{canary}")), ("web", "/", BASIC)]).await;
        site.check(&format!("/|{header}|{CREDENTIALS}"), expect).await;
        site.check(&format!("/|{header}"), "1.1 401").await;
    }
}

#[tokio::test]
async fn only_trusted_proxies_name_the_client() {
    let mut site = Site::new().await;
    let ingress = [("web", "/", "force-ssl-redirect=true|denylist-source-range=192.0.2.9")];
    let forwarded = "/|x-forwarded-proto: https|x-forwarded-for: 192.0.2.9, 192.0.2.7, 127.0.0.3";
    site.serve(&ingress).await;
    site.check(forwarded, "1.1 308").await;
    site.settings.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    site.serve(&ingress).await;
    site.check(forwarded, "1.1 200|x-real-ip: 192.0.2.7|x-forwarded-proto: https|x-forwarded-port: 443").await;
    site.check("/|x-forwarded-for: 192.0.2.9", "1.1 403").await;

    site.settings.proxy_protocol = true;
    site.serve(&[("web", "/", "")]).await;
    site.check("/", "!HTTP").await;
    let mut stream = site.connect().await;
    stream.write_all(b"PROXY TCP4 192.0.2.8 192.0.2.1 1 80\r\n").await.unwrap();
    assert_parts(&exchange(stream, forwarded).await, "x-real-ip: 192.0.2.8|x-forwarded-proto: http\n");
}

#[tokio::test]
async fn client_certificates_protect_every_path_of_the_host() {
    let authority = || {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    };
    let own = authority();
    let other = authority();
    let site = Site { protocol: Protocol::Https, ca: own.pem(), ..Site::new().await };
    for (mode, issuer, name, expect) in [
        ("on", Some(&own), "a.test", "1.1 200|ssl-client-verify: SUCCESS|subject-dn: CN=ann\\,O=x\n|!forged"),
        ("on", Some(&other), "a.test", "1.1 400"),
        ("on", None, "a.test", "1.1 400"),
        ("on", Some(&own), "b.test", "1.1 421"),
        ("optional", None, "a.test", "1.1 200|ssl-client-verify: NONE|!forged"),
        ("optional", Some(&other), "a.test", "1.1 400"),
        ("optional_no_ca", Some(&other), "a.test", "1.1 200|ssl-client-verify: FAILED"),
    ] {
        site.serve(&[
            ("web", "/admin", &format!("auth-tls-secret=ca|auth-tls-verify-client={mode}")),
            ("next", "/", ""),
        ])
        .await;
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        params.distinguished_name.push(DnType::CommonName, "ann,O=x");
        let config = match issuer.map(|issuer| params.signed_by(&key, issuer).unwrap().der().clone()) {
            Some(leaf) => tls_compat::insecure::builder()
                .with_client_auth_cert(vec![leaf], key.serialize_der().try_into().unwrap())
                .unwrap(),
            None => tls_compat::insecure::builder().with_no_client_auth(),
        };
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let stream = connector.connect(name.try_into().unwrap(), site.connect().await).await.unwrap();
        assert_parts(&exchange(stream, "/|ssl_client_subject_dn: forged").await, expect);
    }
}

#[tokio::test]
async fn timeouts_do_not_include_waiting_for_the_client() {
    let site = Site::new().await;
    site.serve(&[("web", "/", "proxy-read-timeout=2|proxy-send-timeout=2")]).await;
    let mut upload = site.connect().await;
    upload
        .write_all(b"POST /sink HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\ncontent-length: 2\r\n\r\na")
        .await
        .unwrap();
    // The upload stays open for twice the timeout.
    site.check("/never", "1.1 504").await;
    site.check("/never", "1.1 504").await;
    upload.write_all(b"b").await.unwrap();
    let mut response = String::new();
    upload.read_to_string(&mut response).await.unwrap();
    assert_parts(&response, "1.1 200|\r\nab");
}

#[tokio::test]
async fn requests_are_limited_counted_and_logged() {
    let mut site = Site::new().await;
    site.settings.access_log = true;
    site.serve(&[("web", "/", "limit-rpm=1|limit-burst-multiplier=1")]).await;
    for status in ["1.1 200", "1.1 200", "1.1 503"] {
        site.check("/x|user-agent: a \"b\"", status).await;
    }
    let observer = site.proxy.observer();
    let requests =
        observer.samples().into_iter().filter(|(labels, _)| labels["__name__"] == "nginx_ingress_controller_requests");
    let requests = requests
        .map(|(labels, count)| format!("{} {} {} {count}", labels["namespace"], labels["ingress"], labels["status"]));
    assert_eq!(requests.collect::<BTreeSet<_>>(), ["d web 200 2".to_owned(), "d web 503 1".to_owned()].into());
    let log = String::from_utf8(observer.take_log().0).unwrap();
    let entry: Value = serde_json::from_str(log.lines().next().unwrap().split_once(" stdout F ").unwrap().1).unwrap();
    assert_eq!(
        json!([entry["uri"], entry["status"], entry["user_agent"], entry["service"]]),
        json!(["/x", 200, "a \"b\"", "web"])
    );
}
