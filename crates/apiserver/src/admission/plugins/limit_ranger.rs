//! LimitRanger: applies the defaults and limits of LimitRanges to pods. The check for PersistentVolumeClaims is in `storage`.

use api::kinds::limit_range::LIMIT_RANGE;
use api::kinds::pod::pod_level;
use api::limits;
use api_json::Value;
use api_views::Pod;
use store::{Guard, View};

use super::pod::{Guards, forbidden};
use crate::object;
use crate::status::ApiError;

/// Applies the defaults of every LimitRange, then checks the pod against all of them.
pub(super) fn limit_ranges(view: &View, pod: &mut Pod) -> Guards {
    let (ranges, guards) = ranges_of(view, pod);
    for range in &ranges {
        limits::fill(range, pod.as_value_mut());
    }

    // The limits apply to the pod as it will be stored, but later admission must not see the pod-level defaults yet.
    let mut completed = pod.clone();
    pod_level::default(&mut completed);
    check_ranges(&ranges, &completed)?;
    Ok(guards)
}

/// A resized pod must stay within the LimitRanges of its namespace.
///
/// # Errors
/// 403 if it does not.
pub(super) fn resize(view: &View, pod: &Pod) -> Guards {
    let (ranges, guards) = ranges_of(view, pod);
    check_ranges(&ranges, pod)?;
    Ok(guards)
}

fn ranges_of(view: &View, pod: &Pod) -> (Vec<Value>, Vec<Guard>) {
    let prefix = object::prefix(&LIMIT_RANGE, pod.metadata().namespace());
    let ranges = view.range(&prefix, None);
    ranges.map(|record| (object::decode(record), Guard::Unchanged(record.key.clone(), record.modified))).unzip()
}

fn check_ranges(ranges: &[Value], pod: &Pod) -> Result<(), ApiError> {
    ranges.iter().try_for_each(|range| limits::check(range, pod.as_value())).map_err(|why| forbidden(pod, &why))
}
