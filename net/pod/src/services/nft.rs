//! Applies batches by running `nft`, with one transaction per batch on standard input. Operates in the caller's network
//! namespace.
//!
//! At startup only the differences from the kernel's table are applied, so that a restart breaks no connection. A table
//! from another version, or one whose rules another program has changed, is replaced in one transaction.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::timeout;
use tracing::warn;

use super::batch::Batch;
use super::listing::{KernelTable, RuleCounts, UnreadableListing, declared_chains};
use super::skeleton::{self, TABLE, listener_match, version_chain};
use super::table::Table;
use crate::ruleset::own_writes;

/// Timeout for one run. 100,000 elements take two seconds.
const RUN_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum listing size in bytes, about 500,000 elements.
const LISTING_LIMIT: u64 = 64 << 20;

/// Maximum stderr output read, in bytes. nft echoes the line that it rejected.
const STDERR_LIMIT: u64 = 64 << 10;

/// Maximum length of the reported error message.
const MESSAGE_LIMIT: usize = 300;

/// An error from running nft.
#[derive(Debug, thiserror::Error)]
pub enum NftError {
    /// nft is not installed or cannot be executed.
    #[error("cannot run {program:?}: install the package nftables")]
    Program {
        /// The binary's name.
        program: String,
        /// The underlying error.
        source: io::Error,
    },
    /// Reading or writing failed.
    #[error("cannot communicate with nft")]
    Io(#[source] io::Error),
    /// nft exited with an error.
    #[error("nft failed: {0}")]
    Failed(String),
    /// nft timed out.
    #[error("nft did not finish within {RUN_TIMEOUT:?}")]
    Timeout,
    /// nft's output cannot be parsed.
    #[error(transparent)]
    Listing(#[from] UnreadableListing),
}

/// How a table was installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Installed {
    /// It existed, and this many elements were changed.
    Updated(usize),
    /// It was created, because it was missing, damaged or from another version.
    Created,
}

/// Runs the `nft` binary.
#[derive(Clone, Debug)]
pub struct Nft {
    program: String,
}

impl Default for Nft {
    fn default() -> Self {
        Self { program: "nft".into() }
    }
}

impl Nft {
    /// Installs the table's full desired state, whatever the kernel has. Call after [`Table::batch`].
    ///
    /// # Errors
    /// The kernel is unchanged after an [`NftError`].
    pub async fn install(&self, table: &Table) -> Result<Installed, NftError> {
        let (chains, elements) = table.everything();
        let mut fixed = declared_chains(&skeleton::text(table.node_network()));
        fixed.insert(version_chain(table.node_network()), 0);
        let on_demand: RuleCounts = chains.iter().map(|chain| (chain.name(), chain.rules().len())).collect();

        if let Some(present) = self.listed(TABLE).await?.filter(|present| present.is_intact(&fixed, &on_demand)) {
            let is_unused = |name: &&String| !fixed.contains_key(*name) && !on_demand.contains_key(*name);
            let batch = Batch {
                delete: present.elements.difference(&elements).cloned().collect(),
                add: elements.difference(&present.elements).cloned().collect(),
                chains: chains.iter().filter(|chain| !present.chains.contains_key(&chain.name())).cloned().collect(),
                gone_chains: present.chains.keys().filter(is_unused).cloned().collect(),
                withdrawn: Vec::new(),
            };

            match self.apply(&batch).await {
                // The table is damaged in another way, for example by the loss of a map.
                Err(NftError::Failed(error)) => warn!(%error, "cannot update the Services table; replacing it"),
                outcome => return outcome.map(|()| Installed::Updated(batch.len())),
            }
        }

        let batch = Batch { chains, add: elements, ..Batch::default() };
        self.run(&batch.rebuild_text(table.node_network())).await?;
        Ok(Installed::Created)
    }

    /// Applies one batch.
    ///
    /// # Errors
    /// The kernel is unchanged after an [`NftError`]. Its table may differ from the expected state, so call
    /// [`Nft::install`] next.
    pub async fn apply(&self, batch: &Batch) -> Result<(), NftError> {
        let text = batch.text();
        if text.is_empty() { Ok(()) } else { self.run(&text).await.map(drop) }
    }

    /// Returns whether the kernel can match on listening sockets. This needs a module that some kernels lack.
    pub async fn supports_socket_match(&self) -> bool {
        let rule = format!("type filter hook prerouting priority 0;\n{} accept", listener_match());
        let probe = format!("table inet mesh_probe {{\nchain probe {{\n{rule}\n}}\n}}\n");
        self.dry_run(&probe).await.is_ok()
    }

    /// Returns whether rules may write to a packet's addresses. Recent kernels forbid that in a user namespace.
    pub async fn supports_address_rewrite(&self) -> bool {
        self.dry_run("table inet mesh_probe {\nchain probe {\nip saddr set ct reply ip daddr\n}\n}\n").await.is_ok()
    }

    /// Lists the chains of all tables as JSON, without their rules.
    pub(crate) async fn list_chains(&self) -> Result<Vec<u8>, NftError> {
        self.start(&["-j", "list", "chains"], "").await
    }

    /// Has the kernel check a transaction without applying it. An error quotes the rejected line.
    pub(crate) async fn dry_run(&self, text: &str) -> Result<(), NftError> {
        let message = match self.start(&["-c", "-f", "-"], text).await {
            Err(NftError::Failed(message)) => message,
            other => return other.map(drop),
        };

        // For a missing module, nft reports only a position and "No such file or directory".
        let rejected = text.lines().zip(1..).find(|(_, number)| message.starts_with(&format!("/dev/stdin:{number}:")));
        Err(NftError::Failed(match rejected {
            Some((line, _)) => format!("{message}, in `{line}`"),
            None => message,
        }))
    }

    /// Returns a chain's rules as text with their handles, or `None` if the chain does not exist.
    pub(crate) async fn list_chain(&self, path: &str) -> Result<Option<String>, NftError> {
        let arguments: Vec<&str> = ["-n", "-a", "list", "chain"].into_iter().chain(path.split(' ')).collect();
        let listing = present(self.start(&arguments, "").await)?;
        Ok(listing.map(|listing| String::from_utf8_lossy(&listing).into_owned()))
    }

    /// Removes the Services table, and the tables that forward its stray packets.
    ///
    /// # Errors
    /// See [`NftError`].
    pub async fn remove(&self) -> Result<(), NftError> {
        let strays = crate::announce::strays::removal();
        self.run(&format!("table {TABLE}\ndelete table {TABLE}\n{strays}")).await.map(drop)
    }

    /// Returns a table's contents, or `None` if it does not exist.
    pub(crate) async fn listed(&self, table: &str) -> Result<Option<KernelTable>, NftError> {
        let arguments: Vec<&str> = ["-j", "-nn", "list", "table"].into_iter().chain(table.split(' ')).collect();
        let listing = present(self.start(&arguments, "").await)?;
        Ok(listing.map(|listing| KernelTable::read(&listing)).transpose()?)
    }

    /// Runs one transaction.
    pub(crate) async fn run(&self, text: &str) -> Result<Vec<u8>, NftError> {
        self.start(&["-f", "-"], text).await
    }

    /// Runs nft with `input` on its standard input, waits for it to exit and returns its standard output.
    async fn start(&self, arguments: &[&str], input: &str) -> Result<Vec<u8>, NftError> {
        let mut command = Command::new(&self.program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.env("LC_ALL", "C").kill_on_drop(true);

        let program = self.program.clone();
        let mut child = command.spawn().map_err(|source| NftError::Program { program, source })?;
        if let Some(pid) = child.id().filter(|_| !input.is_empty()) {
            own_writes::record(pid);
        }

        let stdin = child.stdin.take();
        let stdout = child.stdout.take();
        let stderr = child.stderr.take();

        let write = async {
            // The block owns the pipe and closes it at its end, which ends nft's input.
            if let Some(mut stdin) = stdin {
                stdin.write_all(input.as_bytes()).await?;
            }
            Ok(())
        };
        let communicate = async {
            // The pipes are served concurrently, because nft blocks when one of them is full.
            let (_, output, errors) =
                tokio::try_join!(write, read_limited(stdout, LISTING_LIMIT), read_limited(stderr, STDERR_LIMIT))?;
            Ok((child.wait().await?, output, errors))
        };

        let ended = timeout(RUN_TIMEOUT, communicate).await.map_err(|_| NftError::Timeout)?;
        let (status, output, errors) = ended.map_err(NftError::Io)?;
        if status.success() { Ok(output) } else { Err(NftError::Failed(first_error_line(&errors))) }
    }
}

/// Maps nft's "not found" error to `None`.
fn present<T>(listing: Result<T, NftError>) -> Result<Option<T>, NftError> {
    match listing {
        Ok(listing) => Ok(Some(listing)),
        Err(NftError::Failed(message)) if message.contains("No such file or directory") => Ok(None),
        Err(error) => Err(error),
    }
}

async fn read_limited(from: Option<impl AsyncRead + Unpin>, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut from) = from {
        (&mut from).take(limit).read_to_end(&mut bytes).await?;
        // Drain the rest so that nft can exit.
        tokio::io::copy(&mut from, &mut tokio::io::sink()).await?;
    }
    Ok(bytes)
}

/// Returns the first line of stderr, which describes the error.
fn first_error_line(errors: &[u8]) -> String {
    let text = String::from_utf8_lossy(errors);
    let line = text.lines().find(|line| !line.trim().is_empty()).unwrap_or("no error output");
    line.chars().take(MESSAGE_LIMIT).collect()
}
