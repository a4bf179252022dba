//! Tests of probes and hooks against loopback servers and an in-memory runtime.

use container_runtime::{ContainerSpec, FakeProgram, ImageConfig, MemoryRuntime, PodRef, SandboxSpec};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use super::*;

const LIMIT: Duration = Duration::from_secs(20);

/// Starts a server that sends `response` on every connection.
async fn server(response: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut buffer = [0; 4096];
            let _ = stream.read(&mut buffer).await;
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    port
}

fn get(port: u16) -> Check {
    Check::Http { tls: false, host: "127.0.0.1".into(), port, path: "/x".into(), headers: Vec::new() }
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
async fn long_http_body_is_truncated() {
    let runtime = MemoryRuntime::default();
    let prober = Prober { runtime: &runtime, container: ContainerId::default() };
    let response = format!("HTTP/1.1 500 Oops\r\nContent-Length: 20000\r\n\r\n{}", "x".repeat(20_000));
    let error = prober.hook(&get(server(response.leak()).await)).await.unwrap_err();
    assert_eq!(error, format!("HTTP hook failed: {}", "x".repeat(10 << 10)));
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
    assert_eq!(prober.hook(&exec("bad")).await.unwrap_err(), "command 'bad' exited with 1: no such file");
}

#[test]
fn formats_durations_like_go() {
    let check = |ms: u64, expect: &str| assert_eq!(format_duration(Duration::from_millis(ms)), expect);
    check(500, "500ms");
    check(1_000, "1s");
    check(1_500, "1.5s");
    check(90_000, "1m30s");
}
