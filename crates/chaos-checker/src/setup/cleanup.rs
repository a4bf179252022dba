//! Removes what a run created. It finds everything through the API, so it also cleans up after a run that was killed.

use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use super::image::IMAGE;
use super::{Api, CORE, INGRESS_CLASSES, LEDGER, NAME, NAMESPACES, STORAGE_CLASSES, api_address, is_owned, pool};
use crate::{Error, Settings};

/// How long a deletion may take. It needs every node, and some may have just been restarted.
const DELETION_LIMIT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Deletes the checker's objects, image and volume data, and waits until they are gone. Does nothing if a namespace
/// with the checker's name belongs to the user.
pub(crate) fn clean_up(api: &Api, settings: &Settings) -> Result<(), Error> {
    let namespace = api.get(CORE)?;
    if namespace.as_ref().is_some_and(|namespace| !is_owned(namespace)) {
        return Ok(());
    }

    let claim = api.get(&format!("{CORE}/persistentvolumeclaims/{LEDGER}"))?.unwrap_or_default();
    let volume = claim["spec"]["volumeName"].as_str().filter(|name| name.starts_with("pvc-"));

    // Without its pool, the Service would move to the nodes' addresses.
    api.delete(&format!("{CORE}/services/pool"))?;
    pool::remove(api)?;
    api_address::remove(api)?;

    for collection in [NAMESPACES, INGRESS_CLASSES, STORAGE_CLASSES] {
        let path = format!("{collection}/{NAME}");
        if api.get(&path)?.is_some_and(|object| is_owned(&object) && object["metadata"]["deletionTimestamp"].is_null())
        {
            api.delete(&path)?;
        }
    }
    if namespace.is_none() {
        return Ok(());
    }

    wait_until_gone(api, CORE)?;
    if let Some(volume) = volume {
        wait_until_gone(api, &format!("/api/v1/persistentvolumes/{volume}"))?;
    }

    for node in &settings.nodes {
        if settings.mesh_on(node, &["image", "list"])?.contains(IMAGE) {
            settings.mesh_on(node, &["image", "remove", IMAGE])?;
        }
        if let Some(volume) = volume {
            remove_copies(&settings.cluster.machine(node)?.data_dir.join("volumes"), volume)?;
        }
    }
    Ok(())
}

fn wait_until_gone(api: &Api, path: &str) -> Result<(), Error> {
    let started = Instant::now();
    while api.get(path)?.is_some() {
        if started.elapsed() > DELETION_LIMIT {
            return Err(Error::NotDeleted(path.to_owned()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Deletes the copies of the test volume that Mesh keeps for its owner. The volume's name contains the claim's UID.
fn remove_copies(volumes: &Path, volume: &str) -> io::Result<()> {
    let entries = |name: &str| fs::read_dir(volumes.join(name)).into_iter().flatten().flatten();
    let prefix = format!("{volume}.");

    let set_aside = entries(".set-aside").filter(|copy| copy.file_name().to_string_lossy().starts_with(&prefix));
    let deleted = entries(".deleted").filter(|slot| slot.path().join(volume).is_dir());
    set_aside.chain(deleted).try_for_each(|copy| fs::remove_dir_all(copy.path()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_copies_of_its_own_volume() {
        let volumes = tempfile::tempdir().unwrap();
        let paths = [".set-aside/pvc-1.7.1", ".deleted/1-9/pvc-1", ".set-aside/pvc-12.7.1", ".deleted/2-9/pvc-2"];
        let paths = paths.map(|path| volumes.path().join(path));
        paths.iter().for_each(|path| fs::create_dir_all(path).unwrap());

        remove_copies(volumes.path(), "pvc-1").unwrap();
        assert_eq!(paths.map(|path| path.exists()), [false, false, true, true]);
    }
}
