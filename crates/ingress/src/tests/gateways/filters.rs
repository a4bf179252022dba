//! Tests retries and CORS.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

/// Starts a backend that echoes the body with each of these statuses in turn. For status 0 it never responds.
async fn scripted(statuses: &'static [u16]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let calls = Arc::new(AtomicUsize::new(0));
    let address = listener.local_addr().unwrap();
    let serve = service_fn(move |request: Request<Incoming>| {
        let status = statuses[calls.fetch_add(1, Ordering::Relaxed)];
        async move {
            let body = request.into_body().collect().await.unwrap().to_bytes();
            if status == 0 {
                std::future::pending::<()>().await;
            }
            Response::builder().status(status).header("access-control-allow-origin", "*").body(text(body))
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let builder = hyper::server::conn::http1::Builder::new();
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), serve.clone()));
        }
    });
    address
}

/// Starts a proxy with one rule for a scripted backend, and returns it with its port.
async fn proxy_with_rule(mut rule: Value, statuses: &'static [u16]) -> (Proxy, u16) {
    let web = scripted(statuses).await;
    let port = free().await;
    rule["backendRefs"] = json!([{ "name": "web", "port": 80 }]);
    let listeners = json!([{ "name": "a", "port": port, "protocol": "HTTP" }]);
    (serve(listeners, "HTTPRoute", json!({ "rules": [rule] }), &[("web", &[web])]).await, port)
}

#[tokio::test]
async fn retries_according_to_policy() {
    let retry = json!({ "codes": [500, 503], "attempts": 2, "backoff": "1ms" });
    let rule = json!({ "retry": retry, "timeouts": { "backendRequest": "1s" } });
    let cases: [(&str, usize, &'static [u16], u16); 6] = [
        ("POST", 5, &[500, 503, 200], 200),
        ("GET", 0, &[500, 500, 503, 200], 503),
        ("GET", 0, &[502, 200], 502),
        ("POST", 100_000, &[500, 200], 500),
        ("GET", 0, &[0, 200], 200),
        ("POST", 5, &[0, 200], 504),
    ];
    for (method, length, statuses, expect) in cases {
        let (_proxy, port) = proxy_with_rule(rule.clone(), statuses).await;
        let body = "x".repeat(length);
        let request = Request::builder().method(method).header("host", "a.test");
        let (status, _, echoed) = send_request(port, request.body(Full::from(body.clone())).unwrap()).await;
        assert_eq!((status.as_u16(), echoed == body), (expect, expect != 504), "{method} {statuses:?}");
    }
}

#[tokio::test]
async fn cors_filter_overrides_backend_headers() {
    let cors = json!({ "allowOrigins": ["https://*.b.test"], "allowMethods": ["*"], "allowCredentials": true });
    let (_proxy, port) = proxy_with_rule(json!({ "filters": [{ "type": "CORS", "cors": cors }] }), &[200, 200]).await;
    let known = "https://x.b.test";
    let may = "allow-credentials=true allow-origin=https://x.b.test";
    let before = "allow-credentials=true allow-methods=PUT allow-origin=https://x.b.test max-age=5";
    for (method, origin, status, expect) in [
        ("OPTIONS", known, 204, before),
        ("OPTIONS", "https://c.test", 204, ""),
        ("GET", known, 200, may),
        ("GET", "https://c.test", 200, ""),
    ] {
        let request = Request::builder().method(method).header("host", "a.test").header("origin", origin);
        let request = request.header("access-control-request-method", "PUT").body(Full::default()).unwrap();
        let (actual_status, headers, _) = send_request(port, request).await;
        let rendered = headers.iter().filter_map(|(name, value)| {
            Some(format!("{}={}", name.as_str().strip_prefix("access-control-")?, value.to_str().ok()?))
        });
        let rendered = Vec::from_iter(rendered.collect::<BTreeSet<_>>()).join(" ");
        assert_eq!((actual_status.as_u16(), rendered.as_str()), (status, expect), "{method} {origin}");
        assert_eq!(headers["vary"], "origin");
    }
}
