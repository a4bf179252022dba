//! Tests how request bodies reach a backend.

use futures::StreamExt;

use super::*;

const NGINX: &str = "kubernetes.io/ingress.class=nginx";
const TRAEFIK: &str = "kubernetes.io/ingress.class=traefik";

/// Sends the whole request before it reads the response, as Python's clients do.
async fn upload(site: &Site, method_and_path: &str, framed_body: &str) -> String {
    let request = format!("{method_and_path} HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n{framed_body}");
    let mut stream = site.connect().await;
    stream.write_all(request.as_bytes()).await.unwrap();

    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

fn chunked(content: &str) -> String {
    format!("transfer-encoding: chunked\r\n\r\n{:x}\r\n{content}\r\n0\r\n\r\n", content.len())
}

fn with_length(content: &str) -> String {
    format!("content-length: {}\r\n\r\n{content}", content.len())
}

fn large_content() -> String {
    (0..100_000).map(|number| number.to_string()).collect()
}

#[tokio::test]
async fn a_chunked_body_gets_a_length_where_the_controller_buffers() {
    let site = Site { objects: json!({ "buffer": { "spec": { "buffering": {} } } }), ..Site::new().await };
    let content = large_content();

    for (annotations, is_buffered) in [
        (NGINX, true),
        (&format!("{NGINX}|proxy-request-buffering=off"), false),
        (&format!("{NGINX}|backend-protocol=GRPC"), false),
        (TRAEFIK, false),
        (&format!("{TRAEFIK}|{MIDDLEWARES}=d-buffer@kubernetescrd"), true),
        ("", false),
        ("proxy-request-buffering=on", true),
    ] {
        site.serve(&[("web", "/", annotations)]).await;

        let echoed_head = upload(&site, "PUT /", &chunked("abc")).await;
        assert_eq!(echoed_head.contains("content-length: 3\n"), is_buffered, "{annotations}: {echoed_head}");
        for request in ["PUT /sink", "GET /sink"] {
            assert!(upload(&site, request, &chunked(&content)).await.ends_with(&content), "{annotations}: {request}");
        }
    }
}

#[tokio::test]
async fn without_a_disk_only_a_large_body_of_unknown_length_fails() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site { proxy: Proxy::new(None, directory.path().join("absent")), ..Site::new().await };
    site.proxy.set_endpoints(endpoint_map(&[("web", &site.web)]), &[]);
    site.serve(&[("web", "/", NGINX)]).await;

    let content = large_content();
    assert!(upload(&site, "PUT /sink", &chunked("abc")).await.ends_with("abc"));
    assert!(upload(&site, "PUT /sink", &with_length(&content)).await.ends_with(&content));
    assert_parts(&upload(&site, "PUT /sink", &chunked(&content)).await, "1.1 507");
}

#[tokio::test]
async fn a_client_that_is_still_sending_gets_the_rejection() {
    let site = Site::new().await;
    site.serve(&[("web", "/", &format!("{NGINX}|proxy-body-size=100k"))]).await;

    let content = "a".repeat(16 << 20);
    for body in [chunked(&content), with_length(&content)] {
        assert_parts(&upload(&site, "PUT /", &body).await, "1.1 413");
    }
}

#[tokio::test]
async fn a_rejected_http2_upload_is_not_cancelled() {
    let site = Site::new().await;
    site.serve(&[("web", "/", &format!("{NGINX}|proxy-body-size=100k"))]).await;

    // The client polls for the end of this body only if the proxy has accepted far more than its window.
    let (finished, is_finished) = tokio::sync::oneshot::channel();
    let parts = futures::stream::repeat_with(|| Ok(Frame::data(Bytes::from_static(&[0; 16 << 10])))).take(1024);
    let end = futures::stream::once(async move {
        finished.send(()).unwrap();
        Ok(Frame::data(Bytes::new()))
    });
    let request = Request::put("http://a.test/").body(StreamBody::new(parts.chain(end)).boxed_unsync()).unwrap();

    let mut sender = streams::connect_http2(site.port).await;
    let response = sender.send_request(request).await.unwrap();
    assert_eq!(response.status(), 413);
    is_finished.await.expect("the stream was reset");
}
