//! Carries batches out by the `nft` program: text on standard input, one transaction a batch. Main type: [`Nft`].
//!
//! At start the kernel's table is compared with what is wanted and changed where it differs, so that a restart breaks no flow;
//! a table of another release is replaced within one transaction. The table is that of the caller's network namespace.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use ipnet::IpNet;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::timeout;

use super::batch::Batch;
use super::chain::header;
use super::frontend::Family;
use super::generation::generation;
use super::listing::{Present, UnreadableListing};
use super::skeleton::{TABLE, listened, version_chain};
use super::table::Table;

/// One run: 100,000 elements take two seconds.
const RUN_LIMIT: Duration = Duration::from_secs(30);

/// Largest listing, in bytes: about 500,000 elements.
const LISTING_LIMIT: u64 = 64 << 20;

/// Longest complaint of the program that is read, in bytes. It repeats the line that it did not like.
const COMPLAINT_LIMIT: u64 = 64 << 10;

/// Longest part of it that is told.
const TOLD_LIMIT: usize = 300;

/// Why the kernel's table is not what it should be.
#[derive(Debug, thiserror::Error)]
pub enum NftError {
    /// It is not installed, or may not run.
    #[error("the program {program:?} cannot be run: install the package nftables")]
    Program {
        /// What was to run.
        program: String,
        /// Why not.
        source: io::Error,
    },
    /// Reading or writing failed.
    #[error("nft cannot be talked to")]
    Talk(#[source] io::Error),
    /// It refused.
    #[error("nft refused: {0}")]
    Refused(String),
    /// It took too long.
    #[error("nft gave no verdict within {RUN_LIMIT:?}")]
    Late,
    /// It said something strange.
    #[error(transparent)]
    Listing(#[from] UnreadableListing),
}

/// How a table came to be in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Installed {
    /// It was there, but for so many elements.
    Compared(usize),
    /// It was not, or was another release's.
    Made,
}

/// Runs the program.
#[derive(Clone, Debug)]
pub struct Nft {
    program: String,
    /// The chain that was last found to be there, and the generation of the kernel's rules before that.
    found: Option<(String, u32)>,
}

impl Default for Nft {
    fn default() -> Self {
        Self { program: "nft".into(), found: None }
    }
}

impl Nft {
    /// Puts all that a table wants in force, whatever was there. Call after [`Table::batch`].
    ///
    /// # Errors
    /// [`NftError`]; nothing has changed then.
    pub async fn install(&self, table: &Table) -> Result<Installed, NftError> {
        let (chains, elements) = table.everything();
        let version = version_chain(table.facts());
        if let Some(present) = self.listed(TABLE).await?.filter(|present| present.chains.contains(&version)) {
            let batch = Batch {
                delete: present.elements.difference(&elements).cloned().collect(),
                add: elements.difference(&present.elements).cloned().collect(),
                chains: chains.into_iter().filter(|chain| !present.chains.contains(&chain.name())).collect(),
                withdrawn: Vec::new(),
            };
            self.apply(&batch).await?;
            return Ok(Installed::Compared(batch.len()));
        }
        let batch = Batch { chains, add: elements, ..Batch::default() };
        self.run(&batch.rebuild_text(table.facts())).await?;
        Ok(Installed::Made)
    }

    /// One change.
    ///
    /// # Errors
    /// [`NftError`]; nothing has changed then. The table in the kernel may differ from what was thought: install anew.
    pub async fn apply(&self, batch: &Batch) -> Result<(), NftError> {
        let text = batch.text();
        if text.is_empty() { Ok(()) } else { self.run(&text).await.map(drop) }
    }

    /// Whether the table is still that of [`Nft::install`]: others may have flushed all rules. Looks at one empty chain.
    ///
    /// # Errors
    /// [`NftError`].
    pub async fn is_there(&mut self, table: &Table) -> Result<bool, NftError> {
        self.has_chain(TABLE, &version_chain(table.facts())).await
    }

    /// Whether a table is there and has this chain. The program is run only where any rule has changed since it was.
    pub(crate) async fn has_chain(&mut self, table: &str, chain: &str) -> Result<bool, NftError> {
        let place = format!("{table} {chain}");
        let now = generation().map(|generation| (place.clone(), generation));
        if now.is_some() && now == self.found {
            return Ok(true);
        }
        let arguments: Vec<&str> = ["list", "chain"].into_iter().chain(place.split(' ')).collect();
        let is_there = present(self.start(&arguments, "").await)?.is_some();
        self.found = now.filter(|_| is_there);
        Ok(is_there)
    }

    /// Whether the kernel can tell that a process listens at a port: it takes a module that some lack.
    pub async fn knows_listeners(&self) -> bool {
        let rule = format!("type filter hook prerouting priority 0;\n{} accept", listened());
        let probe = format!("table inet mesh_probe {{\nchain probe {{\n{rule}\n}}\n}}\n");
        // Looked at by the kernel, and not put in force.
        self.start(&["-c", "-f", "-"], &probe).await.is_ok()
    }

    /// Lets pods' packets through where Docker forwards nothing but its own: adds them to the chain that Docker leaves to
    /// others (<https://docs.docker.com/engine/network/packet-filtering-firewalls/>). Nothing to do without that chain.
    ///
    /// # Errors
    /// [`NftError`].
    pub async fn admit_through_docker(&self, table: &Table) -> Result<(), NftError> {
        for range in &table.facts().all_pods {
            let family = header(Family::of(&range.addr()));
            let place = [family, "filter", "DOCKER-USER"];
            let listing = self.start(&[&["-n", "list", "chain"], &place[..]].concat(), "").await;
            let Some(listing) = present(listing)? else { continue };
            for side in ["saddr", "daddr"] {
                let rule = format!("{family} {side} {}", range.trunc());
                if !String::from_utf8_lossy(&listing).contains(&rule) {
                    // With a counter and without a set, iptables can show it as well.
                    self.run(&format!("insert rule {} {rule} counter accept\n", place.join(" "))).await?;
                }
            }
        }
        Ok(())
    }

    /// Undoes [`Nft::admit_through_docker`], for a machine that is to be no node any more.
    ///
    /// # Errors
    /// [`NftError`].
    pub async fn leave_docker(&self, all_pods: &[IpNet]) -> Result<(), NftError> {
        for range in all_pods {
            let family = header(Family::of(&range.addr()));
            let place = [family, "filter", "DOCKER-USER"];
            let listing = self.start(&[&["-n", "-a", "list", "chain"], &place[..]].concat(), "").await;
            let Some(listing) = present(listing)? else { continue };
            for rule in String::from_utf8_lossy(&listing).lines().filter(|rule| is_admission(rule, family, range)) {
                if let Some((_, handle)) = rule.rsplit_once("# handle ") {
                    self.run(&format!("delete rule {} handle {handle}\n", place.join(" "))).await?;
                }
            }
        }
        Ok(())
    }

    /// Removes the table: Services are served here no more.
    ///
    /// # Errors
    /// [`NftError`].
    pub async fn remove(&self) -> Result<(), NftError> {
        self.run(&format!("table {TABLE}\ndelete table {TABLE}\n")).await.map(drop)
    }

    /// What a table holds; `None` where it is not there.
    pub(crate) async fn listed(&self, table: &str) -> Result<Option<Present>, NftError> {
        let arguments: Vec<&str> = ["-j", "-nn", "list", "table"].into_iter().chain(table.split(' ')).collect();
        let listing = present(self.start(&arguments, "").await)?;
        Ok(listing.map(|listing| Present::read(&listing)).transpose()?)
    }

    /// Carries out one transaction.
    pub(crate) async fn run(&self, text: &str) -> Result<Vec<u8>, NftError> {
        self.start(&["-f", "-"], text).await
    }

    async fn start(&self, arguments: &[&str], input: &str) -> Result<Vec<u8>, NftError> {
        let mut command = Command::new(&self.program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.env("LC_ALL", "C").kill_on_drop(true);
        let program = self.program.clone();
        let mut child = command.spawn().map_err(|source| NftError::Program { program, source })?;
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let write = async {
            if let Some(mut stdin) = stdin {
                stdin.write_all(input.as_bytes()).await?;
            }
            Ok(())
        };
        let talk = async {
            let (_, verdict, complaint) =
                tokio::try_join!(write, take(stdout, LISTING_LIMIT), take(stderr, COMPLAINT_LIMIT))?;
            Ok((child.wait().await?, verdict, complaint))
        };
        let ended = timeout(RUN_LIMIT, talk).await.map_err(|_| NftError::Late)?;
        let (status, verdict, complaint) = ended.map_err(NftError::Talk)?;
        if status.success() { Ok(verdict) } else { Err(NftError::Refused(told(&complaint))) }
    }
}

/// Whether a listed rule is one that lets these pods' packets through; counters stand in the middle of it.
fn is_admission(rule: &str, family: &str, pods: &IpNet) -> bool {
    let ours = |side: &str| rule.trim_start().starts_with(&format!("{family} {side} {} counter ", pods.trunc()));
    (ours("saddr") || ours("daddr")) && rule.contains(" accept ")
}

/// `None` where what was asked for is not there.
fn present<T>(listing: Result<T, NftError>) -> Result<Option<T>, NftError> {
    match listing {
        Ok(listing) => Ok(Some(listing)),
        Err(NftError::Refused(words)) if words.contains("No such file or directory") => Ok(None),
        Err(error) => Err(error),
    }
}

async fn take(from: Option<impl AsyncRead + Unpin>, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(from) = from {
        let mut from = from;
        (&mut from).take(limit).read_to_end(&mut bytes).await?;
        // What is over the limit is read as well, so that the program ends.
        tokio::io::copy(&mut from, &mut tokio::io::sink()).await?;
    }
    Ok(bytes)
}

/// The first line, which names what is wrong.
fn told(complaint: &[u8]) -> String {
    let text = String::from_utf8_lossy(complaint);
    let line = text.lines().find(|line| !line.trim().is_empty()).unwrap_or("without a word");
    line.chars().take(TOLD_LIMIT).collect()
}
