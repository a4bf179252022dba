//! Functions over range vectors, listed in [`WINDOWS`].
//!
//! See <https://prometheus.io/docs/prometheus/latest/querying/functions/>.

use crate::aggregate::quantile;
use crate::statistics::{mean, sum, variance};

/// The samples of a series in a range (at least one), and the range's bounds in Unix milliseconds.
pub(crate) struct Window<'a> {
    pub(crate) points: &'a [(i64, f64)],
    pub(crate) start: i64,
    pub(crate) end: i64,
}

/// A function's name, whether it keeps the metric name, and its implementation over a window and a scalar argument.
pub(crate) type Function = (&'static str, bool, fn(&Window<'_>, f64) -> Option<f64>);

pub(crate) const WINDOWS: &[Function] = &[
    ("rate", false, |window, _| Some(extrapolated_increase(window, true)? / seconds(window.start, window.end))),
    ("increase", false, |window, _| extrapolated_increase(window, true)),
    ("delta", false, |window, _| extrapolated_increase(window, false)),
    ("irate", false, |window, _| {
        let (before, last, passed) = window.last_two()?;
        Some(if last < before { last } else { last - before } / passed)
    }),
    ("idelta", false, |window, _| window.last_two().map(|(before, last, _)| last - before)),
    ("deriv", false, |window, _| linear_regression(window, window.points.first()?.0).map(|(slope, _)| slope)),
    ("predict_linear", false, |window, ahead| {
        linear_regression(window, window.end).map(|(slope, now)| now + slope * ahead)
    }),
    ("avg_over_time", false, |window, _| Some(mean(window.values()))),
    ("sum_over_time", false, |window, _| Some(sum(window.values()))),
    ("min_over_time", false, |window, _| window.values().reduce(f64::min)),
    ("max_over_time", false, |window, _| window.values().reduce(f64::max)),
    ("count_over_time", false, |window, _| Some(window.points.len() as f64)),
    ("present_over_time", false, |_, _| Some(1.0)),
    ("last_over_time", true, |window, _| window.values().last()),
    ("first_over_time", true, |window, _| window.values().next()),
    ("stddev_over_time", false, |window, _| Some(variance(window.values()).sqrt())),
    ("stdvar_over_time", false, |window, _| Some(variance(window.values()))),
    ("quantile_over_time", false, |window, part| Some(quantile(&window.values().collect::<Vec<_>>(), part))),
    ("changes", false, |window, _| {
        Some(window.steps(|before, now| before != now && !(before.is_nan() && now.is_nan())))
    }),
    ("resets", false, |window, _| Some(window.steps(|before, now| now < before))),
];

impl Window<'_> {
    fn values(&self) -> impl ExactSizeIterator<Item = f64> + Clone {
        self.points.iter().map(|(_, value)| *value)
    }

    /// Counts the consecutive pairs of values that satisfy the predicate.
    fn steps(&self, predicate: fn(f64, f64) -> bool) -> f64 {
        self.points.windows(2).filter(|pair| predicate(pair[0].1, pair[1].1)).count() as f64
    }

    /// Returns the last two values and the seconds between them.
    fn last_two(&self) -> Option<(f64, f64, f64)> {
        let [.., (then, before), (now, last)] = self.points else { return None };
        Some((*before, *last, seconds(*then, *now)))
    }
}

fn seconds(from: i64, to: i64) -> f64 {
    (to - from) as f64 / 1000.0
}

/// Returns the increase over the range, extrapolated to its bounds. For a counter, a decrease is a reset, and
/// extrapolation stops at zero.
fn extrapolated_increase(window: &Window<'_>, is_counter: bool) -> Option<f64> {
    let [(first_at, first), .., (last_at, last)] = window.points else { return None };
    let lost_to_resets: f64 = window.points.windows(2).filter(|pair| pair[1].1 < pair[0].1).map(|pair| pair[0].1).sum();
    let increase = last - first + if is_counter { lost_to_resets } else { 0.0 };

    let covered = seconds(*first_at, *last_at);
    let mean_interval = covered / (window.points.len() - 1) as f64;
    // As in Prometheus, a gap of 1.1 sample intervals or more means that the series probably started or ended within
    // the range. It is then extrapolated by only half an interval.
    let reach = |gap: f64| if gap >= mean_interval * 1.1 { mean_interval / 2.0 } else { gap };
    let mut before = reach(seconds(window.start, *first_at));
    if is_counter && increase > 0.0 && *first >= 0.0 {
        before = before.min(covered * (first / increase));
    }

    Some(increase * (covered + before + reach(seconds(*last_at, window.end))) / covered)
}

/// Returns the least-squares slope per second, and the fitted value at `at`.
fn linear_regression(window: &Window<'_>, at: i64) -> Option<(f64, f64)> {
    let count = window.points.len() as f64;
    if count < 2.0 {
        return None;
    }

    let points = || window.points.iter().map(|(time, value)| (seconds(at, *time), *value));
    let mean_x = points().map(|(x, _)| x).sum::<f64>() / count;
    let mean_y = points().map(|(_, y)| y).sum::<f64>() / count;
    let (covariance, variance_x) = points().fold((0.0, 0.0), |(covariance, variance_x), (x, y)| {
        (covariance + (x - mean_x) * (y - mean_y), variance_x + (x - mean_x) * (x - mean_x))
    });

    let slope = covariance / variance_x;
    Some((slope, mean_y - slope * mean_x))
}
