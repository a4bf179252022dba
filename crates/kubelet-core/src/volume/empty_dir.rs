//! Chooses the storage medium of a volume that lives and dies with its pod.

use std::collections::BTreeSet;

use api::quantity::Quantity;
use api_views::{EmptyDirVolumeSource, Pod};

use super::{Medium, MediumError, VolumeError};
use crate::env::Sources;
use crate::pod_spec::{PodContainers, size_limit};
use crate::resources::{memory_limit, node_quantity};

/// Returns what backs an `emptyDir` volume. For huge pages, exactly one page size that the pod requests must match.
pub(super) fn medium(sources: &Sources<'_>, spec: &EmptyDirVolumeSource) -> Result<Medium, VolumeError> {
    let failed = |cause| Err(VolumeError::Medium { medium: spec.medium().to_owned(), cause });

    let named_size = match spec.medium() {
        "" => return Ok(Medium::Disk),
        "Memory" => return Ok(memory(sources, size_limit(spec).map(|limit| limit.value()))),
        "HugePages" => None,
        other => match other.strip_prefix("HugePages-").and_then(parse_size) {
            Some(size) => Some(size),
            // Falling back to the disk would write data there that was meant to stay in memory.
            None => return failed(MediumError::Unknown),
        },
    };

    let requested = requested_page_sizes(sources.pod).into_iter();
    let candidates: Vec<u64> = requested.filter(|size| named_size.is_none_or(|named| named == *size)).collect();
    match candidates[..] {
        [size] => Ok(Medium::HugePages(size)),
        [] => failed(MediumError::NotRequested),
        _ => failed(MediumError::AmbiguousPageSize),
    }
}

/// Returns the medium of a volume in memory. A tmpfs counts toward its writers' memory, so the pod's limit and the
/// node's allocatable memory also bound its size.
pub(super) fn memory(sources: &Sources<'_>, size_limit: Option<i64>) -> Medium {
    let allocatable = node_quantity(&sources.node.allocatable, "memory").map(|memory| memory.value());
    let bounds = [size_limit, memory_limit(sources.pod), allocatable];

    Medium::Memory { size_bytes_max: bounds.into_iter().flatten().filter(|bytes| *bytes > 0).min() }
}

fn requested_page_sizes(pod: &Pod) -> BTreeSet<u64> {
    let resources = pod.all_containers().map(|(_, container)| container.resources()).chain(pod.spec().resources_opt());
    let names = resources.flat_map(|resources| resources.requests().keys());

    names.filter_map(|name| parse_size(name.strip_prefix("hugepages-")?)).collect()
}

fn parse_size(text: &str) -> Option<u64> {
    u64::try_from(text.parse::<Quantity>().ok()?.value()).ok()
}
