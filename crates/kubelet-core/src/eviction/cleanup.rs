//! The order in which a node frees disk space before it evicts a pod. See ADR 164.

use super::thresholds::Signal;

/// Something to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// The layers of failed pulls.
    PartialPulls,
    /// The containers of pods that have finished. They also keep their images in use.
    FinishedContainers,
    /// Images that no pod needs, and that can be pulled again.
    UnusedImages,
    /// The log archive.
    ArchivedLogs,
    /// The logs of pods that have finished.
    FinishedLogs,
    /// Deleted local volumes that could still be recovered.
    DeletedVolumes,
}

/// Returns the steps that can relieve a signal. Data that is easiest to replace comes first.
#[must_use]
pub fn steps(signal: Signal, has_image_disk: bool) -> Vec<Cleanup> {
    let mut steps = Vec::new();
    if signal.covers_images(has_image_disk) {
        steps.extend([Cleanup::PartialPulls, Cleanup::FinishedContainers, Cleanup::UnusedImages]);
    }
    if signal.covers_pod_files() {
        steps.extend([Cleanup::ArchivedLogs, Cleanup::FinishedLogs]);
    }
    if signal.is_disk() {
        steps.push(Cleanup::DeletedVolumes);
    }

    steps
}

#[cfg(test)]
mod tests {
    use super::Cleanup::*;
    use super::*;

    #[test]
    fn deletes_only_from_the_starved_disk() {
        let all = vec![PartialPulls, FinishedContainers, UnusedImages, ArchivedLogs, FinishedLogs, DeletedVolumes];

        for (signal, has_image_disk, expected) in [
            (Signal::Disk, false, all.clone()),
            (Signal::Inodes, false, all),
            (Signal::Disk, true, vec![ArchivedLogs, FinishedLogs, DeletedVolumes]),
            (Signal::ImageInodes, true, vec![PartialPulls, FinishedContainers, UnusedImages, DeletedVolumes]),
            (Signal::Memory, false, vec![]),
        ] {
            assert_eq!(steps(signal, has_image_disk), expected, "{signal:?}");
        }
    }
}
