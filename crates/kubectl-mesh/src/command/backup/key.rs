//! `mesh backup key`: prints, replaces or imports the recovery key. Only a key is written to standard output.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use admin_protocol::responses::Generations;
use admin_protocol::{KeyRequest, Request};
use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::de::DeserializeOwned;
use volume_types::key_text::{KeyText, ParseKeyError};

use crate::args::TargetArgs;
use crate::target::Target;

/// How much of a file is searched for keys, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The options of `mesh backup key`.
#[derive(Debug, Args)]
pub struct KeyArgs {
    /// Create a new key for future backups, and print it. Earlier backups stay readable
    #[arg(long, conflicts_with_all = ["import", "generation"])]
    new: bool,
    /// Supply a key that the cluster has lost, from a file or from `-` for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "generation")]
    import: Option<PathBuf>,
    /// Print the key of an earlier generation. The cluster's first key is 0
    #[arg(long, value_name = "NUMBER")]
    generation: Option<u32>,
    #[command(flatten)]
    at: TargetArgs,
}

/// Runs the command.
pub(crate) async fn run(args: &KeyArgs) -> Result<()> {
    let target = &Target::select(&args.at).await?;
    if args.new {
        let generation: u32 = call(target, KeyRequest::New).await?;
        eprintln!(
            "Created the recovery key of generation {generation}. Run `mesh backup now`, and keep the previous key: \
             `mesh restore` needs the key that a backup was made with."
        );
    }

    match (&args.import, args.generation) {
        (Some(path), _) => import(target, path).await.with_context(|| format!("cannot import {}", path.display()))?,
        (None, Some(generation)) => print_key(&call::<String>(target, KeyRequest::Get(generation)).await?),
        (None, None) => print_key(&target.call::<String>(&Request::RecoveryKey).await?),
    }

    let generations = call(target, KeyRequest::List).await?;
    print_generations(&generations);
    Ok(())
}

async fn call<T: DeserializeOwned>(target: &Target, request: KeyRequest) -> Result<T> {
    target.call(&Request::BackupKey(request)).await
}

/// Imports every key in a file. A rejected key fails the command, but does not stop the others.
async fn import(target: &Target, path: &Path) -> Result<()> {
    let source: Box<dyn Read> =
        if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut content = Vec::new();
    source.take(FILE_BYTES_MAX).read_to_end(&mut content)?;

    let keys = KeyText::find_all(&content);
    ensure!(!keys.is_empty(), ParseKeyError::NoKey);

    let mut result = Ok(());
    for key in keys {
        match call::<u32>(target, KeyRequest::Import(key.expose())).await {
            Ok(generation) => eprintln!("Imported the recovery key of generation {generation}."),
            Err(error) => result = Err(error),
        }
    }
    result
}

fn print_key(text: &str) {
    cli_common::text::protect_output();
    println!("{text}");
    eprintln!("This key decrypts backups, and so every Secret. Keep it outside the cluster, like a root password.");
}

fn print_generations(generations: &Generations) {
    if generations.current > 0 {
        eprintln!("New backups use generation {}.", generations.current);
    }
    for lost in &generations.lost {
        eprintln!(
            "warning: the key of generation {lost} is lost; to read its backups, run `mesh backup key --import FILE`"
        );
    }
}
