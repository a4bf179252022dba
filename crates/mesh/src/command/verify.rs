//! `mesh backup verify`: checks a backup by reading it as `mesh restore` would. See `cluster_restore::restore`.

use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use api_json::json;
use cli_common::text::Output;
use cluster_restore::restore;
use indicatif::{HumanBytes, HumanDuration};

use kubectl_mesh::command::image::spinner;

/// Reads the whole backup and prints a summary.
pub(crate) fn run(file: &Path, output: Output) -> Result<()> {
    let length = file.metadata().with_context(|| file.display().to_string())?.len();
    // The file is read twice: once to verify it and once to load it.
    let total = length.saturating_mul(2);
    let progress = spinner(format!("reading {}", file.display()));
    let mut done = 0;
    let verified = restore::verify(file, |bytes| {
        done += bytes;
        progress.set_message(format!("reading {}, {} of {}", file.display(), HumanBytes(done), HumanBytes(total)));
    });
    progress.finish_and_clear();

    let restore::Verified { header, objects, members } = verified?;
    if output == Output::Json {
        let json = json!({
            "cluster": header.cluster, "revision": header.revision, "created": header.created, "node": header.node,
            "release": header.release, "featureLevel": header.feature_level, "objects": objects, "members": members,
            "bytes": length,
        });
        println!("{}", serde_json::to_string_pretty(&json)?);
        return Ok(());
    }

    let created = SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(header.created).unwrap_or(0));
    let age = clock::system().duration_since(created).unwrap_or_default();
    println!(
        "{} is intact and can be restored: cluster {} as it was {} ago, at revision {}, {objects} objects, {} \
         (taken on node {}, mesh {})",
        file.display(),
        header.cluster,
        HumanDuration(age),
        header.revision,
        HumanBytes(length),
        header.node,
        header.release
    );
    Ok(())
}
