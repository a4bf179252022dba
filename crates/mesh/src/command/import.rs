//! `mesh import`: connects to both clusters, and shows the import's progress.

use std::io::{BufRead, IsTerminal, Read, stderr, stdin};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cli_common::text::printable;
use import::{Console, Goal, Options, Settings};
use kubeconfig_client::Server;

use crate::cli::import::ImportArgs;
use kubectl_mesh::target::Target;

/// The lifetime of a certificate from the local node. It must outlast the copy, and is never written to disk.
const CERTIFICATE_SECONDS: i64 = 7 * 24 * 3600;

/// How often progress is printed if standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

const RESPONSE_BYTES_MAX: u64 = 256;

const CLEAR_LINE: &str = "\r\x1b[K";

pub(crate) async fn run(args: ImportArgs) -> Result<()> {
    let config = kubeconfig_client::read(std::slice::from_ref(&args.from)).context("--from")?;
    let source = Server::of(&config, args.from_context.as_deref()).context("--from")?;
    let terminal = Arc::new(Terminal { assumes_yes: args.yes, last_line: Mutex::new(Instant::now()) });
    let settings = settings(&args);

    let result = if args.rollback {
        let advice = "cannot reach Mesh (if the workloads cannot be running there, add --source-only)";
        let target = if args.source_only { None } else { Some(target(&args).await.context(advice)?) };
        Box::pin(import::roll_back(source, target, &settings, terminal)).await
    } else {
        Box::pin(import::run(source, target(&args).await?, settings, terminal)).await
    };

    clear_progress();
    Ok(result?)
}

async fn target(args: &ImportArgs) -> Result<Server> {
    let target = Target::select(&args.at).await?;
    target.require_chosen()?;
    target.api_server(CERTIFICATE_SECONDS).await
}

fn settings(args: &ImportArgs) -> Settings {
    let options = Options {
        namespaces: args.namespace.iter().cloned().collect(),
        nodes: args.node.iter().cloned().collect(),
        skip: args.skip.iter().cloned().collect(),
    };
    let goal = match args {
        ImportArgs { dry_run: true, .. } => Goal::Plan,
        ImportArgs { copy_only: true, .. } => Goal::Copy,
        _ => Goal::Move,
    };

    Settings { options, accept: args.accept.iter().cloned().collect(), goal, helper_image: args.helper_image.clone() }
}

struct Terminal {
    assumes_yes: bool,
    last_line: Mutex<Instant>,
}

impl Console for Terminal {
    fn print(&self, text: &str) {
        clear_progress();
        println!("{}", printable(text));
        *self.last_line.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    fn progress(&self, text: &str) {
        let text = printable(text).replace('\n', " ");
        let mut last_line = self.last_line.lock().unwrap_or_else(PoisonError::into_inner);

        if let Some((width, _)) = terminal_size::terminal_size_of(stderr()) {
            // A line that wraps could not be cleared.
            eprint!("{CLEAR_LINE}{text:.0$}", usize::from(width.0.saturating_sub(1)));
        } else if last_line.elapsed() >= LOG_INTERVAL {
            eprintln!("{text}");
            *last_line = Instant::now();
        }
    }

    fn confirm(&self, prompt: &str) -> bool {
        if self.assumes_yes {
            return true;
        }

        clear_progress();
        eprint!("{prompt} Type yes to continue: ");
        let mut response = String::new();
        let result = stdin().lock().take(RESPONSE_BYTES_MAX).read_line(&mut response);
        if !stdin().is_terminal() {
            eprintln!("{}", printable(response.trim()));
        }

        result.is_ok() && response.trim() == "yes"
    }
}

fn clear_progress() {
    if stderr().is_terminal() {
        eprint!("{CLEAR_LINE}");
    }
}
