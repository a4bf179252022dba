//! `mesh image load|list|remove`, and the older `push` and `import`.

pub mod args;
mod cluster;
mod source;

use std::path::Path;
use std::time::Duration;

use admin_protocol::status::Status;
use admin_protocol::{Image, Request};
use anyhow::{Context, Result, ensure};
use api_json::json;
use cli_common::text::table;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};

use crate::args::{ClientArgs, ClusterArgs, DataDirArgs};
use crate::command::image::args::{ImageCommand, ScopeArgs};
use crate::local;
use crate::target::Target;

/// Timeout for importing one archive. Allows 20 GiB at 20 MiB/s.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(1200);

/// Timeout for the list of members, which only decides on a warning.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The spinner's frame interval.
const TICK: Duration = Duration::from_millis(120);

/// How many characters of a digest are shown.
const SHORT_DIGEST: usize = "sha256:".len() + 12;

/// Runs a `mesh image` subcommand.
pub(crate) async fn run(command: ImageCommand) -> Result<()> {
    if let ImageCommand::List { scope } | ImageCommand::Remove { scope, .. } = &command {
        ensure!(
            scope.cluster || local::registered().is_some(),
            "add --cluster for the images in the cluster's registry. For a node's own images, run `mesh image` on that node"
        );
    }

    match command {
        ImageCommand::Load(args) => cluster::load(args).await,
        ImageCommand::Push(args) => cluster::push(args).await,
        ImageCommand::Import { files, client_args: ClientArgs { output, at } } => {
            let mut images = Vec::new();
            for file in &files {
                images.extend(import(file, &at).await?);
            }

            warn_of_other_nodes(&at).await;
            output.print(&images, render(&images))
        }
        ImageCommand::List { scope } if scope.cluster => cluster::list(&scope).await,
        ImageCommand::List { scope } => {
            let ClusterArgs { output, at } = scope.reader;
            let images: Vec<Image> = Target::local(at.data_dir()).call(&Request::ListImages).await?;
            output.print(&images, render(&images))
        }
        ImageCommand::Remove { references, scope } => remove(references, &scope).await,
    }
}

/// Removes images. A failure does not stop the others, so that a second run gets past those that are already gone.
async fn remove(references: Vec<String>, scope: &ScopeArgs) -> Result<()> {
    let ClusterArgs { output, at } = &scope.reader;
    let mut results = Vec::new();
    if scope.cluster {
        results = cluster::remove(&references, scope).await?;
    } else {
        for reference in references {
            results.push(Target::local(at.data_dir()).call(&Request::RemoveImage { reference }).await);
        }
    }

    let removed: Vec<&String> = results.iter().flatten().collect();
    if !removed.is_empty() {
        let lines: Vec<_> = removed.iter().map(|name| format!("image {name} removed")).collect();
        output.print(&json!({ "removed": removed }), lines.join("\n"))?;
    }

    let errors = results.iter().filter_map(|result| result.as_ref().err());
    let mut failures: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    failures.dedup();

    // `main` adds the prefix of the first line.
    ensure!(failures.is_empty(), "{}", failures.join("\nerror: "));
    Ok(())
}

/// Imports one archive. The node opens the file itself, so it needs the absolute path.
async fn import(file: &Path, at: &DataDirArgs) -> Result<Vec<Image>> {
    let path = file.canonicalize().with_context(|| file.display().to_string())?;
    let size = path.metadata().with_context(|| file.display().to_string())?.len();

    let progress = spinner(format!("importing {} ({})", file.display(), HumanBytes(size)));
    let imported = Target::local(&at.data_dir).call_with_timeout(&Request::ImportImages { path }, IMPORT_TIMEOUT).await;
    progress.finish_and_clear();
    imported.with_context(|| format!("failed to import {}", file.display()))
}

/// Warns that an import has not changed the other nodes, unless there are none.
async fn warn_of_other_nodes(at: &DataDirArgs) {
    let request = Request::Status { wait_seconds: None };
    let status = Target::local(&at.data_dir).call_with_timeout::<Status>(&request, STATUS_TIMEOUT).await;
    if !status.is_ok_and(|status| status.members.len() == 1) {
        eprintln!(
            "warning: only this node was updated, and other nodes keep any older image of the same name. \
             `mesh image load` updates all nodes"
        );
    }
}

/// Starts a spinner with the elapsed time. It is only drawn on a terminal.
pub fn spinner(message: String) -> ProgressBar {
    let style =
        ProgressStyle::with_template("{spinner} {msg} {elapsed}").unwrap_or_else(|_| ProgressStyle::default_spinner());
    let bar = ProgressBar::new_spinner().with_style(style).with_message(message);
    bar.enable_steady_tick(TICK);
    bar
}

fn render(images: &[Image]) -> String {
    let rows = images.iter().map(|image| {
        let digest = image.digest.chars().take(SHORT_DIGEST).collect();
        vec![image.reference.clone(), digest, HumanBytes(image.size_bytes).to_string()]
    });
    table(&["IMAGE", "DIGEST", "SIZE"], rows)
}
