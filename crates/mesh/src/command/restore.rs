//! `mesh restore`: restores a backup with this machine as the cluster's only member. See `cluster_restore::restore`.

mod source;

use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use api_json::json;
use cli_common::text::Output;
use cluster_restore::restore::Restore;
use indicatif::{HumanBytes, HumanDuration};

pub(crate) use self::source::SourceArgs;
use crate::cli::NodeArgs;
use crate::config;
use kubectl_mesh::command::image::spinner;

/// Verifies the backup, prints a summary and writes the data directory.
pub(crate) fn run(source: &SourceArgs, new_authorities: bool, output: Output, args: &NodeArgs) -> Result<()> {
    let mut config = config::load(args)?;
    actors::boot::ip_family::adapt(&mut config, &[]);

    let fetched =
        source.fetch(&config.data_dir).with_context(|| format!("cannot restore from {}", source.file.display()))?;
    // A fetched archive exists only in memory, and `Restore` opens it by path.
    let in_memory = fetched.as_ref().map(|file| format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file)));
    let file = in_memory.as_ref().map_or(&*source.file, Path::new);
    let shown = source.file.display();

    // The file is read twice: once to verify it and once to load it.
    let total = file.metadata().with_context(|| file.display().to_string())?.len().saturating_mul(2);
    let progress = spinner(format!("reading {shown}"));
    let mut done = 0;
    let mut restore = Restore::open(file, &config, |bytes| {
        done += bytes;
        progress.set_message(format!("reading {shown}, {} of {}", HumanBytes(done), HumanBytes(total)));
    })?;
    eprint!("{}", summary(&restore, new_authorities, source.drill));

    restore.add(volume_manager::recovery::start_incarnation(restore.recovery().cluster.incarnation, source.drill));
    if source.drill {
        eprintln!(
            "- This is a drill: it reads the existing backups, and takes none. Its pods run with their real Secrets."
        );
    } else {
        eprintln!("- New backups go to new repositories. The existing ones stay until you run `mesh backup adopt`.");
    }

    if source.restores_volumes() {
        restore.add(volume_manager::recovery::restore_volumes());
        eprintln!(
            "- Once the node runs, it restores the volumes that have backups in S3. `mesh volume list` shows the \
             progress. If the URL or the credentials have changed, update the Secret kube-system/mesh-backup."
        );
    }

    progress.set_message("writing the restored state");
    let name = restore.recovery().voter.name.clone();
    let revision = restore.restore(new_authorities)?;
    progress.finish_and_clear();

    let next = if source.drill {
        "do not join any member of the real cluster to this copy"
    } else {
        "then run `mesh token create` here, and the printed command on each other machine. On a former member, first \
         delete member.json in its data directory and add --replace, which keeps its volumes"
    };
    let message = format!(
        "node {name} is now the only member of its cluster, at revision {revision}\nstart it with `mesh up`; {next}"
    );
    output.print(&json!({ "name": name, "revision": revision }), message)
}

/// Describes the backup and the consequences of restoring it.
fn summary(restore: &Restore, new_authorities: bool, is_drill: bool) -> String {
    let header = restore.header();
    let created = u64::try_from(header.created).unwrap_or(0);
    let age = clock::system().duration_since(SystemTime::UNIX_EPOCH + Duration::from_secs(created)).unwrap_or_default();
    if is_drill {
        return format!("Restoring a test copy of cluster {} as it was {} ago.\n", header.cluster, HumanDuration(age));
    }

    let forgotten: Vec<_> = restore.recovery().forgotten.iter().map(|member| member.name.as_str()).collect();
    let credentials = if new_authorities {
        "New CAs and keys are created: every existing kubeconfig, ServiceAccount token and join token becomes INVALID."
    } else {
        "Kubeconfigs, ServiceAccount tokens and join tokens stay valid, INCLUDING those that were revoked after the \
         backup. Revoke them again, or restore with --rotate-ca."
    };
    format!(
        "Restoring cluster {} as it was {} ago, at revision {} (taken on node {}, mesh {}).\n- Later writes \
         are not in the backup.\n- Its former members ({}) are removed permanently. They can join again as \
         new nodes.\n- If any of them is still running, there will be TWO clusters with this ID.\n- \
         {credentials}\n- Every client must relist: revisions jump, and earlier watches fail with 410 Gone.\n",
        header.cluster,
        HumanDuration(age),
        header.revision,
        header.node,
        header.release,
        forgotten.join(", ")
    )
}
