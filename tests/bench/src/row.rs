//! The definition of a benchmark, and the formatting of its result.

use anyhow::Result;
use bench::Sample;
use serde::Serialize;

use crate::lab::Lab;

/// One benchmark. `rows.rs` lists them all.
#[derive(Debug)]
pub(crate) struct Benchmark {
    /// The name for `--only`.
    pub(crate) name: &'static str,
    /// A short description.
    pub(crate) what: &'static str,
    /// The unit of the measured value.
    pub(crate) unit: &'static str,
    /// Unit of its CPU time.
    pub(crate) cpu_unit: &'static str,
    /// The reference value, and the reference CPU time if known.
    pub(crate) reference: Option<(f64, Option<f64>)>,
    /// Runs the benchmark.
    pub(crate) run: fn(&mut Lab) -> Result<Measurement>,
}

/// A benchmark's result.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Measurement {
    /// The result in the benchmark's unit.
    pub(crate) value: f64,
    /// The p50 and p99 latency in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) latency: Option<[f64; 2]>,
    /// CPU time in the benchmark's CPU unit.
    pub(crate) cpu: f64,
    /// Additional details.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) note: String,
}

impl Measurement {
    /// Reports operations per second, and microseconds of CPU time per operation.
    pub(crate) fn rate(sample: &Sample) -> Self {
        let value = sample.operations as f64 / sample.seconds;
        Self { value, latency: Some([sample.p50, sample.p99]), cpu: sample.cpu, note: String::new() }
    }

    /// Reports the median latency and the CPU time per operation, both in milliseconds.
    pub(crate) fn time(sample: &Sample) -> Self {
        let note = format!("{} runs", sample.operations);
        Self { value: sample.p50, latency: Some([sample.p50, sample.p99]), cpu: sample.cpu / 1e3, note }
    }
}

/// Prints the table header.
pub(crate) fn print_header() {
    println!(
        "{:<21} {:<36} {:>15} {:>8} {:>8} {:>15} {:>23} {:>5}",
        "row", "what", "value", "p50 ms", "p99 ms", "CPU", "reference: value, CPU", "load"
    );
}

impl Benchmark {
    /// Prints a result. `load` is the machine's load average before the run.
    pub(crate) fn print(&self, measured: &Measurement, load: f64) {
        let [p50, p99] =
            measured.latency.map_or_else(Default::default, |latency| latency.map(|time| format!("{time:.2}")));
        let reference = self.reference.map_or_else(String::new, |(value, cpu)| match cpu {
            Some(cpu) => format!("{}, {}", short(value), short(cpu)),
            None => short(value),
        });
        let value = format!("{} {}", short(measured.value), self.unit);
        let cpu = format!("{} {}", short(measured.cpu), self.cpu_unit);
        println!(
            "{:<21} {:<36} {value:>15} {p50:>8} {p99:>8} {cpu:>15} {reference:>23} {load:>5.1}  {}",
            self.name, self.what, measured.note
        );
    }

    /// Formats a result as JSON.
    pub(crate) fn json(&self, measured: &Measurement, load: f64) -> serde_json::Value {
        let reference = self.reference.map(|(value, cpu)| serde_json::json!({ "value": value, "cpu": cpu }));
        serde_json::json!({
            "name": self.name, "what": self.what, "unit": self.unit, "cpuUnit": self.cpu_unit,
            "measured": measured, "reference": reference, "loadAverage": load,
        })
    }
}

/// Formats with three significant digits, or as an integer if it has more.
fn short(value: f64) -> String {
    let digits = match value {
        value if value >= 100.0 => 0,
        value if value >= 10.0 => 1,
        _ => 2,
    };
    format!("{value:.digits$}")
}
