//! `mesh recover`: rebuilds the cluster from one surviving disk. Explains what may be lost and asks for confirmation
//! before it changes anything.

use std::fmt::Write as _;
use std::io::{BufRead, IsTerminal, Write as _};
use std::path::Path;

use anyhow::{Result, bail, ensure};
use api_json::json;
use cli_common::legacy_json::{self as fields, with_both_names};
use cluster_restore::recover::{self, Recovered, Survivor};

use crate::cli::ClientArgs;

/// Maximum length of the confirmation input, in bytes. Node names are shorter.
const INPUT_MAX: u64 = 1024;

/// Finishes a recovery that was interrupted, or starts one.
pub(crate) fn run(confirmed: bool, client_args: &ClientArgs) -> Result<()> {
    let data_dir = &client_args.at.data_dir;
    let Recovered { name, revision, old } = match recover::resume(data_dir)? {
        Some(recovered) => {
            eprintln!("Finished the recovery that was interrupted.");
            recovered
        }
        None => start(data_dir, confirmed)?,
    };

    let message = format!(
        "node {name} is now the only voter of its cluster, at revision {revision}\nstart it with `mesh up`; once the \
         cluster is healthy, delete the old Raft log, {}",
        old.display()
    );
    let json = json!({ "name": name, "revision": revision, "old": old });
    client_args.output.print(&with_both_names(&json, fields::RECOVER)?, message)
}

/// Asks for confirmation, then recovers.
fn start(data_dir: &Path, confirmed: bool) -> Result<Recovered> {
    let mut survivor = Survivor::open(data_dir)?;
    eprint!("{}", warning(&survivor));
    if !confirmed {
        confirm(survivor.name())?;
    }

    // The other voters may still be running, and writing to the existing repositories.
    survivor.add(volume_manager::recovery::start_incarnation(survivor.recovery().cluster.incarnation, false));
    Ok(survivor.recover()?)
}

/// Describes the consequences of the recovery.
fn warning(survivor: &Survivor) -> String {
    let mut text = format!(
        "WARNING: recovering cluster {} from the disk of node {} alone. This cannot be undone.\n- This disk \
         has everything up to revision {}. Writes that the other voters acknowledged without it are LOST, \
         and\n  their number is unknown. If another voter's disk is still available, start that node instead \
         of recovering.\n",
        survivor.recovery().cluster.id,
        survivor.name(),
        survivor.revision(),
    );

    let mut add = |line: std::fmt::Arguments<'_>| {
        let _ = writeln!(text, "- {line}"); // Writing to a `String` cannot fail.
    };
    if survivor.unconfirmed() > 0 {
        add(format_args!(
            "The last {} log entries may never have been acknowledged. They will be treated as committed.",
            survivor.unconfirmed()
        ));
    }
    if !survivor.was_voter() {
        add(format_args!("This node was not a voter and may have been behind. Prefer recovering from a voter."));
    }
    if !survivor.has_secrets() {
        add(format_args!(
            "This node lacks the cluster key, so new CAs and keys will be created. Every kubeconfig, \
             ServiceAccount token and join token becomes INVALID."
        ));
    }
    if !survivor.has_recovery_key() {
        add(format_args!(
            "This node lacks the recovery key. New backups get a new key. To restore existing backups, run `mesh \
             backup key --import FILE` with the saved key."
        ));
    }

    let removed = &survivor.recovery().forgotten;
    for member in removed {
        add(format_args!(
            "Node {} ({}) is removed permanently, even if its disk is found later.",
            member.name, member.id
        ));
    }
    if !removed.is_empty() {
        add(format_args!(
            "To add a removed machine again, stop mesh there, delete only member.json in its data directory, and run \
             `mesh join --replace` under the same name. It keeps its volumes, backups, labels and taints."
        ));
    }

    add(format_args!("If a quorum of the other nodes is still running, there will be TWO clusters with this ID."));
    add(format_args!("Every client must relist: revisions jump, and earlier watches fail with 410 Gone."));
    text
}

/// Asks the user to confirm by typing the node's name.
fn confirm(name: &str) -> Result<()> {
    ensure!(std::io::stdin().is_terminal(), "nothing was changed: pass --yes-lose-data to confirm");

    eprint!("To continue, type the name of this node: ");
    std::io::stderr().flush()?;
    let mut input = String::new();
    std::io::Read::take(std::io::stdin().lock(), INPUT_MAX).read_line(&mut input)?;

    if input.trim() != name {
        bail!("nothing was changed: {:?} is not {name:?}", input.trim());
    }
    Ok(())
}
