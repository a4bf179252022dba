//! Tests orders against a minimal RFC 8555 server. It accepts every challenge, except for hosts whose name starts with
//! `lost`.

use std::convert::Infallible;
use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use instant_acme::NewAccount;
use rcgen::{BasicConstraints, CertificateParams, CertificateSigningRequestParams, IsCa, Issuer, KeyPair};
use runtime::Http;
use tokio::net::TcpListener;

use super::*;

/// The fake CA's state for the current order.
#[derive(Default)]
struct Known {
    hosts: Vec<String>,
    answered: bool,
    certificate: Option<String>,
}

struct Authority {
    url: String,
    known: Mutex<Known>,
}

impl Authority {
    async fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let authority = Arc::new(Self { url, known: Mutex::default() });
        let serving = authority.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await as std::io::Result<(_, SocketAddr)> {
                let serving = serving.clone();
                let serve = service_fn(move |request| serving.clone().answer(request));
                tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), serve));
            }
        });
        authority
    }

    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let path = request.uri().path().to_owned();
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
        let part = |name: &str| URL_SAFE_NO_PAD.decode(signed[name].as_str().unwrap_or_default()).unwrap();
        if !body.is_empty() {
            let head: Value = serde_json::from_slice(&part("protected")).unwrap();
            assert_eq!((&head["url"], &head["nonce"]), (&format!("{}{path}", self.url).into(), &"n".into()));
        }
        let asked: Value = serde_json::from_slice(&part("payload")).unwrap_or_default();
        let (status, body) = self.say(&path, &asked);
        let answer = Response::builder().status(status).header("replay-nonce", "n");
        Ok(answer.header("location", format!("{}/order", self.url)).body(Full::from(body)).unwrap())
    }

    fn say(&self, path: &str, asked: &Value) -> (u16, String) {
        let (url, mut known) = (|path: &str| format!("{}/{path}", self.url), self.known.lock());
        let problem = |kind: &str, detail: &str| json!({ "type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail });
        let lost = known.hosts.iter().any(|host| host.starts_with("lost"));
        let question = |host: &String| {
            let mut question = json!({ "type": "http-01", "url": url("question"), "token": "t", "status": "pending" });
            if known.answered && host.starts_with("lost") {
                question["error"] = problem("dns", &format!("no address for {host}"));
            }
            let status = match (known.answered, lost) {
                (false, _) => "pending",
                (true, false) => "valid",
                (true, true) => "invalid",
            };
            json!({ "identifier": { "type": "dns", "value": host }, "status": status, "challenges": [question] })
        };
        let order = |known: &Known| {
            let status = match (known.answered, lost, &known.certificate) {
                (false, ..) => "pending",
                (_, true, _) => "invalid",
                (.., None) => "ready",
                (.., Some(_)) => "valid",
            };
            let hosts = (0..known.hosts.len()).map(|at| url(&format!("host/{at}"))).collect::<Vec<_>>();
            json!({ "status": status, "authorizations": hosts, "finalize": url("finalize"), "certificate": url("certificate") })
        };
        let said = match path {
            "/directory" => {
                json!({ "newNonce": url("nonce"), "newAccount": url("account"), "newOrder": url("new"), "revokeCert": url("x") })
            }
            "/account" if asked["termsOfServiceAgreed"] == true => {
                return (201, json!({ "status": "valid" }).to_string());
            }
            "/new" if asked["identifiers"][0]["value"] == "often.test" => {
                return (429, problem("rateLimited", "too many").to_string());
            }
            "/new" => {
                let hosts = asked["identifiers"].as_array().unwrap().iter();
                let hosts = hosts.map(|one| one["value"].as_str().unwrap().to_owned()).collect();
                *known = Known { hosts, ..Known::default() };
                return (201, order(&known).to_string());
            }
            "/order" => order(&known),
            "/question" => {
                known.answered = true;
                json!({ "type": "http-01", "url": url("question"), "token": "t", "status": "processing" })
            }
            "/finalize" => {
                known.certificate = Some(sign(asked["csr"].as_str().unwrap()));
                order(&known)
            }
            "/certificate" => return (200, known.certificate.clone().unwrap()),
            "/nonce" => Value::Null,
            host => {
                let at: usize = host.strip_prefix("/host/").unwrap().parse().unwrap();
                question(&known.hosts[at])
            }
        };
        (200, said.to_string())
    }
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
    let authority = Authority::start().await;
    let asking = Box::new(account::Asking(Arc::new(Http::trusting("").unwrap())));
    let new = NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
    let made = Account::builder_with_http(asking).create(&new, format!("{}/directory", authority.url), None).await;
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
    for (hosts, words, pause) in [
        (&["a.test", "lost.test"][..], "no address for lost.test (dns): point the host's DNS record at the nodes", PAUSE),
        (&["often.test"], "too many (rateLimited): the CA's rate limit was reached", PAUSE_LIMITED),
    ] {
        let trouble = order(hosts).await.unwrap_err();
        assert!(trouble.words.starts_with(words) && trouble.pause == pause, "{trouble:?}");
    }
}
