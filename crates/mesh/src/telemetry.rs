//! Logging. Logs go to standard error, so that standard output carries only a command's result.

mod queue;

use std::io::IsTerminal;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub(crate) use cli_common::text::chain;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use self::queue::LogQueue;
use crate::legacy::log_filter;

/// The default filter: `info` for Mesh's crates and `warn` for libraries. `actors` also selects the crates of the
/// supporting features, through [`log_filter::translate`].
const DEFAULT: &str = "warn,mesh=info,actors=info,supervisor=info,kubelet=info,api_client=info,apiserver=info,\
                       consensus=info,net=info,store=info,wal=info,openraft=error,rustic_core=off";

/// The default filter on a terminal, where only problems should interrupt a command's output.
const AT_TERMINAL: &str = "warn,openraft=error,rustic_core=off";

/// How long the last lines may delay the exit of a process.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// Makes logging non-blocking, for a long-running process. Call it before [`install`], and [`flush`] before the exit.
pub(crate) fn start_queue() {
    if let Ok(queue) = LogQueue::start(std::io::stderr()) {
        QUEUE.get_or_init(|| queue);
    }
}

/// Waits briefly until the queued lines are written.
pub(crate) fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.drain(FLUSH_TIMEOUT);
    }
}

fn writer() -> BoxMakeWriter {
    QUEUE.get().cloned().map_or_else(|| BoxMakeWriter::new(std::io::stderr), BoxMakeWriter::new)
}

/// Installs a non-blocking subscriber without a filter, for a helper process that must stay small.
pub(crate) fn install_for_helper() {
    start_queue();
    tracing_subscriber::fmt().with_ansi(false).with_writer(writer()).init();
}

/// Installs the log subscriber. An invalid filter prints a warning and falls back to the default. `is_quiet` logs
/// only problems by default, as on a terminal.
pub(crate) fn install(filter: &str, is_quiet: bool) {
    let colours = std::io::stderr().is_terminal();
    let chosen = match filter {
        "" if colours || is_quiet => AT_TERMINAL,
        "" => DEFAULT,
        filter => filter,
    };

    let parsed = EnvFilter::try_new(log_filter::translate(chosen));
    if let Err(error) = &parsed {
        eprintln!("warning: invalid --log filter {filter:?} ({error}); using {DEFAULT:?}");
    }

    let filter = parsed.unwrap_or_else(|_| EnvFilter::new(log_filter::translate(DEFAULT)));
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(colours).with_writer(writer()).init();
}
