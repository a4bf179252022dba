//! Tests the client against scripted registries on the loopback interface.

use std::time::Instant;

use futures::TryStreamExt;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

const LAYER: &str = "0123456789";

/// The credentials of [`pull`] in a header.
const BASIC: &str = "Basic dTpzZWNyZXQ=";

struct Server {
    address: String,
    requests: Arc<Mutex<Vec<String>>>,
}

/// `script` gets each request and the number of earlier ones. `SELF` in its response becomes the server's address.
async fn serve(script: impl Fn(&str, usize) -> String + Send + 'static) -> Server {
    serve_with(None, script).await
}

async fn serve_with(tls: Option<TlsAcceptor>, script: impl Fn(&str, usize) -> String + Send + 'static) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let server = Server { address: address.clone(), requests: requests.clone() };

    tokio::spawn(async move {
        loop {
            let mut stream: Box<dyn http_client::Stream> = Box::new(listener.accept().await.unwrap().0);
            if let Some(tls) = &tls {
                let Ok(accepted) = tls.accept(stream).await else { continue };
                stream = Box::new(accepted);
            }

            // The client sends a small request with one write.
            let mut request = Vec::with_capacity(8 << 10);
            stream.read_buf(&mut request).await.unwrap();
            let request = String::from_utf8_lossy(&request).into_owned();

            let response = script(&request, requests.lock().len()).replace("SELF", &address);
            requests.lock().push(request);
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });

    server
}

fn self_signed() -> Option<TlsAcceptor> {
    let identity = rcgen::generate_simple_self_signed(["a.test".into()]).unwrap();
    let key = identity.signing_key.serialize_der().try_into().unwrap();
    let config = rustls::ServerConfig::builder_with_provider(tls_compat::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key);
    Some(Arc::new(config.unwrap()).into())
}

fn response(status: u16, header: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\n{header}\r\n\r\n{body}")
}

fn plain(status: u16, body: &str) -> String {
    response(status, "Connection: close", body)
}

fn redirect(request: &str, base: &str) -> String {
    response(307, &format!("Location: {base}{}", request.split(' ').nth(1).unwrap()), "")
}

fn challenge() -> String {
    response(401, "WWW-Authenticate: Bearer realm=\"http://SELF/token\"", "")
}

fn is_for(request: &str, blob: &str) -> bool {
    request.contains(&sha256(blob.as_bytes()))
}

fn manifest(urls: Option<[&str; 1]>) -> String {
    let blob = |content: &str| json!({ "digest": sha256(content.as_bytes()), "size": content.len(), "urls": urls });
    plain(200, &json!({ "config": blob("{}"), "layers": [blob(LAYER)], "mediaType": null }).to_string())
}

fn public(request: &str) -> String {
    let blob = [LAYER, "{}"].into_iter().find(|blob| is_for(request, blob));
    blob.map_or_else(|| manifest(None), |blob| plain(200, blob))
}

fn with_tokens(request: &str) -> String {
    if request.contains("scope=repository%3Aapp%3Apull") {
        return plain(200, r#"{"token": "good", "access_token": null}"#);
    }

    if request.contains("Bearer good") { public(request) } else { challenge() }
}

async fn pull(server: &Server) -> Result<(), PullError> {
    let reference = image_format::reference::parse(&format!("{}/app:1", server.address)).unwrap();
    let credentials = Credentials { username: "u".into(), password: "secret".into(), identity_token: None };
    let registry = Registry::of(&reference, Identity::Given(&credentials), &RegistrySources::default())?;

    let image = registry.resolve("1").await?;
    let chunks: Vec<_> = registry.layer(&image.manifest.layers[0]).await?.try_collect().await.unwrap();
    assert_eq!(chunks.concat(), LAYER.as_bytes());
    Ok(())
}

fn assert_saw_no_credentials(server: &Server) {
    let requests = server.requests.lock().concat();
    assert!(!requests.is_empty() && !requests.contains(BASIC) && !requests.contains("secret"), "{requests}");
}

#[tokio::test]
async fn redirect_target_gets_an_anonymous_token() {
    let target = serve(|request, _| with_tokens(request)).await;
    let base = format!("//{}", target.address);
    let front = serve(move |request, _| match request.contains(BASIC) {
        true => redirect(request, &base),
        false => response(401, "WWW-Authenticate: Basic", ""),
    });

    pull(&front.await).await.unwrap();
    assert_saw_no_credentials(&target);
}

#[tokio::test]
async fn redirected_token_request_loses_its_credentials() {
    let target = serve(|_, _| plain(401, "")).await;
    let base = format!("//{}", target.address);
    let front = serve(move |request, earlier| if earlier == 0 { challenge() } else { redirect(request, &base) }).await;

    assert!(matches!(pull(&front).await, Err(PullError::Unauthorized { .. })));
    assert_saw_no_credentials(&target);
}

#[tokio::test]
async fn only_verified_content_may_leave_https() {
    let storage = serve(|request, _| public(request)).await;

    for (redirected, is_accepted) in [("/blobs/", true), ("/manifests/", false)] {
        let base = format!("http://{}", storage.address);
        let secure = serve_with(self_signed(), move |request, _| {
            if request.contains(redirected) { redirect(request, &base) } else { public(request) }
        });
        let base = format!("https://{}", secure.await.address);

        assert_eq!(pull(&serve(move |request, _| redirect(request, &base)).await).await.is_ok(), is_accepted);
    }
}

#[tokio::test]
async fn loopback_registry_may_use_tls() {
    pull(&serve_with(self_signed(), |request, _| with_tokens(request)).await).await.unwrap();
}

#[tokio::test]
async fn token_server_may_accept_only_post() {
    let server =
        serve(|request, _| if request.starts_with("GET /token") { plain(405, "") } else { with_tokens(request) });
    pull(&server.await).await.unwrap();
}

#[tokio::test]
async fn any_one_request_may_fail() {
    let mut pulls = Vec::new();
    for failure in [plain(408, ""), plain(429, ""), plain(500, ""), plain(503, ""), String::new()] {
        // The challenge, the token, the manifest, the configuration and the layer.
        for failing in 0..5 {
            let failure = failure.clone();
            let script =
                move |request: &str, earlier| if earlier == failing { failure.clone() } else { with_tokens(request) };
            pulls.push(async { pull(&serve(script).await).await });
        }
    }

    futures::future::try_join_all(pulls).await.unwrap();
}

#[tokio::test]
async fn renews_an_expired_token() {
    pull(&serve(|request, earlier| if earlier == 4 { challenge() } else { with_tokens(request) }).await).await.unwrap();
}

#[tokio::test]
async fn honours_retry_after() {
    let server = serve(|_, earlier| response(429, ["Retry-After: 1", "Retry-After: 3600"][earlier], "")).await;
    let started = Instant::now();

    let error = pull(&server).await.unwrap_err().to_string();
    assert!(error.contains("429 Too Many Requests"), "{error}");
    assert!(started.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn resumes_whether_or_not_the_server_supports_ranges() {
    for rest in [
        plain(200, LAYER),
        plain(206, &LAYER[4..]),
        response(200, "Content-Range: bytes 4-9/10", &LAYER[4..]),
        response(206, "Content-Range: bytes 2-9/10", &LAYER[2..]),
    ] {
        let server = serve(move |request, earlier| match earlier {
            0 => response(200, "Content-Length: 99", "{"),
            _ if request.contains("bytes=4-") => rest.clone(),
            _ if is_for(request, LAYER) => plain(200, &LAYER[..4]),
            _ => public(request),
        });

        pull(&server.await).await.unwrap();
    }
}

#[tokio::test]
async fn fetches_a_foreign_layer_from_its_url() {
    let server = serve(|request, earlier| match earlier {
        0 => manifest(Some(["http://SELF/foreign"])),
        1 => public(request),
        _ if request.contains("/foreign") => plain(200, LAYER),
        _ => plain(404, ""),
    });

    pull(&server.await).await.unwrap();
}

#[tokio::test]
async fn errors_name_the_cause() {
    for (first, later, expected) in [
        (manifest(None), plain(200, "[]"), "changed in transit"),
        (plain(200, r#"{"schemaVersion": 1}"#), String::new(), "schema 2"),
        (plain(200, r#"{"manifests": [{"digest": "latest"}]}"#), String::new(), "not a valid digest"),
        (response(302, "Location: /", ""), response(302, "Location: /", ""), "too many redirects"),
        (response(302, "Location: /x?signature=s", ""), plain(410, ""), "/x\""),
        (challenge(), plain(501, ""), "failed to do request: failed to fetch oauth token"),
    ] {
        let server = serve(move |_, earlier| if earlier == 0 { first.clone() } else { later.clone() }).await;

        let error = pull(&server).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn credentials_and_rewrites_of_a_mirror_do_not_reach_the_registry() {
    let upstream = serve(|request, _| with_tokens(request)).await;
    let mirror = serve_with(self_signed(), |_, _| response(401, "WWW-Authenticate: Basic", "")).await;

    let config = json!({ "auth": { "username": "u", "password": "secret" }, "tls": { "insecure_skip_verify": true } });
    let settings = json!({
        "mirrors": { "*": { "endpoint": [format!("https://{}", mirror.address)], "rewrite": { "^": "cache/" } } },
        "configs": { &mirror.address: config },
    });
    let (sources, _file) = sources_with(&settings);
    let reference = image_format::reference::parse(&format!("{}/app:1", upstream.address)).unwrap();
    Registry::of(&reference, Identity::Anonymous, &sources).unwrap().resolve("1").await.unwrap();
    assert_saw_no_credentials(&mirror);

    Registry::of(&reference, Identity::Node, &sources).unwrap().resolve("1").await.unwrap();
    let requests = mirror.requests.lock().concat();
    assert!(requests.contains(BASIC) && requests.contains("/v2/cache/app/manifests/1?ns="), "{requests}");
    assert_saw_no_credentials(&upstream);
}

/// Returns sources with this `registries.yaml`, and its file.
fn sources_with(settings: &Value) -> (RegistrySources, tempfile::NamedTempFile) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, settings.to_string()).unwrap();

    (RegistrySources { dirs: Vec::new(), files: vec![file.path().to_owned()] }, file)
}

#[tokio::test]
async fn mirror_gets_a_pull_secret_only_after_denying_the_credentials_of_the_node() {
    let pull_secret = Credentials { username: "u".into(), password: "secret".into(), identity_token: None };

    for (status, gets_secret) in [(404, false), (403, true), (401, true)] {
        let upstream = serve(|request, _| with_tokens(request)).await;
        let mirror = serve(move |request, _| match request.contains("Basic ") {
            true => plain(status, ""),
            false => response(401, "WWW-Authenticate: Basic", ""),
        });
        let mirror = mirror.await;

        let (sources, _file) = sources_with(&json!({
            "mirrors": { "*": { "endpoint": [format!("http://{}", mirror.address)] } },
            "configs": { &mirror.address: { "auth": { "username": "node", "password": "other" } } },
        }));
        let reference = image_format::reference::parse(&format!("{}/app:1", upstream.address)).unwrap();
        Registry::of(&reference, Identity::Given(&pull_secret), &sources).unwrap().resolve("1").await.unwrap();

        let requests = mirror.requests.lock().concat();
        let node_credentials = http_client::basic_auth("node", "other");
        assert!(requests.contains(node_credentials.to_str().unwrap()), "{requests}");
        assert_eq!(requests.contains(BASIC), gets_secret, "{status}: {requests}");
    }
}

#[tokio::test]
async fn errors_include_that_of_a_registry_that_is_its_own_mirror() {
    let registry = serve(|request, _| plain(if request.contains("/cache/") { 403 } else { 410 }, "")).await;
    let endpoint = format!("http://{}/v2/cache", registry.address);
    let (sources, _file) = sources_with(&json!({ "mirrors": { &registry.address: { "endpoint": [endpoint] } } }));

    let reference = image_format::reference::parse(&format!("{}/app:1", registry.address)).unwrap();
    let error = Registry::of(&reference, Identity::Node, &sources).unwrap().resolve("1").await.unwrap_err().to_string();
    assert!(error.contains("410 Gone") && error.contains("403 Forbidden"), "{error}");
}

#[tokio::test]
async fn errors_name_the_mirror_that_failed() {
    // The mirror's response, the registry's status, and the expected parts of the error.
    for (from_mirror, status, expected) in [
        (plain(403, ""), 404, [": not found; ", "mirror MIRROR failed: unexpected status: 403"]),
        (plain(404, ""), 403, ["pull access denied", "mirror MIRROR failed: unexpected status: 404"]),
        (response(401, "WWW-Authenticate: Basic", ""), 410, ["410 Gone", "mirror MIRROR failed: authorization failed"]),
        (plain(200, "<html>"), 404, ["not an OCI", "the response came from mirror MIRROR"]),
    ] {
        let upstream = serve(move |_, _| plain(status, "")).await;
        let mirror = format!("http://{}", serve(move |_, _| from_mirror.clone()).await.address);

        let (sources, _file) = sources_with(&json!({ "mirrors": { "*": { "endpoint": [mirror] } } }));
        let reference = image_format::reference::parse(&format!("{}/app:1", upstream.address)).unwrap();

        let registry = Registry::of(&reference, Identity::Anonymous, &sources).unwrap();
        let error = registry.resolve("1").await.unwrap_err().to_string();
        assert!(expected.iter().all(|part| error.contains(&part.replace("MIRROR", &mirror))), "{error}");
    }
}
