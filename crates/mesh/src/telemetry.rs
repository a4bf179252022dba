//! Logging. Logs go to standard error, so that standard output carries only a command's result.

use std::io::IsTerminal;

use tracing_subscriber::EnvFilter;

/// The default filter: `info` for Mesh's crates and `warn` for libraries.
const DEFAULT: &str = "warn,mesh=info,actors=info,supervisor=info,kubelet=info,api_client=info,apiserver=info,\
                       consensus=info,net=info,store=info,wal=info,openraft=error,rustic_core=off";

/// The default filter on a terminal, where only problems should interrupt a command's output.
const AT_TERMINAL: &str = "warn,openraft=error,rustic_core=off";

/// Installs the log subscriber. An invalid filter prints a warning and falls back to the default. `is_quiet` logs
/// only problems by default, as on a terminal.
pub(crate) fn install(filter: &str, is_quiet: bool) {
    let colours = std::io::stderr().is_terminal();
    let chosen = match filter {
        "" if colours || is_quiet => AT_TERMINAL,
        "" => DEFAULT,
        filter => filter,
    };
    let parsed = EnvFilter::try_new(crate::legacy::log_filter::translate(chosen));
    if let Err(error) = &parsed {
        eprintln!("warning: invalid --log filter {filter:?} ({error}); using {DEFAULT:?}");
    }
    let filter = parsed.unwrap_or_else(|_| EnvFilter::new(DEFAULT));
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(colours).with_writer(std::io::stderr).init();
}

/// Formats an error with its causes, skipping any cause that the text already contains.
pub(crate) fn chain(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if !text.contains(&cause) {
            text = if text.is_empty() { cause } else { format!("{text}: {cause}") };
        }
    }
    text
}
