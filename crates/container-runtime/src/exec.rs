//! The streams and exit status of a command that runs in a container.

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::RuntimeError;

/// A running command. Dropping `exit` before it completes kills the command, unless it
/// [outlives its caller](crate::ExecSpec::outlives_caller).
pub struct Exec {
    /// Standard input, if requested. Shutting it down or dropping it sends EOF, except to a terminal.
    pub stdin: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// Standard output, or all output with a terminal.
    pub stdout: Box<dyn AsyncRead + Send + Unpin>,
    /// Standard error. `None` with a terminal.
    pub stderr: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// Resizes the terminal.
    pub control: Box<dyn ExecControl>,
    /// Resolves to the exit code.
    pub exit: BoxFuture<'static, Result<i32, RuntimeError>>,
}

impl std::fmt::Debug for Exec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Exec").finish_non_exhaustive()
    }
}

/// Controls a running command.
#[async_trait::async_trait]
pub trait ExecControl: Send + Sync {
    /// Resizes the terminal. Does nothing if there is no terminal or the command has exited.
    ///
    /// # Errors
    /// Fails if the runtime does not respond.
    async fn resize(&self, size: TerminalSize) -> Result<(), RuntimeError>;
}

/// A terminal size in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TerminalSize {
    /// The number of columns.
    pub width: u16,
    /// The number of rows.
    pub height: u16,
}
