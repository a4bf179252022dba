//! LimitRanger: applies the defaults and limits of LimitRanges to pods. The check for PersistentVolumeClaims is in `storage`.

use api::kinds::limit_range::LIMIT_RANGE;
use api::{limits, meta};
use api_json::Value;
use store::{Guard, View};

use super::pod::{Guards, forbidden};
use crate::object;
use crate::status::ApiError;

/// Applies the defaults of every LimitRange, then checks the pod against all of them.
pub(super) fn limit_ranges(view: &View, pod: &mut Value) -> Guards {
    let (ranges, guards) = ranges_of(view, pod);
    ranges.iter().for_each(|range| limits::fill(range, pod));
    check_ranges(&ranges, pod).map(|()| guards)
}

/// A resized pod must stay within the LimitRanges of its namespace.
///
/// # Errors
/// 403 if it does not.
pub(super) fn resize(view: &View, pod: &Value) -> Guards {
    let (ranges, guards) = ranges_of(view, pod);
    check_ranges(&ranges, pod).map(|()| guards)
}

fn ranges_of(view: &View, pod: &Value) -> (Vec<Value>, Vec<Guard>) {
    let prefix = object::prefix(&LIMIT_RANGE, meta::namespace(pod));
    let ranges = view.range(&prefix, None);
    ranges.map(|record| (object::decode(record), Guard::Unchanged(record.key.clone(), record.modified))).unzip()
}

fn check_ranges(ranges: &[Value], pod: &Value) -> Result<(), ApiError> {
    ranges.iter().try_for_each(|range| limits::check(range, pod)).map_err(|why| forbidden(pod, &why))
}
