//! HTTP clients: wrk and h2load for load, and single requests for checks.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::ops::AddAssign;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::output_of;

/// The application's host name.
pub(super) const HOST: &str = "app.test";

/// The timeout of a single request, for a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// The outcomes of a client's requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) succeeded: u64,
    pub(super) failed: u64,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.succeeded += other.succeeded;
        self.failed += other.failed;
    }
}

/// Requests 1 KiB over HTTP/1.1, as often as possible.
pub(super) fn wrk(server: SocketAddr, connections: u32, seconds: u32) -> Result<Counts> {
    let options = format!("-t1 -c{connections} -d{seconds}s --timeout {}s http://{server}/small", TIMEOUT.as_secs());
    let output = output_of(Command::new("wrk").args(["-H", &format!("Host: {HOST}")]).args(options.split(' ')))?;
    parse_wrk(&output).with_context(|| format!("unexpected output of wrk: {output}"))
}

/// Requests a path over HTTP/2 with TLS.
pub(super) fn h2load(server: SocketAddr, path: &str, options: &str) -> Result<Counts> {
    let options = format!("{options} -N{} --connect-to {server} https://{HOST}{path}", TIMEOUT.as_secs());
    let output = output_of(Command::new("h2load").args(options.split(' ')))?;
    parse_h2load(&output).with_context(|| format!("unexpected output of h2load: {output}"))
}

fn parse_wrk(output: &str) -> Option<Counts> {
    let responses = *numbers(output, "requests in").first()?;
    let rejected: u64 = numbers(output, "Non-2xx").iter().sum();
    let broken: u64 = numbers(output, "Socket errors").iter().sum();
    Some(Counts { succeeded: responses.checked_sub(rejected)?, failed: rejected + broken })
}

fn parse_h2load(output: &str) -> Option<Counts> {
    let [_total, _started, _done, succeeded, failed, ..] = numbers(output, "requests:")[..] else { return None };

    // h2load counts a redirect as a success.
    let redirected = *numbers(output, "status codes:").get(1)?;
    Some(Counts { succeeded: succeeded.saturating_sub(redirected), failed: failed + redirected })
}

/// Returns the integers in the first line that contains `label`.
pub(super) fn numbers(output: &str, label: &str) -> Vec<u64> {
    let line = output.lines().find(|line| line.contains(label)).unwrap_or_default();
    line.split([' ', ',']).flat_map(str::parse).collect()
}

pub(super) fn connect(server: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Fails unless the proxy serves the application under this host name.
pub(super) fn check_route(server: SocketAddr, host: &str) -> Result<()> {
    let mut stream = connect(server)?;
    stream.write_all(format!("GET /small HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes())?;

    let response = std::io::read_to_string(stream)?;
    ensure!(response.starts_with("HTTP/1.1 2"), "unexpected response: {response}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrk_errors_count_as_failures() {
        let clean = "  100 requests in 1.00s, 1.2MB read\n";
        let errors = "  Socket errors: connect 0, read 2, write 1, timeout 0\n  Non-2xx or 3xx responses: 7\n";

        assert_eq!(parse_wrk(clean), Some(Counts { succeeded: 100, failed: 0 }));
        assert_eq!(parse_wrk(&format!("{clean}{errors}")), Some(Counts { succeeded: 93, failed: 10 }));
        assert_eq!(parse_wrk("unable to connect"), None);
    }

    #[test]
    fn h2load_redirects_count_as_failures() {
        let output = "requests: 50 total, 58 started, 50 done, 48 succeeded, 2 failed, 0 errored, 0 timeout\n\
                      status codes: 45 2xx, 3 3xx, 0 4xx, 2 5xx\n";

        assert_eq!(parse_h2load(output), Some(Counts { succeeded: 45, failed: 5 }));
        assert_eq!(parse_h2load(""), None);
    }
}
