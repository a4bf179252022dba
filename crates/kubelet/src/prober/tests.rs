//! Tests of probes and hooks against loopback servers and an in-memory runtime.

use container_runtime::{ContainerSpec, FakeProgram, ImageConfig, MemoryRuntime, PodRef, SandboxSpec};
use kubelet_core::probe::HttpCheck;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::*;

const LIMIT: Duration = Duration::from_secs(20);

const OK: &str = "HTTP/1.1 204 No Content\r\n\r\n";

/// Starts a server that sends `response` on every connection.
async fn server(response: &str) -> u16 {
    scripted_server(&[response]).await.0
}

/// Starts a server that sends the responses in turn. Returns its port and the requests that it receives.
async fn scripted_server(responses: &[&str]) -> (u16, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let responses: Vec<String> = responses.iter().map(|text| text.replace("PORT", &port.to_string())).collect();
    let (sender, requests) = mpsc::channel(responses.len());

    tokio::spawn(async move {
        for response in responses.iter().cycle() {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut buffer = [0; 4096];
            let length = stream.read(&mut buffer).await.unwrap();
            let _ = sender.try_send(String::from_utf8_lossy(&buffer[..length]).into_owned());
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    (port, requests)
}

fn request(port: u16) -> HttpCheck {
    HttpCheck { tls: false, host: "127.0.0.1".into(), port, path: "/x".into(), headers: Vec::new() }
}

fn get(port: u16) -> Check {
    Check::Http(request(port))
}

#[tokio::test]
async fn http_probe_result_follows_status_code() {
    let runtime = MemoryRuntime::default();
    let prober = Prober { runtime: &runtime, container: ContainerId::default() };
    let check = async |response: &'static str, expect: ProbeResult| {
        let port = server(response).await;
        assert_eq!(prober.probe(&get(port), LIMIT).await, expect, "{response}");
    };
    check("HTTP/1.1 204 No Content\r\n\r\n", ProbeResult::Success).await;
    check(
        "HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n",
        ProbeResult::Failure("HTTP probe failed with statuscode: 500".into()),
    )
    .await;
    check(
        "HTTP/1.1 302 Found\r\nLocation: http://elsewhere/\r\nContent-Length: 5\r\n\r\nFound",
        ProbeResult::Warning("Probe terminated redirects, Response body: Found".into()),
    )
    .await;
}

#[tokio::test]
async fn long_http_body_is_truncated_and_incomplete_one_is_an_error() {
    let head = "HTTP/1.1 300 Choose\r\nContent-Length: 20000\r\n\r\n";
    let long = server(&format!("{head}{}", "x".repeat(20_000))).await;
    let expect = format!("Probe terminated redirects, Response body: {}", "x".repeat(10 << 10));
    assert_eq!(http::probe(&request(long), LIMIT).await, ProbeResult::Warning(expect));

    let incomplete = server(head).await;
    assert!(matches!(http::probe(&request(incomplete), LIMIT).await, ProbeResult::Error(_)));
}

#[tokio::test]
async fn careless_paths_become_valid_requests() {
    let (port, mut requests) = scripted_server(&[OK]).await;
    for (path, expect) in [
        ("", "/"),
        ("ok", "/ok"),
        ("/100%", "/100%25"),
        ("?a=b", "/?a=b"),
        ("/a b#c", "/a%20b"),
        ("/a%2Fb", "/a%2Fb"),
        ("http://localhost/ok", "/ok"),
    ] {
        let check = HttpCheck { path: path.into(), ..request(port) };
        assert_eq!(http::probe(&check, LIMIT).await, ProbeResult::Success, "{path}");

        let expect = format!("GET {expect} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n");
        assert_eq!(requests.recv().await.unwrap(), expect);
    }
}

#[tokio::test]
async fn redirects_on_the_same_host_are_followed() {
    for (location, path, host) in
        [("login", "/login", "app"), ("./a/../b?c", "/b?c", "app"), ("http://127.0.0.1:PORT/y", "/y", "127.0.0.1:")]
    {
        let redirect = format!("HTTP/1.1 302 Found\r\nLocation: {location}\r\n\r\n");
        let (port, mut requests) = scripted_server(&[&redirect, OK]).await;
        let check = HttpCheck { headers: vec![("host".into(), "app".into())], ..request(port) };
        assert_eq!(http::probe(&check, LIMIT).await, ProbeResult::Success, "{location}");

        requests.recv().await.unwrap();
        let second = requests.recv().await.unwrap();
        assert!(second.starts_with(&format!("GET {path} HTTP/1.1\r\nHost: {host}")), "{second}");
    }

    let endless = server("HTTP/1.1 302 Found\r\nLocation: /x\r\n\r\n").await;
    assert!(matches!(http::probe(&request(endless), LIMIT).await, ProbeResult::Failure(_)));
}

#[tokio::test]
async fn http_hook_accepts_any_status() {
    let port = server("HTTP/1.1 500 Oops\r\n\r\n").await;
    assert_eq!(http::hook(&request(port)).await, Outcome::Done);
}

#[tokio::test]
async fn only_hooks_fall_back_to_http_and_without_credentials() {
    let (port, mut requests) = scripted_server(&["HTTP/1.1 400 Bad Request\r\n\r\n", OK]).await;
    let check = HttpCheck { tls: true, headers: vec![("authorization".into(), "secret".into())], ..request(port) };
    assert_eq!(http::hook(&check).await, Outcome::HttpFallback);

    requests.recv().await.unwrap();
    assert!(!requests.recv().await.unwrap().contains("secret"));
    assert!(matches!(http::probe(&check, LIMIT).await, ProbeResult::Failure(_)));
}

#[tokio::test]
async fn refused_connection_error_matches_upstream() {
    let runtime = MemoryRuntime::default();
    let prober = Prober { runtime: &runtime, container: ContainerId::default() };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    drop(listener);
    let refused = format!("dial tcp 127.0.0.1:{port}: connect: connection refused");
    let tcp = Check::Tcp { host: "127.0.0.1".into(), port };
    assert_eq!(prober.probe(&tcp, LIMIT).await, ProbeResult::Failure(refused.clone()));
    let expect = format!("Get \"http://127.0.0.1:{port}/x\": {refused}");
    assert_eq!(prober.probe(&get(port), LIMIT).await, ProbeResult::Failure(expect));
}

#[tokio::test]
async fn exec_result_follows_exit_code() {
    let runtime = MemoryRuntime::default();
    runtime.add_image("busybox", ImageConfig { command: vec!["sh".into()], ..ImageConfig::default() });
    let pod = PodRef { uid: "u".into(), ..PodRef::default() };
    let sandbox = runtime.run_sandbox(&SandboxSpec { pod, ..SandboxSpec::default() }).await.unwrap();
    let spec = ContainerSpec { sandbox, name: "c".into(), image: "busybox".into(), ..ContainerSpec::default() };
    let container = runtime.create(&spec).await.unwrap();
    runtime.start(&container).await.unwrap();
    runtime.set_program(&["good"], FakeProgram::default());
    runtime
        .set_program(&["bad"], FakeProgram { exits: Some(1), prints: "no such file".into(), ..FakeProgram::default() });
    let prober = Prober { runtime: &runtime, container };
    let exec = |command: &str| Check::Exec { command: vec![command.into()] };
    assert_eq!(prober.probe(&exec("good"), LIMIT).await, ProbeResult::Success);
    assert_eq!(prober.probe(&exec("bad"), LIMIT).await, ProbeResult::Failure("no such file".into()));

    let message = "command 'bad' exited with 1: no such file".to_owned();
    assert_eq!(prober.hook(&HookAction::Check(exec("bad")), None).await, Outcome::Failed { message });

    runtime.set_program(&["absent"], FakeProgram { cannot_start: Some("not found".into()), ..FakeProgram::default() });
    assert!(matches!(prober.probe(&exec("absent"), LIMIT).await, ProbeResult::Error(_)));
}
