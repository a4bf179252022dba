//! What a rule has the proxy do beyond passing a request on.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

/// A backend that answers with these statuses, one after the other, and with the body it got; to 0 it says nothing.
async fn scripted(statuses: &'static [u16]) -> SocketAddr {
    let (listener, asked) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicUsize::new(0)));
    let address = listener.local_addr().unwrap();
    let serve = service_fn(move |request: Request<Incoming>| {
        let status = statuses[asked.fetch_add(1, Ordering::Relaxed)];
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

/// A proxy with one rule that leads to such a backend, and its port.
async fn ruled(mut rule: Value, statuses: &'static [u16]) -> (Proxy, u16) {
    let (web, port) = (scripted(statuses).await, free().await);
    rule["backendRefs"] = json!([{ "name": "web", "port": 80 }]);
    let listeners = json!([{ "name": "a", "port": port, "protocol": "HTTP" }]);
    (serve(listeners, "HTTPRoute", json!({ "rules": [rule] }), &[("web", &[web])]).await, port)
}

#[tokio::test]
async fn a_request_is_asked_again_as_its_rule_says() {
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
        let ((_proxy, port), body) = (ruled(rule.clone(), statuses).await, "x".repeat(length));
        let request = Request::builder().method(method).header("host", "a.test");
        let (status, _, echoed) = ask(port, request.body(Full::from(body.clone())).unwrap()).await;
        assert_eq!((status.as_u16(), echoed == body), (expect, expect != 504), "{method} {statuses:?}");
    }
}
