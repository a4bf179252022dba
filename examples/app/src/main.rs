//! A small HTTP server that reports its pod, node and version, and drains on SIGTERM.
//!
//! It demonstrates graceful termination: the pod fails its readiness probe, keeps serving until its endpoints are
//! withdrawn, lets requests in flight finish, and exits with 0. It supports HTTP/1.1 with one response per connection,
//! without TLS or request bodies.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-termination>.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{env, thread};

use nix::sys::signal::{SigSet, Signal};

/// Maximum size of a request's headers, in bytes.
const HEAD_LIMIT: u64 = 16 << 10;

/// The timeout for reading a request and for writing its response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum concurrent requests. Further connections wait in the kernel's accept queue.
const MAX_CONCURRENT: usize = 256;

/// How long requests in flight may take after the drain period.
const FINISH_LIMIT: Duration = Duration::from_secs(10);

/// The default for `DRAIN_SECONDS`, the time between SIGTERM and shutdown. Endpoints are withdrawn by then.
const DRAIN_SECONDS: u64 = 3;

/// State shared by all requests.
struct App {
    /// The pod's name, from its hostname.
    pod: String,
    /// The node's name, from the downward API.
    node: String,
    /// The deployed version, which distinguishes rollouts.
    version: String,
    draining: AtomicBool,
    in_flight: AtomicUsize,
}

fn main() -> ExitCode {
    // Block the signals before starting any thread, so that only `wait_for_shutdown` receives them.
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT]);
    if let Err(error) = signals.thread_block() {
        return fail(&format!("cannot block signals: {error}"));
    }
    let port = variable("PORT", "8080");
    let Ok(port) = port.parse() else { return fail(&format!("PORT {port:?} is not a valid port: use 1 to 65535")) };
    let listener = match TcpListener::bind(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))) {
        Ok(listener) => listener,
        Err(error) => return fail(&format!("cannot listen on port {port}: {error}")),
    };
    let app = Arc::new(App {
        pod: variable("HOSTNAME", "?"),
        node: variable("NODE_NAME", "?"),
        version: variable("VERSION", "1"),
        draining: AtomicBool::new(false),
        in_flight: AtomicUsize::new(0),
    });
    println!("hello version {} listens on port {port} in {} on {}", app.version, app.pod, app.node);
    let serving = app.clone();
    thread::spawn(move || serve(&serving, &listener));
    wait_for_shutdown(&app, &signals)
}

fn variable(name: &str, otherwise: &str) -> String {
    env::var(name).ok().filter(|value| !value.is_empty()).unwrap_or_else(|| otherwise.to_owned())
}

fn fail(message: &str) -> ExitCode {
    eprintln!("error: {message}");
    ExitCode::FAILURE
}

/// Waits for a termination signal, then drains.
fn wait_for_shutdown(app: &App, signals: &SigSet) -> ExitCode {
    let signal = signals.wait();
    app.draining.store(true, Ordering::SeqCst);
    let seconds = variable("DRAIN_SECONDS", "").parse().unwrap_or(DRAIN_SECONDS);
    println!("{signal:?}: draining for {seconds} s");
    thread::sleep(Duration::from_secs(seconds));
    let deadline = Instant::now() + FINISH_LIMIT;
    while app.in_flight.load(Ordering::SeqCst) > 0 && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(10));
    }
    println!("drained");
    ExitCode::SUCCESS
}

fn serve(app: &Arc<App>, listener: &TcpListener) {
    for client in listener.incoming().flatten() {
        while app.in_flight.load(Ordering::SeqCst) >= MAX_CONCURRENT {
            thread::sleep(Duration::from_millis(1));
        }
        app.in_flight.fetch_add(1, Ordering::SeqCst);
        let serving = app.clone();
        thread::spawn(move || {
            // A disconnected client does not affect the others.
            let _ = serving.handle(client);
            serving.in_flight.fetch_sub(1, Ordering::SeqCst);
        });
    }
}

impl App {
    fn handle(&self, mut client: TcpStream) -> std::io::Result<()> {
        client.set_read_timeout(Some(CLIENT_TIMEOUT))?;
        client.set_write_timeout(Some(CLIENT_TIMEOUT))?;
        let path = path(&client)?;
        let (status, body) = self.page(&path);
        write!(
            client,
            "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
            body.len()
        )
    }

    fn page(&self, path: &str) -> (&'static str, String) {
        match path {
            "/" => ("200 OK", format!("hello from {} on {}, version {}\n", self.pod, self.node, self.version)),
            "/healthz" => ("200 OK", "ok\n".into()),
            "/readyz" if self.draining.load(Ordering::SeqCst) => ("503 Service Unavailable", "draining\n".into()),
            "/readyz" => ("200 OK", "ok\n".into()),
            _ => ("404 Not Found", "no such page: /, /healthz, /readyz\n".into()),
        }
    }
}

/// Returns the request path. It reads all headers, so that closing the socket does not reset the connection.
fn path(client: &TcpStream) -> std::io::Result<String> {
    let mut lines = BufReader::new(client.take(HEAD_LIMIT)).lines();
    let first = lines.next().transpose()?.unwrap_or_default();
    for line in lines {
        if line?.is_empty() {
            break;
        }
    }
    let path = first.split(' ').nth(1).unwrap_or_default();
    Ok(path.split('?').next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draining_server_is_unready_but_still_serves() {
        let app = App {
            pod: "p".into(),
            node: "n".into(),
            version: "2".into(),
            draining: AtomicBool::new(false),
            in_flight: AtomicUsize::new(0),
        };
        let status = |path| app.page(path).0;
        assert_eq!(app.page("/").1, "hello from p on n, version 2\n");
        assert_eq!((status("/readyz"), status("/no")), ("200 OK", "404 Not Found"));
        app.draining.store(true, Ordering::SeqCst);
        assert_eq!(
            (status("/readyz"), status("/healthz"), status("/")),
            ("503 Service Unavailable", "200 OK", "200 OK")
        );
    }
}
