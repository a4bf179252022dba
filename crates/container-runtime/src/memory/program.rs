//! The simulated behaviour of the fake runtime's containers and commands.

use async_trait::async_trait;

use crate::{Exec, ExecControl, ExecSpec, RuntimeError, TerminalSize};

/// The behaviour of a command. The default runs until it is stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FakeProgram {
    /// Exits immediately with this code.
    pub exits: Option<i32>,
    /// Is OOM-killed immediately.
    pub runs_out_of_memory: bool,
    /// Fails to start with this message.
    pub cannot_start: Option<String>,
    /// Ignores the stop signal.
    pub ignores_stop: bool,
    /// Exits with this code when stopped. Otherwise the signal terminates it.
    pub exits_when_stopped: Option<i32>,
    /// The output when run with exec.
    pub prints: String,
    /// Copies stdin to stdout when run with exec.
    pub echoes: bool,
}

/// Simulates an exec: prints, optionally echoes its input, and exits.
pub(super) fn run(program: FakeProgram, spec: &ExecSpec) -> Exec {
    /// The capacity of a pipe.
    const STREAM_BYTES: usize = 64 * 1024;

    let (stdout, mut printed) = tokio::io::duplex(STREAM_BYTES);
    let (stdin, mut input) = tokio::io::duplex(STREAM_BYTES);
    let (exited, exit) = tokio::sync::oneshot::channel();

    let has_input = spec.stdin;
    tokio::spawn(async move {
        use tokio::io::AsyncWriteExt;
        // The reader may be gone.
        let _ = printed.write_all(program.prints.as_bytes()).await;
        if program.echoes && has_input {
            let _ = tokio::io::copy(&mut input, &mut printed).await;
        }
        let _ = exited.send(program.exits.unwrap_or(0));
    });

    Exec {
        stdin: spec.stdin.then(|| Box::new(stdin) as _),
        stdout: Box::new(stdout),
        stderr: (!spec.tty).then(|| Box::new(tokio::io::empty()) as _),
        control: Box::new(NoTerminal),
        exit: Box::pin(async move {
            exit.await.map_err(|_| RuntimeError::Exec { message: "the exec task was cancelled".to_owned() })
        }),
    }
}

struct NoTerminal;

#[async_trait]
impl ExecControl for NoTerminal {
    async fn resize(&self, _: TerminalSize) -> Result<(), RuntimeError> {
        Ok(())
    }
}
