//! `mesh uninstall`: removes the node from its cluster and everything it created from this machine.
//!
//! The node first leaves the cluster, as with `mesh leave`. Its resources are then removed, whether or not the node is
//! running. Its directories go last and only if nothing has failed, because a second run finds the rest through them.
//! Volume data that exists nowhere else stays, unless the user passes `--delete-volume-data`.

mod machine;
mod report;
mod resources;
mod volumes;

use std::io::{BufRead, IsTerminal, Write as _};
use std::path::Path;

use admin_protocol::Request;
use admin_protocol::status::Status;
use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use cli_common::text::Output;
use node_base::data_dir::DataDir;
use node_base::data_dir::marker::NodeMarker;
use node_base::data_dir::state::MachineState;
use report::UninstallReport;
use resources::NodeResources;
use volume::erase::Disposal;

use super::{down, leave};
use crate::cli::{DirArgs, DrainArgs};
use crate::host_paths::HostPaths;

/// Maximum length of the confirmation input, in bytes.
const INPUT_MAX: u64 = 64;

/// The flags of `mesh uninstall`.
#[derive(Debug, Args)]
pub(crate) struct UninstallArgs {
    /// Skip the confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    /// Do not leave the cluster, for example if it is unreachable. The node stays a member until you run `mesh remove`
    #[arg(long, conflicts_with_all = ["timeout", "force", "delete_emptydir_data", "no_drain"])]
    pub(crate) keep_member: bool,
    /// Delete this node's volumes, stored backups and recovery keys, instead of moving or keeping them
    #[arg(long)]
    pub(crate) delete_volume_data: bool,
    #[command(flatten)]
    pub(crate) drain: DrainArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) here: DirArgs,
}

/// This machine's membership state.
#[derive(Clone, Debug, PartialEq, Eq)]
enum MemberState {
    /// Not a member, or its data is gone.
    NotMember,
    /// A running member.
    Running { name: String, others: usize },
    /// A stopped member, which cannot leave the cluster by itself.
    Stopped { name: String, others: usize },
}

/// Asks for confirmation, leaves the cluster and removes everything.
pub(crate) async fn run(args: UninstallArgs) -> Result<()> {
    let data_dir = std::path::absolute(&args.here.data_dir)?;
    let state = member_state(&data_dir).await?;
    let paths = find_host_paths(&data_dir, args.here.state_dir, &state);
    ensure!(
        nix::unistd::geteuid().is_root() || paths.containerd.is_none(),
        "removing containers and networks needs root: run `sudo mesh uninstall`"
    );

    let resources = NodeResources::find(&data_dir, paths);
    if state == MemberState::NotMember && !resources.any() && machine::known_units(&data_dir).is_empty() {
        let message = format!("there is nothing to uninstall: {} holds no node", data_dir.display());
        return args.output.print(&UninstallReport::default(), message);
    }
    resources.check()?;
    resources.check_containerd()?;

    // A node cannot leave with its volumes, and cannot move them without a drain.
    let cannot_leave = args.drain.no_drain && !args.delete_volume_data && volumes::has_volumes(&data_dir);
    let keeps_member = args.keep_member || cannot_leave;
    let disposal = if args.delete_volume_data { Disposal::Everything } else { Disposal::default() };

    eprint!("{}{}", warning(&state, &data_dir, keeps_member), volumes::warning(&data_dir, &disposal));
    if !args.yes {
        confirm()?;

        // While the prompt waited, another node may have joined, or this one may have stopped.
        ensure!(
            member_state(&data_dir).await? == state,
            "nothing was changed, because the node or its cluster has changed meanwhile: run the command again"
        );
    }

    let mut report = UninstallReport::new(args.output);
    if matches!(state, MemberState::Running { others: 1.., .. }) && !keeps_member {
        // The process ID comes from the admin socket, which the node closes once it has left.
        let pid = admin_socket::process(&data_dir).await?;
        let name = leave::leave(&args.drain, args.delete_volume_data, &data_dir)
            .await
            .context("nothing was removed (--keep-member uninstalls without leaving, and keeps the volume data)")?;
        report.note(format!("node {name} has left the cluster"));

        if let Some(pid) = pid {
            down::wait_for_exit(pid).await?;
        }
    }

    // The units stop first, so that systemd does not start the processes again.
    machine::stop_units(&data_dir, &mut report)?;

    down::halt(&data_dir).await?;
    if let Some(dir) = resources.state_dir() {
        down::stop_dataplane(dir).await?;
    }

    // Once the data directory is gone, a second run would find nothing to do.
    machine::remove_units(&data_dir, &mut report)?;
    let failed = resources.remove(&disposal, &mut report).await;

    if let MemberState::Running { name, others: 1.. } | MemberState::Stopped { name, others: 1.. } = &state
        && (keeps_member || matches!(state, MemberState::Stopped { .. }))
    {
        report
            .note(format!("node {name} is still a member of the cluster: run `mesh remove {name}` on another machine"));
    }
    if failed.is_empty()
        && let Some(message) = machine::leftovers_note()
    {
        report.note(message);
    }

    report.finish()?;
    ensure!(
        failed.is_empty(),
        "failed to remove: {}; fix the cause or reboot the machine, and run this command again",
        failed.join("; ")
    );
    Ok(())
}

/// Finds out whether this machine is a member: from the running node, or else from its files. If the number of other
/// members is unknown, it assumes one.
async fn member_state(data_dir: &Path) -> Result<MemberState> {
    if admin_socket::running(data_dir).await? {
        let status: Status = admin_socket::call(data_dir, &Request::Status { wait_seconds: None }).await?;
        return Ok(MemberState::Running { name: status.name, others: status.members.len().saturating_sub(1) });
    }

    match MachineState::read(data_dir)? {
        MachineState::Member | MachineState::FormerMember => {}
        MachineState::DataMissing(last) => {
            eprintln!(
                "warning: {} holds no node; if its disk is not mounted, the node's keys and data stay on it",
                data_dir.display()
            );
            return Ok(MemberState::Stopped { name: last.name, others: 1 });
        }
        _ => return Ok(MemberState::NotMember),
    }

    // If the membership file is unreadable, fall back to the note that records the node's name.
    let membership = DataDir::open(data_dir)?.membership().ok().flatten();
    Ok(match (membership, NodeMarker::find(data_dir)) {
        (Some(membership), _) => {
            MemberState::Stopped { others: membership.members.len().saturating_sub(1), name: membership.name }
        }
        (None, Some((_, note))) if !note.left && !note.node.is_empty() => {
            MemberState::Stopped { name: note.node, others: 1 }
        }
        _ => MemberState::NotMember,
    })
}

fn find_host_paths(data_dir: &Path, state_dir: std::path::PathBuf, state: &MemberState) -> HostPaths {
    let mut paths = HostPaths::find(data_dir).unwrap_or_else(|| HostPaths { state_dir, ..HostPaths::default() });
    if let MemberState::Running { name, .. } | MemberState::Stopped { name, .. } = state {
        paths.name.clone_from(name);
    }
    if resources::is_only_kept_data(data_dir) {
        paths.containerd = None;
    }
    paths
}

/// Describes what will be removed.
fn warning(state: &MemberState, data_dir: &Path, keeps_member: bool) -> String {
    let mut text = format!(
        "This permanently removes mesh's pods, images and network from this machine, and the node's state in {}.\n",
        data_dir.display()
    );
    text += &match state {
        MemberState::NotMember => String::new(),
        MemberState::Running { name, others: 0 } | MemberState::Stopped { name, others: 0 } => format!(
            "Node {name} is the ONLY member, so the cluster and all of its objects will be LOST. Run `mesh \
             backup` first to save its state.\n"
        ),
        MemberState::Running { name, others } if !keeps_member => {
            format!("Node {name} will first be drained and leave the cluster. {others} other members remain.\n")
        }
        MemberState::Running { name, .. } => {
            format!(
                "Node {name} stays a member of its cluster until you run `mesh remove {name}` on another \
             machine.\n"
            )
        }
        MemberState::Stopped { name, .. } => format!(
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
    let mut input = String::new();
    std::io::Read::take(std::io::stdin().lock(), INPUT_MAX).read_line(&mut input)?;

    if input.trim() != "yes" {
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
        for (state, keep, part) in [
            (MemberState::Running { name: name(), others: 0 }, false, "the ONLY member"),
            (MemberState::Stopped { name: name(), others: 0 }, false, "the ONLY member"),
            (MemberState::Running { name: name(), others: 2 }, false, "be drained and leave"),
            (MemberState::Running { name: name(), others: 2 }, true, "until you run `mesh remove n1`"),
            (MemberState::Stopped { name: name(), others: 2 }, false, "`mesh remove n1` on another machine"),
        ] {
            let text = warning(&state, data, keep);
            assert!(text.contains(part) && text.contains("/var/lib/mesh"), "{state:?}: {text}");
        }
    }
}
