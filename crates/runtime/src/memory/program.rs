//! What the twin's containers and commands do in place of running. Main type: [`Program`].

use async_trait::async_trait;

use crate::{Exec, ExecControl, ExecSpec, RuntimeError, TerminalSize};

/// What a command does. The default runs until it is asked to end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Program {
    /// Ends by itself, at once, with this code.
    pub exits: Option<i32>,
    /// Is killed by the kernel for memory, at once.
    pub runs_out_of_memory: bool,
    /// Cannot be started, for this reason.
    pub cannot_start: Option<String>,
    /// Takes no notice of being asked to end.
    pub ignores_stop: bool,
    /// Ends with this code when asked to; else the signal ends it.
    pub exits_when_stopped: Option<i32>,
    /// Written to standard output, when run by exec.
    pub prints: String,
    /// Writes its standard input to standard output, when run by exec.
    pub echoes: bool,
}

/// A command that prints, copies its input if it does that, and ends.
pub(super) fn run(program: Program, spec: &ExecSpec) -> Exec {
    /// As much as a pipe holds.
    const STREAM_BYTES: usize = 64 * 1024;
    let (stdout, mut printed) = tokio::io::duplex(STREAM_BYTES);
    let (stdin, mut input) = tokio::io::duplex(STREAM_BYTES);
    let (exited, exit) = tokio::sync::oneshot::channel();
    let has_input = spec.stdin;
    tokio::spawn(async move {
        use tokio::io::AsyncWriteExt;
        // A reader that has gone wants nothing.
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
        exit: Box::pin(
            async move { exit.await.map_err(|_| RuntimeError::Exec { message: "it was abandoned".to_owned() }) },
        ),
    }
}

struct NoTerminal;

#[async_trait]
impl ExecControl for NoTerminal {
    async fn resize(&self, _: TerminalSize) -> Result<(), RuntimeError> {
        Ok(())
    }
}
