//! Sums, means and variances that do not lose small values to rounding.

/// Adds the values with Neumaier's compensated summation.
pub(crate) fn sum(values: impl Iterator<Item = f64>) -> f64 {
    let (total, lost) = values.fold((0.0, 0.0), |(total, lost): (f64, f64), value| {
        let next = total + value;
        let (large, small) = if total.abs() >= value.abs() { (total, value) } else { (value, total) };
        (next, lost + ((large - next) + small))
    });
    if total.is_finite() { total + lost } else { total }
}

/// Returns the arithmetic mean, even if the sum overflows.
pub(crate) fn mean(values: impl ExactSizeIterator<Item = f64> + Clone) -> f64 {
    let count = values.len() as f64;
    let total = sum(values.clone());
    if total.is_finite() { total / count } else { sum(values.map(|value| value / count)) }
}

/// Returns the population variance by Welford's algorithm, which gives exactly zero for equal values.
pub(crate) fn variance(values: impl Iterator<Item = f64>) -> f64 {
    let (count, _, squares) = values.fold((0.0, 0.0, 0.0), |(count, mean, squares), value| {
        let next = mean + (value - mean) / (count + 1.0);
        (count + 1.0, next, squares + (value - mean) * (value - next))
    });
    squares / count
}
