//! Tests orders against a minimal RFC 8555 server. It accepts every challenge, except for hosts whose name starts with
//! `lost`.

use std::convert::Infallible;
use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use http_client::{Route, Trust};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use instant_acme::NewAccount;
use rcgen::{BasicConstraints, CertificateParams, CertificateSigningRequestParams, IsCa, Issuer, KeyPair};
use tokio::net::TcpListener;

use super::*;

/// The fake CA's state for the current order.
#[derive(Default)]
struct OrderState {
    hosts: Vec<String>,
    challenge_ready: bool,
    certificate: Option<String>,
}

struct FakeCa {
    url: String,
    current: Mutex<OrderState>,
}

impl FakeCa {
    async fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let authority = Arc::new(Self { url, current: Mutex::default() });
        let serving = authority.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await as std::io::Result<(_, SocketAddr)> {
                let serving = serving.clone();
                let serve = service_fn(move |request| serving.clone().handle(request));
                tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), serve));
            }
        });
        authority
    }

    async fn handle(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let path = request.uri().path().to_owned();
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
        let part = |name: &str| URL_SAFE_NO_PAD.decode(signed[name].as_str().unwrap_or_default()).unwrap();
        if !body.is_empty() {
            let head: Value = serde_json::from_slice(&part("protected")).unwrap();
            assert_eq!((&head["url"], &head["nonce"]), (&format!("{}{path}", self.url).into(), &"n".into()));
        }
        let payload: Value = serde_json::from_slice(&part("payload")).unwrap_or_default();
        let (status, body) = self.respond(&path, &payload);
        let mut response = Response::builder().status(status).header("replay-nonce", "n");
        if orders(&payload, "later.test") {
            response = response.header("retry-after", "120");
        }
        Ok(response.header("location", format!("{}/order", self.url)).body(Full::from(body)).unwrap())
    }

    fn respond(&self, path: &str, payload: &Value) -> (u16, String) {
        let url = |path: &str| format!("{}/{path}", self.url);
        let mut current = self.current.lock();
        let problem = |kind: &str, detail: &str| json!({ "type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail });
        let lost = current.hosts.iter().any(|host| host.starts_with("lost"));
        let challenge = |host: &String| {
            let mut challenge = json!({ "type": "http-01", "url": url("question"), "token": "t", "status": "pending" });
            if current.challenge_ready && host.starts_with("lost") {
                challenge["error"] = problem("dns", &format!("no address for {host}"));
            }
            let status = match (current.challenge_ready, lost) {
                (false, _) => "pending",
                (true, false) => "valid",
                (true, true) => "invalid",
            };
            json!({ "identifier": { "type": "dns", "value": host }, "status": status, "challenges": [challenge] })
        };
        let order = |current: &OrderState| {
            let status = match (current.challenge_ready, lost, &current.certificate) {
                (false, ..) => "pending",
                (_, true, _) => "invalid",
                (.., None) => "ready",
                (.., Some(_)) => "valid",
            };
            let hosts = (0..current.hosts.len()).map(|at| url(&format!("host/{at}"))).collect::<Vec<_>>();
            json!({ "status": status, "authorizations": hosts, "finalize": url("finalize"), "certificate": url("certificate") })
        };
        let body = match path {
            "/directory" => {
                json!({ "newNonce": url("nonce"), "newAccount": url("account"), "newOrder": url("new"), "revokeCert": url("x") })
            }
            "/account" if payload["termsOfServiceAgreed"] == true => {
                return (201, json!({ "status": "valid" }).to_string());
            }
            "/new" if orders(payload, "busy.test") => return (503, problem("rateLimited", "busy").to_string()),
            "/new" if orders(payload, "down.test") => return (502, "<html>".to_owned()),
            "/new" if orders(payload, "often.test") => {
                return (429, problem("rateLimited", "too many").to_string());
            }
            "/new" => {
                let hosts = payload["identifiers"].as_array().unwrap().iter();
                let hosts = hosts.map(|one| one["value"].as_str().unwrap().to_owned()).collect();
                *current = OrderState { hosts, ..OrderState::default() };
                return (201, order(&current).to_string());
            }
            "/order" => order(&current),
            "/question" => {
                current.challenge_ready = true;
                json!({ "type": "http-01", "url": url("question"), "token": "t", "status": "processing" })
            }
            "/finalize" => {
                current.certificate = Some(sign(payload["csr"].as_str().unwrap()));
                order(&current)
            }
            "/certificate" => return (200, current.certificate.clone().unwrap()),
            "/nonce" => Value::Null,
            host => {
                let at: usize = host.strip_prefix("/host/").unwrap().parse().unwrap();
                challenge(&current.hosts[at])
            }
        };
        (200, body.to_string())
    }
}

fn orders(payload: &Value, host: &str) -> bool {
    payload["identifiers"].as_array().into_iter().flatten().any(|identifier| identifier["value"] == host)
}

fn sign(request: &str) -> String {
    let request = URL_SAFE_NO_PAD.decode(request).unwrap();
    let request = CertificateSigningRequestParams::from_der(&request.into()).unwrap();
    let mut authority = CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    request.signed_by(&Issuer::new(authority, KeyPair::generate().unwrap())).unwrap().pem()
}

#[tokio::test]
async fn order_returns_certificate_or_explains_failure() {
    let authority = FakeCa::start().await;
    let http_client = Box::new(transport::AcmeHttpClient(http_client::Client::new(Trust::System, Route::Direct)));
    let new = NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
    let made = Account::builder_with_http(http_client).create(&new, format!("{}/directory", authority.url), None).await;
    let (account, _) = made.unwrap();
    let order = async |hosts: &[&str]| {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        order::order(&account, &hosts).await.map(|had| (had, hosts))
    };
    let (had, hosts) = order(&["a.test", "b.test"]).await.unwrap();
    let data = json!({ "tls.crt": base64::engine::general_purpose::STANDARD.encode(&had.certificate) });
    let secret = json!({ "metadata": { "annotations": { acme::DIRECTORY: "x" } }, "data": data });
    assert!(matches!(acme::due(&secret, &hosts, "x", "2026-12-01T00:00:00Z".parse().unwrap()), Due::At(_)), "{had:?}");
    assert!(had.key.starts_with("-----BEGIN PRIVATE KEY-----"));
    for (hosts, message, seconds) in [
        (&["a.test", "lost.test"][..], "no address for lost.test (dns): point the host's DNS record at the nodes", 900),
        (&["often.test"], "too many (rateLimited): the CA's rate limit was reached", 3600),
        (&["often.test", "later.test"], "too many (rateLimited)", 120),
        (&["busy.test"], "the CA responded with 503 Service Unavailable: busy", 5),
        (&["busy.test", "later.test"], "the CA responded with 503", 120),
        (&["down.test"], "the CA responded with 502", 5),
    ] {
        let error = order(hosts).await.unwrap_err();
        assert!(error.message.starts_with(message), "{error:?}");
        assert_eq!(error.failure.delay(0, error.retry_after).as_secs(), seconds, "{error:?}");
    }
}
