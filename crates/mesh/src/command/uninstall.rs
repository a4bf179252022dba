//! `mesh uninstall`: removes the node from its cluster and everything it created from this machine.
//!
//! The node first leaves the cluster, as with `mesh leave`. Each kind of resource is then removed independently,
//! whether or not the node is running, so that one failure does not block the rest.

mod account;
mod machine;
mod traces;

use std::io::{BufRead, IsTerminal, Write as _};
use std::path::Path;

use actors::home::Home;
use actors::home::note::Note;
use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use super::{down, leave};
use crate::admin::{Request, client, status::Status};
use crate::cli::{DrainArgs, Here};
use crate::places::Places;
use crate::text::Output;
use account::Account;
use traces::Traces;

/// Maximum length of the confirmation input, in bytes.
const ANSWER_LIMIT: u64 = 64;

/// The flags of `mesh uninstall`.
#[derive(Debug, Args)]
pub(crate) struct UninstallArgs {
    /// Skip the confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    /// Do not leave the cluster, for example if it is unreachable. The node stays a member until you run `mesh remove`
    #[arg(long, conflicts_with_all = ["timeout", "force", "delete_emptydir_data", "no_drain"])]
    pub(crate) keep_member: bool,
    #[command(flatten)]
    pub(crate) drain: DrainArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) here: Here,
}

/// This machine's membership state.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Standing {
    /// Not a member, or its data is gone.
    Nobody,
    /// A running member.
    Runs { name: String, others: usize },
    /// A stopped member, which cannot leave the cluster by itself.
    Silent { name: String, others: usize },
}

/// Asks for confirmation, leaves the cluster and removes everything.
pub(crate) async fn run(args: UninstallArgs) -> Result<()> {
    let data_dir = std::path::absolute(&args.here.data_dir)?;
    let standing = stand(&data_dir).await?;
    let places = find_places(&data_dir, args.here.state_dir, &standing);
    ensure!(
        nix::unistd::geteuid().is_root() || places.containerd.is_none(),
        "removing containers and networks needs root: run `sudo mesh uninstall`"
    );
    let traces = Traces::look(&data_dir, places);
    if standing == Standing::Nobody && !traces.any() {
        return args.output.tell(&Account::default(), "there is nothing to uninstall on this machine");
    }
    traces.check()?;
    eprint!("{}", warning(&standing, &data_dir, args.keep_member));
    if !args.yes {
        confirm()?;
    }
    let mut account = Account::new(args.output);
    match &standing {
        Standing::Runs { others: 1.., .. } if !args.keep_member => {
            let ending = client::process(&data_dir).await?;
            let left = leave::leave(&args.drain, &data_dir).await;
            let name = left.context("nothing was removed (pass --keep-member to uninstall without leaving the cluster)")?;
            account.note(format!("node {name} has left the cluster"));
            if let Some(ending) = ending {
                down::ended(ending).await?;
            }
        }
        _ => machine::stop_units(&data_dir, &mut account)?,
    }
    down::halt(&data_dir).await?;
    if let Some(folder) = traces.state_dir() {
        down::end_dataplane(folder).await?;
    }
    let failed = traces.remove(&mut account).await;
    machine::remove_units(&data_dir, &mut account)?;
    if let Standing::Runs { name, others: 1.. } | Standing::Silent { name, others: 1.. } = &standing
        && (args.keep_member || matches!(standing, Standing::Silent { .. }))
    {
        account.note(format!("node {name} is still a member of the cluster: run `mesh remove {name}` on another machine"));
    }
    if let Some(words) = machine::what_stays() {
        account.note(words);
    }
    account.end()?;
    ensure!(failed.is_empty(), "failed to remove: {}; run this command again, or reboot the machine", failed.join("; "));
    Ok(())
}

async fn stand(data_dir: &Path) -> Result<Standing> {
    if client::running(data_dir).await? {
        let status: Status = client::ask(data_dir, &Request::Status { wait_seconds: None }).await?;
        return Ok(Standing::Runs { name: status.name, others: status.members.len().saturating_sub(1) });
    }
    if !data_dir.exists() {
        return Ok(Standing::Nobody);
    }
    // If the membership file is unreadable, fall back to the note that records the node's name.
    let known = Home::open(data_dir)?.membership().ok().flatten();
    Ok(match (known, Note::find(data_dir)) {
        (Some(known), _) => Standing::Silent { others: known.members.len().saturating_sub(1), name: known.name },
        (None, Some((_, note))) if !note.node.is_empty() => Standing::Silent { name: note.node, others: 1 },
        _ => Standing::Nobody,
    })
}

fn find_places(data_dir: &Path, state_dir: std::path::PathBuf, standing: &Standing) -> Places {
    let mut places = Places::find(data_dir).unwrap_or_else(|| Places { state_dir, ..Places::default() });
    if let Standing::Runs { name, .. } | Standing::Silent { name, .. } = standing {
        places.name.clone_from(name);
    }
    places
}

/// Describes what will be removed.
fn warning(standing: &Standing, data_dir: &Path, keep: bool) -> String {
    let mut text = format!(
        "This permanently removes mesh's pods, images, network and data from this machine, including {} and \
         the volumes in it.\n",
        data_dir.display()
    );
    text += &match standing {
        Standing::Nobody => String::new(),
        Standing::Runs { name, others: 0 } | Standing::Silent { name, others: 0 } => format!(
            "Node {name} is the ONLY member, so the cluster and all of its data will be LOST. Run `mesh \
             backup` first to save its state.\n"
        ),
        Standing::Runs { name, others } if !keep => {
            format!(
                "Node {name} will first be drained and leave the cluster. {others} other members remain.\n"
            )
        }
        Standing::Runs { name, .. } => {
            format!("Node {name} stays a member of its cluster until you run `mesh remove {name}` on another \
             machine.\n")
        }
        Standing::Silent { name, .. } => format!(
            "Node {name} is not running, so it cannot leave its cluster. Start it first, or run `mesh remove \
             {name}` on another machine afterwards.\n"
        ),
    };
    text
}

fn confirm() -> Result<()> {
    ensure!(std::io::stdin().is_terminal(), "nothing was changed: pass --yes to confirm");
    eprint!("Type yes to continue: ");
    std::io::stderr().flush()?;
    let mut answer = String::new();
    std::io::Read::take(std::io::stdin().lock(), ANSWER_LIMIT).read_line(&mut answer)?;
    if answer.trim() != "yes" {
        bail!("nothing was changed");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_about_the_effect_on_the_cluster() {
        let data = Path::new("/var/lib/mesh");
        let name = || "n1".to_owned();
        for (standing, keep, part) in [
            (Standing::Runs { name: name(), others: 0 }, false, "the ONLY member"),
            (Standing::Silent { name: name(), others: 0 }, false, "the ONLY member"),
            (Standing::Runs { name: name(), others: 2 }, false, "be drained and leave"),
            (Standing::Runs { name: name(), others: 2 }, true, "until you run `mesh remove n1`"),
            (Standing::Silent { name: name(), others: 2 }, false, "`mesh remove n1` on another machine"),
        ] {
            let text = warning(&standing, data, keep);
            assert!(text.contains(part) && text.contains("/var/lib/mesh"), "{standing:?}: {text}");
        }
    }
}
