//! Runs probes and lifecycle hooks, either as a command in the container or as a request from the host's network
//! namespace. Error messages match upstream's kubelet and Go's HTTP client.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#types-of-probe>.

use std::time::Duration;

use container_runtime::{ContainerId, ContainerRuntime, ExecSpec, RuntimeError};
use go_compat::duration;
use kubelet_core::probe::{Check, ProbeResult};
use kubelet_core::step::{HookAction, Outcome};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::network::error_chain;

mod grpc;
mod http;
mod write_first;

/// Maximum retained output in bytes, as upstream.
const OUTPUT_MAX: u64 = 10 << 10;

/// How often a probe is tried if it cannot be carried out, as upstream.
const TRIES_MAX: usize = 3;

/// Why a command has no exit code.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// The command did not exit in time.
    #[error("the command timed out")]
    TimedOut,
    /// The runtime could not run the command.
    #[error("{}", error_chain(.0))]
    Runtime(RuntimeError),
}

/// The result of a command that has exited.
#[derive(Debug)]
pub struct ExecOutput {
    /// The exit code.
    pub code: i32,
    /// The start of stdout, followed by that of stderr.
    pub output: String,
}

/// Runs the probes and hooks of one container.
pub struct Prober<'a> {
    /// The runtime of the container.
    pub runtime: &'a dyn ContainerRuntime,
    /// The container ID.
    pub container: ContainerId,
}

impl std::fmt::Debug for Prober<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prober").field("container", &self.container).finish_non_exhaustive()
    }
}

impl Prober<'_> {
    /// Runs a probe. One that cannot be run, as opposed to one that fails, is tried up to `TRIES_MAX` times.
    pub async fn probe(&self, check: &Check, limit: Duration) -> ProbeResult {
        for _ in 1..TRIES_MAX {
            let result = self.probe_once(check, limit).await;
            if !matches!(result, ProbeResult::Error(_)) {
                return result;
            }
        }

        self.probe_once(check, limit).await
    }

    async fn probe_once(&self, check: &Check, limit: Duration) -> ProbeResult {
        match check {
            Check::Exec { command } => match self.exec_within(command, limit).await {
                Ok(ExecOutput { code: 0, .. }) => ProbeResult::Success,
                Ok(ExecOutput { output, .. }) => ProbeResult::Failure(output),
                Err(ExecError::TimedOut) => {
                    let command = command.join(" ");
                    let limit = duration::format(limit);
                    ProbeResult::Failure(format!("command timed out: {command:?} timed out after {limit}"))
                }
                Err(error) => ProbeResult::Error(error.to_string()),
            },
            Check::Http(request) => http::probe(request, limit).await,
            Check::Tcp { host, port } => tcp(host, *port, limit).await,
            Check::Grpc { host, port, service } => grpc::probe(host, *port, service, limit).await,
            Check::Impossible { message } => ProbeResult::Error(message.clone()),
        }
    }

    /// Runs a hook until it completes or `limit` has passed.
    pub async fn hook(&self, action: &HookAction, limit: Option<Duration>) -> Outcome {
        let outcome = timeout(limit.unwrap_or(Duration::MAX), self.run_hook(action)).await;
        outcome.unwrap_or_else(|_| Outcome::Failed { message: "the hook timed out".to_owned() })
    }

    async fn run_hook(&self, action: &HookAction) -> Outcome {
        let failed = |message| Outcome::Failed { message };
        match action {
            HookAction::Sleep(duration) => {
                tokio::time::sleep(*duration).await;
                Outcome::Done
            }
            HookAction::Check(Check::Exec { command }) => match self.exec(command).await {
                Ok(ExecOutput { code: 0, .. }) => Outcome::Done,
                Ok(ExecOutput { code, output }) => {
                    failed(format!("command '{}' exited with {code}: {output}", command.join(" ")))
                }
                Err(error) => failed(error.to_string()),
            },
            HookAction::Check(Check::Http(request)) => http::hook(request).await,
            HookAction::Check(Check::Impossible { message }) => failed(message.clone()),
            HookAction::Check(Check::Tcp { .. } | Check::Grpc { .. }) => failed("invalid hook handler".to_owned()),
        }
    }

    /// Runs a command and returns its exit code and output. Dropping the future kills the command.
    ///
    /// # Errors
    /// Fails if the command could not be run.
    pub async fn exec(&self, command: &[String]) -> Result<ExecOutput, ExecError> {
        self.exec_within(command, Duration::MAX).await
    }

    /// Runs a command in the container, and returns its exit code and output. As in containerd's CRI plugin, `limit`
    /// counts from the command's start, so a slow runtime fails no probe.
    async fn exec_within(&self, command: &[String], limit: Duration) -> Result<ExecOutput, ExecError> {
        let spec = ExecSpec { command: command.to_vec(), ..ExecSpec::default() };
        let exec = self.runtime.exec(&self.container, &spec).await.map_err(ExecError::Runtime)?;

        let stderr = async {
            match exec.stderr {
                Some(stderr) => read(stderr).await,
                None => Vec::new(),
            }
        };
        let streams = futures::future::join(read(exec.stdout), stderr);
        let (exit, streams) = tokio::join!(timeout(limit, exec.exit), timeout(limit, streams));
        let code = exit.map_err(|_| ExecError::TimedOut)?.map_err(ExecError::Runtime)?;

        // A background process can keep the streams open. The exit code still counts.
        let (mut output, errors) = streams.unwrap_or_default();
        output.extend(errors);
        output.truncate(OUTPUT_MAX as usize);
        Ok(ExecOutput { code, output: String::from_utf8_lossy(&output).into_owned() })
    }
}

/// Drains a stream and returns its first `OUTPUT_MAX` bytes.
async fn read(stream: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut output = Vec::new();
    let mut start = stream.take(OUTPUT_MAX);

    // Keep whatever was read before an error.
    let _ = start.read_to_end(&mut output).await;
    let _ = tokio::io::copy(&mut start.into_inner(), &mut tokio::io::sink()).await;
    output
}

/// Formats `host:port`, with brackets around an IPv6 address.
fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Formats a connection error like Go's dialer.
fn dial_error(address: &str, error: &std::io::Error) -> String {
    use std::io::ErrorKind;
    let why = match error.kind() {
        ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
        ErrorKind::ConnectionReset => "connect: connection reset by peer".to_owned(),
        _ => error.to_string(),
    };
    format!("dial tcp {address}: {why}")
}

async fn tcp(host: &str, port: u16, limit: Duration) -> ProbeResult {
    let address = host_port(host, port);
    // The outer error is the timeout, and the inner one is a failure to connect.
    match timeout(limit, TcpStream::connect(&address)).await {
        Ok(Ok(_)) => ProbeResult::Success,
        Ok(Err(error)) => ProbeResult::Failure(dial_error(&address, &error)),
        Err(_) => ProbeResult::Failure(format!("dial tcp {address}: i/o timeout")),
    }
}

#[cfg(test)]
mod tests;
